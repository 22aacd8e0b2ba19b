"""Reads single rows of a past state, with their relations, and writes them to the live database."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from django.db import DEFAULT_DB_ALIAS, connections, models
from django.db.backends.sqlite3.base import DatabaseWrapper
from django.db.backends.utils import strip_quotes
from django.db.models.deletion import get_candidate_relations_to_delete

from ...backend.own_sql import own_cursor
from ...core.sqlite.text import quoted
from ..copying.stored import insert_sql, select_sql, where_sql

PAST = "raftsqlite-past"
"""The alias under which the past state is read."""


@dataclass(frozen=True, slots=True, eq=False)
class Row:
    """A past row of one table. ``values`` has its stored values, and ``live`` those of the same row today, if any."""

    model: Any
    values: dict[Any, Any]
    live: dict[Any, Any] | None = None

    @property
    def key(self) -> dict[str, Any]:
        """The columns of the primary key, with their values."""
        return {each.column: self.values.get(each.column) for each in self.model._meta.pk_fields}

    def __str__(self) -> str:
        return f"{self.model._meta.label} {', '.join(map(str, self.key.values()))}"

    def insert(self, using: str, added: Mapping[tuple[str, str], Any]) -> None:
        """Insert the stored values, without signals or conversions.

        A column that was added since the past state gets a default. ``added`` has the fields as the migrations added
        them, by model label and field name. The default of such a field is preferred to the model's present one.
        """
        connection = connections[using]
        values = dict(self.values)
        for each in self.model._meta.local_concrete_fields:
            then = added.get((self.model._meta.label_lower, each.name), each)
            if each.column in values or each.generated or (each.has_db_default() and not each.has_default()):
                continue
            if then is not each and then.has_default():  # not a foreign key's method, which needs a loaded model
                default = each.get_db_prep_save(models.Field.get_default(then), connection)
            else:
                default = connection.schema_editor().effective_default(each)  # as in a migration, so auto_now counts
            values[each.column] = (
                each.get_db_prep_save(each.get_default(), connection) if default is None else default
            )
        with own_cursor(connection) as cursor:
            cursor.execute(insert_sql(_table(self.model), list(values)), list(values.values()))

    def update(self, using: str, values: Mapping[str, Any], only_if_null: str | None = None) -> None:
        """Give the live row these stored values."""
        columns = ", ".join(f"{quoted(each)} = %s" for each in values)
        where = where_sql(self.key) + (f" AND {quoted(only_if_null)} IS NULL" if only_if_null else "")
        with own_cursor(connections[using]) as cursor:
            cursor.execute(
                f"UPDATE {quoted(_table(self.model))} SET {columns}{where}", [*values.values(), *self.key.values()]
            )


def _table(model: Any) -> str:
    return strip_quotes(model._meta.db_table)


def _select(using: str, model: Any, columns: Sequence[str], where: dict[str, Any]) -> list[dict[str, Any]]:
    with own_cursor(connections[using]) as cursor:
        cursor.execute(select_sql(_table(model), columns) + where_sql(where), list(where.values()))
        return [dict(zip(columns, values, strict=True)) for values in cursor.fetchall()]


def _columns(using: str, model: Any) -> list[str]:
    with own_cursor(connections[using]) as cursor:
        cursor.execute("SELECT name FROM pragma_table_info(%s)", [_table(model)])  # without generated columns
        return [name for (name,) in cursor.fetchall()]


@contextmanager
def opened(path: Path, using: str) -> Iterator[Past]:
    """Open a SQLite file with Django's own backend, for this thread and without a change of the settings."""
    given = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{path.absolute().as_uri()}?mode=ro"}
    settings: Any = connections.configure_settings({DEFAULT_DB_ALIAS: given})
    connections[PAST] = DatabaseWrapper(settings[DEFAULT_DB_ALIAS], PAST)
    try:
        yield Past(using)
    finally:
        connections[PAST].close()
        del connections[PAST]


class Past:
    """Reads the rows of the open past state, and looks each up in the live database ``using``.

    A row is always returned as the same :class:`Row` object, so rows compare by identity. ``dropped`` names the
    columns of the past tables that the live tables lack, as "table.column".
    """

    def __init__(self, using: str) -> None:
        self._using = using
        self._columns: dict[Any, list[str]] = {}
        self._rows: dict[tuple[Any, ...], Row] = {}
        self._found: dict[tuple[Any, ...], list[Row]] = {}
        self.dropped: list[str] = []

    def rows(self, model: Any, where: dict[Any, Any]) -> list[Row]:
        """Return the rows of a model's own table whose columns have the stored values in ``where``."""
        model = model._meta.concrete_model
        if model not in self._columns:
            then = _columns(PAST, model)
            now = _columns(self._using, model)
            self._columns[model] = [each for each in then if each in now]
            self.dropped += [f"{_table(model)}.{each}" for each in then if each not in now]
        columns = self._columns[model]
        query = (model, *where.items())
        if query not in self._found:
            found = _select(PAST, model, columns, where) if where.keys() <= {*columns} else []
            self._found[query] = [self._known(Row(model, values)) for values in found]
        return self._found[query]

    def _known(self, row: Row) -> Row:
        if (identity := (row.model, *row.key.values())) not in self._rows:
            ends = {column: value for column, value in row.values.items() if column not in row.key}
            where = ends if row.model._meta.auto_created else row.key  # a link may have been added again
            live = _select(self._using, row.model, list(row.values), where)
            self._rows[identity] = Row(row.model, row.values, live[0] if live else None)
        return self._rows[identity]

    def parts(self, row: Row) -> list[Row]:
        """Return the rows of the same object in the tables of the model's parents and children."""
        children = self.dependent(row, lambda key: key.remote_field.parent_link)
        return [other for key, other in (*self.referred(row), *children) if key.remote_field.parent_link]

    def referred(self, row: Row) -> Iterator[tuple[Any, Row]]:
        """Yield each foreign key of a row, with its target."""
        for key in row.model._meta.local_concrete_fields:
            if isinstance(key, models.ForeignKey) and (value := row.values.get(key.column)) is not None:
                for other in self.rows(key.target_field.model, {key.target_field.column: value}):
                    yield key, other

    def dependent(self, row: Row, wanted: Callable[[Any], bool]) -> Iterator[tuple[Any, Row]]:
        """Yield each ``wanted`` foreign key to a row, with each row that refers to it by that key."""
        relations: Any = get_candidate_relations_to_delete(row.model._meta)
        for key in (each.field for each in relations if isinstance(each.field, models.ForeignKey)):
            # A reference to a parent model belongs to the parent's row.
            if key.target_field.model._meta.concrete_model is row.model and wanted(key):
                for other in self.rows(key.model, {key.column: row.values.get(key.target_field.column)}):
                    yield key, other

    def generic(self, row: Row) -> Iterator[Row]:
        """Yield the rows of a row's generic relations, including those of the model's proxies."""
        meta = row.model._meta
        same = (each._meta for each in meta.apps.get_models() if each._meta.concrete_model is row.model)
        for relation in (key for each in same for key in each.private_fields if hasattr(key, "bulk_related_objects")):
            named = meta if relation.for_concrete_model else relation.model._meta
            names = relation.content_type_field_name, relation.object_id_field_name
            kind, target = map(relation.related_model._meta.get_field, names)
            key = target.get_db_prep_value(meta.pk.to_python(row.values[meta.pk.column]), connections[self._using])
            for each in self.rows(kind.related_model, {"app_label": named.app_label, "model": named.model_name}):
                yield from self.rows(kind.model, {kind.column: each.values["id"], target.column: key})
