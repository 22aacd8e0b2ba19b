"""The sending side of a process."""

from __future__ import annotations

import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import count
from math import inf
from typing import Any

from ..backend.gateway import Gateway
from ..backend.gateway.batches import Asked
from ..backend.gateway.relay import Relayed
from ..core.common.clock import monotonic
from ..core.common.interruptions import is_done
from ..core.exceptions import Error, Unavailable
from .table import ONCE, PRUNE, TABLE

PRUNE_INTERVAL_SECONDS = 1.0
USUAL_COMMIT_SECONDS = 0.005
"""The seconds that :meth:`Outbox.wait` waits before it checks whether a transaction of this process is in the way."""
REMEMBERED_SECONDS = 60
"""Seconds beyond the timeout for which the table recognizes a write that arrives again."""


class Outbox:
    """Hands rows to the hosting process, and knows which of them are still under way.

    Only ``relay.sending`` writes, so that writes keep their order. Any thread may use the ids and :meth:`wait`.
    """

    def __init__(self, node: Gateway) -> None:
        self.prefix = secrets.token_hex(8)
        self.numbers = count(1)
        """Orders this process's messages and its changes of memberships."""
        self._node = node
        self.relay = node.relay()
        self._writes = count(1)
        self._pruned = 0.0
        self._failure = (-inf, "")

    def new_id(self) -> str:
        """Return the ``detail`` of a new message."""
        return f"{self.prefix}.{next(self.numbers)}"

    def own_number(self, detail: str) -> int | None:
        """Return the number in the id of a message if this process sent it."""
        prefix, _, number = detail.partition(".")
        return int(number) if prefix == self.prefix else None

    def write(self, sql: str, values: tuple[Any, ...]) -> Relayed:
        """Pass a write to the hosting process. Raises Unavailable; a later failure is logged."""
        statements: list[Asked] = [(sql, values)]
        if not self._node.rows(TABLE.lookup):
            self.relay.send(TABLE.statements)
        elif monotonic() - self._pruned >= PRUNE_INTERVAL_SECONDS:
            self._pruned = monotonic()
            statements.append((PRUNE, ()))  # last, so that the new id is above theirs even without `sqlite_sequence`
        if not self._node.hosting:
            remembered = round((self._node.config.timeout + REMEMBERED_SECONDS) * 1000)
            statements.insert(0, (ONCE, (f"{self.prefix}!", remembered, next(self._writes))))
        return self.relay.send(statements)

    @contextmanager
    def failing_since(self, called: float) -> Iterator[None]:
        """Raise Unavailable at once if the block of another call has failed since the monotonic time ``called``.

        Calls queue for one thread. Without this, each would wait for its own timeout after those before it.
        """
        failed, why = self._failure
        if called < failed:
            raise Unavailable(why, "too slow")
        try:
            yield
        except Error as error:
            self._failure = monotonic(), str(error)
            raise

    def in_progress(self, kind: int, target: str) -> list[str]:
        """Return the ids of the messages to a target that may not be in the table yet."""
        rows = (values for batch in self.relay.unsettled() for _, values in batch.statements)
        return [values[2] for values in rows if values[:2] == (kind, target)]

    def drain(self, most: int, stalled: float) -> bool:
        """Wait until no more than ``most`` writes are pending, or they stall. Return whether the call waited."""
        unsettled = self.relay.unsettled()
        return len(unsettled) > most and self.wait(unsettled[-most - 1], stalled)

    def wait(self, batch: Relayed, stalled: float) -> bool:
        """Return True when a write is settled, or False once the oldest write has waited ``stalled`` seconds.

        The wait also ends if this process is in a transaction, which may be the caller's and holds all writes up.
        """
        oldest = next(iter(self.relay.unsettled()), batch).since
        if is_done(batch.settled, oldest + USUAL_COMMIT_SECONDS - monotonic()):
            return True
        with suppress(Error):
            if monotonic() < oldest + stalled and not self._node.is_in_transaction():
                is_done(batch.settled, oldest + stalled - monotonic())
        return batch.settled.done()
