"""A statement's dry runs, until it holds the locks of its rows and has seen their last changes."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from functools import lru_cache
from itertools import compress, dropwhile, islice

from ...exceptions import LeaseTimeout
from ...node.messages.locks import Action, Ids
from ...sqlite.dry_run.locking import skipping
from ...sqlite.dry_run.views import CommittedState
from ...sqlite.entry import AccessSet, Candidates, NewIds, Result, Row, RowLock, Statement
from ...sqlite.errors import StatementError
from ...sqlite.lock_modes import PROBE, WHOLE
from ...sqlite.sql.classify import FOR_UPDATE_SKIP_LOCKED
from ...sqlite.text import MAX_CACHED_LENGTH, traits
from .owner import RowLocked, RowLocks

SPARE_ROWS = 16
"""The further rows that SKIP LOCKED offers to the lock manager at first, and the factor by which they grow."""
PROBED_RUNS = 4
"""The runs after which a collision stands, although the row is written again and again."""
NEWEST = 2**62
"""The log index of a transaction whose base makes sure that it has seen everything."""

_READS_MORE = re.compile(r"\b(SELECT|FROM|IN|OR|CONFLICT)\b|--|/\*", re.IGNORECASE)
_BY_KEY = re.compile(
    r'INSERT INTO (.*)|(?:UPDATE (.*)|SELECT (.*) FROM "?\w+"?) WHERE (?:"\w+"\.)?"?(\w+)"? = \?(?: LIMIT \d+)?'
    r"(?: /\* raftsqlite: for update \*/)?"
)


class LockingStatement:
    """One statement, with the ``outcome`` of its last dry run and the locks that were ``needed`` for that.

    ``ids`` are those that the lock manager has given to the statement, in its ``term``.

    A statement ``needs_barrier`` unless it depends only on the rows that it locks, whose floors make it current.
    """

    outcome: Result | StatementError

    def __init__(self, statement: Statement, locks: RowLocks, *, nowait: bool = False, frees: bool = True) -> None:
        self.statement = statement
        self.needed: Sequence[RowLock] = ()
        self.ids: Ids | None = None
        self.term = 0
        self._key = _only_key(statement.sql) if len(statement.sql) <= MAX_CACHED_LENGTH else None
        self.needs_barrier = self._key is None
        self._locks = locks
        self._action = Action.NOWAIT if nowait else Action.WAIT
        self._frees = frees  # whether the rows of earlier runs are freed if they no longer match
        self._runs = 0
        self._skips = FOR_UPDATE_SKIP_LOCKED in statement.sql and traits(statement.sql).verb == "SELECT"
        self._skipped: dict[tuple[str, Row], None] = {}
        self._spare = SPARE_ROWS

    def run(self, execute: Callable[[Statement], Result]) -> None:
        """Do a dry run."""
        self._runs += 1
        statement = self.statement
        try:
            skips = self._skips and statement.expect is None
            self.outcome = execute(skipping(statement, self._skipped, self._spare) if skips else statement)
            self.needed = self.outcome.access_set.locks if self.outcome.access_set else ()
        except StatementError as error:
            self.outcome, self.needed = error, error.locks
        if self._runs > PROBED_RUNS:
            self.needed = [lock for lock in self.needed if lock.mode != PROBE]

    @property
    def access_set(self) -> AccessSet | None:
        """The access set of the last run."""
        return self.outcome.access_set if isinstance(self.outcome, Result) else None

    def lacked_barrier(self, committed: CommittedState) -> bool:
        """Return whether the last run must be repeated, because it may have missed a row that it does not lock."""
        found = self.access_set
        if self._key is None or (found is not None and found.quick and not self._key):
            return False
        table = (
            committed.catalog.keys_of(committed.reader, found.rows[0][0])
            if found and found.quick and found.rows
            else None
        )
        if table is None or table.automatic != self._key:
            self._key, self.needs_barrier = None, True
        return self.needs_barrier

    def provisional_ids(self) -> NewIds | None:
        """Return the ids that the last run took from a counter, unless the lock manager has given them."""
        used, given = self.outcome.new_ids if isinstance(self.outcome, Result) else None, self.ids
        if used is None or not used.reservable or not any(_is_among(lock, used) for lock in self.needed):
            return None
        return None if given and given.first <= used.first and used.last < given.first + given.size else used

    def lock(self, applied: int, on_wait: Callable[[], object] | None = None) -> bool:
        """Take the locks of a run that saw the log up to ``applied``. Return False if it must be repeated."""
        access_set = self.access_set
        if access_set is not None and access_set.candidates is not None:
            return self._choose(access_set, access_set.candidates, applied)
        try:
            return not self.needed or self.wait_for(self.needed, applied, on_wait) <= applied
        except RowLocked as blocked:
            if used := self.provisional_ids():  # others may get these ids during the wait
                kept = (lock for lock in blocked.locks if not _is_among(lock, used) or self._locks.may_be_held(lock))
                blocked.locks = [lock._replace(mode=PROBE) if _is_among(lock, used) else lock for lock in kept]
            raise

    def wait_for(self, locks: Sequence[RowLock], applied: int, on_wait: Callable[[], object] | None = None) -> int:
        """Take some locks of the last run, and return their floor."""
        self._free_unmatched(locks)
        answer = self._locks.acquire(locks, self._action, (), on_wait, applied)
        # If a crowd wants the first free ticket, the others would only run again to queue for the next one.
        self._frees = self._frees and not answer.is_crowded
        return answer.floor

    def lock_with_ids(self, used: NewIds, applied: int, on_wait: Callable[[], object]) -> bool:
        """Do as :meth:`lock` does, but get new ids in place of those that the run has ``used``."""
        wanted = Ids(used.table, used.first, used.last - used.first + 1)
        locks = [lock for lock in self.needed if not _is_among(lock, used)]
        self._free_unmatched(locks)
        answer = self._locks.acquire(locks, self._action, [wanted], on_wait, applied)
        self.ids, self.term = wanted._replace(first=answer.first_id) if answer.first_id else None, answer.term
        self.needed = [lock for lock in self.needed if lock.mode != PROBE]
        return answer.floor <= applied

    def _choose(self, access_set: AccessSet, candidates: Candidates, applied: int) -> bool:
        """Lock the first free rows for SKIP LOCKED, and leave only those in the outcome."""
        names, offset, limit = candidates
        locks = iter(access_set.locks)
        groups = [list(islice(locks, len(each))) for each in names]
        wanted = len(groups) if limit is None else offset + limit
        try:
            obstacles, floor = self._locks.acquire_free(groups, wanted, applied)
        except LeaseTimeout:  # while another transaction keeps the write lease, all rows count as locked
            self._locks.confirm()
            obstacles, floor = [], 0
        free = [place for place, obstacle in enumerate(obstacles) if obstacle is None]
        known = len(self._skipped)
        for group, named, obstacle in zip(groups, names, obstacles, strict=False):
            if obstacle is not None and obstacle.key != WHOLE:
                alias, key = named[group.index(obstacle)]
                self._skipped[alias, tuple(key)] = None
        may_be_more = len(self._skipped) > known and (limit is None or len(groups) == wanted + self._spare)
        if len(free) < wanted and may_be_more:
            self._spare *= SPARE_ROWS
            return False
        result = self.outcome
        assert isinstance(result, Result)
        chosen = set(free[offset:])
        is_kept = [place in chosen for place, group in enumerate(groups) for _ in group]
        self.needed, rows = list(compress(access_set.locks, is_kept)), list(compress(access_set.rows, is_kept))
        result.rows = [result.rows[place] for place in free[offset:]]
        result.access_set = access_set._replace(locks=self.needed, rows=rows, candidates=None)
        return floor <= applied

    def _free_unmatched(self, wanted: Sequence[RowLock] = ()) -> None:
        """Free the rows of earlier runs that no longer match, or that follow a missing one of the ``wanted`` locks.

        The same request takes the latter again, unless it has to wait. So rows are locked in their order.
        In a crowd, nothing is freed, and that order can break.
        """
        if self._frees and (self._runs > 1 or self._skips):
            missing = set(self._locks.missing(wanted))
            later = set(islice(dropwhile(lambda lock: lock not in missing, wanted), 1, None))
            self._locks.reduce(self._locks.statement_mark, (lock for lock in self.needed if lock not in later))

    def finish(self) -> None:
        """Free the locks that the last run does not need. A failed statement needs none."""
        if isinstance(self.outcome, StatementError) or not self.needed:
            self._locks.reduce(self._locks.statement_mark)
        else:
            self._free_unmatched()
        self._locks.send_reductions()


@lru_cache(maxsize=512)
def _only_key(sql: str) -> str | None:
    """Return the one column by which a statement finds its row, "" for a plain INSERT, and otherwise None."""
    if (found := _BY_KEY.fullmatch(sql)) is None or _READS_MORE.search(found[1] or found[2] or found[3] or ""):
        return None
    return found[4] or ""


def _is_among(lock: RowLock, ids: NewIds) -> bool:
    return ids.first <= lock.key <= ids.last and lock.table == ids.table
