"""COMMITs of one node that leave together, so that they share a log entry."""

from __future__ import annotations

import threading
from collections.abc import Callable

from ...common.clock import monotonic
from ...raft.driver import RaftDriver
from ..requests import PendingRequest
from .leader_client import LeaderClient
from .lease import LeaseQueue

LINGER_SECONDS = 0.008
"""Seconds for which the COMMITs that are held wait for the next one."""

MAX_HOLD_SECONDS = 0.020
"""Seconds for which a COMMIT is held at most, however many follow it."""

MAX_COMMITS = 16
"""COMMITs that leave together; more would all be run again by the next transaction of the node, were they to wait."""


class GroupCommit:
    """Holds COMMITs back for a moment while more transactions of this node wait for their turn.

    An additional entry costs every node more than another transaction in the same one: each flushes its log for it,
    and scratch is built again. A group leaves when no COMMIT has joined it for :data:`LINGER_SECONDS` seconds, or after
    :data:`MAX_HOLD_SECONDS`. If nobody waits for a turn, a COMMIT leaves at once, so a single client never waits. They
    leave in order, and before whatever follows a :meth:`flush`. Any thread.
    """

    def __init__(self, driver: RaftDriver, leader_client: LeaderClient, lease_queue: LeaseQueue) -> None:
        self._driver = driver
        self._leader_client = leader_client
        self._lease_queue = lease_queue
        self._mutex = threading.Lock()
        self._held: list[PendingRequest] = []
        self._until = self._latest = 0.0

    def send(self, attempt: PendingRequest, sent: Callable[[], None]) -> None:
        """Send it, alone or in company; ``sent`` is called when it has its place before those that follow.

        For its author's thread, which sees to it that the first of a group is sent in time.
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
        """Send it, or hold it back; true for the first that is held: its author calls :meth:`end` when
        its time is over."""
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
        """Return the seconds until the group that began with it is due; none if it has left."""
        with self._mutex:
            return self._until - monotonic() if self._held and self._held[0] is first else 0.0

    def end(self, first: PendingRequest) -> None:
        """Send the group that began with it, unless that has left: the next one's time is its own."""
        with self._mutex:
            if self._held and self._held[0] is first:
                self._leave()

    def flush(self) -> None:
        """Send what is held back."""
        with self._mutex:
            self._leave()

    def _leave(self) -> None:
        if self._held:
            held, self._held = self._held, []
            self._driver.leave(self._leader_client.submit, *held)
