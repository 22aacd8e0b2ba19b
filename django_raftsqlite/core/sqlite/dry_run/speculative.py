"""The speculative connection, on which a transaction runs before replication. It can never commit."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path

import apsw

from ...common import interruptions
from ...common.disks import free_bytes
from ...common.interruptions import clear_frames, is_interruption, raise_if_interruption
from ..determinism.connections import SQLiteConnection, open_writer
from ..determinism.functions import Registrar
from ..determinism.names import registrations
from ..entry import Base, Result, SeenChanges, Statement
from ..errors import NodeFault, StatementError, convert_error
from ..file import wal
from ..file.page_cache import WriterCache
from ..replay.digest import MAX_MEMORY_BYTES, Recorder
from ..replay.execution import run
from ..replay.table_digest import ReachedTables
from ..sql.classify import is_reading_pragma
from ..sql.judgement import Judge, Judgement
from ..sql.pragmas import StatePragmas
from ..sql.table_keys import TableKeys, read_table_keys
from ..tables import read_place
from ..text import DDL, DEFINING, DML, traits
from .commands import Command, HashRows, RecordRows, Replay, statement_of
from .locking import Locking, replay, with_new_ids

_REFUSED = frozenset({"BEGIN", "COMMIT", "END", "VACUUM", "ATTACH", "DETACH"})
_ON_TOP = "_raftsqlite_on_top"
# The wait for SQLite's write lock. Apply has finished before a transaction begins here, so the wait only covers
# another process that is exiting.
_BEGIN_TIMEOUT_MS = 2000
_MAX_CACHED_TABLES = 4096
# With less free space than this, SQLITE_FULL is blamed on the disk that has the database.
_FULL_BELOW_BYTES = 1024 * 1024


class SpeculativeConnection:
    """A node's second writable connection, on which transactions are tried but never committed.

    A commit hook rejects every commit, so no work here can affect the file, or the plans, cursors or counters of the
    connection that applies the log. It holds SQLite's write lock, so roll it back before applying an entry.

    A transaction can be tried on top of earlier ones that are not applied yet, within one SQLite transaction. Start
    it with :meth:`begin_on_top`, and end it with :meth:`keep` or :meth:`undo`.

    Any thread may use the object, but only one at a time. Any thread may call :meth:`interrupt` at any time.
    """

    def __init__(self, path: Path, registrars: Iterable[Registrar], durable: bool = True) -> None:
        self._path = path
        self._registrars = tuple(registrars)
        self._durable = durable
        self.open()

    def open(self) -> None:
        """Connect to the database file, which may have been replaced. Call :meth:`close` first. Raises apsw.Error."""
        self._connection: SQLiteConnection = open_writer(self._path, self._registrars, durable=self._durable)
        self._connection.set_busy_timeout(_BEGIN_TIMEOUT_MS)
        self._connection.set_commit_hook(lambda: True)
        self._judge = Judge(self._connection)
        self._pragmas = StatePragmas(self._connection, self._judge.forget)
        self._recorder = Recorder(self._connection)
        self._cache = WriterCache(self._connection)
        self._has_foreign_functions = bool(self._connection.registry.foreign)
        self._reached: ReachedTables | None = None
        # _records: whether the current transaction's changes are recorded, for seen(). _disturbed: whether some
        # recorded changes may have been rolled back again, which apply will never make.
        self._records = self._disturbed = False
        # Whether a statement has changed the schema since begin().
        self.changed_schema = False
        # Whether the transaction has changed the schema or checked the data. Such work may take long.
        self.does_upkeep = False
        self._on_top = self._takes_locks = False
        self._definitions = 0
        self._locking: Locking | None = None
        self._keys: dict[str, TableKeys | None] = {}
        self.base: Base | None = None

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open: after :meth:`begin`, until :meth:`rollback` or a rollback by SQLite."""
        return self._connection.in_transaction

    def begin(self, state: Mapping[str, int]) -> Base:
        """Begin a transaction on the newest committed state, and return that state as its base.

        ``state`` holds the transaction's non-default pragmas, such as ``foreign_keys``. Raises NodeFault, with
        ``retry`` set if the write lock was not available.
        """
        connection = self._connection
        try:
            self._pragmas.set_outside(state)
            connection.execute("BEGIN IMMEDIATE")
            self._pragmas.set_within(state)
            lineage = self.base and self.base.lineage
            self.base, definitions = read_place(connection)
            if not definitions or definitions != self._definitions or lineage != self.base.lineage:
                # The count of schema changes proves nothing if it is 0, or if it belongs to another lineage.
                self._forget_schema()
            if definitions != self._definitions:
                self._definitions = definitions
                self._recorder.schema_changed()
            self._restart_counters()
            return self.base
        except apsw.Error as error:
            self.rollback()
            busy = isinstance(error, (apsw.BusyError, apsw.LockedError, apsw.InterruptError))
            raise NodeFault(f"cannot begin a speculative transaction: {error}", retry=busy) from error

    def begin_on_top(self, state: Mapping[str, int]) -> None:
        """Begin another transaction, in a savepoint that sees the uncommitted changes of the earlier ones.

        ``state`` holds the pragmas to set. ``foreign_keys`` is ignored, since it cannot change within a transaction.
        """
        connection = self._connection
        self._pragmas.set_within(state)
        self._pragmas.clear_deferred()
        self._restart_counters()
        connection.execute(f"SAVEPOINT {_ON_TOP}")
        self._on_top = True

    def record(self, *, takes_locks: bool = False, meets_locks: bool = False) -> None:
        """Start to record the changed rows of the transaction that has just begun.

        Its statements also get access sets if it ``takes_locks`` on rows, or if it ``meets_locks``, which means that
        other transactions have row locks.
        """
        self._takes_locks = takes_locks
        if takes_locks or meets_locks:
            self._locking = Locking(
                self._connection, self._recorder, self._keys_of, self._judge, takes_locks=takes_locks
            )
        self._records = True
        self._reached = ReachedTables(self._connection) if self._has_foreign_functions else None

    def seen(self) -> SeenChanges | None:
        """Return a hash of the rows that the transaction has changed, which each node checks when it applies that.

        Return None if there is nothing to compare. Raises apsw.InterruptError.
        """
        disturbed = self._disturbed or bool(self._locking and self._locking.undid_changes)
        seen = self._recorder.seen(disturbed=disturbed)
        if self._reached is not None and (seen is None or not seen.digest):
            return self._reached.seen() or seen
        return seen

    def _record_no_more(self) -> None:
        self._recorder.stop()
        self._records = self._disturbed = False

    def keep(self) -> None:
        """End the current transaction without committing, and leave its changes visible to later ones."""
        self._locking = None
        self._record_no_more()
        self.does_upkeep = self.changed_schema
        if self._on_top:
            self._connection.execute(f"RELEASE {_ON_TOP}")
            self._on_top = False

    def undo(self) -> None:
        """Roll back the current transaction. Changes left by :meth:`keep` stay if possible. Never raises."""
        if self._on_top and self._connection.in_transaction and not self.changed_schema:
            with suppress(apsw.Error):
                self._connection.execute(f"ROLLBACK TO {_ON_TOP}")
                self.keep()
                return
        self.rollback()

    def execute(self, command: Command) -> Result:
        """Run a command. Raises StatementError, after which :attr:`in_transaction` may be false."""
        statement = statement_of(command)
        if not self._connection.registry.may_register(statement.sql):
            return self._execute(command, statement)
        before = registrations(self._connection)
        try:
            return self._execute(command, statement)
        finally:
            # A name that is registered only on this connection would pass every later dry run, and then fail at
            # apply.
            if registrations(self._connection) != before:
                self.close()
                self.open()
                raise StatementError(
                    apsw.SQLITE_ERROR,
                    "the transaction was rolled back, since this statement registers something on one connection"
                    " only: make it the setup of its extension in OPTIONS['functions']",
                )

    def _execute(self, command: Command, statement: Statement) -> Result:
        verb = traits(statement.sql).verb
        if verb in _REFUSED:
            raise StatementError(apsw.SQLITE_ERROR, f"{verb} cannot be run within a transaction")
        if not self._connection.in_transaction:
            # The statement would run in autocommit mode, and the commit hook would reject the commit.
            raise StatementError(apsw.SQLITE_ERROR, "no transaction is active")
        try:
            if isinstance(command, Replay):
                return replay(self._connection, command, self._prepare_replay)
            judgement = self._judge.check(statement.sql)
            self._prepare(statement.sql)
            execute = partial(self._run, command, statement, judgement)
            return with_new_ids(self._connection, self._keys_of, judgement, execute)
        except Exception as error:
            converted = convert_error(error)
            if converted.code == apsw.SQLITE_FULL and free_bytes(self._path.parent) < _FULL_BELOW_BYTES:
                # Name the database's folder. The usual message names the folder for temporary files instead.
                where = f"no space is left in {self._path.parent}, where the database is"
                converted = StatementError(converted.code, f"{error} ({where})")
            if verb in DML and not converted.keeps:
                self._disturbed = True  # the failed statement is not replicated at COMMIT
            raise converted from error
        finally:
            self._recorder.check_size()
            if self.changed_schema and (verb in DDL or verb == "ROLLBACK"):
                self._forget_schema()

    def _forget_schema(self) -> None:
        self._keys.clear()
        self._judge.forget()

    def _prepare_replay(self, sql: str) -> None:
        self._recorder.check_size()
        self._prepare(sql)

    def _prepare(self, sql: str) -> None:
        verb = traits(sql).verb
        if verb in DML and self._takes_locks:
            self._cache.grow_if_spilled()
        if verb in DDL:
            self.does_upkeep = True
            self.changed_schema |= not is_reading_pragma(sql)
            self._record_no_more()
        elif verb == "ROLLBACK":  # TO a savepoint
            self._disturbed = True
        elif self._records and not self._recorder.recording and verb in DML:
            self._recorder.start(MAX_MEMORY_BYTES)
        if self._reached is not None and (verb in DML or verb in DEFINING):
            self._reached.note(sql, verb)

    def _run(self, command: Command, statement: Statement, judgement: Judgement) -> Result:
        if isinstance(command, HashRows):
            return run(self._connection, statement, command.limit)
        if self._locking is None:
            return run(self._connection, statement)
        return self._locking.run(statement, judgement, command.others if isinstance(command, RecordRows) else None)

    def _keys_of(self, table: str) -> TableKeys | None:
        if table not in self._keys:
            if len(self._keys) >= _MAX_CACHED_TABLES:
                self._keys.clear()
            self._keys[table] = read_table_keys(self._connection, table)
        return self._keys[table]

    def deferred_violations(self) -> int:
        """Return 0 if and only if no deferred foreign key is violated (SQLITE_DBSTATUS_DEFERRED_FKS)."""
        return self._connection.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0]

    def rollback(self) -> None:
        """Roll back all transactions, free their WAL space, and discard their statistics. Never fails."""
        try:
            self._rollback()
        except BaseException as error:
            if is_interruption(error):
                self.recover(error)
            raise

    def recover(self, interruption: BaseException) -> None:
        """Roll back all transactions, and replace the connection, which may be left with hooks or cursors."""
        clear_frames(interruption)
        interrupted = self._connection
        interrupted.set_update_hook(None)
        self._rollback()
        # If no file descriptor is free for a new connection, keep the old one.
        with interruptions.suppress(apsw.Error, OSError):
            self.open()
            interrupted.close(True)

    def _rollback(self) -> None:
        connection = self._connection
        self._on_top = False
        self._locking = None
        self._record_no_more()
        with suppress(apsw.Error):
            if connection.in_transaction:
                connection.execute("ROLLBACK")
        try:
            if self._cache.end():
                self._trim_wal()
        except (apsw.Error, OSError) as error:
            raise_if_interruption(error)
        self._pragmas.transaction_ended()
        self.does_upkeep = False
        if self.changed_schema:
            # ROLLBACK undoes ANALYZE in the file, not in this connection's memory.
            with suppress(apsw.Error):
                connection.execute("PRAGMA writable_schema = RESET")
            self._forget_schema()
            self._pragmas.forget()
            self.changed_schema = False

    def _trim_wal(self) -> None:
        """Truncate the WAL after its last commit, where SQLite leaves the pages of a large rollback."""
        connection = self._connection
        before = connection.pragma("data_version")
        frames, _ = connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
        connection.execute("BEGIN IMMEDIATE")
        try:
            if frames >= 0 and connection.pragma("data_version") == before:  # no commit has added frames
                wal.truncate(connection, frames)
        finally:
            connection.execute("ROLLBACK")

    def _restart_counters(self) -> None:
        self._connection.counters.restart(marked=True, steady=True)

    def interrupt(self) -> None:
        """Interrupt the running statement. Any thread may call this method."""
        with suppress(apsw.ConnectionClosedError):
            self._connection.interrupt()

    def close(self) -> None:
        """Roll back and close. Idempotent."""
        with suppress(apsw.ConnectionClosedError):
            self.rollback()
            self._connection.close(True)
