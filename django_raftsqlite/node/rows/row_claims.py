"""The thread that renews and releases the published row locks of all of a process's transactions."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass
from math import inf

from ...common.clock import monotonic
from ...common.shortages import outlives_shortages, start_thread
from ...exceptions import Error
from ...sqlite.determinism.connections import Connection
from ...sqlite.replay.locks import LockAction, LockRequest
from ...sqlite.replay.row_locks import Holders, claim_request
from ..threads import Signal

RENEW_SECONDS = 0.5
"""The pause between renewals. What remains of the locks' lease is the longest stall that they survive."""
REQUEST_TIMEOUT_SECONDS = 0.75
RETRY_SECONDS = 0.05
RELEASE_SECONDS = 0.5
"""The longest time that a ROLLBACK waits for the release of its row locks. The release continues afterwards."""

Send = Callable[[Sequence[LockRequest], float], Collection[str]]
"""A call that has lock requests applied within a timeout, and returns the transactions that were ended by force."""


@dataclass(slots=True)
class _Claim:
    renewed: float
    released: Signal
    given_up: float = inf


class RowClaims:
    """An implementation of :class:`~..api.Claims`. All renewals are sent together, and so share a log entry.

    Any thread may call the methods. The mutex guards only the start and the end of the thread, since the garbage
    collector may end a transaction at any point. A release is tried for ``timeout`` seconds; then the locks expire.
    """

    def __init__(self, send: Send, timeout: float) -> None:
        self._last_read = Holders()
        self._send = send
        self._timeout = timeout
        self._mutex = threading.Lock()
        self._claims: dict[str, _Claim] = {}
        self._changed = Signal()
        self._thread: threading.Thread | None = None
        self._closed = False

    def read(self, reader: Connection) -> Holders:
        holders = self._last_read = self._last_read.reread(reader)
        return holders

    def add(self, transaction: str) -> None:
        with self._mutex:
            if self._thread is None or not self._thread.is_alive():
                thread = threading.Thread(target=self._run, name="raftsqlite-row-locks", daemon=True)
                start_thread(thread)
                self._thread = thread
            self._claims.setdefault(transaction, _Claim(monotonic(), Signal()))

    def forget(self, transaction: str) -> None:
        self._claims.pop(transaction, None)

    def release(self, transaction: str) -> None:
        claim, thread = self._give_up(transaction), self._thread
        if (
            claim is not None
            and thread is not None
            and thread.is_alive()
            and thread is not threading.current_thread()
        ):
            claim.released.wait(RELEASE_SECONDS)

    def close(self) -> None:
        """Release all locks, and end the thread."""
        for transaction in list(self._claims):
            self._give_up(transaction)
        self._closed = True
        self._changed.set()
        if (thread := self._thread) is not None:
            thread.join(RELEASE_SECONDS)

    def _give_up(self, transaction: str) -> _Claim | None:
        if (claim := self._claims.get(transaction)) is not None:
            claim.given_up = min(claim.given_up, monotonic())
            self._changed.set()
        return claim

    @outlives_shortages
    def _run(self) -> None:
        while claims := self._remaining():
            left = min(claim.renewed for claim in claims.values()) + RENEW_SECONDS - monotonic()
            releasing = {name: claim for name, claim in claims.items() if claim.given_up < inf}
            renewing = {name: claim for name, claim in claims.items() if name not in releasing} if left <= 0 else {}
            if releasing or renewing:
                self._request(releasing, renewing)
            else:
                self._changed.wait(left)

    def _remaining(self) -> dict[str, _Claim]:
        """Return the claims. If there are none, the calling thread must end."""
        with self._mutex:
            if not (claims := self._claims.copy()):
                self._thread = None
            return claims

    def _request(self, releasing: dict[str, _Claim], renewing: dict[str, _Claim]) -> None:
        requests = [claim_request(LockAction.RELEASE, name) for name in releasing]
        requests += [claim_request(LockAction.RENEW, name) for name in renewing]
        try:
            ended = self._send(requests, REQUEST_TIMEOUT_SECONDS)
        except (Error, OSError, MemoryError):
            for name, claim in releasing.items():
                if self._closed or monotonic() - claim.given_up > self._timeout:
                    self.forget(name)
            time.sleep(RETRY_SECONDS)
        else:
            now = monotonic()
            for claim in renewing.values():
                claim.renewed = now
            for name in releasing:
                self.forget(name)
            for name in ended:
                self._give_up(name)
        for claim in releasing.values():
            claim.released.set()
