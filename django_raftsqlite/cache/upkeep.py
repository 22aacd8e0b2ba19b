"""What is thrown away as a cache is written to: what has expired, and the oldest where there is too much."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from ..gateway import uptime
from .statements import BURY, EXPIRED, FILLED, OLDEST, Asked, deletes

CHECK_INTERVAL_MS = 1000
"""Milliseconds, at least, between two looks at what others wrote."""
AT_ONCE = 1000
"""Entries that one write removes, and more if it is large itself."""
SHARE = 16
"""A process looks again when it has written this fraction of the size limit, since others fill the same room."""
ROW = 100
"""Bytes that an entry takes besides its key and its value, more or less."""


class Limits(NamedTuple):
    """How many entries and bytes a space may have, and which share of the entries goes when there are too many: one
    of so many, or all for 0."""

    entries: float
    size: int
    share: int


class _Room:
    """What may be written until somebody looks again."""

    __slots__ = ("entries", "size", "until")

    def __init__(self) -> None:
        self.entries: float = 0
        self.size: float = 0
        self.until = 0


class Upkeep:
    """Finds what is to go, by what this node has applied, and gives it to the next write to delete.

    Any thread; where two race, one more look is taken. ``look`` runs a SELECT, ``now`` gives the log time.
    """

    def __init__(self, look: Callable[[str, tuple[Any, ...]], list[Any]], now: Callable[[], int]) -> None:
        self._look = look
        self._now = now
        self._rooms: dict[tuple[str, Limits], _Room] = {}

    def make_room(self, space: str, limits: Limits, entries: int, size: int) -> list[Asked]:
        """Return the statements to run before so many entries and bytes are written.

        They remove what has expired, and then what was set longest ago if the space would still be too full.
        """
        room = self._rooms.get((space, limits)) or self._rooms.setdefault((space, limits), _Room())
        room.entries -= entries
        room.size -= size
        began = uptime()
        if room.entries >= 0 and room.size >= 0 and began < room.until:
            return []
        most = AT_ONCE + 2 * entries
        expired, buried = (self._look(EXPIRED, (self._now(), most)) or [(0, None)])[0]
        statements: list[Asked] = [(BURY, (buried,))] if expired else []
        staying = space, buried if expired else -1
        count, total = (self._look(FILLED, staying) or [(0, 0)])[0]
        gone = self._oldest(staying, limits, count, count + entries - limits.entries, total + size, written=size)
        room.entries = limits.entries - count + len(gone) - entries
        room.size = min(limits.size - total + sum(gone.values()) - size, limits.size / SHARE)
        ended = uptime()
        room.until = ended if expired == most else ended + max(CHECK_INTERVAL_MS, 100 * (ended - began))
        return statements + deletes(space, list(gone))

    def _oldest(
        self, staying: tuple[str, int], limits: Limits, count: int, over: float, size: float, *, written: int
    ) -> dict[str, int]:
        """The keys to be thrown out, with their sizes. ``over``: how many entries there are too many."""
        number = 0
        if over > 0:
            number = int(max(count // limits.share, min(over, count))) if limits.share else count
        excess = max(size - limits.size, limits.size / 8) if size > limits.size else 0.0
        gone: dict[str, int] = {}
        if number or excess:
            for key, each in self._look(OLDEST, (*staying, max(number, AT_ONCE + written // ROW))):
                if len(gone) >= number and excess <= 0:
                    break
                gone[key] = each
                excess -= each
        return gone
