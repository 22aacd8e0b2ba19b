"""Changes columns and check constraints with ALTER TABLE, where Django would rebuild the table.

See https://sqlite.org/lang_altertable.html. Every SQLite that this package supports has these statements.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from typing import Any

from django.db import IntegrityError, OperationalError
from django.db.backends.base.schema import BaseDatabaseSchemaEditor, _related_non_m2m_objects  # type: ignore[attr-defined]
from django.db.backends.utils import strip_quotes
from django.db.migrations import AddField
from django.db.models import CheckConstraint, Value

from ...core.sqlite.service_tables import COMPANION, DERIVED
from ...core.sqlite.text import tokens
from .advice import callers
from .declarations import without_stale
from .stored import read_table
from .undeclared import KEPT, Undeclared

FILLED_ROWS = 1000
"""The most rows that a table may have to count as small.

A new field's constant default is written into each row of a small table. A larger table keeps the default in the
column's definition instead, where :func:`_may_leave_default` allows that.
"""

_INDEXES_OF = (
    "SELECT list.name FROM pragma_index_list(?) AS list, pragma_index_info(list.name) AS key WHERE key.name = ?"
)
_DATE_FUNCTIONS = {"date", "datetime", "julianday", "strftime", "time", "timediff", "unixepoch"}
_CLOCKS = {"current_date", "current_time", "current_timestamp"}


class InPlace:
    """The changes that a schema editor can make without a rebuild.

    Each public method returns whether it made the change. If it did not, the editor calls Django's method.
    """

    def __init__(self, editor: Any) -> None:
        self._editor = editor
        self._quote = editor.quote_name
        self._type = editor.column_type

    def add_field(self, model: Any, field: Any) -> bool:
        """Add a column that has a default or is NOT NULL."""
        editor = self._editor
        if not self._can_add(field):
            return False
        default = None if field.has_db_default() else editor.effective_default(field)
        if field.null and default is None and not field.has_db_default():
            return False  # Django adds such a column in place, too
        leaves_default = default is not None and _may_leave_default(field) and self._is_large(model)
        rewrites_rows = not (leaves_default or field.has_db_default())
        definition = f"{self._type(field)} {self._column(model, field)}".rstrip()
        if not self._may_skip_rebuild(model, without=field):
            if rewrites_rows or not self._rebuild_would_keep_all(model, field):
                return False
            definition += f" {KEPT}"
            Undeclared(editor, model).name_as_kept()
        if leaves_default:
            definition += f" DEFAULT ({editor.prepare_default(default)})"
        if not rewrites_rows:
            definition += " NULL" if field.null else " NOT NULL"
        with editor.one_transaction():
            self._alter(model, f"ADD COLUMN {self._quote(field.column)} {definition}", field)
            if rewrites_rows:
                self._fill_new_column(model, field, default)
            for statement in editor._field_indexes_sql(model, field):
                editor.execute(statement, None)
        return True

    def alter_field(self, model: Any, old: Any, new: Any) -> bool:
        """Change ``null``, ``db_index``, or something that SQLite does not enforce, such as ``max_length``."""
        editor = self._editor
        if not self._can_alter(model, old, new):
            return False
        before = self._indexes(model, old)
        after = self._indexes(model, new)
        with editor.one_transaction():
            for name in before.keys() - after.keys():
                editor.execute(f"DROP INDEX {self._quote(name)}", None)
            if old.null and not new.null:
                self._forbid_null(model, new)
            elif new.null and not old.null:
                self._alter(model, f"ALTER COLUMN {self._quote(new.column)} DROP NOT NULL", new)
            for name in after.keys() - before.keys():
                editor.execute(after[name], None)
        return True

    def remove_field(self, model: Any, field: Any) -> bool:
        """Drop a column that has an index or a foreign key. Django drops other columns in place, too."""
        editor = self._editor
        meta = model._meta
        if field.unique or self._type(field) is None or not (field.db_index or field.remote_field):
            return False
        mentioned = any(field.name in names or field.attname in names for names in meta.unique_together)
        if mentioned or meta.indexes or meta.constraints or any(each.generated for each in meta.local_fields):
            return False  # these may need the column, and a rebuild knows what to do about them
        if field in meta.pk_fields or not self._may_skip_rebuild(model, instead=field):
            return False
        with editor.one_transaction():
            for name in self._indexes(model, field):
                editor.execute(f"DROP INDEX {self._quote(name)}", None)
            self._alter(model, f"DROP COLUMN {self._quote(field.column)}", field)
        return True

    def add_constraint(self, model: Any, constraint: Any) -> bool:
        if not self._may_change_check(model, constraint, exists=False):
            return False
        words = {token.text.lower() for token in tokens(str(constraint.constraint_sql(model, self._editor)))}
        if words & (_DATE_FUNCTIONS | _CLOCKS):
            return False  # ALTER TABLE accepts 'now', and SQLite then fails each write; a rebuild fails at once
        with self._editor.one_transaction(), _naming(f"CHECK constraint failed: {constraint.name}", model):
            BaseDatabaseSchemaEditor.add_constraint(self._editor, model, constraint)
        return True

    def remove_constraint(self, model: Any, constraint: Any) -> bool:
        if not self._may_change_check(model, constraint, exists=True):
            return False
        self._editor.execute(constraint.remove_sql(model, self._editor), None)
        return True

    # ---- statements

    def _alter(self, model: Any, change: str, field: Any, kind: str = "CHECK") -> None:
        with _naming(f"{kind} constraint failed: {model._meta.db_table}.{field.column}", model):
            self._editor.execute(f"ALTER TABLE {self._quote(model._meta.db_table)} {change}", None)

    def _fill_new_column(self, model: Any, field: Any, default: object) -> None:
        """Write the ``default`` into the existing rows, after which the column can be NOT NULL."""
        if default is not None:
            self._fill(model, field, self._editor.prepare_default(default))
        if not field.null:
            self._set_not_null(model, field)

    def _forbid_null(self, model: Any, field: Any) -> None:
        """Replace the column's NULLs with the field's default, if it has one, and make the column NOT NULL."""
        editor = self._editor
        if field.has_db_default():
            self._fill(model, field, editor.db_default_sql(field)[0])
        elif (default := editor.effective_default(field)) is not None:
            self._fill(model, field, editor.prepare_default(default))
        self._set_not_null(model, field)

    def _set_not_null(self, model: Any, field: Any) -> None:
        self._alter(model, f"ALTER COLUMN {self._quote(field.column)} SET NOT NULL", field, "NOT NULL")

    def _fill(self, model: Any, field: Any, value: str) -> None:
        """Replace the column's NULLs, which can break no foreign key except the column's own."""
        table = self._quote(model._meta.db_table)
        column = self._quote(field.column)
        written = self._editor.written
        with written.ignoring() if written and not field.remote_field else nullcontext():
            self._editor.execute(f"UPDATE {table} SET {column} = {value} WHERE {column} IS NULL", None)

    def _column(self, model: Any, field: Any) -> str:
        """Return a column's collation, default, check and foreign key as SQL."""
        editor = self._editor
        parameters = field.db_parameters(editor.connection)
        parts = []
        if parameters.get("collation"):
            parts.append(editor._collate_sql(parameters["collation"]))
        if field.has_db_default():
            parts.append(f"DEFAULT {editor.db_default_sql(field)[0]}")
        if parameters["check"]:
            parts.append(editor.sql_check_constraint % parameters)
        if field.remote_field and field.db_constraint:
            target = field.remote_field.model._meta
            on_delete = getattr(editor, "_create_on_delete_sql", None)  # since Django 6.1
            parts.append(
                editor.sql_create_inline_fk
                % {
                    "to_table": self._quote(target.db_table),
                    "to_column": self._quote(target.get_field(field.remote_field.field_name).column),
                    "on_delete_db": on_delete(model, field) if on_delete else "",
                }
            )
        return " ".join(parts)

    def _fixed_parts(self, model: Any, field: Any) -> tuple[object, ...]:
        """Return what only a rebuild can change about a column."""
        # SQLite ignores the length: https://sqlite.org/datatype3.html#affinity_name_examples
        kind = re.sub(r"^varchar\(\d+\)$", "varchar", self._type(field))
        suffix = field.db_type_suffix(self._editor.connection)
        return field.column, kind, suffix, field.primary_key, field.unique, self._column(model, field)

    def _indexes(self, model: Any, field: Any) -> dict[str, Any]:
        return {_index_name(each): each for each in self._editor._field_indexes_sql(model, field)}

    # ---- conditions

    def _can_add(self, field: Any) -> bool:
        if field.primary_key or field.unique or field.generated or self._type(field) is None:
            return False
        if field.has_db_default() and not isinstance(field._db_default_expression, Value):
            return False
        return not field.db_type_suffix(self._editor.connection)

    def _can_alter(self, model: Any, old: Any, new: Any) -> bool:
        if old.generated or new.generated or self._fixed_parts(model, old) != self._fixed_parts(model, new):
            return False
        if new.unique and self._type(old) != self._type(new) and any(_related_non_m2m_objects(old, new)):
            return False  # a key and the columns that refer to it keep the same declared type
        if not self._keeps_expressions(model, new) or not self._may_skip_rebuild(model, instead=old):
            return False
        # A column that becomes nullable must store NULL when an INSERT omits it. Only a rebuild can remove a default
        # that add_field() has left in the definition.
        return not (new.null and not new.has_db_default() and self._has_stored_default(model, old))

    def _is_large(self, model: Any) -> bool:
        query = f"SELECT 1 FROM {self._quote(model._meta.db_table)} LIMIT 1 OFFSET {FILLED_ROWS}"
        return bool(self._names(model, "table") and self._editor.look_up(query))

    def _has_stored_default(self, model: Any, field: Any) -> bool:
        query = "SELECT 1 FROM pragma_table_info(?) WHERE name = ? AND dflt_value NOT NULL"
        return bool(self._editor.look_up(query, model._meta.db_table, field.column))

    def _rebuild_would_keep_all(self, model: Any, field: Any) -> bool:
        """Return whether a rebuild for a new field would only cost time, since nothing is in the field's way."""
        query = "SELECT name FROM pragma_table_xinfo(?1) UNION SELECT name FROM pragma_index_list(?1)"
        taken = {name for (name,) in self._editor.look_up(query, model._meta.db_table)}
        is_free = taken.isdisjoint({field.column, *self._indexes(model, field)})
        return is_free and self._is_large(model)

    def _keeps_expressions(self, model: Any, new: Any) -> bool:
        """Return whether the table's conditions and expressions have the same SQL with the changed field.

        A rebuild compiles them again, and ``~Q(a=1)``, for one, depends on whether ``a`` may be NULL.
        """
        before = self._expressions(model)
        changed = getattr(new, "model", model)
        if any(field is new for field in changed._meta.local_fields):
            return before == self._expressions(changed)
        return not before  # only a migration has a model with the new field

    def _expressions(self, model: Any) -> list[str]:
        editor = self._editor
        meta = model._meta
        with without_stale(model):
            return [
                *(str(each.create_sql(model, editor)) for each in (*meta.constraints, *meta.indexes)),
                *(str(field.generated_sql(editor.connection)) for field in meta.local_fields if field.generated),
            ]

    def _may_change_check(self, model: Any, constraint: Any, *, exists: bool) -> bool:
        if type(constraint) is not CheckConstraint or not self._may_skip_rebuild(model):
            return False
        stored = {each.name for each in read_table(self._editor, strip_quotes(model._meta.db_table)).clauses}
        return self._editor.collect_sql or (constraint.name in stored) == exists

    def _may_skip_rebuild(self, model: Any, *, without: Any = None, instead: Any = None) -> bool:
        """Return whether the table is as a rebuild would leave it, apart from the change itself.

        A rebuild fires no triggers, marks what the model does not declare, and gives indexes the names that follow
        from the present columns. Later migrations may rely on that. ``without`` is a field that the table does not
        have yet, and ``instead`` one that replaces the model's field of that name.
        """
        editor = self._editor
        meta = model._meta
        editor.run_deferred_sql()  # as a rebuild does
        if any(not name.startswith(DERIVED) for name in self._names(model, "trigger")):
            return False
        if editor.collect_sql:
            return True  # for sqlmigrate, the table may be in any state
        fields = self._stored_fields(model, without, instead)
        columns = set(editor.look_up('SELECT name, "notnull" FROM pragma_table_xinfo(?)', meta.db_table))
        wanted = {(field.column, not field.null and not field.generated) for field in fields}
        others = {name for name, _ in columns - wanted}
        # A rebuild would keep other columns too. It marks them, which is worth its time only for a small table.
        if not wanted <= columns or (others and not self._is_large(model)):
            return False
        return self._has_declared_indexes(model, fields, others)

    def _stored_fields(self, model: Any, without: Any, instead: Any) -> list[Any]:
        """Return the fields whose columns the table should have before the change."""
        fields = {field.name: field for field in model._meta.local_concrete_fields if self._type(field)}
        if without is not None:
            fields.pop(without.name, None)
        if instead is not None:
            fields[instead.name] = instead
        return list(fields.values())

    def _has_declared_indexes(self, model: Any, fields: list[Any], others: set[str]) -> bool:
        """Return whether the table has just the declared indexes, apart from those of the columns in ``others``."""
        editor = self._editor
        meta = model._meta
        declared = {name for field in fields for name in self._indexes(model, field)}
        with without_stale(model):
            declared |= {index.name for index in meta.indexes}
            for names in meta.unique_together:
                declared.add(_index_name(editor._create_unique_sql(model, [meta.get_field(name) for name in names])))
        present = {name for name in self._names(model, "index") if not name.startswith(COMPANION)}
        for column in others:
            present -= {name for (name,) in editor.look_up(_INDEXES_OF, meta.db_table, column)} - declared
        return declared <= present <= declared | {constraint.name for constraint in meta.constraints}

    def _names(self, model: Any, kind: str) -> list[str]:
        query = "SELECT name FROM sqlite_schema WHERE type = ? AND tbl_name = ? COLLATE NOCASE AND sql NOT NULL"
        return [name for (name,) in self._editor.look_up(query, kind, model._meta.db_table)]


def _may_leave_default(field: Any) -> bool:
    """Return whether a new field's default is also right for each later INSERT that omits the column.

    SQLite can never drop that default, because the older rows read their value from it.
    """
    if field.null or field.remote_field:
        return False
    if not field.has_default():
        return bool(field.empty_strings_allowed)  # and not the time of auto_now
    # Only the operation knows that a default is one-off, and Django does not pass it to the schema editor.
    frames = [frame for frame in callers() if frame.f_code is AddField.database_forwards.__code__]
    return not callable(field.default) and all(frame.f_locals["self"].preserve_default for frame in frames)


def _index_name(statement: Any) -> str:
    return str(statement.parts["name"]).strip('"')


@contextmanager
def _naming(message: str, model: Any) -> Iterator[None]:
    """Say which constraint the existing rows violate. ALTER TABLE only says "constraint failed"."""
    try:
        yield
    except (IntegrityError, OperationalError) as error:  # ADD COLUMN raises the latter
        if not str(error).endswith("constraint failed"):
            raise
        raise IntegrityError(f"{message} (in existing rows of {model._meta.db_table})") from error
