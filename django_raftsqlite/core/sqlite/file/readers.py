"""A pool of read-only connections. Opening a connection with all functions costs as much as a Django ``get()``."""

from __future__ import annotations

import threading
import weakref
from collections import deque
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Protocol

import apsw

from ..determinism.connections import Snapshot, SQLiteConnection, open_reader
from ..determinism.functions import Registrar
from ..entry import Counts
from ..free_space import use_best_temporary_folder
from ..sql.direct_writes import KnownSchema


class Borrower(Protocol):
    """A user of pooled connections, which may leave SELECTs partly read."""

    def free_snapshots(self, *, drain_before: float, end_before: float, stop: Callable[[], bool]) -> list[Snapshot]:
        """Free the snapshots of this borrower's old, partly read SELECTs, which block checkpoints.

        :meth:`ReaderPool.free_snapshots` explains the arguments and the result.
        """

    def release_idle_reader(self) -> None:
        """Release a connection that has no read in progress. Any thread may call this method, which never blocks."""


class ReaderPool:
    """A pool of read-only connections to one file, each of which is lent to one thread at a time.

    ``schema`` is a cache of the database's schema, which may be stale. The pool is thread-safe, and a connection may
    be used by a thread other than the opening thread. At most ``maximum_idle`` connections are kept idle. The most
    recently used connection is lent first, because that page cache is warm. The pool must not be used after a fork:
    the child creates a new pool.
    """

    def __init__(
        self,
        path: Path,
        registrars: Iterable[Registrar],
        *,
        maximum_idle: int = 16,
        permit: Callable[[], int] = lambda: 0,
    ) -> None:
        """Create a pool.

        ``permit`` returns the file's generation, a number that changes when the file is replaced. ``permit`` raises
        while the file must not be read.
        """
        self.permit = permit
        self.schema = KnownSchema()
        self._path = path
        self._registrars = tuple(registrars)
        self._maximum_idle = maximum_idle
        self._idle: deque[SQLiteConnection] = deque()
        self._lock = threading.Lock()
        self._closed = False
        # The registry has a separate, reentrant lock: garbage collection may release readers while the lock is held.
        self._registry = threading.RLock()
        self._opened: weakref.WeakSet[SQLiteConnection] = weakref.WeakSet()
        self._borrowers: weakref.WeakSet[Borrower] = weakref.WeakSet()

    def acquire(self) -> SQLiteConnection:
        """Return a connection that is not in a transaction.

        Raises apsw.CantOpenError if the file is missing, and any exception of ``permit``.
        """
        generation = self.permit()
        while True:
            with self._lock:
                if not self._idle:
                    break
                connection = self._idle.pop()
            if connection.generation == generation:
                return connection
            connection.close(True)
        return self._open(generation)

    def _open(self, generation: int) -> SQLiteConnection:
        connection = open_reader(self._path, self._registrars)
        connection.generation = generation
        # Each process chooses its folder for temporary files. Do it here too, since this one may not host the node.
        if not self._opened:
            use_best_temporary_folder(self._path)
        with self._registry:
            self._opened.add(connection)
        return connection

    def join(self, borrower: Borrower) -> None:
        """Register a borrower for :meth:`free_snapshots` and :meth:`close`. The pool keeps only a weak reference."""
        with self._registry:
            self._borrowers.add(borrower)

    def oldest_snapshot(self) -> Snapshot | None:
        """Return the snapshot of this process's oldest open read. Any thread may call this method."""
        with self._registry:
            return min((snapshot for each in self._opened if (snapshot := each.snapshot) is not None), default=None)

    def free_snapshots(
        self, *, drain_before: float, end_before: float, stop: Callable[[], bool] = lambda: False
    ) -> list[Snapshot]:
        """Free the snapshots of old reads, which block checkpoints. Return the snapshots taken from transactions.

        ``drain_before`` and ``end_before`` are `monotonic()` times:

        - A partly read SELECT outside a transaction's snapshot is *drained* if it began before ``drain_before``. Its
          unread rows move to a temporary file, so the application notices nothing.
        - A transaction that has not written loses its snapshot if that dates from before ``end_before``. Its partly
          read SELECTs are drained first.

        Any thread may call this method. It takes as long as reading those rows, unless ``stop()`` ends the SELECTs.
        """
        with self._registry:
            borrowers = list(self._borrowers)
        return [
            snapshot
            for borrower in borrowers
            if not stop()
            for snapshot in borrower.free_snapshots(drain_before=drain_before, end_before=end_before, stop=stop)
        ]

    def release(self, connection: apsw.Connection, *, reuse: bool = True) -> None:
        """Return a connection to the pool. Close it if ``reuse`` is false or it has temporary or attached tables."""
        if isinstance(connection, SQLiteConnection):
            connection.snapshot = None
            # If a Connection was never closed, the garbage collector has cleared the weak references to its reader.
            # That reader is missing from _opened, where oldest_snapshot() looks, and so is not reused.
            reuse = reuse and not connection.private and connection in self._opened
        if reuse and isinstance(connection, SQLiteConnection):
            try:
                connection.counters.continue_from(Counts(0, 0, 0))
                if connection.in_transaction:
                    connection.execute("ROLLBACK")
                # A partly read cursor keeps a snapshot open, which the next borrower's statements would then see.
                clean = connection.txn_state("main") == apsw.SQLITE_TXN_NONE
            except apsw.Error:
                clean = False
            if clean:
                self.release_unchanged(connection)
                return
        connection.close(True)

    def release_unchanged(self, connection: SQLiteConnection) -> None:
        """Return a connection that has only run SELECTs to their end, and so needs no cleaning."""
        with self._lock:
            if not self._closed and len(self._idle) < self._maximum_idle:
                self._idle.append(connection)
                return
        connection.close(True)

    def close(self) -> None:
        """Close the idle connections now, and each of the others on release."""
        with self._lock:
            self._closed = True
            idle, self._idle = self._idle, deque()
        for connection in idle:
            connection.close()
        with self._registry:
            borrowers = list(self._borrowers)
        for borrower in borrowers:
            borrower.release_idle_reader()
