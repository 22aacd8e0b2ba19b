"""The transactions that lock their rows: a serializable one, and that of the isolation level READ COMMITTED."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, pairwise
from types import MappingProxyType
from typing import Any

import apsw

from ..common.clock import monotonic
from ..exceptions import Error, TransactionConflict
from ..node.api import Author, LeaseLost, RowLocked, Urgency, WriteSession
from ..sqlite.entry import Parameters, Result, RowLock, Statement, result_digest
from ..sqlite.errors import StatementError
from ..sqlite.replay import row_locks
from ..sqlite.replay.row_locks import CHANGED, COUNT_PUBLISHED, LOCKED, UNIQUE_VALUE, WHOLE, Held, Segment, Segments
from ..sqlite.sql.selects import is_unaffected
from ..sqlite.tables import read_base
from ..sqlite.text import QUERIES, folded, traits
from ..sqlite.trial.settled import RECORD_ALL_ROWS
from . import script
from .cooperative import TOO_LARGE, CooperativeTransaction, Pause
from .script import Script, Step
from .settling import parts
from .settling.frozen_locks import FrozenLocks, PartSegments
from .settling.pace import Pace
from .settling.parts import SettledPart
from .transaction import State, savepoint_statement

WORK_UNIT = 100
"""The work by which transactions must differ to be told apart in a deadlock. A row counts 1, and a statement 10."""
JOB_WORK = 1000
"""The work from which a transaction is a *job*, which waits for rows as long as the cluster is up."""
_STATEMENT_WORK = 10

_SOURCE = re.compile(r'(?:from|join)\s+"?(\w+)')


class LockingTransaction(CooperativeTransaction):
    """A serializable transaction whose rows other writers wait for.

    While the transaction has the turn, it excludes all writers. When it steps aside, it publishes its row locks.
    Safety does not rest on the locks: a rebase checks that they are still published, and that each write changes the
    same rows in the same way.

    A transaction that keeps its turn from the start, as a migration does, takes no locks.
    """

    _waited = False
    _work = 0
    _published_locks: Held = MappingProxyType({})  # those of the last pause, apart from frozen parts
    _published_parts = 0  # the number of frozen parts at that pause

    def _author(self) -> Author:
        return super()._author()._replace(takes_locks=self.policy.locks_rows)

    def execute(self, sql: str, parameters: Parameters, **options: Any) -> Result:
        self._waited = False
        try:
            return super().execute(sql, parameters, **options)
        finally:
            if self._waited:
                self._release_unneeded()

    def rollback_to(self, name: str) -> None:
        may_free_locks = self._may_free_locks(self._net[self._savepoints[self._place(name)].mark :])
        super().rollback_to(name)
        if may_free_locks:
            self._release_unneeded()

    def _may_free_locks(self, undone: Sequence[Step]) -> bool:  # noqa: ARG002
        """Return whether the published locks may include some that only these steps need."""
        return True

    def _wait_for_row(self, session: WriteSession, blocked: RowLocked) -> None:
        if not self._waited:
            self._add_work(len(blocked.granted))
        self._waited = True
        super()._wait_for_row(session, blocked)

    def _release_unneeded(self) -> None:
        """Publish the locks anew if others may be waiting for one that the transaction no longer needs."""
        if self._has_unneeded_locks():
            self.step_aside(Urgency.IF_SAFE)

    def _has_unneeded_locks(self) -> bool:
        holder = self._published
        if holder is None or not self.policy.locks_rows:
            return False
        published = [(table, key) for table, keys in self._published_locks.items() for key in keys]
        if holder.wanted is not None and holder.wanted.mode == LOCKED:
            published.append(holder.wanted[:2])
        needed = row_locks.grouped(self._locks())
        is_cut = len(parts.frozen(self._net)) < self._published_parts
        return is_cut or any(key not in needed.get(table, ()) for table, key in published)

    def _end_turn(self, session: WriteSession, pause: Pause, wanted: RowLock | None = None) -> bool:
        if ended := super()._end_turn(session, pause, wanted):
            self._published_locks, self._published_parts = pause.held, len(parts.frozen(self._net))
        return ended

    def _record_write(self, step: Step, outcome: Result | StatementError) -> None:
        if isinstance(outcome, StatementError) and self.policy.locks_rows:
            self._script.add(step)  # scratch has undone the whole statement, even with OR FAIL
            return
        if isinstance(outcome, Result) and outcome.footprint is not None:
            step.footprint = outcome.footprint
            self._add_work(max(len(step.footprint.locks), outcome.rowcount))
        super()._record_write(step, outcome)
        if step.footprint.locks:
            self._script.note_locks()

    def _record_read(self, statement: Statement, outcome: Result | StatementError) -> None:
        super()._record_read(statement, outcome)
        if isinstance(outcome, Result) and outcome.footprint is not None:
            if outcome.footprint.locks and not (self._published and self._published.is_admitted):
                self._script.note_locks()
            self._add_work(len(outcome.footprint.locks))
            self._net.append(Step(statement, sent=False, footprint=outcome.footprint))

    def _add_work(self, rows: int) -> None:
        self._work += _STATEMENT_WORK + rows

    def _locks(self) -> list[RowLock]:
        """Return the row locks, except those of frozen parts."""
        return [lock for step in self._net for lock in step.footprint.locks]

    def _plan_pause(self, session: WriteSession, granted: Sequence[RowLock]) -> Pause:
        if not self.policy.locks_rows:
            return super()._plan_pause(session, granted)
        pause = self._plan_locks(session, granted)
        pause.work = self._work // WORK_UNIT
        return pause

    def _plan_locks(self, session: WriteSession, granted: Sequence[RowLock]) -> Pause:  # noqa: ARG002
        locks = self._locks()
        pause = Pause(self.new_rows.pins(locked=True), row_locks.grouped([*locks, *granted]))
        if locks:
            pause.rewrite = lambda: self._script.add(self._publication_check({}))
        return pause

    def _publication_check(self, segments: Segments) -> Step:
        keys, count = row_locks.published_keys(self._id, segments)
        return Step(Statement(COUNT_PUBLISHED, (keys,), *self._moment(), result_digest(0, Result(rows=[(count,)]))))

    def _must_compare_reads(self) -> bool:
        """Return whether a rebase onto another state must compare the results of the reads."""
        return True

    def _check_script(self, session: WriteSession) -> None:
        if not self.policy.locks_rows:
            super()._check_script(session)
            return
        try:
            self._script.check(session, reads=session.base != self._script_base and self._must_compare_reads())
        except RowLocked as blocked:
            raise _conflict(f"one of its rows is now locked by {blocked.by}") from None
        except TransactionConflict as conflict:
            if self._script.failed == COUNT_PUBLISHED:
                raise _conflict("its row locks expired while its process was stalled or cut off") from conflict
            raise


class ReadCommittedTransaction(LockingTransaction):
    """A concurrent transaction that locks its rows, and whose statements each see the newest state.

    When the transaction steps aside, it replaces the script: plain reads are dropped, and the rest is settled
    (``settling/``). Locking reads become checks of their rows, and writes name their rows and values.

    A return is then cheap, so the transaction also steps aside between two statements, if it is sure to return.

    If a turn is lost instead, its reads are compared only if they may have relied on something that was lost with it:
    a lock that was not published, or another transaction's COMMIT that was still under way.

    A plain SELECT of tables that the transaction has not changed needs no turn, once the locks are published.
    """

    _reads_are_exposed = False  # whether the loss of this turn would take away what a read may have relied on
    _changed: frozenset[str] | None = frozenset()  # the tables written in any turn, or None if they are unknown
    _pinned_session: WriteSession | None = None  # the session whose turn ended with the locks published
    _lock_check: Step | None = None  # the step by which the script would notice the loss of the locks
    _records_all_rows = False  # whether even large statements lock their rows one by one
    _is_large = False  # whether a pause has frozen parts
    _owes_release = False  # whether the published locks may include some that are no longer needed
    _settled_size = 0  # the size of the script after the last pause

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._pace = Pace()
        self._frozen_locks = FrozenLocks()
        self._loose_locks: Held = {}  # the other locks that were published for the script's steps

    def may_move(self, sql: str) -> bool:
        """Return whether a SELECT could probably leave scratch, judging quickly by its text."""
        if self._changed is None or not self._steps_aside_soon or self._why_not_repeatable():
            return False
        return self._changed.isdisjoint(_SOURCE.findall(folded(sql)))

    @property
    def reads_aside(self) -> bool:
        """Whether the transaction has stepped aside, and this node's file has all that it saw of others."""
        return self.session is self._pinned_session

    def can_read_on(self, reader: apsw.Connection, sql: str, parameters: Parameters) -> bool:
        """Return whether, by SQLite's own account, a SELECT reads nothing that the transaction has changed."""
        try:
            return self._changed is not None and is_unaffected(reader, sql, parameters, self._changed)
        except Exception:
            return False  # scratch reports the statement's error

    def still_has_locks(self, reader: apsw.Connection) -> bool:
        """Return whether the published locks have neither expired nor been lost in a restore."""
        if read_base(reader).lineage != self._lineage:
            return False
        check = self._lock_check
        return check is None or check.same(Result(rows=reader.execute(*check.statement[:2]).fetchall()))

    # ---- stepping aside between statements

    def execute(self, sql: str, parameters: Parameters, **options: Any) -> Result:
        if self._is_due() and traits(sql).verb not in {"RELEASE", "ROLLBACK"}:  # a COMMIT may follow these
            self._pause_if_certain()
        result = super().execute(sql, parameters, **options)
        self._pace.answered(awaited=result.awaited)
        return result

    def commit(self) -> None:
        # A pause merges the writes, which shortens the COMMIT. And writers then need not wait for both.
        is_long = len(self._net) >= parts.FREEZE_AT or (self._is_large and self._pace.is_awaited)
        if is_long and self.has_written and not self._is_abridged():
            self._pause_if_certain()
        super().commit()

    def _is_due(self) -> bool:
        if self._pace.is_due:
            return True
        # A script that outgrew its limit could never be settled.
        must_settle = self._owes_release or self._script.size > (script.LIMIT + self._settled_size) // 2
        return must_settle and self._pace.has_worked

    def _pause_if_certain(self) -> None:
        """Step aside, unless the transaction could then fail for a reason that PostgreSQL would not have."""
        session = self.session
        if session is None or self.state is not State.HAS_TURN or not self._steps_aside_soon:
            return
        is_awaited = self._pace.is_awaited
        self._pace.stayed()
        try:
            if not self._doubt() and self._is_abridged():
                with suppress(Error, LeaseLost):  # the next statement rebases the transaction
                    self._record_all_rows(session)
            self._stays_because = self._doubt()
            if not self._stays_because:
                self.step_aside(Urgency.IF_SAFE)
        except BaseException as error:  # an interruption, after which the script may be half rewritten
            self._lose(error)
            raise
        if self.session is self._ended_session:
            self.deadline.outwaits_turns = True
            if self._is_large and is_awaited:
                self._pace.let_writers_finish(self._node)

    def _doubt(self) -> str:
        """Return the reason why the transaction cannot be sure to return after a pause, or ""."""
        if self.deadline.limits.turn == self.deadline.limits.cluster:
            return "its connection would not wait for another turn"
        if why := self._why_not_repeatable():
            return why
        if not self._may_use_segments():
            held, _ = row_locks.for_record(row_locks.grouped(self._locks()), None)
            if any(WHOLE in keys for keys in held.values()):
                return "a member still runs an older release"
        return self._doubt_about_writes()

    def _doubt_about_writes(self) -> str:
        steps = (step for step in self._net if not step.footprint.abridged)
        return next((step.footprint.doubt for step in steps if step.footprint.doubt), "")

    def _is_abridged(self) -> bool:
        return any(step.footprint.abridged for step in parts.unfrozen(self._net))

    def _add_work(self, rows: int) -> None:
        super()._add_work(rows)
        if self._work >= JOB_WORK and self._patient and self._timeout:
            self.deadline.outwaits_turns = self.deadline.outwaits_rows = True

    def _author(self) -> Author:
        return super()._author()._replace(needs_committed=self._is_large)

    def _timed(self, statement: Statement, *, movable: bool) -> Result:
        began = monotonic()
        result = super()._timed(statement, movable=movable)
        if result.footprint is not None and result.footprint.abridged:
            self._pace.abridged(monotonic() - began)
        return result

    def _may_free_locks(self, undone: Sequence[Step]) -> bool:
        has_waited = self._published is not None and self._published.wanted is not None  # with rows of a later step
        return has_waited or any(isinstance(step, SettledPart) for step in undone)

    def _release_unneeded(self) -> None:
        if not self._is_large:
            super()._release_unneeded()
        elif self._has_unneeded_locks():
            self._owes_release = True

    # ---- the script

    def _record_write(self, step: Step, outcome: Result | StatementError) -> None:
        if isinstance(outcome, Result) and outcome.footprint is not None:
            self._note_locks(outcome.footprint.locks)
            if self._changed is not None:
                self._changed |= {lock.table for lock in outcome.footprint.locks}
        elif isinstance(outcome, Result):
            self._changed = None
        super()._record_write(step, outcome)

    def _record_read(self, statement: Statement, outcome: Result | StatementError) -> None:
        super()._record_read(statement, outcome)
        if isinstance(outcome, Result) and outcome.footprint is not None:
            self._note_locks(outcome.footprint.locks)
        if self.session is not None and not self._reads_are_exposed and traits(statement.sql).verb in QUERIES:
            self._reads_are_exposed = self.session.base != read_base(self._readers.idle().connection)

    def _note_locks(self, locks: Sequence[RowLock]) -> None:
        for table, key, mode in () if self._reads_are_exposed else locks:
            loose = self._loose_locks.get(table, {})
            published = loose.get(key, 0) | loose.get(WHOLE, 0) | self._frozen_locks.mode_of(table, key)
            if mode & ~(published | CHANGED | UNIQUE_VALUE):
                self._reads_are_exposed = True
                return

    def _must_compare_reads(self) -> bool:
        return self._reads_are_exposed

    def _check_script(self, session: WriteSession) -> None:
        began = monotonic()
        if self._records_all_rows:
            session.repeat([Statement(RECORD_ALL_ROWS, None, 0, 0)])
        super()._check_script(session)
        self._pace.rebased(monotonic() - began)

    # ---- a pause

    def _plan_locks(self, session: WriteSession, granted: Sequence[RowLock]) -> Pause:
        index = self._frozen_locks if self._may_use_segments() else None
        if index is not None and self._script.repeatable and self._is_abridged():
            self._record_all_rows(session)
        pins = self.new_rows.pins(locked=True, settles=True)
        self._frozen_locks.follow(parts.frozen(self._net))
        marks = [0, *(savepoint.mark for savepoint in self._savepoints), len(self._net)]
        levels = parts.settle([self._net[start:end] for start, end in pairwise(marks)], index)
        steps = [*chain.from_iterable(levels)]
        locks = [lock for step in steps for lock in step.footprint.locks]
        missing = row_locks.grouped if index is None else index.missing
        loose = missing(locks)
        segments = _by_table(parts.frozen(steps))
        lock_check = self._publication_check(segments) if loose or segments else None
        checks = [step for step in steps if isinstance(step, SettledPart) and step.statement.parameters]
        settled = self._settled_script([*filter(None, [lock_check]), *checks], levels)
        # A short transaction lets others pass whenever it idles, since it would lose little by a conflict.
        doubt = TOO_LARGE if not settled.repeatable else self._doubt_about_writes() if self._work >= JOB_WORK else ""
        held = missing([*locks, *granted]) if granted else loose
        new_checks = [check for check in checks if check.statement.expect is None]
        adopt = partial(self._adopt, settled, levels, loose, lock_check)
        return Pause(pins, held, segments, doubt, checks=new_checks, rewrite=adopt)

    def _record_all_rows(self, session: WriteSession) -> None:
        """Run the script again, so that its large statements get complete footprints."""
        self._records_all_rows = True
        try:
            if not self._on_same_base(session, partial(self._check_script, session)):
                raise LeaseLost("another transaction was committed first")
        except BaseException:
            self._ended_session = session  # scratch may lack some of the script
            session.rollback()
            raise

    def _settled_script(self, checks: list[Step], levels: list[list[Step]]) -> Script:
        settled = Script()
        for check in checks:
            settled.add(check)
        for place, level in enumerate(levels):
            if place:
                settled.read(savepoint_statement(self._savepoints[place - 1].name)).end(Result(), None)
            for step in level:
                for each in step.writes if isinstance(step, SettledPart) else [step]:
                    settled.add(each)
        return settled

    def _end_turn(self, session: WriteSession, pause: Pause, wanted: RowLock | None = None) -> bool:
        began = monotonic()
        try:
            return super()._end_turn(session, pause, wanted)
        finally:
            self._pace.paused(monotonic() - began)

    def _adopt(self, settled: Script, levels: list[list[Step]], loose: Held, lock_check: Step | None) -> None:
        """Replace the script, now that the ids are reserved and the locks are published."""
        self._script, self._settled_size, self._net = settled, settled.size, []
        self._loose_locks, self._lock_check, self._pinned_session = loose, lock_check, self.session
        self._reads_are_exposed = self._owes_release = False
        for place, level in enumerate(levels):
            if place:
                self._savepoints[place - 1] = self._savepoints[place - 1]._replace(mark=len(self._net))
            self._net += level
        for step in self._net:
            if isinstance(step, SettledPart):
                step.forget_sources()
        self._is_large = bool(parts.frozen(self._net))


def _by_table(segments_of_parts: Sequence[PartSegments]) -> Segments:
    segments: dict[str, list[Segment]] = {}
    for part in segments_of_parts:
        for table, segment in part.items():
            segments.setdefault(table, []).append(segment)
    return segments


def _conflict(why: str) -> TransactionConflict:
    return TransactionConflict(f"the transaction was rolled back: {why}; it can be retried as a whole")
