"""Makes an existing database agree with its alias's setting ``compatibility``, in either direction.

The models come from the applied migrations. What an alias's schema editor would create for them is compared with the
stored schema, so each function here does only what is still needed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from typing import Any

from django.apps import apps
from django.db import DataError, IntegrityError, models, router
from django.db.backends.utils import strip_quotes
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.state import ProjectState

from ...core.sqlite.sql.create_table import definitions
from ...core.sqlite.sql.table_keys import index_terms
from ...core.sqlite.text import folded, names, quoted, tokens
from ..migrating.stubs import is_stub
from .collation.editor import switch_companions
from .constraints import DEFERRABLE_HINT, clock_faults, deferrable_faults
from .containers import is_array
from .marker import BEGIN_SWITCH, END_SWITCH, MARK, UNMARK, look_up, stored_compatibility, stored_setup
from .plain_sqlite import SCHEMA, Need, try_schema
from .stored_values import NAMED_ROWS, Values, about_rows, key_sql

_COLUMNS = "SELECT lower(c.name) FROM pragma_table_list(?1) t, pragma_table_info(?1) c WHERE t.type = 'table'"
"""The writable columns of a table."""


def switch(connection: Any, inform: Callable[[str], None]) -> list[str]:
    """Convert the database to the alias's setup, or continue a conversion that did not finish.

    Return a sentence for each obstacle. An empty list means that the database now agrees with the setting. ``inform``
    gets the messages about what is changed.
    """
    stored = stored_models(connection)
    if faults := _faults_of_models(connection, stored):
        return faults
    former = stored_compatibility(connection) or connection.compatibility
    fields = _fields_with_columns(connection, stored)
    if former != connection.compatibility and stored_setup(connection) == former:
        if faults := _foreseen_faults(connection, stored, fields, former):
            return faults
        _begin(connection, stored)
    with _naming_new_results(connection, fields, former, inform):
        faults, _ = _rewrite_values(connection, fields, former, inform)
        tables = [Table(connection, model) for model in stored]
        if faults := [*faults, *(fault for table in tables for fault in table.faults())]:
            return faults
        _change_tables(connection, tables, inform)
    faults = _left_to_do(connection, stored, fields, former)
    switch_companions(connection, inform)
    parts = dict.fromkeys(need.part for need in _left_from_options(connection))
    faults += (f"{part} needs the setting: change or drop it by a migration" for part in parts)
    if not faults:
        look_up(connection, MARK if connection.compatibility == "postgresql" else UNMARK)
        look_up(connection, END_SWITCH)
    return faults


def _faults_of_models(connection: Any, stored: list[Any]) -> list[str]:
    """Name the parts of the models that cannot work with the alias's setting."""
    faults = [fault for model in stored for fault in unsupported(connection, model)]
    return [*faults, *_declared_collations(connection, stored)]


def _fields_with_columns(connection: Any, stored: list[Any]) -> list[Any]:
    fields = [field for model in stored for field in model._meta.local_concrete_fields if field.db_type(connection)]
    return [*fields, *_unmigrated_fields(connection, stored)]


def _change_tables(connection: Any, tables: list[Table], inform: Callable[[str], None]) -> None:
    """Change each table that needs it, in a schema editor of its own."""
    for table in tables:
        if changes := list(table.changes()):
            inform("\n".join(changes))
            with connection.schema_editor() as editor:
                table.change(editor)


def _left_to_do(connection: Any, stored: list[Any], fields: list[Any], former: str) -> list[str]:
    """Rewrite the values once more, and name the values and tables that did not agree after the first pass."""
    faults, rewritten = _rewrite_values(connection, fields, former, lambda _: None)
    if rewritten:
        faults.append("New values have the former form. Does a process still run with the former setting?")
    faults += (f"still to do: {line}" for model in stored for line in Table(connection, model).changes())
    return faults


def _begin(connection: Any, stored: list[Any]) -> None:
    """Mark the database as being converted, after a trial of each rebuild.

    A failing rebuild must raise before the mark is set. A marked database refuses migrations, so none could remove
    the cause of the failure.
    """
    for model in stored:
        Table(connection, model).try_rebuild()
    look_up(connection, BEGIN_SWITCH)


def _foreseen_faults(connection: Any, stored: list[Any], fields: list[Any], former: str) -> list[str]:
    """Name the rows that would stop the conversion.

    Nothing is changed, so the site can still correct those rows with its former setting.
    """
    columns = [Values(connection, field, former) for field in fields if not field.generated]
    changing = {folded(values.field.column) for values in columns if values.examine()}
    faults = [fault for values in columns for fault in values.faults]
    return [*faults, *(fault for model in stored for fault in Table(connection, model).faults(changing))]


def _unmigrated_fields(connection: Any, stored: list[Any]) -> Iterator[Any]:
    """Yield the fields of the other tables that have a model, such as an unmanaged one. Lookups read those too."""
    migrated = {folded(model._meta.db_table) for model in stored}
    for meta in (model._meta for model in apps.get_models() if not model._meta.proxy):
        table = strip_quotes(meta.db_table)
        columns = set() if folded(table) in migrated else {name for (name,) in look_up(connection, _COLUMNS, table)}
        if all(folded(str(field.column)) in columns for field in meta.pk_fields):
            yield from (field for field in meta.local_concrete_fields if folded(str(field.column)) in columns)


def _left_from_options(connection: Any) -> list[Need]:
    """Return what the schema has from the PostgreSQL setup, if the alias no longer has that setup."""
    if connection.compatibility == "postgresql":
        return []
    return [need for need in try_schema(look_up(connection, SCHEMA)).needs if need.comes_from_options]


def _declared_collations(connection: Any, stored: list[Any]) -> Iterator[str]:
    """Yield a sentence for each field whose ``db_collation`` cannot outlast the setting."""
    parts = {need.part for need in _left_from_options(connection) if need.kind == "collation"}
    for model in stored:
        for field in model._meta.local_concrete_fields:
            if getattr(field, "db_collation", None) and f"the column {model._meta.db_table}.{field.column}" in parts:
                yield (
                    f"{field} has db_collation={field.db_collation!r}, which SQLite lacks. Put the setting back, "
                    'and migrate the field to no collation, or to "NOCASE", which ignores the case of A to Z.'
                )


@contextmanager
def _naming_new_results(
    connection: Any, fields: list[Any], former: str, inform: Callable[[str], None]
) -> Iterator[None]:
    """Tell ``inform`` of the rows whose generated values differ after the block. The old values cannot be kept."""
    columns = [Values(connection, field, former) for field in fields if field.generated]
    before = {values: values.digests(former) for values in columns}
    try:
        yield
    finally:
        for values, old in before.items():
            new = values.digests(connection.compatibility)
            if keys := [key for key in new if key in old and old[key] != new[key]]:
                inform(about_rows(values.field, keys, "the generated value has changed"))


def _rewrite_values(
    connection: Any, fields: list[Any], former: str, inform: Callable[[str], None]
) -> tuple[list[str], int]:
    """Return the faults, and the number of values that changed."""
    columns = [Values(connection, field, former) for field in fields if not field.generated]
    for values in columns:
        values.rewrite()
        if values.rewritten:
            inform(f"{values.field}: rewrote {values.rewritten} of its values")
        for what, keys in values.notes.items():
            inform(about_rows(values.field, keys, what))
    return [fault for values in columns for fault in values.faults], sum(values.rewritten for values in columns)


def stored_models(connection: Any) -> list[Any]:
    """Return the models that have a table, as the applied migrations describe them."""
    loader = MigrationLoader(connection)
    applied = [key for key in loader.applied_migrations if key in loader.graph.nodes]
    migrated = loader.project_state(applied).apps.get_models(include_auto_created=True)
    others = ProjectState.from_apps(apps).apps.get_models(include_auto_created=True)
    tables = set(connection.introspection.table_names())
    return [
        model
        for found, unmigrated in ((migrated, False), (others, True))
        for model in found
        if (model._meta.app_label in loader.unmigrated_apps) == unmigrated
        and model._meta.db_table in tables
        and model._meta.can_migrate(connection)
        and router.allow_migrate_model(connection.alias, model)
    ]


def unsupported(connection: Any, model: Any) -> Iterator[str]:
    """Yield a sentence for each part of a model that cannot work with the alias's setting."""
    if connection.compatibility == "postgresql":
        yield from (f"{fault} {DEFERRABLE_HINT}" for fault in deferrable_faults(model, model._meta.constraints))
        yield from clock_faults(model)
        return
    for field in model._meta.local_concrete_fields:
        if is_array(field) or field.db_type(connection) == "tsvector":
            yield f'{field} works only with "compatibility": "postgresql". Remove the field before you switch.'


def _normalized(sql: object) -> str:
    return "".join(f" {token.text}" for token in tokens(str(sql))) + " "


class _TrialEnded(Exception):
    """Rolls back the trial of a rebuild."""


class Table:
    """A model's table, compared with what the schema editor would create.

    - ``_columns`` names the columns whose generated expression or default differs.
    - ``_checks`` has the condition of each check constraint that is missing or differs, by name.
    - ``_indexes`` has the statement for each index that is missing or differs, and None for an index that must go.
    """

    def __init__(self, connection: Any, model: Any) -> None:
        meta = model._meta
        editor = connection.schema_editor(collect_sql=True)
        self.connection = connection
        self.model = model
        self._name = quoted(meta.db_table)
        query = "SELECT type, name, sql FROM sqlite_schema WHERE tbl_name = ? COLLATE NOCASE AND sql NOT NULL"
        stored = look_up(connection, query, meta.db_table)
        self._others = {name: sql for kind, name, sql in stored if kind != "table"}
        written = [_normalized(each) for kind, _, sql in stored if kind == "table" for each in definitions(sql)]

        def has(beginning: str, clause: str = "") -> bool:
            return any(each.startswith(_normalized(beginning)) and _normalized(clause) in each for each in written)

        self._columns = [
            field.column
            for field in meta.local_concrete_fields
            if (clause := _computed_clause(editor, field)) and not has(quoted(field.column), clause)
        ]
        self._checks: dict[str, str] = {}
        self._indexes: dict[str, Any] = {}
        for each in (*meta.indexes, *meta.constraints):
            if connection.compatibility != "postgresql" and is_stub(self._others.get(each.name, "")):
                continue  # plain SQLite can keep it, but may not understand Django's SQL for such an index
            if isinstance(each, models.CheckConstraint):
                if _normalized(each.constraint_sql(model, editor)) not in written:
                    self._checks[each.name] = each._get_check_sql(model, editor)  # type: ignore[attr-defined]
            elif isinstance(each, models.Index | models.UniqueConstraint) and not has(
                f"CONSTRAINT {quoted(each.name)}"
            ):
                statement = each.create_sql(model, editor) or None
                if _normalized(statement) != _normalized(self._others.get(each.name)):
                    self._indexes[each.name] = statement

    def changes(self) -> Iterator[str]:
        """Yield a line for each change that the table needs."""
        table = self.model._meta.db_table
        yield from (f"{table}: rewrite the column {column}" for column in self._columns)
        yield from (f"{table}: rewrite the constraint {name}" for name in self._checks)
        for name, statement in self._indexes.items():
            verb = "rebuild" if name in self._others else "add"
            yield f"{table}: {'drop' if statement is None else verb} the index {name}"

    def faults(self, changing: Collection[str] = ()) -> Iterator[str]:
        """Name the rows that break a constraint which the table does not have yet.

        A check that reads a ``changing`` column is left out, since it may hold once the values are rewritten.
        """
        key = key_sql(self.model)
        label = self.model._meta.label
        queries = {
            name: f"SELECT {key} FROM {self._name} WHERE NOT ({condition})"
            for name, condition in self._checks.items()
            if names(condition).isdisjoint(changing)
        }
        for name, statement in self._indexes.items():
            if str(statement).startswith("CREATE UNIQUE"):
                terms, condition = index_terms(str(statement))
                queries[name] = (
                    f"SELECT substr(group_concat({key}, ' and '), 1, 200) FROM {self._name} "
                    f"WHERE ({condition}) AND ({') NOT NULL AND ('.join(terms)}) NOT NULL "
                    f"GROUP BY {', '.join(terms)} HAVING count(*) > 1"
                )
        for name, query in queries.items():
            with suppress(DataError):  # change() reports it
                for (keys,) in look_up(self.connection, f"{query} LIMIT {NAMED_ROWS}"):
                    yield f"{label}, row {keys}: the constraint {name} does not hold"

    def change(self, editor: Any) -> None:
        """Make the changes, and keep the indexes and triggers that the model does not declare."""
        if self._columns or self._checks:
            self._rebuild(editor)
            return
        for name, statement in self._indexes.items():
            editor.execute(f"DROP INDEX IF EXISTS {quoted(name)}", None)
            if statement is not None:
                with editor.own_sql():
                    editor.execute(statement, None)

    def try_rebuild(self) -> None:
        """Rebuild the table without its rows, and roll back. So raise any error that does not depend on the rows."""
        if self._columns or self._checks:
            with suppress(_TrialEnded), self.connection.schema_editor() as editor:
                editor.copies_rows = False
                self._rebuild(editor)
                raise _TrialEnded

    def _rebuild(self, editor: Any) -> None:
        meta = self.model._meta
        columns = {name for (name,) in editor.look_up("SELECT name FROM pragma_table_xinfo(?)", meta.db_table)}
        if others := columns ^ {field.column for field in meta.local_concrete_fields}:
            raise IntegrityError(
                f"{meta.db_table} must be rebuilt, but the table and its model differ in these columns: "
                f"{', '.join(sorted(others))}. Make the two agree by a migration."
            )
        editor.being_removed = frozenset(self._indexes)
        editor._remake_table(self.model)


def _computed_clause(editor: Any, field: Any) -> str | None:
    """Return the part of a column's definition that contains an expression."""
    if field.generated:
        return str(editor._column_generated_sql(field)[0])
    return f"DEFAULT {editor.db_default_sql(field)[0]}" if field.has_db_default() else None
