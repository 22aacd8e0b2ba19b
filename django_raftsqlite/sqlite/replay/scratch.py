"""Scratch: where an interactive transaction runs before it is replicated. It can never commit."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from pathlib import Path

import apsw

from ...common.disks import free_bytes
from ..determinism.connections import Connection, open_writer
from ..determinism.functions import Registrar
from ..determinism.names import registrations
from ..entry import COUNTS_SINCE, SINCE, Base, ItemKind, Result, SeenChanges, Statement
from ..errors import NodeFault, StatementError, convert_error
from ..file import wal
from ..sql.pragmas import StatePragmas
from ..tables import read_place
from ..text import DDL, DML, traits
from .digest import MAX_MEMORY_BYTES, Recorder
from .execution import run

_REFUSED_ON_SCRATCH = frozenset({"BEGIN", "COMMIT", "END", "VACUUM", "ATTACH", "DETACH"})
_ON_TOP = "_raftsqlite_on_top"
_BEGIN_TIMEOUT_MS = 2000  # apply ends its own transaction first; this covers another process's last moments
_FULL_BELOW_BYTES = 1024 * 1024


class Scratch:
    """The second writable connection of a node.

    Its commit hook refuses, so nothing done here can reach the file or the apply connection's plans, cursors or
    counters. It holds SQLite's write lock, so its user rolls it back before the apply connection begins.

    Within one SQLite transaction several of ours may lie on top of each other: :meth:`begin_on_top` begins the next
    one, :meth:`keep` lets it stay, :meth:`undo` takes it away.

    One thread at a time, any thread in turn; :meth:`interrupt` from any thread at any time.
    """

    def __init__(self, path: Path, registrars: Iterable[Registrar], durable: bool = True) -> None:
        self._path = path
        self._registrars = tuple(registrars)
        self._durable = durable
        self.open()

    def open(self) -> None:
        """Open the file that is there now; after :meth:`close`. Raises apsw.Error."""
        self._connection: Connection = open_writer(self._path, self._registrars, durable=self._durable)
        self._connection.set_busy_timeout(_BEGIN_TIMEOUT_MS)
        self._connection.set_commit_hook(lambda: True)
        self._pragmas = StatePragmas(self._connection)
        self._recorder = Recorder(self._connection)
        self._records = self._disturbed = False
        self._changed_schema = False
        self._on_top = False
        self._protocol = self._definitions = 0
        self.base: Base | None = None

    @property
    def changed_schema(self) -> bool:
        """Whether the schema was changed since :meth:`begin`."""
        return self._changed_schema

    @property
    def in_transaction(self) -> bool:
        """False before :meth:`begin`, after :meth:`rollback`, and when SQLite itself ended the transaction."""
        return self._connection.in_transaction

    def begin(self, state: Mapping[str, int]) -> Base:
        """Open a transaction on the newest state and return that state's identity.

        ``state`` are the state pragmas that differ from their defaults. Raises NodeFault, with ``retry`` if the write
        lock was not available.
        """
        connection = self._connection
        try:
            self._pragmas.set_outside(state)
            connection.execute("BEGIN IMMEDIATE")
            self._pragmas.set_within(state)
            self.base, self._protocol, definitions = read_place(connection)
            if definitions != self._definitions:
                self._definitions = definitions
                self._recorder.schema_changed()
            self._restart_counters()
            return self.base
        except apsw.Error as error:
            self.rollback()
            busy = isinstance(error, (apsw.BusyError, apsw.LockedError, apsw.InterruptError))
            raise NodeFault(f"no transaction on scratch: {error}", retry=busy) from error

    def begin_on_top(self, state: Mapping[str, int]) -> None:
        """Begin the next transaction on top of what is here, with its state pragmas but for ``foreign_keys``."""
        connection = self._connection
        self._pragmas.set_within(state)
        self._pragmas.clear_deferred()
        self._restart_counters()
        connection.execute(f"SAVEPOINT {_ON_TOP}")
        self._on_top = True

    def record(self) -> None:
        """Record the changes of the transaction that begins now, for :meth:`seen`."""
        self._records = self._protocol >= SINCE[ItemKind.SEEN]

    def seen(self) -> SeenChanges | None:
        """Return what the transaction has changed, for apply to compare.

        None if that cannot be done: before the group uses the protocol that knows it, and after a change of the
        schema. Raises apsw.InterruptError.
        """
        return self._recorder.seen(disturbed=self._disturbed)

    def _record_no_more(self) -> None:
        self._recorder.stop()
        self._records = self._disturbed = False

    def keep(self) -> None:
        """The transaction is complete, and stays below those that follow."""
        self._record_no_more()
        if self._on_top:
            self._connection.execute(f"RELEASE {_ON_TOP}")
            self._on_top = False

    def undo(self) -> None:
        """Take the last transaction away, and nothing below it where that can be done. Never raises."""
        if self._on_top and self._connection.in_transaction and not self._changed_schema:
            with suppress(apsw.Error):
                self._connection.execute(f"ROLLBACK TO {_ON_TOP}")
                self.keep()
                return
        self.rollback()

    def execute(self, statement: Statement) -> Result:
        """Run a statement to its end. Raises StatementError; look at :attr:`in_transaction` afterwards."""
        if not self._connection.registry.may_register(statement.sql):
            return self._execute(statement)
        before = registrations(self._connection)
        try:
            return self._execute(statement)
        finally:
            # What only this connection has would pass every later trial, and fail at apply.
            if registrations(self._connection) != before:
                self.close()
                self.open()
                raise StatementError(
                    apsw.SQLITE_ERROR,
                    "the transaction was rolled back, since this statement registers something on one connection"
                    " only: make it the setup of its extension in OPTIONS['functions']",
                )

    def _execute(self, statement: Statement) -> Result:
        verb = traits(statement.sql).verb
        if verb in _REFUSED_ON_SCRATCH:
            raise StatementError(apsw.SQLITE_ERROR, f"{verb} cannot be run within a transaction")
        if not self._connection.in_transaction:
            # By itself, a statement would be a transaction of its own, and its commit refused.
            raise StatementError(apsw.SQLITE_ERROR, "there is no transaction on scratch")
        if verb in DDL:
            self._changed_schema = True
            self._record_no_more()
        elif verb == "ROLLBACK":  # TO a savepoint
            self._disturbed = True
        elif self._records and not self._recorder.recording and verb in DML:
            self._recorder.start(MAX_MEMORY_BYTES)
        try:
            return run(self._connection, statement)
        except Exception as error:
            converted = convert_error(error)
            if converted.code == apsw.SQLITE_FULL and free_bytes(self._path.parent) < _FULL_BELOW_BYTES:
                # Otherwise the message names the folder of the temporary files, which are deleted by now.
                where = f"no space is left in {self._path.parent}, where the database is"
                converted = StatementError(converted.code, f"{error} ({where})")
            if verb in DML and not converted.keeps:
                self._disturbed = True  # COMMIT does not send it
            raise converted from error
        finally:
            self._recorder.check_size()

    def deferred_violations(self) -> int:
        """0 exactly when no foreign key is left open (SQLITE_DBSTATUS_DEFERRED_FKS)."""
        return self._connection.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0]

    def rollback(self) -> None:
        """End the transaction, if there is one, free its disk space, and forget what it taught the planner.

        Never raises.
        """
        connection = self._connection
        self._on_top = False
        self._record_no_more()
        with suppress(apsw.Error):
            if connection.in_transaction:
                connection.execute("ROLLBACK")
        with suppress(apsw.Error, OSError):
            if connection.status(apsw.SQLITE_DBSTATUS_CACHE_SPILL, True)[0]:
                self._trim_wal()
        self._pragmas.transaction_ended()
        if self._changed_schema:
            # ROLLBACK undoes ANALYZE in the file, not in this connection's memory.
            with suppress(apsw.Error):
                connection.execute("PRAGMA writable_schema = RESET")
            self._pragmas.forget()
            self._changed_schema = False

    def _trim_wal(self) -> None:
        """Remove the pages that a large transaction has left behind the WAL's last commit, as SQLite does not."""
        connection = self._connection
        before = connection.pragma("data_version")
        frames, _ = connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_NOOP)
        connection.execute("BEGIN IMMEDIATE")
        try:
            if frames >= 0 and connection.pragma("data_version") == before:  # nobody has committed more frames
                wal.truncate(connection, frames)
        finally:
            connection.execute("ROLLBACK")

    def _restart_counters(self) -> None:
        self._connection.counters.restart(marked=self._protocol >= COUNTS_SINCE)

    def interrupt(self) -> None:
        """Make the statement that is running fail, from any thread."""
        with suppress(apsw.ConnectionClosedError):
            self._connection.interrupt()

    def close(self) -> None:
        """Roll back and close. Idempotent."""
        with suppress(apsw.ConnectionClosedError):
            self.rollback()
            self._connection.close(True)
