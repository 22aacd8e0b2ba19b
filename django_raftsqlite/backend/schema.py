"""Django's schema editor, extended to avoid table rebuilds and to keep the write lock."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from copy import copy
from functools import partial
from typing import Any

from django.db import OperationalError, transaction
from django.db.backends.base.schema import BaseDatabaseSchemaEditor
from django.db.backends.ddl_references import Statement
from django.db.backends.sqlite3.schema import DatabaseSchemaEditor as SQLiteSchemaEditor
from django.db.backends.utils import strip_quotes
from django.db.models import DecimalField, OrderBy

from ..core.common.properties import cached_property
from .gateway.connections import connected
from .migrating.advice import advice_for
from .migrating.declarations import require_fields
from .migrating.dropping import drop_references, drop_views, dropping_columns
from .migrating.foreign_keys import WrittenTables, cascading
from .migrating.in_place import InPlace
from .migrating.losses import RefusingLosses
from .migrating.rebuild import Converting, KeepingRowids, Participant, Rebuild
from .migrating.sequences import with_sequences
from .migrating.skipping import Skipper
from .migrating.undeclared import KeepingUndeclared, Undeclared, replacing_kept
from .migrating.watches import KeepingWatches, Watched, add_watch, keeping_watches, update_watches
from .own_sql import running_own
from .postgresql.collation.companions import Companion
from .postgresql.collation.editor import COLLATION_OPERATION, missing_companions, update_companions
from .postgresql.inverted.editor import KeepingEntries, reconcile
from .postgresql.marker import look_up

__all__ = ["DatabaseSchemaEditor"]


_MERGE_COUNTERS = """
DELETE FROM sqlite_sequence
WHERE name = ?1 AND rowid != (SELECT rowid FROM sqlite_sequence WHERE name = ?1 ORDER BY seq DESC)
"""
"""Keeps the highest counter of a renamed table. A restore to before the renaming leaves one under the new name."""


class DatabaseSchemaEditor(SQLiteSchemaEditor):
    """Django's SQLite schema editor for a database that others write to meanwhile.

    It remakes tables with ``PRAGMA foreign_keys = OFF``, which the driver sends along with the transaction, so that
    the replay does not fire the foreign keys' actions either. ``written`` is None unless statements are executed.
    """

    written: WrittenTables | None = None
    drops_dependents = False
    """Whether deleting a model also drops the views and foreign keys that need its table, as on PostgreSQL."""
    skips_foreign_sql = False
    """Whether a migration may get past SQL that only PostgreSQL understands."""
    being_removed: frozenset[str] = frozenset()
    """The names of the constraints and indexes that the running rebuild is meant to drop or redefine."""
    copies_rows = True
    """False in a trial of rebuilds, which the caller must roll back."""
    alters_key = False
    """Whether the running ``alter_field()`` changes a column that foreign keys may refer to, and must then follow."""
    _participants: tuple[type[Participant], ...] = (
        *(RefusingLosses, KeepingWatches, KeepingUndeclared, KeepingEntries),
        *(KeepingRowids, Converting),
    )
    """What takes part in each rebuild, from the outermost to the innermost."""
    runs_own_sql = False
    _rebuild: Rebuild | None = None
    _missing_companions: list[Companion] | None = None
    """The collation's indexes that were missing before this editor's first statement. None until that statement."""
    _deleted_tables: tuple[str, ...] = ()

    def __enter__(self):
        behind = getattr(self.connection, "behind", None)
        if behind is not None and not self.collect_sql:
            raise OperationalError(
                "Nothing is migrated, since this node may not know which migrations the cluster has applied: "
                f"{behind}. Run migrate again when `manage.py raft status` shows a leader."
            )
        if self.collect_sql:
            return super().__enter__()
        connected(self.connection)
        with self.connection.wrap_database_errors:
            self.written = WrittenTables(self.connection.connection)
        try:
            super().__enter__()
        except BaseException:
            self.written.close()
            raise
        self._wrappers: list[Any] = [Skipper(self)] if self.skips_foreign_sql else []
        self._wrappers += [partial(each, self) for each in (replacing_kept, with_sequences, dropping_columns)]
        self._wrappers += [partial(keeping_watches, self), partial(cascading, self)]
        self._wrappers += [] if self.atomic_migration else [self._checking_first]
        self.connection.execute_wrappers += self._wrappers
        try:
            with self.connection.wrap_database_errors:
                self.connection.connection.keep_turn()
        except BaseException as error:
            self.__exit__(type(error), error, error.__traceback__)
            raise
        return self

    def __exit__(self, exc_type, exc_value, traceback):
        if exc_value is not None and (advice := advice_for(exc_value)):
            exc_value.add_note(advice)
        # Unlike Django's, this ends the transaction if a check fails, and checks nothing after another error.
        with ExitStack() as stack:
            stack.callback(self._enable_foreign_keys)
            if self.written is not None:
                stack.callback(self.written.close)
                for wrapper in self._wrappers:
                    stack.callback(self.connection.execute_wrappers.remove, wrapper)
            try:
                if exc_type is None:
                    self._finish()
                    self.update_derived_indexes()
                    update_watches(self, final=True)
            except BaseException as error:
                BaseDatabaseSchemaEditor.__exit__(self, type(error), error, error.__traceback__)
                raise
            BaseDatabaseSchemaEditor.__exit__(self, exc_type, exc_value, traceback)

    def _enable_foreign_keys(self) -> None:
        if not self.connection.in_atomic_block:  # within a transaction, the pragma has no effect
            self.connection.enable_constraint_checking()

    def _checking_first(self, execute: Any, sql: str, *others: Any) -> Any:
        """Check the foreign keys of a non-atomic migration before Django records it as applied.

        Without a transaction, a later failure of the check would not undo that record.
        """
        if sql.startswith('INSERT INTO "django_migrations"') and self.written and not self.written.recorded_migration:
            self._finish()
            self.written.names.clear()
        return execute(sql, *others)

    def _finish(self) -> None:
        """Run the deferred SQL, and check the foreign keys. Raise IntegrityError if a row refers to a missing one."""
        self.run_deferred_sql()
        for table in self._deleted_tables:
            drop_references(self, table)
        written = self.written
        if written is None:
            return
        with self.connection.wrap_database_errors:
            tables = written.to_check() if written.driver is self.connection.connection else None
        if not self.atomic_migration and not written.recorded_migration:
            tables = None  # an earlier attempt may have left orphans anywhere
        if tables != []:
            self.connection.check_constraints(tables)

    def execute(self, sql: Any, params: Any = ()) -> None:
        if isinstance(sql, str) and COLLATION_OPERATION.fullmatch(sql):
            return
        if self._missing_companions is None and not self.collect_sql:
            self._missing_companions = missing_companions(self)
        is_own = self.runs_own_sql or isinstance(sql, Statement)
        with running_own(self.connection, str(sql)) if is_own else nullcontext():
            super().execute(sql, params)

    @contextmanager
    def own_sql(self) -> Iterator[None]:
        """Say that what the block executes is Django's SQL or ours, and not a migration's own."""
        before, self.runs_own_sql = self.runs_own_sql, True
        try:
            yield
        finally:
            self.runs_own_sql = before

    def update_derived_indexes(self) -> None:
        """Make the inverted indexes and those of the collation follow this editor's changes."""
        if self._missing_companions is not None:
            reconcile(self, creates=getattr(self.connection, "compatibility", None) == "postgresql")
            update_companions(self, self._missing_companions)

    # ---- values

    @cached_property
    def conversions(self) -> Any:
        """The conversions of the running ``alter_field()``."""
        from .lossless.columns import Conversions  # noqa: PLC0415 - start-up needs none of the translations

        return Conversions(self)

    def effective_default(self, field):
        if not self._rounds_default(field):
            return super().effective_default(field)
        from .lossless.assignment import assigned_constant  # noqa: PLC0415 - the same

        return assigned_constant(field, self._effective_default(field), self.connection)  # type: ignore[attr-defined]

    def _rounds_default(self, field: Any) -> bool:
        """Return whether a field is a decimal of the SQLite setup. The other setup's editor converts all defaults."""
        return getattr(self.connection, "compatibility", None) == "sqlite" and isinstance(field, DecimalField)

    def _fill_with_rounded_default(self, model: Any, field: Any, column: str, *, only_null: bool) -> None:
        """Give existing rows the rounded default that new rows get, if ``db_default`` has too many decimal places."""
        if not (self._rounds_default(field) and field.has_db_default()):
            return
        from .lossless.assignment import rounded_db_default  # noqa: PLC0415 - the same

        if (value := rounded_db_default(field, self.connection)) is not None:
            name = self.quote_name(column)
            update = f"UPDATE {self.quote_name(model._meta.db_table)} SET {name} = {self.quote_value(value)}"
            self.execute(f"{update} WHERE {name} IS NULL" if only_null else update, None)

    # ---- changes in place

    def add_field(self, model, field):
        with self._room_for(model, field):
            if not InPlace(self).add_field(model, field):
                super().add_field(model, field)
            self._fill_with_rounded_default(model, field, field.column, only_null=False)

    def remove_field(self, model, field):
        with self.one_transaction():
            if not self.collect_sql and self.column_type(field):
                Undeclared(self, model, [field]).drop_users_of(field)
            if not InPlace(self).remove_field(model, field):
                super().remove_field(model, field)

    def _alter_field(self, model, old_field, new_field, *args, **kwargs):
        if old_field.null and not new_field.null:
            self._fill_with_rounded_default(model, new_field, old_field.column, only_null=True)
        before, self.alters_key = self.alters_key, self.alters_key or old_field.unique or new_field.unique
        try:
            with self.conversions.altering(old_field, new_field):
                self._alter_column(model, old_field, new_field, *args, **kwargs)
        finally:
            self.alters_key = before

    def _alter_column(self, model: Any, old_field: Any, new_field: Any, *args: Any, **kwargs: Any) -> None:
        is_renamed = old_field.column != new_field.column
        is_renamed = is_renamed and self.column_sql(model, old_field) == self.column_sql(model, new_field)
        for pending in [each for each in self.deferred_sql if is_renamed and isinstance(each, Statement)]:
            condition = str(pending.parts.get("condition", ""))
            if self.quote_name(old_field.column) in condition and pending.references_table(model._meta.db_table):
                self.deferred_sql.remove(pending)
                self.execute(pending, None)  # Its condition is text, in which only SQLite can rename the column.
        with self._room_for(model, new_field, old_field):
            if not InPlace(self).alter_field(model, old_field, new_field):
                super()._alter_field(model, old_field, new_field, *args, **kwargs)  # type: ignore[misc]
        if is_renamed:
            self._finish_renaming(getattr(new_field, "model", model), copy(old_field), new_field)

    def _finish_renaming(self, model: Any, old: Any, new: Any) -> None:
        """Update what Django overlooks in renaming a column: pending indexes, and a changed check or ``db_index``."""
        for statement in (each for each in self.deferred_sql if isinstance(each, Statement)):
            statement.rename_column_references(model._meta.db_table, old.column, new.column)
        old.column = old.db_column = new.column
        differs = (old.db_index, old.db_check(self.connection)) != (new.db_index, new.db_check(self.connection))
        is_declared = any(each is new for each in model._meta.local_fields)  # only a migration has such a model
        is_rebuilt = any(each.remote_field and each.db_constraint for each in (old, new))
        if differs and is_declared and not is_rebuilt:
            self.alter_field(model, old, new)

    def _room_for(self, model: Any, field: Any, *former: Any) -> AbstractContextManager[None]:
        """Return the context in which a field takes its column, though an undeclared column may have that name."""
        if not self.collect_sql and self.column_type(field):
            return Undeclared(self, model, former).room_for(field)
        return nullcontext()

    def create_model(self, model):
        super().create_model(model)
        if Watched in model.__bases__ and self._rebuild is None and not self.collect_sql:  # DeleteModel is reversed
            add_watch(self, model)

    def delete_model(self, model, handle_autom2m=True):
        super().delete_model(model, handle_autom2m)
        if self._rebuild is None and self.drops_dependents and not self.collect_sql:
            drop_views(self, strip_quotes(model._meta.db_table))
            self._deleted_tables += (strip_quotes(model._meta.db_table),)

    def add_constraint(self, model, constraint):
        if not InPlace(self).add_constraint(model, constraint):
            require_fields(self, model, constraint)
            super().add_constraint(model, constraint)

    def remove_constraint(self, model, constraint):
        if not InPlace(self).remove_constraint(model, constraint):
            self.being_removed = frozenset({constraint.name})
            try:
                super().remove_constraint(model, constraint)
            finally:
                self.being_removed = frozenset()

    def _remake_table(
        self, model: Any, create_field: Any = None, delete_field: Any = None, alter_fields: Any = None
    ) -> None:
        self._rebuild = Rebuild(self, model, create_field, delete_field, alter_fields or [])
        try:
            self._rebuild.run()
        finally:
            self._rebuild = None

    def table_sql(self, model):
        sql, params = super().table_sql(model)
        return self._rebuild.definition(sql) if self._rebuild else sql, params

    def _alter_many_to_many(self, model, old_field, new_field, strict):
        through = old_field.remote_field.through
        new_name = new_field.remote_field.through._meta.db_table
        old_name = through._meta.db_table
        with self.one_transaction(), ExitStack() as stack:
            if old_name != new_name:
                # Django would lose the counter of ids and all undeclared parts. Under one name, it rebuilds instead.
                self.alter_db_table(through, old_name, new_name)
                through._meta.db_table = new_name
                stack.callback(setattr, through._meta, "db_table", old_name)
            super()._alter_many_to_many(model, old_field, new_field, strict)  # type: ignore[misc]

    def _create_index_sql(self, model: Any, *, expressions: Any = None, **options: Any) -> Any:
        return super()._create_index_sql(model, expressions=_without_null_order(expressions), **options)  # type: ignore[misc]

    def _create_unique_sql(self, model, fields, *args, **options):
        options["expressions"] = _without_null_order(options.get("expressions"))
        return super()._create_unique_sql(model, fields, *args, **options)  # type: ignore[misc]

    def alter_db_table(self, model, old_db_table, new_db_table):
        super().alter_db_table(model, old_db_table, new_db_table)
        self._change_counters(_MERGE_COUNTERS, new_db_table)

    def _change_counters(self, sql: str, table: str) -> None:
        """Run a statement on a table's row in ``sqlite_sequence``, if the database has any counter of ids."""
        if not self.collect_sql and self.look_up("SELECT 1 FROM sqlite_schema WHERE name = 'sqlite_sequence'"):
            self.look_up(sql, strip_quotes(table))

    def column_type(self, field: Any) -> Any:
        """Return the declared type of a field's column, or None if the field has no column."""
        return field.db_parameters(self.connection)["type"]

    def run_deferred_sql(self) -> None:
        """Run the statements that would otherwise wait for the end of the migration."""
        for sql in self.deferred_sql:
            self.execute(sql, None)
        self.deferred_sql = []

    def look_up(self, sql: str, *parameters: str) -> list[Any]:
        """Return the rows of a statement on SQLite's own tables. Django neither logs nor counts it."""
        return look_up(self.connection, sql, *parameters)

    @contextmanager
    def one_transaction(self) -> Iterator[None]:
        """Make the block all or nothing, even if the migration is not atomic."""
        if self.collect_sql or self.connection.in_atomic_block:
            yield
            return
        with transaction.atomic(self.connection.alias):
            self.connection.connection.keep_turn()
            yield


def _without_null_order(expressions: Any) -> Any:
    """Remove `NULLS FIRST` and `NULLS LAST`, which SQLite refuses, from the resolved expressions of an index."""
    for node in expressions.flatten() if expressions else ():
        if isinstance(node, OrderBy):  # resolving has made a copy
            node.nulls_first = node.nulls_last = None  # type: ignore[assignment]
    return expressions
