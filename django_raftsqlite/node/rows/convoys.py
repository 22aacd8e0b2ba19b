"""The cure for a *lock convoy*: a row's queue that lasts only because every newcomer must join it.

Brief transactions use a row within their turns, and need no records. Once one has stepped aside, the others queue,
which takes each of them two turns and two log entries. Under load, that queue would never end. So while it shrinks,
newcomers that begin with the same statement wait for their turn instead.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from ...common.clock import monotonic
from ...sqlite.entry import RowLock
from ...sqlite.replay.row_locks import WHOLE, Holders

STALL_SECONDS = 0.3
"""The time for which newcomers are held back while the queue does not shrink."""
SECONDS_PER_WAITER = 0.1
"""The slowest average pace of a convoy. A slower queue has slow members, whom newcomers should pass."""
FREE_ROW_FACTOR = 4
"""How many times as long both may be while nobody holds the row. Then the machines are slow, not the members."""
REST_SECONDS = 0.5
"""The time for which no newcomer is held back after a queue has proved too slow."""


@dataclass(slots=True)
class _Convoy:
    lock: RowLock
    shortest: int
    checked: float
    seconds_left: float = STALL_SECONDS


class Convoys:
    """The convoys, by the first statement of those who would join them. The owner serializes the calls."""

    def __init__(self, holders: Callable[[], Holders]) -> None:
        self._holders = holders
        self._convoys: dict[str, _Convoy] = {}
        self._rests_until = 0.0

    def __contains__(self, statement: str) -> bool:
        return statement in self._convoys

    def __len__(self) -> int:
        return len(self._convoys)

    def note_blocked(self, statement: str, lock: RowLock) -> bool:
        """Note that a brief transaction must wait for ``lock``. Return whether that reveals a new convoy."""
        holders, now = self._holders(), monotonic()
        if statement in self or now < self._rests_until or lock.key == WHOLE or any(holders.holding(lock)):
            return False
        self._convoys[statement] = _Convoy(lock, holders.queue_length(lock) + 1, now)
        return True

    def drop_ended(self) -> bool:
        """Forget the convoys whose queues are empty or too slow. Return whether there were any."""
        holders, now, before = self._holders(), monotonic(), len(self)
        for statement, convoy in list(self._convoys.items()):
            length = holders.queue_length(convoy.lock)
            factor = 1 if any(holders.holding(convoy.lock)) else FREE_ROW_FACTOR
            gained = max(convoy.shortest - length, 0) * SECONDS_PER_WAITER - (now - convoy.checked) / factor
            convoy.seconds_left = min(convoy.seconds_left + gained, STALL_SECONDS)
            convoy.shortest, convoy.checked = min(convoy.shortest, length), now
            if convoy.seconds_left <= 0:
                self._rests_until = now + REST_SECONDS
            if convoy.seconds_left <= 0 or not length:
                del self._convoys[statement]
        return len(self) < before
