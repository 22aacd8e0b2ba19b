"""Copies single rows from a past state of the database into the live one, with what was deleted along with them."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, models
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.models.deletion import get_candidate_relations_to_delete

PAST = "raftsqlite-past"
"""The alias under which the past state is read."""


@dataclass(frozen=True, slots=True)
class Row:
    """A past row of one table. ``values`` lacks the columns that the model has gained since."""

    model: Any
    values: dict[str, Any]

    @property
    def pk(self) -> Any:
        """The primary key."""
        return self.model(**self.values).pk

    def __str__(self) -> str:
        return f"{self.model._meta.label} {self.pk}"

    def live(self, using: str) -> Any:
        """Return a query for the live row with the same primary key."""
        return self.model._base_manager.using(using).filter(pk=self.pk).order_by()

    def insert(self, using: str) -> None:
        """Insert the row as ``loaddata`` does: without ``save()``, ``auto_now`` or the tables of parent models."""
        self.model(**self.values).save_base(raw=True, force_insert=True, using=using)


@dataclass(slots=True)
class Found:
    """The rows that the live database lacks, and the named rows that have other values there."""

    missing: list[Row] = field(default_factory=list)
    changed: list[Row] = field(default_factory=list)


@contextmanager
def opened(path: Path) -> Iterator[Past]:
    """Open a SQLite file with Django's own backend, for this thread and without a change of the settings."""
    given = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{path.absolute().as_uri()}?mode=ro"}
    settings: Any = connections.configure_settings({DEFAULT_DB_ALIAS: given})
    connections[PAST] = DatabaseWrapper(settings[DEFAULT_DB_ALIAS], PAST)
    try:
        yield Past()
    finally:
        connections[PAST].close()
        del connections[PAST]


class Past:
    """Reads the rows of the open past state. Its tables may be older than the models."""

    def __init__(self) -> None:
        self._columns: dict[str, set[str]] = {}

    def rows(self, model: Any, key: Any, value: Any) -> list[Row]:
        """Return the rows of a model's own table in which the field ``key`` has this value."""
        model = model._meta.concrete_model
        columns = self._columns_of(model._meta.db_table)
        if not columns or (key.column is not None and key.column not in columns):
            return []
        fields = [each for each in model._meta.local_concrete_fields if each.column in columns and not each.generated]
        found = model._base_manager.using(PAST).filter(**{key.attname: value}).order_by()
        return [Row(model, values) for values in found.values(*(each.attname for each in fields))]

    def _columns_of(self, table: str) -> set[str]:
        if table not in self._columns:
            with connections[PAST].cursor() as cursor:
                cursor.execute("SELECT name FROM pragma_table_xinfo(%s)", [table])
                self._columns[table] = {name for (name,) in cursor.fetchall()}
        return self._columns[table]

    def compare(self, named: list[Row], using: str) -> Found:
        """Compare rows with the live database, and follow their foreign keys to the rows that it lacks.

        Rows that cascade from a named or missing row are followed. A row that is only referred to comes alone.
        """
        found = Found()
        seen: set[tuple[Any, Any]] = set()
        queue = deque((row, True, True) for row in named)
        while queue:
            row, is_named, cascades = queue.popleft()
            if (row.model, row.pk) in seen:
                continue
            seen.add((row.model, row.pk))
            live = row.live(using).values(*row.values)[:1]
            if not live:
                found.missing.append(row)
            elif not is_named:
                continue
            elif live[0] != row.values:
                found.changed.append(row)
            for key, other in self._referred(row):
                if key.remote_field.parent_link:
                    queue.appendleft((other, is_named, cascades))
                else:
                    queue.append((other, False, False))
            if cascades:  # first, since a row that is also referred to would lose its own dependents
                queue.extendleft((other, other in named, True) for other in self._dependent(row))
        return found

    def _referred(self, row: Row) -> Iterator[tuple[Any, Row]]:
        for key in row.model._meta.local_concrete_fields:
            if isinstance(key, models.ForeignKey) and (value := row.values.get(key.attname)) is not None:
                yield from ((key, other) for other in self.rows(key.related_model, key.target_field, value))

    def _dependent(self, row: Row) -> Iterator[Row]:
        relations: Any = get_candidate_relations_to_delete(row.model._meta)
        for relation in relations:
            key = relation.field
            value = row.values.get(key.target_field.attname) if isinstance(key, models.ForeignKey) else None
            if value is not None and getattr(relation.on_delete, "__name__", "").endswith("CASCADE"):
                yield from self.rows(relation.related_model, key, value)
