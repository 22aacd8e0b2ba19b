"""Cluster-wide locks: :class:`lock`."""

from __future__ import annotations

import asyncio
import inspect
import threading
import warnings
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any, TypeVar

from asgiref.sync import sync_to_async
from django.db import DEFAULT_DB_ALIAS, connections, transaction
from django.db.transaction import TransactionManagementError

from .backend.gateway import MAX_LEASE_MS, MAX_NAME_LENGTH, gateway, locks
from .backend.gateway.connections import (
    check_at_commit,
    fenced,
    has_read,
    in_test_transaction,
    is_writing,
    keep_until_end,
    lease_claim,
    snapshot,
    take_kept,
)
from .core.common.decorators import F, wrapped
from .core.common.interruptions import Event

__all__ = ["SHORTEST_LEASE", "Held", "lock"]

T = TypeVar("T")

SHORTEST_LEASE = 2.0
"""The shortest lease in seconds. A shorter one could expire between two log entries."""


class Held:
    """A lock that this process holds, until its ``with`` block ends or the lock is lost. Any thread may use it.

    ``name`` is the lock's name. ``token`` is an integer that increases with each new holder of a lock in the cluster.

    Store tokens as 64-bit integers. After a restore, they continue from the leader's clock in microseconds. So they
    can repeat in two cases: in a new cluster whose clock is behind that of an earlier restore, and after ``raft
    recover`` on two copies of one state.
    """

    def __init__(self, held: locks.Held, using: str) -> None:
        self.name, self.token = held.fence
        self._held = held
        self._using = using

    def check(self) -> None:
        """Ask the cluster whether the lock is still held. Raises LockLost, or Unavailable if there is no answer.

        The lock can be lost right afterwards, so use :meth:`atomic` to protect writes to the database.
        """
        with connections[self._using].wrap_database_errors:
            self._held.check()

    @contextmanager
    def atomic(self) -> Iterator[None]:
        """Return a ``transaction.atomic(durable=True)`` that commits only if the lock is still held.

        Otherwise the block rolls back and raises LockLost, and no ``on_commit()`` hook runs. The writes of those
        hooks and the writes that the block queues need the lock, too.

        The lock is released only after the queued writes. It does not protect the cache, the channel layer or other
        databases. A block that wrote nothing asks the leader, and may raise Unavailable. In a ``TestCase``, nothing
        commits, so a lost lock is not detected.
        """
        connection = connections[self._using]
        with fenced(connection, self._held), transaction.atomic(using=self._using, durable=True):
            check_at_commit(connection, self._held)
            yield

    def __repr__(self) -> str:
        return f"<lock {self.name!r}, token {self.token}>"


class lock:
    """Hold a cluster-wide lock while a block or function runs. Waiters get it in order of arrival.

    ``lease`` and ``wait`` are in seconds, and ``wait=0`` does not wait. If the block ends within a transaction, the
    lock is held until that transaction ends.

    Raises LockTimeout, Unavailable, and TransactionManagementError within a transaction that has written, or a
    serializable one that has read.

    - ``lease`` is between 2 seconds and a day. A name has up to 200 characters. A cluster has its own locks, with up
      to 10,000 holders and waiters.
    - Taking a lock is a write. So it waits for a transaction that holds the write lock, even with ``wait=0``.
    - A transaction in which the block has ended can enter the same lock again.
    - The cluster's commits measure a lease, and each counts for at most a second. So a dead holder's lock does not
      expire while no node runs. If only cron jobs open the database, keep ``raft node`` running, or wait for two
      leases.
    - The decorator takes asynchronous views, also from ``as_view()`` and through ``method_decorator``. Any other
      plain function that returns a coroutine raises TypeError, because the coroutine would run without the lock.
    - A cancelled task releases the lock, but its ``sync_to_async()`` thread continues. Use ``held.atomic()`` there.
    """

    def __init__(self, name: str, *, lease: float = 30.0, wait: float = 10.0, using: str | None = None) -> None:
        if not isinstance(name, str):
            raise TypeError(f'lock({name!r}): the name must be a string. As a decorator, write @lock("name").')
        if not 1 <= len(name) <= MAX_NAME_LENGTH:
            raise ValueError(f"lock(): the name must have 1 to {MAX_NAME_LENGTH} characters, not {len(name)}.")
        if not name.isprintable():
            raise ValueError(f"lock({name!r}): the name must consist of printable characters.")
        if not SHORTEST_LEASE <= lease <= MAX_LEASE_MS / 1000:
            longest = MAX_LEASE_MS // 1000
            raise ValueError(f"lock(lease={lease!r}): the lease must be {SHORTEST_LEASE:g} to {longest} seconds.")
        if not 0 <= wait <= threading.TIMEOUT_MAX:
            raise ValueError(f"lock(wait={wait!r}): wait must be a finite number of seconds, 0 or more.")
        self.name = name
        self.lease = lease
        self.wait = wait
        self.using = DEFAULT_DB_ALIAS if using is None else using
        self._held: locks.Held | None = None
        self._connection: Any = None  # whose transaction encloses the ``async with`` block

    def __enter__(self) -> Held:
        return self._hold(take_kept(connections[self.using], self.name) or self._take(self._check_transaction()))

    def __exit__(self, *exc_info: object) -> None:
        self._release(connections[self.using])

    async def __aenter__(self) -> Held:
        kept, claim, enclosing = await sync_to_async(self._prepare)()
        if kept is not None:
            self._connection = enclosing
            return self._hold(kept)
        given_up = Event()
        taking = _in_own_thread(lambda: self._take(claim, given_up))
        try:
            held = self._hold(await asyncio.wrap_future(taking))
        except asyncio.CancelledError:  # the thread continues, and may still get the lock
            given_up.set()
            taking.add_done_callback(_abandon)
            raise
        self._connection = enclosing
        return held

    async def __aexit__(self, *exc_info: object) -> None:
        try:
            releasing = _in_own_thread(lambda: self._release(self._connection))
        except RuntimeError:  # Without a thread, the event loop has to wait, or the lock would be renewed forever.
            self._release(self._connection)
        else:
            await asyncio.shield(asyncio.wrap_future(releasing))

    def __call__(self, function: F) -> F:
        """Decorate; raises TypeError for a generator function, whose body would run after the lock was given back."""

        async def locked(*args: Any, **kwargs: Any) -> Any:
            async with self._another():
                return await function(*args, **kwargs)

        def locked_sync(*args: Any, **kwargs: Any) -> Any:
            with self._another():
                result = function(*args, **kwargs)
            if inspect.iscoroutine(result):
                result.close()
                raise TypeError(
                    f"lock({self.name!r}) decorates a plain function that returned a coroutine, which would run "
                    "without the lock: decorate the `async def` function itself."
                )
            return result

        return wrapped("lock", function, locked_sync, locked)

    def __repr__(self) -> str:
        return f"lock({self.name!r}, lease={self.lease:g}, wait={self.wait:g}, using={self.using!r})"

    def _another(self) -> lock:
        return lock(self.name, lease=self.lease, wait=self.wait, using=self.using)

    def _check_transaction(self) -> bytes | None:
        """Raise if the lock could deadlock with this thread's transaction. Return a TestCase's claim, if any."""
        gateway(self.using)
        connection = connections[self.using]
        if is_writing(connection) and not in_test_transaction(connection):
            raise TransactionManagementError(
                f"lock({self.name!r}) within a transaction that has written: the holder may be waiting for this "
                "transaction. Take the lock first: with lock(...) as held, held.atomic():"
            )
        if snapshot(connection) is not None and not in_test_transaction(connection):
            raise TransactionManagementError(
                f"lock({self.name!r}) within a serializable transaction that has read: its later reads would miss "
                "what the lock's last holder wrote. Take the lock first: with lock(...) as held, held.atomic():"
            )
        if has_read(connection) and not in_test_transaction(connection):
            warnings.warn(
                f"lock({self.name!r}) within a transaction that has read: its data may be older than the lock. Take "
                "the lock first: with lock(...) as held, held.atomic():",
                RuntimeWarning,
                stacklevel=3,
            )
        return lease_claim(connection)

    def _prepare(self) -> tuple[locks.Held | None, bytes | None, Any]:
        """Return the lock if this thread's transaction has kept it, the claim, and the transaction's connection."""
        connection = connections[self.using]
        kept = take_kept(connection, self.name)
        return kept, None if kept else self._check_transaction(), connection if connection.in_atomic_block else None

    def _take(self, claim: bytes | None, given_up: Event | None = None) -> locks.Held:
        if self._held is not None:
            raise RuntimeError(f"{self!r} is already in use: call lock(...) again for each block.")
        node = gateway(self.using)
        with connections[self.using].wrap_database_errors:
            return node.lock(self.name, lease=self.lease, wait=self.wait, claim=claim, given_up=given_up)

    def _hold(self, held: locks.Held) -> Held:
        self._held = held
        return Held(held, self.using)

    def _release(self, connection: Any) -> None:
        held, self._held = self._held, None
        if held is not None and (connection is None or not keep_until_end(connection, held)):
            held.release(claim=None if connection is None else lease_claim(connection))


def _in_own_thread(work: Callable[[], T]) -> Future[T]:
    """Run a function in a new thread. In a shared pool, waiters could take all threads from the lock's holder."""
    executor = ThreadPoolExecutor(1, "raftsqlite-lock")
    future = executor.submit(work)
    executor.shutdown(wait=False)
    return future


def _abandon(taking: Future[locks.Held]) -> None:
    if not taking.cancelled() and taking.exception() is None:
        taking.result().release(wait=False)
