"""Copies single rows, and the rows that were deleted with them, from a past state into the live database."""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, models
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.backends.utils import strip_quotes
from django.db.models.deletion import get_candidate_relations_to_delete

from ..sqlite.text import quoted
from .stored import insert_sql, select_sql, where_sql

PAST = "raftsqlite-past"
"""The alias under which the past state is read."""


@dataclass(frozen=True, slots=True)
class Row:
    """A past row of one table. ``values`` has the stored value of each column that the table had then."""

    model: Any
    values: dict[Any, Any]

    @property
    def key(self) -> dict[str, Any]:
        """The columns of the primary key, with their values."""
        return {each.column: self.values.get(each.column) for each in self.model._meta.pk_fields}

    def __str__(self) -> str:
        return f"{self.model._meta.label} {', '.join(map(str, self.key.values()))}"

    def live(self, using: str) -> Row | None:
        """Return the live row with the same primary key, or None."""
        return next(iter(_select(using, self.model, list(self.values), self.key)), None)

    def insert(self, using: str) -> None:
        """Insert the stored values, without signals or conversions. Newer columns get their defaults."""
        connection, values = connections[using], dict(self.values)
        for each in self.model._meta.local_concrete_fields:
            if each.column in values or each.generated or (each.has_db_default() and not each.has_default()):
                continue
            default = connection.schema_editor().effective_default(each)  # as in a migration, so auto_now counts
            values[each.column] = (
                each.get_db_prep_save(each.get_default(), connection) if default is None else default
            )
        with connection.cursor() as cursor:
            cursor.execute(insert_sql(_table(self.model), list(values)), list(values.values()))

    def update(self, using: str) -> None:
        """Give the live row the stored values."""
        columns = ", ".join(f"{quoted(each)} = %s" for each in self.values)
        with connections[using].cursor() as cursor:
            sql = f"UPDATE {quoted(_table(self.model))} SET {columns}{where_sql(self.key)}"
            cursor.execute(sql, [*self.values.values(), *self.key.values()])


def _table(model: Any) -> str:
    return strip_quotes(model._meta.db_table)


def _select(using: str, model: Any, columns: Sequence[str], where: dict[str, Any]) -> list[Row]:
    with connections[using].cursor() as cursor:
        cursor.execute(select_sql(_table(model), columns) + where_sql(where), list(where.values()))
        return [Row(model, dict(zip(columns, values, strict=True))) for values in cursor.fetchall()]


@dataclass(slots=True)
class Found:
    """The rows that the live database lacks, and the named rows that have other values there.

    ``nulled`` counts, for each field, the live references to missing rows that ``SET_NULL`` has cleared.
    """

    missing: list[Row] = field(default_factory=list)
    changed: list[Row] = field(default_factory=list)
    nulled: Counter[str] = field(default_factory=Counter)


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

    def rows(self, model: Any, where: dict[Any, Any]) -> list[Row]:
        """Return the rows of a model's own table whose columns have the stored values in ``where``."""
        model = model._meta.concrete_model
        columns = self._columns_of(_table(model))
        fields = [each for each in model._meta.local_concrete_fields if each.column in columns and not each.generated]
        return _select(PAST, model, [each.column for each in fields], where) if where.keys() <= columns else []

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
        seen: set[tuple[Any, ...]] = set()
        queue = deque((row, True, True) for row in named)
        while queue:
            row, is_named, cascades = queue.popleft()
            if (identity := (row.model, *row.key.values())) in seen:
                continue
            seen.add(identity)
            live = row.live(using)
            if live is None:
                found.missing.append(row)
            elif not is_named:
                continue
            elif live != row:
                found.changed.append(row)
            for key, other in self._referred(row):
                if key.remote_field.parent_link:
                    queue.appendleft((other, is_named, cascades))
                else:
                    queue.append((other, False, False))
            if cascades:  # first, since a row that is also referred to would lose its own dependents
                queue.extendleft((other, other in named, True) for _, other in self._dependent(row, "CASCADE"))
        for row in found.missing:
            for key, other in self._dependent(row, "SET_NULL"):
                if other not in found.changed and (live := other.live(using)) and live.values[key.column] is None:
                    found.nulled[str(key)] += 1
        return found

    def _referred(self, row: Row) -> Iterator[tuple[Any, Row]]:
        for key in row.model._meta.local_concrete_fields:
            if isinstance(key, models.ForeignKey) and (value := row.values.get(key.column)) is not None:
                yield from (
                    (key, other) for other in self.rows(key.target_field.model, {key.target_field.column: value})
                )

    def _dependent(self, row: Row, on_delete: str) -> Iterator[tuple[Any, Row]]:
        relations: Any = get_candidate_relations_to_delete(row.model._meta)
        for relation in relations:
            key = relation.field
            if not isinstance(key, models.ForeignKey) or key.target_field.model._meta.concrete_model is not row.model:
                continue  # a reference to a parent model belongs to the parent's row
            if getattr(relation.on_delete, "__name__", "").endswith(on_delete):
                where = {key.column: row.values.get(key.target_field.column)}
                yield from ((key, other) for other in self.rows(relation.related_model, where))
