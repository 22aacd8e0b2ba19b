"""The database wrapper: Django's SQLite backend on our driver."""

from __future__ import annotations

import contextlib
import os
import weakref
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from itertools import chain, count, groupby
from operator import attrgetter, itemgetter
from typing import Any, TypeVar

from django.core.exceptions import ImproperlyConfigured
from django.db import Error, transaction
from django.db.backends import utils
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.sqlite3.base import DatabaseWrapper as SQLiteDatabaseWrapper
from django.db.utils import DatabaseError, ProgrammingError
from django.utils import timezone
from django.utils.asyncio import async_unsafe
from django.utils.dateparse import parse_date, parse_datetime, parse_time
from django.utils.functional import cached_property

from . import dbapi
from .backend.client import DatabaseClient
from .backend.configuration import Configuration, configure
from .backend.configuration.following import complete
from .backend.consistency import AliasUsage
from .backend.creation import DatabaseCreation
from .backend.features import DatabaseFeatures
from .backend.gateway.connections import begun_by_test_case, only_test_case_blocks
from .backend.gateway.outbox import Outbox
from .backend.introspection import DatabaseIntrospection
from .backend.locking_subqueries import locks_in_subquery, unsupported, with_locked_rows
from .backend.operations import DatabaseOperations
from .backend.own_sql import is_own
from .backend.placeholders import driver_style
from .backend.postgresql.agreement import check_read, check_write
from .backend.retrying import check_statement
from .backend.schema import DatabaseSchemaEditor
from .backend.web.shared_folders import guard_storages
from .core.common.interruptions import is_interruption
from .core.driver.types import text_converter
from .core.node.api import NodeConfig
from .core.node.registry import open_node
from .core.sqlite import forking
from .core.sqlite.supported import require_supported_apsw
from .core.sqlite.text import statements
from .errors import CommitOutcomeUnknown, ErrorWrapper, HostLost, Unavailable
from .ops import migration_lock
from .ops.backups.archiving import archive_in_storage
from .ops.backups.model_caches import watch_model_caches
from .ops.checks.refusals import refuse_silent_faults
from .ops.validation import DatabaseValidation, register_checks

__all__ = ["CursorWrapper", "Database", "DatabaseWrapper"]

Database = dbapi

_T = TypeVar("_T")

try:
    require_supported_apsw()
except dbapi.NotSupportedError as _error:
    raise ImproperlyConfigured(str(_error)) from None

migration_lock.install()  # here, since a project may lack the app
register_checks()
guard_storages()

# Django's parsers accept a little more than ISO 8601. Registering them with our driver does not affect sqlite3.
for _declared, _parse in (
    ("date", parse_date),
    ("time", parse_time),
    ("datetime", parse_datetime),
    ("timestamp", parse_datetime),
):
    dbapi.register_converter(_declared, text_converter(_parse))


@lru_cache
def _combined(chosen: Any, ours: Any) -> Any:
    """Return a class in which the methods of ``chosen`` come first, then those of ``ours``, and then Django's."""
    if issubclass(ours, chosen):
        return ours
    return chosen if issubclass(chosen, ours) else type(chosen.__name__, (chosen, ours), {})


class DatabaseWrapper(SQLiteDatabaseWrapper):
    """One thread's connection to the node that this machine runs for the alias.

    The vendor stays ``"sqlite"``: expressions, lookups and third-party packages dispatch on it.
    """

    display_name = "SQLite (Raft)"

    Database = dbapi
    SchemaEditorClass = DatabaseSchemaEditor
    client_class = DatabaseClient  # type: ignore[assignment]  # the stubs want a subclass of sqlite3's
    creation_class = DatabaseCreation
    features_class = DatabaseFeatures
    introspection_class = DatabaseIntrospection
    ops_class = DatabaseOperations
    validation_class = DatabaseValidation
    make_archive = staticmethod(archive_in_storage)

    compatibility = "sqlite"
    """The database whose answers the ORM gives: ``"sqlite"`` or ``"postgresql"``."""

    collation: str | None = None
    """The locale by which the ORM sorts text, or None for the order of code points."""

    behind: str | None = None
    """The error that kept this node from catching up before `migrate` read the applied migrations, or None.

    While it is set, the schema editor refuses to execute anything.
    """

    own_statements: list[tuple[str, Any]] | None = None
    """While a compiler or the schema editor runs SQL, that SQL with its parameters; see ``backend/own_sql.py``."""

    # The named locks that must still be held for this connection's writes to commit, as within Held.atomic().
    _fences: tuple[Any, ...] = ()
    # Translates a site's own SQL from PostgreSQL's dialect. None in the SQLite setup.
    _prepare: Callable[..., Any] | None = None
    # This setup's schema editor. schema_editor() combines it with a SchemaEditorClass that a project has set.
    _own_editor = DatabaseSchemaEditor
    _has_begun = False  # whether it was atomic() that last turned autocommit off
    # The driver's count of changed rows (total_changes) when the outermost atomic() block began.
    _changes_at_begin = 0
    _is_ensuring = False  # whether Django's ensure_connection() is running
    # True within _without_cluster(): ensure_connection() and is_usable() then do not wait for the cluster.
    _only_connects = False
    _configured: tuple[dict[str, Any], Configuration] | None = None  # a copy of the settings, and what they say

    def __init__(self, settings_dict: dict[str, Any], alias: str = "default") -> None:
        # Wrong settings raise only when the alias is used or checked, so that a command that does neither can run.
        with contextlib.suppress(ImproperlyConfigured):
            complete(alias, settings_dict)
        options = settings_dict.get("OPTIONS")
        if isinstance(options, Mapping) and options.get("compatibility") == "postgresql":
            self._answer_as_postgresql()
            self.collation = options.get("collation")
        super().__init__(settings_dict, alias)
        self.outbox = Outbox(alias)

    def _answer_as_postgresql(self) -> None:
        from .backend.postgresql import features, operations, schema  # noqa: PLC0415 - only for this alias
        from .backend.postgresql.expressions import text  # noqa: PLC0415
        from .backend.postgresql.reader.statements import prepare  # noqa: PLC0415

        self.compatibility = "postgresql"
        self.features_class = _combined(self.features_class, features.DatabaseFeatures)
        self.ops_class = _combined(self.ops_class, operations.DatabaseOperations)
        self._prepare = prepare
        self._own_editor = schema.DatabaseSchemaEditor
        self.SchemaEditorClass = _combined(self.SchemaEditorClass, self._own_editor)
        self.operators = text.Operators(self.operators)
        self.pattern_ops = text.PATTERN_OPERATORS

    def schema_editor(self, *args: Any, **kwargs: Any) -> Any:
        """Return a ``SchemaEditorClass`` that builds on this setup's editor, whatever class the project chose."""
        return _combined(self.SchemaEditorClass, self._own_editor)(self, *args, **kwargs)

    @cached_property
    def wrap_database_errors(self) -> ErrorWrapper:
        return ErrorWrapper(self)

    @cached_property
    def transaction_mode(self) -> str | None:
        """The word that follows BEGIN, or None. It is known before the first query, and may be overridden."""
        return configure(self.alias, self.settings_dict).transaction_mode

    def _notice_fork(self) -> None:
        if forking.inherited():
            with self.wrap_database_errors:
                forking.notice()

    def _cursor(self, name: str | None = None) -> Any:
        self._notice_fork()
        return self._without_cluster(super()._cursor, name)  # type: ignore[misc]  # the stubs lack it

    def get_autocommit(self) -> bool:
        self._notice_fork()
        return self._without_cluster(super().get_autocommit)

    def _without_cluster(self, method: Callable[..., _T], *arguments: Any) -> _T:
        """Call a method of Django's, during which an open connection counts as usable without asking the cluster.

        Django checks the connection before each statement and each request. Some of those need no quorum. The others
        wait for the cluster when their query runs, and must not wait here as well.
        """
        before = self._only_connects
        try:
            self._only_connects = True
            return method(*arguments)
        finally:
            self._only_connects = before

    def ensure_open(self) -> None:
        """Open the connection if necessary, whether or not the cluster answers."""
        self._without_cluster(self.ensure_connection)

    def ensure_connection(self) -> None:
        """Connect, and wait until a query can work at the present read level. Raises what that query would."""
        if self._is_ensuring:  # connect() asks again, and so does a test's mock of Django's method
            if self.connection is None:
                with self.wrap_database_errors:
                    self.connect()
            return
        try:
            self._is_ensuring = True
            super().ensure_connection()
        finally:
            self._is_ensuring = False
        if not self._only_connects:
            self._notice_fork()
            self._await_readable()

    def _await_readable(self) -> None:
        with self.wrap_database_errors:
            self.connection.await_readable()
        check_read(self, "SELECT 1")

    def close_if_health_check_failed(self) -> None:
        if self.health_check_enabled:
            self._without_cluster(super().close_if_health_check_failed)

    def close_if_unusable_or_obsolete(self) -> None:
        self._without_cluster(super().close_if_unusable_or_obsolete)

    def get_connection_params(self) -> dict[str, Any]:
        # Sentry calls this for each query. A new connection reads the settings and the secrets' files again.
        if self.connection is None or self._configured is None or self._configured[0] != self.settings_dict:
            configuration = configure(self.alias, self.settings_dict)
            self._configured = _copied(self.settings_dict), configuration
        return {"configuration": self._configured[1]}

    @async_unsafe
    def get_new_connection(self, conn_params: dict[str, Any]) -> dbapi.Connection:
        configuration: Configuration = conn_params["configuration"]
        refuse_silent_faults(self.alias, self.settings_dict, configuration)
        self.__dict__.setdefault("transaction_mode", configuration.transaction_mode)  # fills the cached property
        usage = AliasUsage(self.alias, configuration.reads, configuration.node, configuration.original)
        committed: Callable[[], None] = usage.committed
        if self.compatibility == "postgresql":
            # Imported here, since the SQLite setup does not need the module.
            from .backend.postgresql.inverted.maintenance import waking  # noqa: PLC0415

            committed = waking(committed, configuration.node, self.settings_dict)
        connection = dbapi.connect(
            configuration.node,
            timeout=configuration.node.timeout,
            reads=usage.freshness,
            committed=committed,
            slow_statement=configuration.slow_statement,
        )
        connection.read_committed = configuration.read_committed
        connection.fences = self._fences
        if configuration.read_only:
            connection._refuse_writes()
        if self.compatibility == "postgresql":
            connection._imitate_psycopg()
        if configuration.transaction_mode not in {"IMMEDIATE", "EXCLUSIVE"}:
            connection.relax_immediate()
        # A TestCase's transaction never yields the write lock: another's write would outlast the test's rollback.
        connection.keep_turn_while(partial(begun_by_test_case, self.atomic_blocks))
        connection.imitate_commits_when(partial(only_test_case_blocks, self.atomic_blocks))
        setup = ["PRAGMA foreign_keys = ON", *configuration.init_commands]
        try:
            if _has_content(configuration.node):
                for command in setup:
                    connection.execute(command)
            else:  # a process may connect only to host its node, without which the cluster cannot bootstrap
                connection.defer(setup)
        except BaseException:
            connection.close()
            raise
        self.outbox.discard()
        _connected.add(self)
        watch_model_caches()
        return connection

    def prepare_database(self) -> None:
        """Catch up with the cluster before `migrate` reads which migrations are applied.

        Without a leader, `migrate` may still find that there is nothing to do. The schema editor refuses any change.
        """
        super().prepare_database()
        config: NodeConfig = self.get_connection_params()["configuration"].node
        self.behind = None
        try:
            with self.wrap_database_errors:
                open_node(config).read_barrier(timeout=config.timeout)
        except (Unavailable, HostLost) as error:
            self.behind = str(error)

    def create_cursor(self, name: str | None = None) -> CursorWrapper:  # noqa: ARG002 - Django's signature
        cursor: CursorWrapper = self.connection.cursor(factory=CursorWrapper)
        cursor.wrapper = self
        return cursor

    def _prepare_cursor(self, cursor: Any) -> Any:
        cursor.wrapper = self  # a subclass may have a create_cursor() of its own, as with django-prometheus
        return super()._prepare_cursor(cursor)  # type: ignore[misc]  # the stubs lack it

    def chunked_cursor(self) -> utils.CursorWrapper:
        cursor = self.cursor()
        cursor.expect_many_rows()
        return cursor

    def make_cursor(self, cursor: Any) -> utils.CursorWrapper:
        return _FetchingWrapper(cursor, self)

    def _start_transaction_under_autocommit(self) -> None:
        self._changes_at_begin = self.connection.total_changes
        self.outbox.discard()  # an interrupted transaction may have left entries
        was_open = self.connection.in_transaction
        try:
            super()._start_transaction_under_autocommit()  # type: ignore[misc]
        except BaseException:
            if not was_open:  # interrupted after BEGIN: nobody would commit the writes that follow
                self.connection.rollback()
            raise

    def set_autocommit(self, autocommit: bool, force_begin_transaction_with_broken_autocommit: bool = False) -> None:
        driver = self.connection
        was_open = autocommit and not (self.autocommit or self.in_atomic_block)
        ends_block = was_open and self._has_begun
        if was_open and not ends_block:
            self._end_by_hand()
            return
        if not (autocommit or self.in_atomic_block):
            self._has_begun = force_begin_transaction_with_broken_autocommit
        try:
            if ends_block and driver is not None and driver.in_transaction:
                # The COMMIT or ROLLBACK of atomic() was interrupted before it began. The driver would now commit.
                self.rollback()
            self._without_cluster(super().set_autocommit, autocommit, force_begin_transaction_with_broken_autocommit)
        except BaseException as error:
            if ends_block and not self.autocommit and is_interruption(error):
                self.rollback()
                self._without_cluster(super().set_autocommit, autocommit)
            raise

    def _end_by_hand(self) -> None:
        """Turn autocommit on again outside ``atomic()``. The driver commits an open transaction.

        In the PostgreSQL setup, raise ProgrammingError instead if that transaction has written.
        """
        if self._has_manual_writes():
            raise ProgrammingError("A transaction is open: call commit() or rollback() before set_autocommit(True).")
        self._without_cluster(super().set_autocommit, True)
        self._send_outbox()

    def _has_manual_writes(self) -> bool:
        """Return whether a transaction outside ``atomic()`` has written, in the PostgreSQL setup."""
        if self.compatibility != "postgresql" or self.autocommit or self.in_atomic_block:
            return False
        driver = self.connection
        return bool(driver is not None and driver.transaction and driver.transaction.has_written)

    def _savepoint_allowed(self) -> bool:
        return self.in_atomic_block or not (self.compatibility == "sqlite" or self.get_autocommit())

    def _uncommitted_changes(self) -> int:
        """Return the number of rows that the open ``atomic()`` block has written."""
        is_open = self.in_atomic_block and self.commit_on_exit and self.connection is not None
        return self.connection.total_changes - self._changes_at_begin if is_open else 0

    def _commit(self) -> None:
        try:
            super()._commit()  # type: ignore[misc]  # the stubs lack it
        except CommitOutcomeUnknown:
            self.outbox.send_in_doubt()
            raise
        except DatabaseError:
            if not (self.is_open() and self.connection.in_transaction):
                self.outbox.roll_back()
            raise
        except BaseException:
            # Interrupted. atomic() rolls back after a DatabaseError only, and the next commit would run these hooks.
            self.run_on_commit = []
            self.outbox.discard()
            raise

    def commit(self) -> None:
        super().commit()
        if not self._has_begun:  # atomic() sends the outbox once it has turned autocommit on again
            self._send_outbox()

    def _rollback(self) -> None:
        self.outbox.roll_back()
        super()._rollback()  # type: ignore[misc]

    def rollback(self) -> None:
        super().rollback()
        self.outbox.send()  # what an earlier COMMIT has left

    def _send_outbox(self) -> None:
        """Send the outbox of a transaction that has ended outside ``atomic()``."""
        if (failure := self.outbox.send()) is not None:
            raise failure

    def run_and_clear_commit_hooks(self) -> None:
        """Send the outbox, and then run the project's hooks, since an error in one of those discards the rest."""
        hooks, self.run_on_commit = self.run_on_commit, []
        failure = self.outbox.send()
        self.run_on_commit = hooks
        super().run_and_clear_commit_hooks()
        if failure is not None:
            raise failure

    @async_unsafe
    def close(self) -> None:
        self.validate_thread_sharing()
        self.outbox.roll_back()
        # Not the parent's: its close() keeps databases in memory open, and there are none here.
        BaseDatabaseWrapper.close(self)
        self.outbox.send()  # what an earlier COMMIT has left

    # atomic() hides errors of ROLLBACK TO and of the RELEASE after it, and then ends the outer block by a rollback as
    # quietly as by a COMMIT. So the next statement, or COMMIT, reports a lost transaction instead.

    def _savepoint_rollback(self, sid: str) -> None:
        with self._told_later():
            super()._savepoint_rollback(sid)  # type: ignore[misc]

    def _savepoint_commit(self, sid: str) -> None:
        with self._told_later():
            super()._savepoint_commit(sid)  # type: ignore[misc]

    @contextlib.contextmanager
    def _told_later(self) -> Iterator[None]:
        """Suppress the block's error if the transaction is lost. The next statement or COMMIT reports that."""
        try:
            yield
        except Error:
            if not self.connection.lost:
                raise

    def is_open(self) -> bool:
        """Return False only for a closed connection, or one inherited by a fork. Cluster errors do not break one."""
        return self.connection is not None and self.connection.unusable is None

    def is_usable(self) -> bool:
        """Return whether a query can work at the present read level. This may wait as long as the query would."""
        if not self.is_open():
            return False
        try:
            if not self._only_connects:
                self._await_readable()
        except Error:
            return False
        return True

    def is_in_memory_db(self) -> bool:
        return False


class _FetchingWrapper(utils.CursorWrapper):
    """A cursor wrapper that defines the fetch methods, which Django's would look up and wrap for each call."""

    def fetchone(self) -> Any:
        with self.db.wrap_database_errors:
            return self.cursor.fetchone()

    def fetchmany(self, size: int | None = None) -> Any:
        with self.db.wrap_database_errors:
            return self.cursor.fetchmany(size)

    def close(self) -> None:
        self.cursor.close()


_connected: weakref.WeakSet[DatabaseWrapper] = weakref.WeakSet()


def _forget_in_child() -> None:
    """Let a forked child connect again: its parent's connections belong to threads and sockets that it does not have.

    A connection inside an atomic block is left to fail, since the block's transaction is the parent's.
    """
    for wrapper in list(_connected):
        wrapper.outbox.discard()  # only the parent sends it
        if not wrapper.in_atomic_block:
            wrapper.connection = None
    _connected.clear()
    # asgiref does not renew the lock of the current time zone, which our compilers take for most expressions.
    for part in vars(timezone._active).values():  # type: ignore[attr-defined]
        getattr(type(part), "_at_fork_reinit", id)(part)


os.register_at_fork(after_in_child=_forget_in_child)


class CursorWrapper(dbapi.Cursor):
    """A cursor that converts Django's "format" and "pyformat" styles to the driver's "qmark" and "named".

    A literal ``%s`` in a query with parameters is written ``%%s``.
    """

    wrapper: DatabaseWrapper | None = None
    """Django's connection, whose setup the database must have."""
    fields: Sequence[Any] = ()
    """A field for the type of each column of the result, if the PostgreSQL setup has translated a site's own SQL."""
    _fetched: Iterator[int] | None = None  # counts the fetched rows of a site's own SQL, for rowcount

    def execute(self, query: str, params: Any = None) -> CursorWrapper:
        wrapper = self.wrapper
        if wrapper is None or wrapper._prepare is None or is_own(wrapper, query, params):
            return self._execute(query, params)
        prepared = wrapper._prepare(query, params, wrapper)
        # On PostgreSQL, a statement outside of a transaction keeps its locks until it ends.
        is_alone = prepared.locks_rows and wrapper.autocommit and not self.connection.in_transaction
        needs_transaction = is_alone or (prepared.table_sql and not self.connection.in_transaction)
        with transaction.atomic(wrapper.alias) if needs_transaction else contextlib.nullcontext():
            if prepared.table_sql:
                self._execute(prepared.table_sql, ())
            self._execute(prepared.sql, prepared.params)
            if prepared.description is not None:
                self._present_as_psycopg(prepared, fetches_all=is_alone)
        return self

    def _present_as_psycopg(self, prepared: Any, *, fetches_all: bool) -> None:
        self.description = prepared.description
        self.fields = prepared.fields
        rows = prepared.converted(self._rows, self.wrapper)
        self._fetched = count()
        self._rows = map(itemgetter(0), zip(list(rows) if fetches_all else rows, self._fetched, strict=False))
        if self.rowcount < 0:
            del self.rowcount

    @cached_property
    def rowcount(self) -> int:  # type: ignore[override]
        """The number of a SELECT's rows, as with psycopg. Counting fetches all rows, so it is done only on demand."""
        if self._fetched is None:
            return -1
        rest = list(self._rows)
        self._rows = iter(rest)
        return next(self._fetched)

    def _execute(self, query: str, params: Any) -> CursorWrapper:
        wrapper = self.wrapper
        self.fields = ()
        check_statement(self.connection, query, params)
        check_write(wrapper, query)
        sql, values = driver_style(query, params)
        if wrapper is not None and locks_in_subquery(self.connection, sql):
            sql, values = with_locked_rows(wrapper, sql, values, super().execute)
        try:
            super().execute(sql, values)
            check_read(wrapper, query)
        except BaseException:
            self._discard_rows()  # unread rows would keep a snapshot open, or may come from the wrong setup
            raise
        return self

    def executemany(self, query: str, param_list: Iterable[Any]) -> CursorWrapper:
        wrapper = self.wrapper
        if wrapper is None or wrapper._prepare is None or is_own(wrapper, query, param_list):
            return self._execute_many(query, param_list)
        # The translation may depend on the parameters' types. Consecutive rows with the same SQL run together.
        prepared = (wrapper._prepare(query, params, wrapper) for params in param_list)
        rowcount = 0
        for sql, same in groupby(prepared, attrgetter("sql")):
            rowcount += self._execute_many(sql, (each.params for each in same)).rowcount
        self._reset()
        self.rowcount = rowcount
        return self

    def _execute_many(self, query: str, param_list: Iterable[Any]) -> CursorWrapper:
        wrapper = self.wrapper
        if locks_in_subquery(self.connection, query):
            raise unsupported(query, "in a subquery of executemany()")
        check_write(wrapper, query)
        # A generator may be given: the first parameters are looked at and put back.
        remaining = (check_statement(self.connection, query, params) for params in param_list)
        first = next(remaining, None)
        converted, _ = driver_style(query, () if first is None else first)
        super().executemany(converted, () if first is None else chain((first,), remaining))
        return self

    def executescript(self, sql_script: str, /) -> CursorWrapper:
        for statement in statements(sql_script) if isinstance(sql_script, str) else ():
            check_write(self.wrapper, statement)
        super().executescript(sql_script)
        return self


def _copied(value: Any) -> Any:
    """Return a copy of nested dictionaries and lists. Other objects are shared, since some cannot be copied."""
    if isinstance(value, dict):
        return {key: _copied(each) for key, each in value.items()}
    return list(value) if isinstance(value, list) else value


def _has_content(config: NodeConfig) -> bool:
    """Return whether a node has ever caught up with its cluster."""
    try:
        open_node(config).require_content()
    except dbapi.Unavailable:
        return False
    return True
