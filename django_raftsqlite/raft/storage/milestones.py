"""How each term began, which outlives the entries themselves."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from itertools import pairwise

import msgpack


class Milestones:
    """The first entries of each term, which are remembered when the log does not have them any more.

    By them, two logs are compared that were cut behind the place where they part: a term has one leader, and begins
    at one index. ``all`` has (index, term, checksum) in order, of the newest terms.
    """

    OF_TERM = 3
    MOST = 900

    def __init__(self, known: Sequence[tuple[int, int, int]] = ()) -> None:
        self.all = [(index, term, checksum) for index, term, checksum in known]

    @classmethod
    def read(cls, data: bytes, last: int) -> Milestones:
        """Those up to an entry that another member sent with a copy of the database. Raises ValueError."""
        try:
            known = [(int(index), int(term), int(checksum)) for index, term, checksum in msgpack.unpackb(data)]
        except (TypeError, ValueError, msgpack.UnpackException) as error:
            raise ValueError(f"the first entries of the terms cannot be read: {error}") from error
        if len(known) > cls.MOST or any(one[0] >= next_[0] or one[1] > next_[1] for one, next_ in pairwise(known)):
            raise ValueError("the first entries of the terms are not in order")
        return cls([each for each in known if each[0] <= last])

    def record(self, index: int, term: int, checksum: int) -> bool:
        """An entry follows all others; whether it is one of them."""
        if len(self.all) >= self.OF_TERM and self.all[-self.OF_TERM][1] == term:
            return False
        self.all = [*self.all[1 - self.MOST :], (index, term, checksum)]
        return True

    def drop(self, index: int) -> bool:
        """Entries from an index on are gone; whether some of them were here."""
        before, self.all = len(self.all), [each for each in self.all if each[0] < index]
        return len(self.all) < before

    def term_at(self, index: int) -> int | None:
        """The term of an entry that was there, if that is known."""
        place = bisect_right(self.all, index, key=lambda each: each[0])
        return self.all[place - 1][1] if place else None
