"""The thread that notifies a process's transactions when other transactions wait for them."""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable
from math import inf
from operator import itemgetter

from ..common.clock import monotonic
from ..common.interruptions import Condition, raise_if_interruption
from ..common.shortages import outlives_shortages, start_thread
from ..exceptions import OperationalError

POLL_SECONDS = 0.5
"""The timeout of one long poll, which asks the host whether a transaction should yield."""

RETRY_SECONDS = 0.05

DELAY_SECONDS = 0.1
"""The age at which a transaction that does not yield within milliseconds is worth a poll."""


class WriteLockWatcher:
    """A thread that long-polls the host to learn which of this process's transactions should yield.

    Each such transaction's callback runs in a new thread. A transaction passes this object's ``id`` to the host when
    it begins. The polling thread runs only while transactions are watched, and the host answers a poll early only
    when other transactions wait. All methods are thread-safe.

    ``poll(id, seconds)`` waits that long for the host to name a transaction that should yield.
    """

    def __init__(self, poll: Callable[[str, float], str]) -> None:
        self.id = ""
        self._poll = poll
        self._mutex = Condition()
        self._watched: dict[str, tuple[Callable[[], object], float]] = {}  # with the time at which polls begin
        self._thread: threading.Thread | None = None
        self._closed = False

    def watch(self, transaction: str, yield_lock: Callable[[], object], *, at_once: bool) -> None:
        """Call ``yield_lock`` whenever the transaction keeps other writers waiting. It must not hang or raise.

        Without ``at_once``, the watching begins a moment later, so that a short transaction costs nothing.
        """
        with self._mutex:
            self.id = self.id or secrets.token_bytes(8).hex()
            if self._thread is None and not self._closed:
                thread = threading.Thread(target=self._run, name="raftsqlite-lock-watcher", daemon=True)
                try:
                    start_thread(thread)
                    self._thread = thread
                except RuntimeError as error:  # no thread is available, so the host would revoke the write lock
                    raise_if_interruption(error)
            self._watched[transaction] = yield_lock, -inf if at_once else monotonic() + DELAY_SECONDS
            if at_once:
                self._mutex.notify()

    def forget(self, transaction: str) -> None:
        """Stop watching a transaction, if it is watched."""
        self._watched.pop(transaction, None)  # without the mutex: the garbage collector may end a transaction

    def close(self) -> None:
        """End the thread."""
        with self._mutex:
            self._closed = True
            thread = self._thread
            self._mutex.notify()
        if thread is not None:
            thread.join(2 * POLL_SECONDS)

    @outlives_shortages
    def _run(self) -> None:
        while self._await_need():
            try:
                transaction = self._poll(self.id, POLL_SECONDS)
            except OperationalError:  # without a host, no transaction has the write lock
                time.sleep(RETRY_SECONDS)
                continue
            if (watched := self._watched.get(transaction)) is not None:
                start_thread(threading.Thread(target=watched[0], name="raftsqlite-yield", daemon=True))

    def _await_need(self) -> bool:
        """Wait until a transaction is worth a poll. Return False if the thread should end instead."""
        with self._mutex:
            while not self._closed and (watched := list(self._watched.values())):
                if (left := min(map(itemgetter(1), watched)) - monotonic()) <= 0:
                    return True
                self._mutex.wait(left)
            self._thread = None
            return False
