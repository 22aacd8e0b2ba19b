"""Group commit: a node sends several COMMITs together, so that they share a log entry."""

from __future__ import annotations

import threading
from collections.abc import Callable

from ...common.clock import monotonic
from ...raft.driver import RaftDriver
from ..requests import PendingRequest
from .leader_client import LeaderClient
from .lease import LeaseQueue

LINGER_SECONDS = 0.008
"""The longest time, in seconds, that buffered COMMITs wait for another COMMIT to join them."""

MAX_HOLD_SECONDS = 0.020
"""The longest total time, in seconds, that a COMMIT stays in the buffer, even if more COMMITs keep arriving."""

MAX_COMMITS = 16
"""The most COMMITs that are sent together.

The number is limited because the node's next transaction must first replay every buffered COMMIT.
"""


class GroupCommit:
    """A buffer that holds COMMITs briefly while more transactions of this node wait for the write lock.

    An additional log entry costs every node more than an additional transaction in the same entry: each node syncs
    its log once more, and the speculative connection is rebuilt. A group of COMMITs is sent when no COMMIT has been
    added for :data:`LINGER_SECONDS`, or after :data:`MAX_HOLD_SECONDS`. If no transaction waits for the write lock, a
    COMMIT is sent at once, so a single client is never delayed. COMMITs are sent in order, and before any message
    that follows a :meth:`flush`. Any thread may call the methods.
    """

    def __init__(self, driver: RaftDriver, leader_client: LeaderClient, lease_queue: LeaseQueue) -> None:
        self._driver = driver
        self._leader_client = leader_client
        self._lease_queue = lease_queue
        self._mutex = threading.Lock()
        self._held: list[PendingRequest] = []
        # When the buffer is due, in monotonic seconds. Each new COMMIT moves _until on, but never beyond _latest.
        self._until = self._latest = 0.0

    def send(self, attempt: PendingRequest, sent: Callable[[], None]) -> None:
        """Send a COMMIT to the leader, possibly after a short wait for other COMMITs to send with it.

        ``sent`` is called once no later COMMIT can overtake this one. Call this on the transaction's thread. If this
        COMMIT is the first in the buffer, the call blocks until the buffer is due, and then sends the buffer.
        """
        first = self.add(attempt)
        try:
            sent()
            while first and (left := self._left(attempt)) > 0 and not attempt.comes_within(left):
                pass
        finally:
            if first:
                self.end(attempt)

    def add(self, attempt: PendingRequest) -> bool:
        """Add a COMMIT to the buffer. Send the buffer if it is full or due, or if no other transaction is waiting.

        Return True if the buffer was not sent and holds only this COMMIT. The caller must then call :meth:`end` when
        the buffer is due.
        """
        with self._mutex:
            now = monotonic()
            if not self._held:
                self._latest = now + MAX_HOLD_SECONDS
            self._until = min(now + LINGER_SECONDS, self._latest)
            self._held.append(attempt)
            if len(self._lease_queue) > 0 and now < self._until and len(self._held) < MAX_COMMITS:
                return len(self._held) == 1
            self._leave()
            return False

    def _left(self, first: PendingRequest) -> float:
        """Return the seconds until the group that began with ``first`` is due, or 0 if that group has been sent."""
        with self._mutex:
            return self._until - monotonic() if self._held and self._held[0] is first else 0.0

    def end(self, first: PendingRequest) -> None:
        """Send the buffered COMMITs if ``first`` is still the first of them.

        Otherwise ``first`` has been sent, and the COMMITs that are now in the buffer have their own deadline.
        """
        with self._mutex:
            if self._held and self._held[0] is first:
                self._leave()

    def flush(self) -> None:
        """Send all buffered COMMITs to the leader now."""
        with self._mutex:
            self._leave()

    def _leave(self) -> None:
        """Hand the buffered COMMITs to the loop thread, which sends them. The caller must hold the mutex."""
        if self._held:
            self._driver.leave(self._leader_client.submit, *self._held)
            # Empty the buffer last. If a signal handler raises in between, the COMMITs are handed over twice, which
            # is harmless. In the other order they would be lost.
            self._held = []
