"""A statement's dry runs, until it holds the locks of its rows and has seen their last changes."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache
from itertools import dropwhile, islice

import apsw

from ...common.clock import monotonic
from ...node.api import WriteSession
from ...node.messages.locks import Action, Ids
from ...sqlite.dry_run.commands import Command, RecordRows
from ...sqlite.dry_run.touched_rows import LARGE_ROWS
from ...sqlite.dry_run.views import CommittedState
from ...sqlite.entry import AccessSet, Found, NewIds, Result, RowLock, Statement, result_digest
from ...sqlite.errors import StatementError
from ...sqlite.lock_modes import PROBE
from ...sqlite.sql.classify import FOR_UPDATE_SKIP_LOCKED, markers
from ...sqlite.sql.narrowing import narrowed_write
from ...sqlite.sql.selects import parse_locking_select
from ...sqlite.text import MAX_CACHED_LENGTH, cached_if_short, traits
from ..errors import from_statement
from .owner import RowLocked, RowLocks
from .selection import Selection
from .write_set import NOT_ROWS, Write

PROBED_RUNS = 4
"""The number of runs in which a write that collides with a row (on a unique value) waits for that row's writer.

After these, the collision is final. Otherwise a row that is written again and again would cause reruns for ever.
"""
FREE_RUNS = 4
"""The number of a statement's first runs whose time does not count against its deadline.

A slow statement may need that many runs although nobody is in its way, and must not time out for that.
"""

_READS_MORE = re.compile(r"\b(SELECT|FROM|IN|OR|CONFLICT)\b|--|/\*", re.IGNORECASE)
_BY_KEY = re.compile(r'INSERT INTO (.*)|(?:UPDATE (.*)|SELECT (.*) FROM "?\w+"?) WHERE (?:"\w+"\.)?"?(\w+)"? = \?')
_LOCKING_END = re.compile(r"(?: LIMIT \d+)? /\* raftsqlite: for update \*/$")


class RolledBack(Exception):
    """SQLite has rolled the whole transaction back for a statement's error, as with OR ROLLBACK."""


def dry_run(session: WriteSession, contended: Mapping[str, Sequence[int]], command: Command) -> Result:
    """Run a command on the speculative connection, under the write lease.

    ``contended`` has the keys that other transactions have locked, by table. With them, a large write can lock single
    rows where a lock on its whole table might meet one of those keys.
    """
    if contended and isinstance(command, Statement) and traits(command.sql).dml:
        command = RecordRows(command, contended)
    return session.execute(command)


class LockingStatement:
    """One statement that needs row locks. The caller alternates :meth:`run` and :meth:`lock` until that returns True.

    A dry run finds the locks that the statement needs. If one of those rows was written after the state that the run
    saw, the statement must run again. As on PostgreSQL, it keeps to the rows that it found at its start. If a write's
    rerun finds other rows, ``statement`` is replaced by SQL that is restricted to the first rows' keys. For a SELECT,
    a :class:`~.selection.Selection` does that.

    - ``outcome`` is the result or error of the last dry run, and ``needed`` has the locks for that run.
    - ``ids`` are the ids that the lock manager has given to the statement, and ``term`` is that leader's term.
    - ``is_current`` becomes true once the node is known to satisfy the read level, so that the statement waits for
      that only once. A statement that depends only on the rows that it locks need not wait at all: each grant names
      the last log entry that may have written its rows, and an older run is repeated.
    """

    outcome: Result | StatementError

    def __init__(self, statement: Statement, locks: RowLocks, *, nowait: bool = False, frees: bool = True) -> None:
        self.statement = statement
        self._original = statement
        self.needed: Sequence[RowLock] = ()
        self.ids: Ids | None = None
        self.term = 0
        self.runs = 0
        # The seconds of the last run that do not count against the deadline. See FREE_RUNS.
        self.free_seconds = 0.0
        # The one column by which the statement finds its row, or "" for a plain INSERT. None means that the statement
        # may depend on rows that it does not lock, and so must wait for the read level.
        self._key = _only_key(statement.sql) if len(statement.sql) <= MAX_CACHED_LENGTH else None
        # Whether the statement must run on a view with the whole write set, since earlier writes may affect it.
        self.needs_write_set = False
        self.is_current = False
        self._locks = locks
        self.nowait = nowait
        self._action = Action.NOWAIT if nowait else Action.WAIT
        self._frees = frees  # whether the rows of earlier runs are freed if they no longer match
        # The rows that the first run found, to which later runs keep.
        self._start: Found | None = None
        # Whether the restricted write chooses its rows by a LIMIT, min() or max(), and so could choose others.
        self._picks = False
        self._selection: Selection | None = None
        if FOR_UPDATE_SKIP_LOCKED in statement.sql and FOR_UPDATE_SKIP_LOCKED in markers(statement.sql).values():
            self._select(None)

    def _select(self, found: Found | None) -> None:
        if traits(sql := self.statement.sql).verb == "SELECT" and (select := parse_locking_select(sql)):
            self._selection = Selection(self.statement, select, found)

    def run(self, execute: Callable[[Statement], Result]) -> None:
        """Do a dry run."""
        self.runs += 1
        if self._start is not None and self._selection is None:
            self._select(self._start)
            if self._selection is None and len(self._start.keys) > LARGE_ROWS:
                # Restrict a large write before it runs again, since a run that finds new rows would be wasted.
                self._changes_scope(self._start, None)
        began = monotonic()
        try:
            self.outcome = execute(self.statement) if self._selection is None else self._selection.run(execute)
        except StatementError as error:
            self.outcome = error
        self.free_seconds = monotonic() - began if self.runs <= FREE_RUNS else 0.0
        self.needed = self.outcome.access_set.locks if self.outcome.access_set else ()
        if self.runs > PROBED_RUNS:
            self.needed = [lock for lock in self.needed if lock.mode != PROBE]

    @property
    def inserts_values(self) -> bool:
        """Whether the statement is an INSERT that reads no rows but those with which it collides."""
        return _inserts_values(self.statement.sql)

    @property
    def access_set(self) -> AccessSet | None:
        """The access set of the last run, unless that has failed."""
        return self.outcome.access_set if isinstance(self.outcome, Result) else None

    def check_outcome(self, *, in_transaction: bool) -> None:
        """Raise the error of an interrupted run, or RolledBack if SQLite is no longer ``in_transaction``."""
        if isinstance(error := self.outcome, StatementError):
            if error.code & 0xFF == apsw.SQLITE_INTERRUPT:
                self._locks.check()
                raise from_statement(error) from error
            if not in_transaction:
                raise RolledBack

    def as_write(self, *, changes_rows: bool) -> Write:
        """Return the last run as an item of the write set."""
        statement = self.statement
        if changes_rows and isinstance(self.outcome, Result):
            statement = statement._replace(expect=result_digest(0, self.outcome))
        return Write(statement, self.access_set or NOT_ROWS, self._locks.statement_mark, changes_rows)

    @property
    def needs_barrier(self) -> bool:
        """Whether the next run must wait for the read level."""
        return self._key is None and not self.is_current

    def lacked_barrier(self, committed: CommittedState) -> bool:
        """Return whether the last run must be repeated after a wait for the read level.

        A statement skips that wait if its text suggests that it only inserts rows, or finds one row by its id. The
        run must confirm this. If ``UPDATE ... WHERE id = ?`` finds no row, for example, it locks nothing, and so no
        grant would reveal that this node has yet to apply the row's INSERT.
        """
        access_set = self.access_set
        rows = access_set.rows if access_set is not None and access_set.is_row_local else None
        if self.is_current or (rows is not None and not self._key):
            return False
        table = committed.catalog.keys_of(committed.reader, rows[0][0]) if rows else None
        if table is None or table.automatic != self._key:
            self._key = None
        return self.needs_barrier

    def provisional_ids(self) -> NewIds | None:
        """Return the ids that the last run took from a table's counter, unless the lock manager has granted them.

        Such ids are *provisional*: another transaction may be given the same ones.
        """
        used = self.outcome.new_ids if isinstance(self.outcome, Result) else None
        given = self.ids
        if used is None or not used.reservable or not any(_is_among(lock, used) for lock in self.needed):
            return None
        return None if given and given.first <= used.first and used.last < given.first + given.size else used

    def lock(self, applied: int, on_wait: Callable[[], object] | None = None) -> bool:
        """Take the locks of a run that saw the log up to ``applied``. Return False if it must be repeated."""
        outcome = self.outcome
        found = self.outcome.access_set and self.outcome.access_set.found
        if self._selection is not None:
            if self._selection.skips and found and isinstance(outcome, Result):
                is_final = self._selection.lock_free_rows(outcome, self._locks, applied)
                self.needed = outcome.access_set.locks if outcome.access_set else ()
                return is_final
        elif self._start is None:
            self._start = found
        elif self._changes_scope(self._start, found):
            return False
        if self.access_set is not None and self.access_set.passes:
            self._locks.hold_passing(self.needed)
            return True
        try:
            return not self.needed or self.wait_for(self.needed, applied, on_wait) <= applied
        except RowLocked as blocked:
            blocked.locks = self._without_provisional_ids(blocked.locks)
            raise

    def _without_provisional_ids(self, locks: Sequence[RowLock]) -> Sequence[RowLock]:
        """Return the ``locks`` to wait for, without claiming the provisional ids among them.

        Other transactions may get those ids during the wait. So an id that another transaction may hold is only
        probed (awaited, but not locked), and the other ids are left out.
        """
        if not (used := self.provisional_ids()):
            return locks
        kept = (lock for lock in locks if not _is_among(lock, used) or self._locks.may_be_held(lock))
        return [lock._replace(mode=PROBE) if _is_among(lock, used) else lock for lock in kept]

    def _changes_scope(self, start: Found, found: Found | None) -> bool:
        """Keep a write to the rows of its first run, ``start``. Return True if that has changed its SQL.

        - If a rerun has ``found`` other rows, or they are unknown, the SQL is restricted to the keys of ``start``.
        - If the restricted write chooses its rows by a LIMIT, min() or max(), and one of them no longer matches, the
          original SQL starts over, so that it can choose another row.
        """
        if self.statement is self._original:
            if found is None or not set(found.keys) <= set(start.keys):
                sql, self._picks = narrowed_write(self.statement.sql, start.columns[""], start.keys)
                self.statement = self.statement._replace(sql=sql)
                return True
        elif self._picks and found is not None and len(found.keys) < len(start.keys):
            self.statement = self._original
            self._start = None
            return True
        return False

    def wait_for(self, locks: Sequence[RowLock], applied: int, on_wait: Callable[[], object] | None = None) -> int:
        """Take ``locks``, which the last run needs, and return the last log entry that may have written their rows.

        For a few locks, the lock manager may stop at a row that was written after ``applied``, so that the statement
        runs again before it waits. A large statement is too costly to repeat so often, and waits for all its locks.
        """
        if self._has_spare_locks:
            if not self._locks.missing(locks):
                # No request is needed. finish() frees the spare locks.
                return 0
            self._free_unmatched(locks)
        applied = applied if len(locks) <= LARGE_ROWS else 0
        return self._locks.acquire(locks, self._action, (), on_wait, applied).floor

    def lock_with_ids(self, used: NewIds, applied: int, on_wait: Callable[[], object]) -> bool:
        """Do as :meth:`lock` does, and also ask for as many ids as the run has ``used``, to replace those."""
        wanted = Ids(used.table, used.first, used.last - used.first + 1)
        locks = [lock for lock in self.needed if not _is_among(lock, used)]
        self._free_unmatched(locks)
        answer = self._locks.acquire(locks, self._action, [wanted], on_wait, applied)
        self.ids = wanted._replace(first=answer.first_id) if answer.first_id else None
        self.term = answer.term
        self.needed = [lock for lock in self.needed if lock.mode != PROBE]
        return answer.floor <= applied

    @property
    def _has_spare_locks(self) -> bool:
        """Whether the statement may have taken locks that its last run does not need, and should free them."""
        return self._frees and bool(self.runs > 1 or self.ids or self._selection is not None)

    def _free_unmatched(self, wanted: Sequence[RowLock] = ()) -> None:
        """Free the locks that this statement took for earlier runs, and should not hold during its next request.

        These are the locks that the last run does not need, such as on rows that no longer match. An id that was
        granted before the first run is among them if the run has not used it.

        They also include all ``wanted`` locks behind the first missing one, so that rows are always locked in order.
        If the rows 1, 2 and 3 are wanted and only 1 and 3 are held, row 3 is freed. The next request then asks for 2
        and 3, and does not hold 3 while it waits for 2.
        """
        if self._has_spare_locks:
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
    bare = _LOCKING_END.sub("", sql)
    found = _BY_KEY.fullmatch(bare)
    if found is None or _READS_MORE.search(found[1] or found[2] or found[3] or "") or (found[3] and bare == sql):
        return None
    return found[4] or ""


@cached_if_short(512)
def _inserts_values(sql: str) -> bool:
    return sql.startswith("INSERT INTO ") and not _READS_MORE.search(sql.replace(" ON CONFLICT", ""))


def _is_among(lock: RowLock, ids: NewIds) -> bool:
    return ids.first <= lock.key <= ids.last and lock.table == ids.table
