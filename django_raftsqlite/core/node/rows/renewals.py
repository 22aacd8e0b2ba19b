"""The thread that renews the row locks of a process's transactions, and reports them to each new leader."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from typing import Protocol

from ...common.clock import monotonic
from ...common.shortages import outlives_shortages, start_thread
from ...common.timing import ROW_LOCK_RENEW_SECONDS
from ...exceptions import Error
from ..messages.locks import LockAnswer, Owner, Renewed

RETRY_SECONDS = 0.05


class LockOwner(Protocol):
    """A transaction's row locks, as the thread that renews them sees them."""

    def describe(self) -> Owner:
        """Describe the transaction."""

    def report(self, term: int) -> None:
        """Report the locks to the leader of ``term``, unless it knows them. Raises OperationalError."""

    def lose(self, answer: LockAnswer) -> None:
        """Note that the locks are lost."""

    def release(self) -> None:
        """Release the locks, and wait a moment for that. Never raises."""


class Renewals:
    """The thread that keeps the row locks of this process's transactions from expiring while they idle or compute.

    Any thread may call the methods. :meth:`forget` takes no mutex, because the garbage collector may end a
    transaction at any point, even on a thread that holds the mutex. The mutex guards only the thread's start and end.
    """

    def __init__(self, poll: Callable[[Sequence[Owner], int, float], Renewed]) -> None:
        self._poll = poll
        self._mutex = threading.Lock()
        self._owners: dict[str, LockOwner] = {}
        self._thread: threading.Thread | None = None
        self._added = 0.0
        self._closed = False

    def add(self, name: str, owner: LockOwner) -> None:
        """Renew an owner's locks from now on. Raises RuntimeError if no thread is available."""
        with self._mutex:
            if self._thread is None or not self._thread.is_alive():
                thread = threading.Thread(target=self._run, name="raftsqlite-row-locks", daemon=True)
                start_thread(thread)
                self._thread = thread
            now = monotonic()
            self._owners[name] = owner
            self._added = now

    def forget(self, name: str) -> None:
        """Stop renewing an owner's locks, if it has any."""
        self._owners.pop(name, None)

    def close(self) -> None:
        """Release all locks. The thread ends with its poll."""
        self._closed = True
        for owner in list(self._owners.values()):
            owner.release()

    @outlives_shortages
    def _run(self) -> None:
        term = 0
        while self._is_needed():
            try:
                term = self._renew(term)
            except (Error, OSError, MemoryError):
                term = 0
                time.sleep(RETRY_SECONDS)

    def _renew(self, known_term: int) -> int:
        owners = [owner.describe() for owner in list(self._owners.values())]
        term, lost = self._poll(owners, known_term, ROW_LOCK_RENEW_SECONDS)
        for name, answer in lost:
            if (owner := self._owners.pop(name, None)) is not None:
                owner.lose(LockAnswer.decode(answer))
        for owner in list(self._owners.values()):
            owner.report(term)
        return term

    def _is_needed(self) -> bool:
        with self._mutex:
            if self._closed or not (self._owners or monotonic() - self._added < ROW_LOCK_RENEW_SECONDS):
                self._thread = None
            return self._thread is not None
