"""The sending side of a process."""

from __future__ import annotations

import asyncio
import functools
import logging
import secrets
import threading
from concurrent.futures import Future
from contextlib import suppress
from itertools import count, islice
from typing import Any

from ..batches import OUTAGES, count_dropped
from ..common.clock import monotonic
from ..gateway import Gateway
from ..gateway.batches import Answer, Asked
from .table import PRUNE, TABLE

logger = logging.getLogger("django_raftsqlite.channels")

STALLED = 0.5
"""Seconds after which nobody waits for a write any more: there is no leader, or a transaction is in its way."""
PRUNE_EVERY = 1.0


class Outbox:
    """Hands rows to the process's queue of writes, and knows which of them are still under way.

    Any thread may call it; ``_mutex`` guards ``_pending``.
    """

    def __init__(self, node: Gateway) -> None:
        self.prefix = secrets.token_hex(8)
        self.numbers = count(1)
        """Orders this process's messages and its changes of memberships."""
        self._node = node
        self._mutex = threading.Lock()
        self._pending: dict[Future[None], tuple[float, tuple[Any, ...]]] = {}
        self._pruned = 0.0

    def new_id(self) -> str:
        """Return the ``detail`` of a new message."""
        return f"{self.prefix}.{next(self.numbers)}"

    def own_number(self, detail: str) -> int | None:
        """Return the number in the id of a message if this process sent it."""
        prefix, _, number = detail.partition(".")
        return int(number) if prefix == self.prefix else None

    def statements(self, *asked: Asked) -> list[Asked]:
        """Return the statements with the upkeep that is due: creating the table, and removing expired rows."""
        if not self._node.rows(TABLE.lookup):
            return [*TABLE.statements, *asked]
        if monotonic() - self._pruned < PRUNE_EVERY:
            return [*asked]
        self._pruned = monotonic()
        return [(PRUNE, ()), *asked]

    def write(self, sql: str, values: tuple[Any, ...]) -> None:
        """Queue a write. Raises Unavailable if the queue is full; a later failure is logged."""
        answers = self._node.batches.send(self.statements((sql, values)), atomic=False, patient=False)
        settled: Future[None] = Future()
        settled.set_running_or_notify_cancel()  # so that a task which gives up waiting cannot cancel it
        with self._mutex:
            self._pending[settled] = monotonic(), values
        answers.add_done_callback(functools.partial(self._settle, settled))

    def under_way(self, kind: int, target: str) -> set[str]:
        """Return the ids of the messages to a target that may not be in the table yet."""
        with self._mutex:
            return {values[2] for _, values in self._pending.values() if values[:2] == (kind, target)}

    async def drain(self, most: int) -> bool:
        """Wait until at most so many writes are under way, unless they have stalled. Return whether it waited."""
        with self._mutex:
            if len(self._pending) <= most:
                return False
            oldest, _ = next(iter(self._pending.values()))
            settled = next(islice(reversed(self._pending), most, None))
        left = oldest + STALLED - monotonic()
        if left > 0:
            with suppress(TimeoutError):
                await asyncio.wait_for(asyncio.wrap_future(settled), left)
        return left > 0

    def _settle(self, settled: Future[None], answers: Future[list[Answer]]) -> None:
        with self._mutex:
            del self._pending[settled]
        settled.set_result(None)
        error = answers.exception() or answers.result()[-1]
        if isinstance(error, OUTAGES):
            count_dropped(self._node, error)
        elif isinstance(error, Exception):
            logger.error("a write of the channel layer failed: %s", error)
