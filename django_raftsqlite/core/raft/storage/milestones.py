"""Milestones: a record of each term's first entries, which survives the truncation of the log."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import pairwise

import msgpack


class Milestones:
    """The index, term and checksum of the first few entries of each term, kept even after the log is truncated.

    These records can show that two logs have diverged even if both have dropped the differing entries: within one
    history, every log begins a term with the same entries. ``all`` lists (index, term, checksum) in log order, for
    the newest terms.
    """

    OF_TERM = 3
    """How many entries at the start of each term are recorded."""
    MOST = 900
    """The most records that are kept. The oldest are dropped first."""

    def __init__(self, known: Sequence[tuple[int, int, int]] = ()) -> None:
        self.all = [(index, term, checksum) for index, term, checksum in known]

    @classmethod
    def read(cls, data: bytes, last: int) -> Milestones:
        """Decode the milestones that came with a snapshot, keeping those up to index ``last``. Raises ValueError."""
        try:
            known = [(int(index), int(term), int(checksum)) for index, term, checksum in msgpack.unpackb(data)]
        except (TypeError, ValueError, msgpack.UnpackException) as error:
            raise ValueError(f"the first entries of the terms cannot be read: {error}") from error
        if len(known) > cls.MOST or any(one[0] >= next_[0] or one[1] > next_[1] for one, next_ in pairwise(known)):
            raise ValueError("the first entries of the terms are not in order")
        return cls([each for each in known if each[0] <= last])

    def record(self, index: int, term: int, checksum: int) -> bool:
        """Record a newly appended entry if it is among the first of a term. Return whether the entry was recorded."""
        if len(self.all) >= self.OF_TERM and self.all[-self.OF_TERM][1] == term:
            return False
        self.all = [*self.all[1 - self.MOST :], (index, term, checksum)]
        return True

    def drop(self, index: int) -> bool:
        """Drop the records of the entries from ``index`` on, and return whether there were any."""
        before, self.all = len(self.all), [each for each in self.all if each[0] < index]
        return len(self.all) < before

    def term_at(self, index: int) -> int | None:
        """Return the term of the entry at ``index``, derived from where each term begins; None if unknown."""
        place = bisect_right(self.all, index, key=lambda each: each[0])
        return self.all[place - 1][1] if place else None
