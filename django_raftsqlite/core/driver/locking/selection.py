"""The rows that a locking SELECT returns, if it has waited for some of them, or skips the locked ones."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import chain, islice
from math import inf

from ...exceptions import LeaseTimeout
from ...sqlite.entry import Found, Result, Row, Statement
from ...sqlite.lock_modes import WHOLE
from ...sqlite.sql.narrowing import among
from ...sqlite.sql.selects import LockingSelect, split_key
from .owner import RowLocks

SPARE_ROWS = 16
"""The number of rows beyond its LIMIT that a SELECT's first search fetches, in case some are locked or have changed.
"""

Execute = Callable[[Statement], Result]


class Selection:
    """The choice of rows for a SELECT ... FOR UPDATE that runs more than once, or has SKIP LOCKED.

    The *candidates* are the keys of the rows that the SELECT has found, in the order in which it prefers them. A
    further run keeps to the candidates, so that the statement does not chase new rows for ever. It searches for other
    rows only if too few candidates remain to fill the LIMIT, and the last search may have left rows out. With LIMIT
    2, for example:

    1. The first run finds the rows 1 and 2, and waits for the lock on row 1.
    2. The holder of that lock changes row 1, so that it no longer matches, and commits.
    3. Only row 2 remains. So the SELECT searches again, with spare rows, and returns row 2 and the next match.

    ``found`` has the rows of the first run. It is None for SKIP LOCKED, where this class makes the first run too.
    """

    def __init__(self, statement: Statement, select: LockingSelect, found: Found | None) -> None:
        self._statement = statement
        self._select = select
        self.skips = found is None
        # The number of free rows to drop from the front. With SKIP LOCKED, the OFFSET counts only free rows.
        self._passed = select.offset if self.skips else 0
        self._wanted = None if select.limit is None else select.limit + self._passed
        self._columns, self._candidates = found or Found({}, ())
        # Whether the last search was cut off by its limit, or none was made, so that other rows may match.
        self._may_be_more = found is None or len(found.keys) == select.limit
        self._spare = SPARE_ROWS
        self._locked: dict[str, dict[Row, None]] = {}  # the rows to skip, by alias

    def run(self, execute: Execute) -> Result:
        """Run the SELECT on its candidates. With SKIP LOCKED, the result has all of them."""
        if not self.skips:
            # Try the original SQL first. SQLite has prepared it already, and it mostly finds the same rows.
            result = execute(self._statement)
            if self._select.has_slice or set(_keys(result)) <= set(self._candidates):
                return result
        if self._select.has_slice or self._lacks_rows(len(self._candidates)):
            kept = self._search(execute, self._candidates)
        elif self._lacks_rows(len((kept := self._recheck(execute)).rows)):
            kept = self._search(execute, _keys(kept))
        if not self.skips and self._wanted is not None and len(kept.rows) > self._wanted:
            # Rank by the first table's key alone, since the row that is joined to it may be another one by now.
            width = len(next(iter(self._columns.values())))
            ranks = {key[:width]: rank for rank, key in reversed([*enumerate(self._candidates)])}
            ranked = sorted((ranks.get(key[:width], inf), place) for place, key in enumerate(_keys(kept)))
            _keep(kept, {place for _, place in ranked[: self._wanted]})
        return kept

    def _lacks_rows(self, count: int) -> bool:
        return self._may_be_more and (self._wanted is None or count < self._wanted)

    def _recheck(self, execute: Execute) -> Result:
        """Run the SELECT on the candidates alone, to find those that still match."""
        conditions = []
        start = 0
        for alias, columns in self._columns.items():
            if not start or not _follows(self._select.sources, alias, columns):
                keys = dict.fromkeys(key[start : start + len(columns)] for key in self._candidates)
                conditions.append(among(alias, columns, keys))
            start += len(columns)
        return self._execute(execute, conditions, None, 0)

    def _search(self, execute: Execute, kept: Sequence[Row]) -> Result:
        """Search for new candidates, with spare rows. The ``kept`` ones stay ahead of the new ones."""
        limit = None if self._wanted is None else self._wanted + self._spare
        result = self._execute(execute, [], limit, self._select.offset - self._passed)
        if result.access_set is None or result.access_set.found is None:  # it locks whole tables
            return execute(self._statement)
        self._columns, keys = result.access_set.found
        self._candidates = [*kept, *keys]
        self._may_be_more = len(keys) == limit
        # The limit grows until a search finds all matching rows, so that the searches end.
        self._spare *= SPARE_ROWS if self.skips else 2
        return result if self._select.has_slice or set(kept) <= set(keys) else self._recheck(execute)

    def _execute(self, execute: Execute, conditions: list[str], limit: int | None, offset: int) -> Result:
        conditions += [f"{among(alias, self._columns[alias], keys)} IS NOT 1" for alias, keys in self._locked.items()]
        return execute(self._statement._replace(sql=self._select.narrowed(conditions, limit, offset)))

    def lock_free_rows(self, result: Result, locks: RowLocks, applied: int) -> bool:
        """For SKIP LOCKED: lock the first free rows of ``result``, and remove all other rows from it.

        ``applied`` is the log index of the state that the run saw. Return False if the SELECT must run again.
        """
        assert result.access_set is not None
        names = [split_key(self._columns, key) for key in _keys(result)]
        needed = iter(result.access_set.locks)
        groups = [[*islice(needed, len(each))] for each in names]
        try:
            obstacles, floor = locks.acquire_free(
                groups, len(groups) if self._wanted is None else self._wanted, applied
            )
        except LeaseTimeout:  # while another transaction keeps the write lease, all rows count as locked
            locks.confirm()
            obstacles = []
            floor = 0
        has_skipped = False
        for group, named, obstacle in zip(groups, names, obstacles, strict=False):
            if obstacle is not None and obstacle.key != WHOLE:
                alias, key = named[group.index(obstacle)]
                self._locked.setdefault(alias, {})[key] = None
                has_skipped = True
        free = [place for place, obstacle in enumerate(obstacles) if obstacle is None]
        if has_skipped and (self._select.has_slice or self._lacks_rows(len(free))):
            self._candidates = [_keys(result)[place] for place in free]
            return False
        _keep(result, set(free[self._passed :]))
        return floor <= applied


def _keys(result: Result) -> Sequence[Row]:
    return result.access_set.found.keys if result.access_set and result.access_set.found else ()


def _keep(result: Result, places: Collection[int]) -> None:
    """Leave only some rows in the result of a locking SELECT, with their locks."""
    access_set = result.access_set
    assert access_set is not None and access_set.found is not None
    columns, keys = access_set.found
    locked = [*chain.from_iterable(each for place, each in enumerate(_lock_places(columns, keys)) if place in places)]
    result.rows = [row for place, row in enumerate(result.rows) if place in places]
    result.access_set = access_set._replace(
        locks=[access_set.locks[place] for place in locked],
        rows=[access_set.rows[place] for place in locked],
        found=Found(columns, [key for place, key in enumerate(keys) if place in places]),
    )


def _lock_places(columns: Mapping[str, Sequence[str]], keys: Sequence[Row]) -> Iterator[range]:
    """Yield the places of each row's locks in an access set."""
    start = 0
    for key in keys:
        end = start + len(split_key(columns, key))
        yield range(start, end)
        start = end


def _follows(sources: str, alias: str, key: Sequence[str]) -> bool:
    """Return whether the FROM clause ``sources`` joins the table ``alias`` by its primary key, or by a LEFT JOIN.

    The other tables' rows then decide which row is joined, so a recheck does not restrict this table's keys.
    """
    name = re.escape(alias)
    column = re.escape(key[0].strip('"'))
    joined = rf"= {name}\.{column}\b|\bLEFT (OUTER )?JOIN (\S+ (AS )?)?{name} ON\b"
    return re.search(joined, sources.replace('"', ""), re.IGNORECASE) is not None
