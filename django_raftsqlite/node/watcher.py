"""The thread that notifies a process's concurrent transactions when other transactions wait for them."""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable

from ..common.clock import monotonic
from ..common.shortages import outlives_shortages
from ..exceptions import OperationalError
from .backends import RETRY_SECONDS, Backends

POLL_SECONDS = 0.5
"""The timeout of one long poll, which asks the host whether a transaction should step aside."""


class TurnWatcher:
    """A thread that long-polls the host to learn which of this process's concurrent transactions should step aside.

    Each such transaction's callback runs in a new thread. A transaction passes this object's ``id`` to the host when
    it begins. The polling thread runs only while transactions are watched, and the host answers a poll early only
    when other transactions wait. All methods are thread-safe.
    """

    def __init__(self, backends: Backends) -> None:
        self.id = ""
        self._backends = backends
        self._mutex = threading.Lock()
        self._watched: dict[str, Callable[[], object]] = {}
        self._thread: threading.Thread | None = None
        self._closed = False

    def watch(self, transaction: str, step_aside: Callable[[], object]) -> None:
        """Call ``step_aside`` whenever the transaction keeps other writers waiting. It must not hang or raise."""
        with self._mutex:
            self.id = self.id or secrets.token_bytes(8).hex()
            if self._thread is None and not self._closed:
                thread = threading.Thread(target=self._run, name="raftsqlite-turns", daemon=True)
                thread.start()
                self._thread = thread
            self._watched[transaction] = step_aside

    def forget(self, transaction: str) -> None:
        """Stop watching a transaction, if it is watched."""
        self._watched.pop(transaction, None)  # without the mutex: the garbage collector may end a transaction

    def close(self) -> None:
        """End the thread."""
        with self._mutex:
            self._closed, thread = True, self._thread
        if thread is not None:
            thread.join(2 * POLL_SECONDS)

    @outlives_shortages
    def _run(self) -> None:
        while self._is_needed():
            try:
                transaction = self._backends.call_idempotent(
                    lambda backend, left: backend.next_to_step_aside(self.id, timeout=left),
                    monotonic() + POLL_SECONDS,
                )
            except OperationalError:  # without a host, no transaction has a turn
                time.sleep(RETRY_SECONDS)
                continue
            if (step_aside := self._watched.get(transaction)) is not None:
                threading.Thread(target=step_aside, name="raftsqlite-step-aside", daemon=True).start()

    def _is_needed(self) -> bool:
        with self._mutex:
            if self._closed or not self._watched:
                self._thread = None
            return self._thread is not None
