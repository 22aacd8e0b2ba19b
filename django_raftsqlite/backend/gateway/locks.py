"""The client side of cluster-wide locks: waiting for a lock, renewing it in a thread, and releasing it.

A lock's *lease* is the time after which the lock expires unless renewed. It is unrelated to the write lease.
"""

from __future__ import annotations

import contextlib
import logging
import os
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import NoReturn

from ...core.common.clock import boottime, monotonic
from ...core.common.interruptions import Event
from ...core.common.shortages import outlives_shortages, start_thread
from ...core.common.waiting import pause_before
from ...core.driver.errors import borrowed, from_statement
from ...core.exceptions import CommitOutcomeUnknown, Error, LeaseTimeout, LockLost, LockTimeout, Unavailable
from ...core.node.api import Node
from ...core.sqlite.entry import Fence
from ...core.sqlite.errors import StatementError
from ...core.sqlite.replay.locks import (
    MAX_NAME_LENGTH,
    OVERDUE_SHARE,
    Claim,
    LockAction,
    LockRequest,
    read_ahead,
    read_left,
)
from .batches import flush_fenced

logger = logging.getLogger("django_raftsqlite.locks")

RENEWALS = 3
"""The number of times that a lock, or a waiter's place in the lock's queue, is renewed within one lease."""

REQUEST_INTERVAL_SECONDS = 1.0
"""The most seconds between a waiter's requests for a lock, once the owner ahead of it is late with a renewal."""

SHORTEST_LOOK = 0.002
LONGEST_LOOK = 0.05
"""The shortest and longest interval, in seconds, at which a waiter polls the lock's queue in this node's file."""

CANCEL_SECONDS = 0.5
"""The most seconds until a waiter that does not poll notices that its wait was cancelled."""

REQUEST_TIMEOUT_SECONDS = 60.0
"""Seconds that a lock request may wait for the transaction that holds the write lock, before being sent again."""

RETRY_SECONDS = 0.1
"""Seconds before a failed renewal or release is retried."""

RELEASE_TIMEOUT_SECONDS = 2.0
"""Seconds that a caller waits for the release of a lock, or of its place in the lock's queue."""


def renewal_timeout(lease: float, timeout: float) -> float:
    """Return how many seconds to wait for the outcome of a lock's renewal before sending another renewal.

    That is a third of a lease of up to 3 s, 1 s for a lease of up to 10 s, and a tenth of a longer lease. It is never
    more than ``timeout``.
    """
    return min(timeout, max(lease / 10, min(lease / RENEWALS, 1.0)))


class Held:
    """A cluster-wide lock that this process holds. Any thread may call the methods.

    A background thread renews the lock until it is released or lost. Closing the node releases the lock. ``lost`` is
    None, or the reason why the lock was lost.

    No other owner can get the lock within ``lease`` seconds after ``renewed``, a :func:`boottime` value. ``renewed``
    is the time at which the latest successful renewal was sent. If a long transaction blocks renewals, :meth:`check`
    can also advance ``renewed``, because the lease does not run down meanwhile. The holder may set ``tell``,
    which gets each new value.
    """

    def __init__(self, node: Node, request: LockRequest, token: int, renewed: float) -> None:
        self.fence = Fence(request.name, token)
        self.lease = request.lease / 1000
        self.renewed = renewed
        self.lost: str | None = None
        self._node = node
        self.renewal = request._replace(act=LockAction.RENEW)
        self.tell: Callable[[float], object] = lambda _renewed: None
        self._over = Event()
        self._release_later = False
        self._checker: threading.Thread | None = None
        self._thread = threading.Thread(target=self._keep, name=f"raftsqlite-lock {request.name}", daemon=True)
        start_thread(self._thread)
        node.before_close.append(self.release)

    def check(self) -> None:
        """Confirm with the leader that the lock is still held, without writing or waiting for a transaction.

        Raise LockLost if the lock is lost. Raise Unavailable or HostLost if that cannot be determined.
        """
        if self.lost is None:
            sent = boottime()
            self._node.read_barrier(timeout=self._node.config.timeout)
            with borrowed(self._node.readers) as reader:
                reader.execute("BEGIN")
                left = read_left(reader, self.fence)
            if left is not None:
                self._note(sent + left / 1000 - self.lease)
                return
            self.lost = "its lease is over"
        self._raise_lost()

    def _renew(self) -> None:
        """Renew the lock once. Raise LockLost, or the errors of :meth:`Node.request_lock`."""
        sent = boottime()
        if self.lost is None:
            token, who = _send(self._node, self.renewal, renewal_timeout(self.lease, self._node.config.timeout))
            if token == self.fence.token:
                self._note(sent)
                return
            self.lost = f"{who} has it" if who else "its lease is over"
        self._raise_lost()

    def _check_in_background(self) -> None:
        """Run :meth:`check` in a thread, unless one is running. A check can be slow, and must not delay renewals."""

        def check() -> None:
            with contextlib.suppress(Error):  # the next renewal reports a loss
                self.check()

        if self._checker is None or not self._checker.is_alive():
            self._checker = threading.Thread(target=check, name=self._thread.name, daemon=True)
            start_thread(self._checker)

    def _note(self, renewed: float) -> None:
        if renewed > self.renewed:
            self.renewed = renewed
            self.tell(renewed)

    def _raise_lost(self) -> NoReturn:
        raise LockLost(f"the lock {self.fence.name!r} was lost (token {self.fence.token}): {self.lost}")

    def release(self, *, claim: bytes | None = None, wait: bool = True) -> None:
        """Release the lock, after the queued writes that require it have finished. A failed release does not raise.

        If ``wait`` is false, return at once and release in the background. A caller whose transaction holds the write
        lease passes that transaction's ``claim``, so as not to wait for itself.
        """
        try:
            if wait and self.lost is None:
                flush_fenced(self._node, self.fence)
        finally:
            self._release(claim, wait=wait)

    def _release(self, claim: bytes | None, *, wait: bool) -> None:
        self._release_later = not wait
        self._over.set()
        with contextlib.suppress(ValueError):
            self._node.before_close.remove(self.release)
        if wait and self.lost is None and not _leave(self._node, self.renewal, RELEASE_TIMEOUT_SECONDS, claim):
            # Another transaction may have the write lock for longer than the caller should wait.
            with contextlib.suppress(RuntimeError):  # Without a thread, the lock is free when its lease ends.
                start_thread(threading.Thread(target=self._release_eventually, name=self._thread.name, daemon=True))

    def _release_eventually(self) -> None:
        """Retry the release for the length of one lease. The loop pauses, as attempts fail at once in an outage."""
        deadline = monotonic() + self.lease
        release = self.renewal._replace(act=LockAction.RELEASE)
        with contextlib.suppress(Error):
            while (left := deadline - monotonic()) > 0:
                with contextlib.suppress(Unavailable):
                    _send(self._node, release, left)
                    return
                pause_before(deadline, RETRY_SECONDS)

    def _until_due(self) -> float:
        return max(self.renewed + self.lease / RENEWALS - boottime(), 0.0)

    @outlives_shortages
    def _keep(self) -> None:
        pause = self._until_due()
        while not self._over.wait(pause):
            pause = RETRY_SECONDS
            try:
                self._renew()
                pause = self._until_due()
            except (LeaseTimeout, CommitOutcomeUnknown, Unavailable):
                self._check_in_background()
            except LockLost as error:
                if self._over.is_set():
                    break  # The lock was released meanwhile.
                logger.warning("%s", error, extra={"raft_event": "lock_lost", "raft_node": self._node.config.address})
                return
            except Error as error:
                logger.debug("the lock %r has not been renewed yet: %s", self.fence.name, error)
        if self._release_later:
            flush_fenced(self._node, self.fence)
            self._release_eventually()


def take(
    node: Node, name: str, *, lease: float, wait: float, claim: bytes | None = None, given_up: Event | None = None
) -> Held:
    """Acquire the lock ``name``, waiting up to ``wait`` seconds. Waiters get the lock in order of arrival.

    Setting ``given_up`` cancels the wait. :class:`Held` explains ``lease``, and :meth:`Held.release` explains
    ``claim``. Raise LockTimeout if the lock stays taken, or the errors of :meth:`Node.request_lock`.
    """
    thread = " ".join(threading.current_thread().name.split())
    who = f"process {os.getpid()} of {node.config.address}, {thread}"[:MAX_NAME_LENGTH]
    request = LockRequest(
        LockAction.TAKE if wait > 0 else LockAction.TRY, name, os.urandom(16), round(lease * 1000), who
    )
    line = _Line(node, request, monotonic() + wait, given_up or Event())
    asked_again = False
    try:
        while True:
            sent = boottime()
            try:
                timeout = min(max(line.left, node.config.timeout), REQUEST_TIMEOUT_SECONDS)
                token, holder = _send(node, request, timeout, claim)
            except (CommitOutcomeUnknown, LeaseTimeout):
                if line.left <= 0:
                    raise
                continue  # The request keeps its owner id, so sending it again reveals the outcome.
            if token and boottime() - sent > lease * OVERDUE_SHARE and not asked_again:
                asked_again = True  # The grant was delayed by a long statement, and may have expired since.
                continue
            if token:
                return Held(node, request, token, sent)
            if not line.wait():
                raise LockTimeout(f"the lock {name!r} is not free: {holder} has it, or is next in line")
    except BaseException as error:
        if request.act is LockAction.TAKE or not isinstance(error, LockTimeout):
            _leave(node, request, RELEASE_TIMEOUT_SECONDS, claim)
        raise


class _Waiters:
    """This process's waiters for each lock, by their numbers in its queue. Any thread may call the methods."""

    def __init__(self) -> None:
        self.forget()

    def forget(self) -> None:
        """Begin without waiters, as a forked child must."""
        self._mutex = threading.Lock()
        self._queues: dict[object, dict[int, Event]] = {}

    @contextlib.contextmanager
    def join(self, lock: object, number: int) -> Iterator[Event]:
        """Be a waiter during the block. The event is set while no other waiter of this process is ahead."""
        first = Event()
        try:
            with self._changing(lock) as queue:
                queue[number] = first
            yield first
        finally:
            with self._changing(lock) as queue:
                queue.pop(number, None)

    @contextlib.contextmanager
    def _changing(self, lock: object) -> Iterator[dict[int, Event]]:
        with self._mutex:
            if queue := self._queues.setdefault(lock, {}):
                queue[min(queue)].clear()
            yield queue
            if queue:
                queue[min(queue)].set()
            else:
                del self._queues[lock]


_waiters = _Waiters()
os.register_at_fork(after_in_child=_waiters.forget)


@dataclass(eq=False)
class _Line:
    """A waiter's place in a lock's queue. It is read from this node's file, which costs the cluster nothing.

    A request is sent only to renew the place, on reaching the front, or if the owner ahead may have died. Only the
    first waiter of a process polls the file. The others sleep until they are first, or until a request may be due.
    """

    _node: Node
    _request: LockRequest
    _deadline: float
    _given_up: Event
    _ahead: Claim | None = None
    _overdue = 0.0  # when the owner ahead will be late with its renewal

    @property
    def left(self) -> float:
        """The seconds left to wait for the lock, or 0 if the wait was cancelled."""
        return 0.0 if self._given_up.is_set() else self._deadline - monotonic()

    def wait(self) -> bool:
        """Wait until the lock should be requested again, and return True. Return False on timeout or cancellation."""
        asked = monotonic()
        pause = SHORTEST_LOOK
        if self.left <= 0:
            return False
        if (number := self._look()) is None:
            return True
        with _waiters.join((self._node, self._request.name), number) as first:
            while self.left > 0:
                due = min(
                    asked + self._request.lease / 1000 / RENEWALS,
                    max(self._overdue, asked + REQUEST_INTERVAL_SECONDS),
                )
                if monotonic() >= due:
                    return True
                if first.is_set():
                    self._given_up.wait(min(pause, self.left))
                    pause = min(pause * 1.5, LONGEST_LOOK)
                while not first.is_set() and (left := min(due - monotonic(), self.left)) > 0:
                    first.wait(min(left, CANCEL_SECONDS))
                if self.left > 0 and self._look() is None:
                    return True
        return False

    def _look(self) -> int | None:
        """Note the claim directly ahead. Return this waiter's number in the queue, or None if nobody is ahead."""
        with borrowed(self._node.readers) as reader:
            found = read_ahead(reader, self._request)
        if found is None:
            return None
        number, ahead = found
        if ahead != self._ahead:
            self._overdue = monotonic() + ahead.lease / 1000 * OVERDUE_SHARE
            self._ahead = ahead
        return number


def _send(node: Node, request: LockRequest, timeout: float, claim: bytes | None = None) -> tuple[int, str]:
    try:
        return node.request_lock(request, timeout=timeout, claim=claim)
    except StatementError as error:
        raise from_statement(error) from error


def _leave(node: Node, request: LockRequest, timeout: float, claim: bytes | None) -> bool:
    try:
        node.request_lock(request._replace(act=LockAction.RELEASE), timeout=timeout, claim=claim)
    except (Error, StatementError):
        return False
    return True
