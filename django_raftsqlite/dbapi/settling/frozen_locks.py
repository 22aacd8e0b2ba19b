"""The row locks that a transaction's frozen parts have published as segments."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from ...sqlite.entry import RowLock
from ...sqlite.replay import row_locks
from ...sqlite.replay.row_locks import UNIQUE_VALUE, WHOLE, Held, Segment, grouped, whole_table

PartSegments = Mapping[str, Segment]
"""The locks that one part has added to those before it, by table."""


class FrozenLocks:
    """An index of the frozen parts' locks. The thread that holds the Connection's lock owns it."""

    def __init__(self) -> None:
        self._count = 0  # of the parts
        self._modes: dict[str, dict[int, int]] = {}
        self._rows: Counter[str] = Counter()

    def follow(self, parts: Sequence[PartSegments]) -> None:
        """Make the index that of these parts. They differ after a ROLLBACK TO, and after a pause has failed."""
        if len(parts) != self._count:
            self._count, self._modes, self._rows = 0, {}, Counter()
            for part in parts:
                self._add({table: segment.decoded() for table, segment in part.items()})

    def mode_of(self, table: str, key: int) -> int:
        """Return the mode in which a key is held, by itself or with its table."""
        modes = self._modes.get(table, {})
        return modes.get(key, 0) | modes.get(WHOLE, 0)

    def missing(self, locks: Iterable[RowLock]) -> Held:
        """Return those locks that are not held yet. Above the limit of rows, their table is locked instead."""
        held = {}
        for table, keys in grouped(locks).items():
            known = self._modes.get(table, {})
            covered = known.get(WHOLE, 0) | UNIQUE_VALUE
            if new := {key: mode for key, mode in keys.items() if mode & ~(known.get(key, 0) | covered)}:
                is_whole = self._rows[table] + _new_rows(known, new) > row_locks.MAX_ROWS
                held[table] = whole_table(new.values()) if is_whole else new
        return held

    def freeze(self, locks: Iterable[RowLock]) -> PartSegments:
        """Add the locks of another part, and return its segments."""
        held = self.missing(locks)
        part = {table: Segment.of(keys) for table, keys in held.items()}
        self._add(held)
        return part

    def _add(self, held: Held) -> None:
        self._count += 1
        for table, keys in held.items():
            known = self._modes.setdefault(table, {})
            self._rows[table] += _new_rows(known, keys)
            known.update({key: mode | known.get(key, 0) for key, mode in keys.items()})


def _new_rows(known: Mapping[int, int], keys: Mapping[int, int]) -> int:
    return row_locks.count_rows(mode for key, mode in keys.items() if key != WHOLE and key not in known)
