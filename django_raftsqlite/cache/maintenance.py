"""Eviction: writes remove expired entries, and the oldest entries of a full cache."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, NamedTuple

from ..backend.gateway import uptime
from .statements import BURY, EXPIRED, FILLED, OLDEST, Asked, deletes

CHECK_INTERVAL_MS = 1000
"""The least milliseconds between two checks of the cache's size."""
AT_ONCE = 1000
"""The number of entries that one write may remove. A large write may remove more."""
SHARE = 16
"""A process checks the size again after writing 1/SHARE of the limit, since other processes write too."""
ROW = 100
"""The approximate bytes that an entry takes besides its key and value."""


class Limits(NamedTuple):
    """The limits of a space: its most ``entries``, and its most bytes (``size``).

    If there are too many entries, 1/``share`` of them are evicted. A ``share`` of 0 evicts all.
    """

    entries: float
    size: int
    share: int


@dataclass(slots=True)
class _Room:
    """The entries and bytes that may be written before the next check of the size.

    ``until`` is the ``uptime()``, in milliseconds, at which that check is due anyway.
    """

    entries: float = 0
    size: float = 0
    until: int = 0


class Maintenance:
    """Chooses entries to evict from this node's data, and adds their deletion to the next write.

    Any thread may use the object; a race only repeats a check. ``look`` runs a SELECT, and ``now`` returns the log
    time.
    """

    def __init__(self, look: Callable[[str, tuple[Any, ...]], list[Any]], now: Callable[[], int]) -> None:
        self._look = look
        self._now = now
        self._rooms: dict[tuple[str, Limits], _Room] = {}

    def make_room(self, space: str, limits: Limits, entries: int, size: int) -> list[Asked]:
        """Return the statements to run before writing this many entries and bytes.

        The statements remove expired entries, and then the oldest ones if the space would still be too full.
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
        """Return the keys to evict, with their sizes in bytes.

        ``count`` is the present number of entries. After the write, which adds ``written`` bytes, the space would
        have ``over`` entries too many, and ``size`` bytes. ``staying`` has the parameters that select its unexpired
        entries.
        """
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
