"""The transaction of the isolation level READ COMMITTED."""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from itertools import chain, pairwise
from typing import Any

import apsw

from ..common.clock import monotonic
from ..common.interruptions import raise_if_interruption
from ..exceptions import Error
from ..node.api import MAX_PAUSE_SECONDS, Author, LeaseLost, Urgency, WriteSession
from ..sqlite.entry import Parameters, Result, RowLock, Statement
from ..sqlite.errors import StatementError
from ..sqlite.replay import row_locks
from ..sqlite.replay.row_locks import WHOLE, Held, Segment, Segments
from ..sqlite.sql.selects import is_unaffected
from ..sqlite.tables import read_base
from ..sqlite.text import QUERIES, folded, traits
from ..sqlite.trial.settled import RECORD_ALL_ROWS
from . import script
from .cooperative import TOO_LARGE, CooperativeTransaction, Pause
from .published_locks import locks_of
from .script import Script, Step
from .settling import parts
from .settling.frozen_locks import PartSegments
from .settling.pace import Pace
from .settling.parts import SettledPart
from .transaction import State, savepoint_statement
from .waiting.gaps import REQUEST_SECONDS
from .waiting.rows import JOB_WORK

CROWD = 8
"""The number of waiters from which a transaction does not at once free an awaited row that it no longer needs."""

_SOURCE = re.compile(r'(?:from|join)\s+"?(\w+)')


class ReadCommittedTransaction(CooperativeTransaction):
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
    _records_all_rows = False  # whether even large statements lock their rows one by one
    _is_large = False  # whether a pause has frozen parts
    _paused_busy_after: float | None = None  # its own seconds when it last stepped aside between two statements
    _owes_release = False  # whether the published locks may include some that are no longer needed
    _settled_size = 0  # the size of the script after the last pause

    def __init__(self, *arguments: Any, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._pace = Pace()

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
        except Exception as error:
            raise_if_interruption(error)
            return False  # scratch reports the statement's error

    def still_has_locks(self, reader: apsw.Connection) -> bool:
        """Return whether the published locks have neither expired nor been lost in a restore."""
        if read_base(reader).lineage != self._lineage:
            return False
        check = self._locks.check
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
        if self._pace.is_due and self._own_seconds - self._first_turn >= self._gaps.expected_seconds:
            return True
        # A script that outgrew its limit could never be settled.
        must_settle = self._owes_release or self._script.size > (script.LIMIT + self._settled_size) // 2
        return must_settle and self._pace.has_worked

    def _pause_if_certain(self) -> None:
        """Step aside, unless the transaction could then fail for a reason that PostgreSQL would not have."""
        session = self.session
        if session is None or self.state is not State.HAS_TURN or not self._steps_aside_soon:
            return
        is_awaited, own_seconds = self._pace.is_awaited, self._own_seconds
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
            self._paused_busy_after = own_seconds
            if self._is_large and is_awaited:
                self._pace.let_writers_finish(self._node)

    def _doubt(self) -> str:
        """Return the reason why the transaction cannot be sure to return after a pause, or ""."""
        if not self.deadline.limits.patience:
            return "its connection would not wait for another turn"
        if why := self._why_not_repeatable():
            return why
        if not self._may_use_segments():
            held, _ = row_locks.for_record(row_locks.grouped(locks_of(self._net)), None)
            if any(WHOLE in keys for keys in held.values()):
                return "a member still runs an older release"
        return self._doubt_about_writes()

    def _doubt_about_writes(self) -> str:
        steps = (step for step in self._net if not step.footprint.abridged)
        return next((step.footprint.doubt for step in steps if step.footprint.doubt), "")

    def _is_abridged(self) -> bool:
        return any(step.footprint.abridged for step in parts.unfrozen(self._net))

    def _begin_statement(self) -> None:
        super()._begin_statement()
        limits = self.deadline.limits
        may_be_job = self._work >= JOB_WORK or self._paused_busy_after is not None
        if may_be_job and limits.patience and not limits.outwaits and self._own_seconds > self._timeout:
            self.deadline.limits = limits._replace(outwaits=True)

    def _author(self) -> Author:
        author = super()._author()
        is_job = self._is_large or (self._paused_busy_after or 0.0) > REQUEST_SECONDS
        return author._replace(needs_committed=self._is_large, has_priority=author.has_priority and not is_job)

    def _timed(self, statement: Statement, *, movable: bool) -> Result:
        began = monotonic()
        result = super()._timed(statement, movable=movable)
        if result.footprint is not None and result.footprint.abridged:
            self._pace.abridged(monotonic() - began)
        return result

    def _release_unneeded(self) -> None:
        if self.policy.locks_rows and self._locks.exceed(self._net):
            if self._is_large:
                self._owes_release = True
            elif self._steps_aside_soon and self._is_in_crowd():
                # If all want the first free ticket, the others would only run again to queue for the next one.
                self._owes_release = True
                self._follow(self.policy, self._allowance._replace(pause=MAX_PAUSE_SECONDS))
            else:
                self.step_aside(Urgency.IF_SAFE)

    def _is_in_crowd(self) -> bool:
        record = self._locks.record
        if record is None or record.wanted is None or self.state is not State.HAS_TURN:
            return False
        with suppress(Error, apsw.Error):  # the statement's own outcome must reach the application
            return (
                self._node.row_claims.read(self._readers.idle().connection).count_waiters(record.wanted.table)
                >= CROWD
            )
        return False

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
        self._reads_are_exposed = self._reads_are_exposed or not self._locks.cover(locks)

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
        index = self._locks.frozen if self._may_use_segments() else None
        if index is not None and self._script.repeatable and self._is_abridged():
            self._record_all_rows(session)
        pins = self.new_rows.pins(locked=True, settles=True)
        self._locks.frozen.follow(parts.frozen(self._net))
        marks = [0, *(savepoint.mark for savepoint in self._savepoints), len(self._net)]
        levels = parts.settle([self._net[start:end] for start, end in pairwise(marks)], index)
        steps = [*chain.from_iterable(levels)]
        locks = locks_of(steps)
        missing = row_locks.grouped if index is None else index.missing
        unfrozen = missing(locks)
        segments = _by_table(parts.frozen(steps))
        lock_check = self._publication_check(segments) if unfrozen or segments else None
        checks = [step for step in steps if isinstance(step, SettledPart) and step.statement.parameters]
        settled = self._settled_script([*filter(None, [lock_check]), *checks], levels)
        # A short transaction lets others pass whenever it idles, since it would lose little by a conflict.
        doubt = TOO_LARGE if not settled.repeatable else self._doubt_about_writes() if self._work >= JOB_WORK else ""
        held = missing([*locks, *granted]) if granted else unfrozen
        new_checks = [check for check in checks if check.statement.expect is None]
        adopt = partial(self._adopt, settled, levels, unfrozen, lock_check)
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

    def _adopt(self, settled: Script, levels: list[list[Step]], unfrozen: Held, lock_check: Step | None) -> None:
        """Replace the script, now that the ids are reserved and the locks are published."""
        self._script, self._settled_size, self._net = settled, settled.size, []
        self._locks.unfrozen, self._locks.check, self._pinned_session = unfrozen, lock_check, self.session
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
