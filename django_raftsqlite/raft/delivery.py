"""Passes committed entries and answers to reads from a member to the code that uses it."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable
from typing import Any, Protocol

from .config import RaftView
from .member.reads import Done
from .net.handshake import Difference, Hello

logger = logging.getLogger("django_raftsqlite.raft")


class Listener(Protocol):
    """The code that uses a :class:`~.driver.RaftDriver`.

    Called on the loop's thread, and never from inside another method of the driver, except for :meth:`on_sync`.
    """

    def on_commit(self, index: int, term: int, payload: bytes) -> None:
        """Every committed index from ``applied + 1`` on, in order. An empty payload is an entry of Raft's own."""

    def on_commit_announced(self) -> None:
        """Follows :meth:`on_commit`, after the followers were notified of the commit.

        This is the place to wake other threads, since they take the interpreter lock from this one.
        """

    def on_message(self, peer: str, message: dict[str, Any]) -> None:
        """An application message, whose type starts with "node."."""

    def on_view(self, view: RaftView) -> None:
        """At the start, and whenever role, term, leader, connected peers or ``established`` change."""

    def on_events(self) -> None:
        """After each batch of messages and calls, before the log is synced."""

    def on_sync(self, seconds: float) -> None:
        """An fsync of the log took this long."""

    def room(self) -> bool:
        """While this returns False, no further commits are handed over."""
        return True

    def compare(self, _here: Hello, _there: Hello, /) -> Iterable[Difference]:
        """Return how the two sides of a handshake differ; see :class:`~.net.handshake.Identity`."""
        return ()


class Delivery:
    """Queues between a replica, which must not be called back, and its callers.

    Entries are delivered in order, each once. If one delivery fails, the entries queued behind it are dropped, since
    they would be applied to a state that lacks it. Answers to reads are delivered once each, in the order in which
    they came.

    Belongs to the loop's thread. A receiver may ask for more.
    """

    def __init__(self, listener: Listener) -> None:
        self._listener = listener
        self._reads: dict[int, Done] = {}
        self._last_read_id = 0
        self._answers: deque[tuple[Done, int | None]] = deque()
        self.commits: deque[tuple[int, int, bytes]] = deque()

    def entry(self, index: int, term: int, payload: bytes) -> None:
        """An entry is committed."""
        self.commits.append((index, term, payload))

    def read(self, done: Done) -> Done:
        """A read begins; what is returned takes its answer, of which the first counts."""
        self._last_read_id += 1
        token = self._last_read_id
        self._reads[token] = done
        return lambda index: self._answer(token, index)

    def _answer(self, token: int, index: int | None) -> None:
        done = self._reads.pop(token, None)
        if done is not None:
            self._answers.append((done, index))

    def fail_reads(self) -> None:
        """Nobody answers any more: all reads that wait are told so."""
        for token in list(self._reads):
            self._answer(token, None)

    def deliver_entries(self) -> str | None:
        """Tell what is committed; what went wrong, if something did."""
        commits = self.commits
        while commits:
            index, term, payload = commits.popleft()
            try:
                self._listener.on_commit(index, term, payload)
            except Exception as error:
                logger.exception("Entry %d could not be handed on", index)
                commits.clear()
                return f"entry {index} could not be handed on: {error!r}"
        return None

    def deliver_answers(self) -> None:
        """Tell the reads that were answered."""
        answers = self._answers
        while answers:
            done, answer = answers.popleft()
            try:
                done(answer)
            except Exception:
                logger.exception("A read index could not be handed on")
