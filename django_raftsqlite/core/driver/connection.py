"""PEP 249's Connection, which reads from the local file and writes through the node."""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from types import TracebackType
from typing import Any, TypeVar

from ..exceptions import NotSupportedError, OperationalError, ProgrammingError
from ..node.api import Node
from ..sqlite import forking
from ..sqlite.determinism.extensions import Library
from ..sqlite.determinism.functions import COLLATION, FunctionRegistry
from ..sqlite.entry import Fence
from . import dump
from .cursor import Cursor
from .executor import Executor
from .freshness import Freshness
from .reading import Answer, Readers
from .slow import WatchedExecutor
from .states import TransactionState
from .transaction import Transaction

_Cursor = TypeVar("_Cursor", bound=Cursor)
_Result = TypeVar("_Result")
_ISOLATION_LEVELS = ("", "DEFERRED", "IMMEDIATE", "EXCLUSIVE")

_connections: weakref.WeakSet[Connection] = weakref.WeakSet()


def _after_fork() -> None:
    """Abandon all connections in a forked child, which must neither use nor close the parent's handles and node."""
    for connection in list(_connections):
        connection._abandon_after_fork()
    _connections.clear()


os.register_at_fork(after_in_child=_after_fork)


def _check_transaction_mode(mode: str | None) -> None:
    if (mode or "").upper() not in _ISOLATION_LEVELS:
        raise ValueError(f"transaction_mode is {mode!r}. Write 'DEFERRED', 'IMMEDIATE', 'EXCLUSIVE' or None.")


class Connection:
    """A connection to the database of one node.

    Threads may share a connection (``lock`` is held while a statement runs), but then also share one transaction.
    ``unusable`` is the error that every use raises once the connection is closed or was inherited through a fork. A
    connection that is closed or garbage collected releases the write lock. In a forked child, a connection touches
    none of the parent's resources.

    - ``timeout`` (seconds) limits each wait for the cluster.
    - ``reads()`` returns the freshness required of each autocommit read and of each transaction's snapshot. It is
      also called before a read in a transaction that has written, although such a read always sees the newest state.
    - ``transaction_mode`` is the mode of transactions that begin implicitly (see ``isolation_level``).
    - ``committed()`` is called after each write that was, or may have been, committed. The callback runs in the
      committing thread, under the lock, and must not raise.
    - ``slow_statement`` is the seconds above which a statement is logged.
    - ``patient`` is false if the caller has its own deadline and retries conflicts. The connection then waits for a
      row lock only up to ``timeout``.
    """

    def __init__(
        self,
        node: Node,
        *,
        timeout: float,
        reads: Callable[[], Freshness] | None = None,
        transaction_mode: str | None = None,
        isolation_level: str | None = None,
        committed: Callable[[], None] | None = None,
        slow_statement: float | None = None,
        patient: bool = True,
    ) -> None:
        _check_transaction_mode(transaction_mode)
        self.node = node
        self.row_factory: Callable[[Cursor, tuple[Any, ...]], Any] | None = None
        self._readers = Readers(node.readers)
        self._executor = (Executor if slow_statement is None else partial(WatchedExecutor, slow_statement))(
            node,
            self._readers,
            timeout=timeout,
            reads=reads,
            transaction_mode=transaction_mode,
            committed=committed,
            patient=patient,
        )
        self.lock = self._readers.lock
        self.unusable: Exception | None = None  # Set late: a half-built object must close nothing.
        self.run = self._executor.run
        self.run_many = self._executor.run_many
        self._counting = self._executor.counting
        self.batchable_statement = self._executor.batchable_statement
        self.table_locks = self._executor.table_locks
        self.may_write_new_functions = self._executor.may_write_new_functions
        self.write_observers = self._executor.write_observers  # Each is called with the SQL of every write.
        self.schema = self._readers.schema
        self.forget_schema = self._readers.forget_schema
        self.isolation_level = isolation_level
        _connections.add(self)

    def defer(self, statements: Sequence[str]) -> None:
        """Schedule setup statements to run before the application's first statement.

        If a setup statement fails, the whole setup runs again before the next statement.
        """
        executor = self._executor

        def after_setup(run: Callable[..., _Result], *arguments: Any) -> _Result:
            for sql in statements:
                executor.run(sql, ())
            self.run = executor.run
            self.run_many = executor.run_many
            return run(*arguments)

        self.run_many = partial(after_setup, executor.run_many)
        self.run = partial(after_setup, executor.run)

    # ---- PEP 249

    def cursor(self, factory: Callable[[Connection], _Cursor] | None = None) -> Any:
        """Return a new cursor: ``factory(connection)``, or by default a :class:`Cursor`."""
        self.check()
        return Cursor(self) if factory is None else factory(self)

    def commit(self) -> None:
        """Commit the open transaction, if there is one."""
        self.check()
        with self.lock:
            self._executor.commit()

    def rollback(self) -> None:
        """Roll back the open transaction, if there is one. This never fails on a usable connection."""
        self.check()
        with self.lock:
            self._executor.rollback()

    def close(self) -> None:
        """Roll back, and release the readers and the write lease. The connection cannot be used again."""
        if self.unusable is not None:
            return
        with self.lock:
            self.rollback()
            self.unusable = ProgrammingError("Cannot operate on a closed database.")
            self._readers.close()
        _connections.discard(self)

    def __del__(self) -> None:
        if getattr(self, "unusable", self) is None:
            if forking.inherited():
                self._abandon_after_fork()
            else:
                self.close()

    def _abandon_after_fork(self) -> None:
        """Make the connection unusable, and keep it alive so that garbage collection cannot close the handles."""
        # Not an InterfaceError: when COMMIT fails, Django's atomic() closes the connection only for a DatabaseError.
        self.unusable = OperationalError(
            "This connection was opened before the process forked; close it and open another one."
        )
        forking.keep_for_ever((self, self._readers.inherited()))

    def __enter__(self) -> Connection:
        self.check()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        if kind is not None:
            self.rollback()
            return
        try:
            self.commit()
        except BaseException:
            self.rollback()
            raise

    # ---- sqlite3's additions

    def execute(self, sql: str, parameters: Any = (), /) -> Cursor:
        """Run one statement on a new cursor."""
        return Cursor(self).execute(sql, parameters)

    def executemany(self, sql: str, parameters: Iterable[Any], /) -> Cursor:
        """Call :meth:`Cursor.executemany` on a new cursor."""
        return Cursor(self).executemany(sql, parameters)

    def executescript(self, sql_script: str, /) -> Cursor:
        """Call :meth:`Cursor.executescript` on a new cursor."""
        return Cursor(self).executescript(sql_script)

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. A transaction that a failure rolled back counts as open until ROLLBACK."""
        return self._executor.transaction is not None

    @property
    def transaction(self) -> Transaction | None:
        """The open transaction, if any."""
        return self._executor.transaction

    @property
    def read_committed(self) -> bool:
        """Whether the transactions that begin from now on have the isolation level READ COMMITTED."""
        return self._executor.read_committed

    @read_committed.setter
    def read_committed(self, value: bool) -> None:
        self._executor.read_committed = value

    def relax_immediate(self) -> None:
        """Keep BEGIN IMMEDIATE and EXCLUSIVE from stopping other writers while :attr:`read_committed` is true.

        Libraries send these words because they see SQLite. Such a transaction then stays serializable, but waits only
        for the rows that it touches, and yields while idle. :meth:`keep_turn` restores the usual meaning.
        """
        self._executor.relaxes_immediate = True

    def _refuse_writes(self) -> None:
        """Make the connection read-only for good."""
        self._executor.read_only = True

    def _imitate_psycopg(self) -> None:
        """Let transactions begin and end as they do with psycopg."""
        self._executor.is_like_psycopg = True

    @property
    def lost(self) -> bool:
        """Whether the open transaction was already rolled back because of a failure.

        Every statement except ROLLBACK then raises TransactionConflict, or another OperationalError if an operator or
        a time limit ended the transaction.
        """
        transaction = self._executor.transaction
        return transaction is not None and transaction.state is TransactionState.LOST

    @property
    def claim(self) -> bytes | None:
        """The identifier under which the open transaction holds the write lease, or None if the lease is not held."""
        session = None if self._executor.transaction is None else self._executor.transaction.session
        return None if session is None else session.claim

    def await_readable(self) -> None:
        """Wait until a SELECT can run at the present read level, or raise the error that the SELECT would raise.

        An open transaction is not affected.
        """
        with self.lock:
            self.check()
            self._executor.await_readable()

    def keep_turn(self) -> None:
        """Make the open transaction, if any, take the write lock at the next statement and keep it to the end.

        Call ``connection.connection.keep_turn()`` inside ``atomic()``, before the first query. Nobody can then change
        what the transaction reads. Other writers wait until it ends, or time out. A late call can deadlock.
        """
        with self.lock:
            self._executor.keep_turn()

    def keep_turn_while(self, condition: Callable[[], bool]) -> None:
        """Keep transactions from yielding for other writers whenever ``condition()`` is true.

        ``condition`` is called from another thread.
        """
        self._executor.must_stay = condition

    def imitate_commits_when(self, condition: Callable[[], bool]) -> None:
        """Count a test's rows as committed whenever ``condition()`` says that only the test's transaction is open."""
        self._executor.is_between_blocks = condition

    @property
    def has_read(self) -> bool:
        """Whether a transaction is open and has read."""
        transaction = self._executor.transaction
        return transaction is not None and (transaction.reads > 0 or transaction.base is not None)

    @property
    def fences(self) -> Sequence[Fence]:
        """The cluster-wide locks, with their fencing tokens, that must still be held for a COMMIT to succeed.

        A new value applies to transactions that begin afterwards.
        """
        return self._executor.fences

    @fences.setter
    def fences(self, fences: Sequence[Fence]) -> None:
        self._executor.fences = fences

    @property
    def timeout(self) -> float:
        """The timeout of each wait for the cluster, in seconds."""
        return self._executor.timeout

    @timeout.setter
    def timeout(self, seconds: float) -> None:
        self._executor.timeout = seconds

    @property
    def total_changes(self) -> int:
        """The total number of rows that this connection has written, excluding changes by triggers and cascades."""
        return self._counting.total

    @property
    def isolation_level(self) -> str | None:
        """None for autocommit. Otherwise, a transaction begins implicitly before INSERT, UPDATE, DELETE and REPLACE.

        Assigning None commits an open transaction, as in :mod:`sqlite3`. Despite its name, which is sqlite3's, the
        value is only the word that follows BEGIN. :attr:`read_committed` chooses the isolation level.
        """
        return self._executor.begin_word

    @isolation_level.setter
    def isolation_level(self, level: str | None) -> None:
        self.check()
        if level is None:
            self.commit()
        elif level.upper() not in _ISOLATION_LEVELS:
            raise ValueError("isolation_level string must be '', 'DEFERRED', 'IMMEDIATE', or 'EXCLUSIVE'")
        self._executor.begin_word = level

    @property
    def text_factory(self) -> type[str]:
        """The type in which text is returned. Only str is supported."""
        return str

    @text_factory.setter
    def text_factory(self, factory: Any) -> None:
        if factory is not str:
            raise NotSupportedError("text_factory can only be str")

    def create_function(
        self, name: str, narg: int, func: Callable[..., Any] | None, /, *, deterministic: bool = False
    ) -> None:
        """Register a SQL function for the *reads* of this connection.

        A write that uses the function raises NotSupportedError, because other nodes could not replay the write. A
        read in a transaction that holds the write lease raises the same error, because such a read runs on the
        speculative connection, which lacks the function. To avoid both limits, register the function with
        ``OPTIONS["functions"]``, which is called on every connection of every node.
        """
        self._create(name, narg, func, lambda on: on.create_function(name, narg, func, deterministic=deterministic))

    def create_aggregate(self, name: str, n_arg: int, aggregate_class: Callable[[], Any] | None, /) -> None:
        """Register an aggregate for this connection's reads. Writes cannot use it, since other nodes lack it."""
        self._create(name, n_arg, aggregate_class, lambda on: on.create_aggregate(name, n_arg, aggregate_class))

    def create_window_function(self, name: str, num_params: int, aggregate_class: Any, /) -> None:
        """Register a window function for this connection's reads.

        Writes cannot use the function, because other nodes lack it; see :meth:`create_function`.
        """
        self._create(
            name, num_params, aggregate_class, lambda on: on.create_window_function(name, num_params, aggregate_class)
        )

    def create_collation(self, name: str, callback: Callable[[str, str], int] | None, /) -> None:
        """Register a collation for this connection's reads. As with :meth:`create_function`, writes cannot use it."""
        self._create(name, COLLATION, callback, lambda on: on.create_collation(name, callback))

    def _create(self, name: str, narg: int, code: object, register: Callable[[FunctionRegistry], None]) -> None:
        self.check()
        with self.lock:
            self._executor.functions.create(name, narg, code, register)

    def _is_projects_function(self, name: str) -> bool:
        with self.lock:
            return self._executor.functions.is_projects(name)

    def enable_load_extension(self, enabled: bool, /) -> None:
        """Allow or forbid :meth:`load_extension`. Loading is forbidden by default."""
        self.check()
        with self.lock:
            self._executor.functions.enable_loading(enabled=enabled)

    def load_extension(self, path: str, /, *, entrypoint: str | None = None) -> None:
        """Load an extension's functions, collations and modules for the *reads* of this connection.

        Writes cannot use them, because other nodes lack them; see :meth:`create_function`. Nothing happens if
        ``OPTIONS["functions"]`` has loaded the same file.
        """
        self.check()
        with self.lock:
            self._executor.functions.load(Library(os.fspath(path), entrypoint))

    def getlimit(self, category: int, /) -> int:
        """Return one of SQLite's limits (``SQLITE_LIMIT_*``) for the reads of this connection."""
        self.check()
        with self.lock:
            return self._readers.current().connection.limit(category)

    def setlimit(self, category: int, limit: int, /) -> int:
        """Set a limit for the reads of this connection only, and return the old value."""
        self.check()
        with self.lock:
            before = self.getlimit(category)
            self._readers.alter(lambda on: on.limit(category, limit))
            return before

    def set_trace_callback(self, callback: Callable[[str], object] | None, /) -> None:
        """Call ``callback(sql)`` before each statement of this connection. None removes the callback."""
        self.check()
        self._executor.trace = callback

    def interrupt(self) -> None:
        """Abort a read that is running in another thread. A write continues, since it may already be committed."""
        self.check()
        self._readers.interrupt()

    def iterdump(self) -> Iterator[str]:
        """Return an iterator over SQL statements that recreate the database, without the node's internal tables."""
        self.check()
        with self.lock:
            return iter(list(dump.dump(self._readers.idle().connection)))

    def backup(
        self, target: Any, *, pages: int = -1, progress: Any = None, name: str = "main", sleep: float = 0.25
    ) -> None:
        """Copy this node's current state of the database into ``target``.

        ``target`` is an :class:`apsw.Connection` or a :class:`sqlite3.Connection`. A connection of this driver raises
        NotSupportedError, because a replicated database changes only through the Raft log.
        """
        self.check()
        if isinstance(target, Connection):
            raise NotSupportedError(
                "a backup cannot be written into a replicated database; load it with `manage.py raft load`"
            )
        with self.lock:
            dump.backup(
                self._readers.idle().connection, target, pages=pages, progress=progress, name=name, sleep=sleep
            )

    # ---- for Cursor

    def run_chunked(self, sql: str, parameters: Any) -> Answer:
        """Run a statement that may have very many rows. The caller holds the lock."""
        self._readers.chunked = True
        try:
            return self.run(sql, parameters)
        finally:
            self._readers.chunked = False

    def check(self) -> None:
        """Raise ProgrammingError if the connection is closed, or OperationalError if it was opened before a fork."""
        if self.unusable is not None:
            raise type(self.unusable)(*self.unusable.args)
