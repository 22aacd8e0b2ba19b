"""Delivery of committed entries and read indexes from a Raft member to the node."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable
from typing import Any, Protocol

from .config import RaftView
from .member.reads import Done
from .net.handshake import Hello, Mismatch

logger = logging.getLogger("django_raftsqlite.raft")


class Listener(Protocol):
    """The callbacks through which a :class:`~.driver.RaftDriver` reports events.

    The callbacks run on the loop's thread. Only :meth:`on_sync`, :meth:`on_read_lease` and :meth:`on_commit_delayed`
    run inside other methods of the driver.
    """

    def on_commit(self, index: int, term: int, payload: bytes) -> None:
        """Handle a committed entry. Entries arrive in order, beginning after the last one applied before the start.

        The payload is empty for Raft's internal entries.
        """

    def on_commit_announced(self) -> None:
        """Wake the threads that have work after :meth:`on_commit`, now that the commit messages have been sent.

        Waking a thread earlier would delay those messages, since that thread takes the GIL from the loop's thread.
        """

    def on_message(self, peer: str, message: dict[str, Any]) -> None:
        """Handle a peer's application message, whose type starts with "node."."""

    def on_view(self, view: RaftView) -> None:
        """Handle this member's state at startup, and after each change of role, term, leader or connected peers.

        The driver also calls this when a new leader has committed the first entry of its term (``view.established``).
        """

    def on_removed(self, reason: str) -> None:
        """Handle the end of this node's membership, before any queued call runs. :meth:`on_view` follows later."""

    def on_events(self) -> None:
        """Do the listener's pending work. The driver calls this after each round of messages and queued calls.

        The log is synced afterwards, so entries that are proposed here share that sync.
        """

    def on_sync(self, seconds: float) -> None:
        """Record the duration of one fsync of the log."""

    def on_read_lease(self, until: float, needed: int) -> None:
        """Show this member's read lease to its readers; see :class:`~.member.leases.ReadLease`."""

    def on_commit_delayed(self, seconds: float) -> None:
        """Record for how long an entry that a majority had stored waited for the holders of read leases."""

    def accepts_entries(self) -> bool:
        """Return whether the listener accepts more committed entries. Delivery pauses while the result is False."""
        return True

    def compare(self, _here: Hello, _there: Hello, /) -> Iterable[Mismatch]:
        """Return the differences between this node's environment and a peer's, as their handshakes describe them.

        A fatal difference prevents the session. Any other difference is logged as a warning.
        """
        return ()


class Delivery:
    """The queues of committed entries and read indexes that wait to be passed to the node's callbacks.

    The Raft member (``Replica``) produces these results in the middle of its methods. A callback may call the member
    again, so the results wait here until the current method has returned.

    Entries are delivered in order, each once. If one delivery fails, the later entries in the queue are dropped,
    since they must not be applied without the failed entry. Read indexes are delivered once each, in order of
    arrival.

    Only the loop's thread uses this class. A callback may make further requests during delivery.
    """

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._reads: dict[int, Done] = {}
        self._last_read_id = 0
        self._answers: deque[tuple[Done, int | None]] = deque()
        self.commits: deque[tuple[int, int, bytes]] = deque()

    def entry(self, index: int, term: int, payload: bytes) -> None:
        """Queue a committed entry for delivery."""
        self.commits.append((index, term, payload))

    def read(self, done: Done) -> Done:
        """Register a request for a read index, and return a function to call with the index, or with None on failure.

        The first call of that function queues the result for the callback ``done``. Later calls are ignored.
        """
        self._last_read_id += 1
        token = self._last_read_id
        self._reads[token] = done
        return lambda index: self._answer(token, index)

    def _answer(self, token: int, index: int | None) -> None:
        done = self._reads.pop(token, None)
        if done is not None:
            self._answers.append((done, index))

    def fail_reads(self) -> None:
        """Fail every pending request for a read index by queueing the answer None, because the member has stopped."""
        for token in list(self._reads):
            self._answer(token, None)

    def deliver_entries(self) -> str | None:
        """Pass the queued entries to the listener. Return a description of the failure, or None on success."""
        commits = self.commits
        while commits:
            index, term, payload = commits.popleft()
            try:
                self._listener.on_commit(index, term, payload)
            except MemoryError:
                commits.clear()
                raise
            except Exception as error:
                logger.exception("Log entry %d could not be queued to be applied", index)
                commits.clear()
                return f"log entry {index} could not be queued to be applied: {error!r}"
        return None

    def deliver_answers(self) -> None:
        """Pass each queued read index (or None) to the callback that was registered with :meth:`read`."""
        answers = self._answers
        while answers:
            done, answer = answers.popleft()
            try:
                done(answer)
            except Exception:
                logger.exception("The callback of a read failed")
