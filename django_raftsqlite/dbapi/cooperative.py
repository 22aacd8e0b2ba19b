"""Stepping aside: how a transaction ends its turn before its COMMIT, and keeps the ids of its new rows."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any

import apsw

from ..common.clock import monotonic
from ..common.protocols import LOCK_SEGMENTS_SINCE
from ..exceptions import CommitOutcomeUnknown, Error, HostLost, TransactionConflict
from ..node.api import MAX_PAUSE_SECONDS, Author, LeaseLost, Moved, Node, RowLocked, StepsAside, Urgency, WriteSession
from ..sqlite.entry import Parameters, Result, RowLock, Statement, result_digest
from ..sqlite.errors import StatementError
from ..sqlite.replay.row_locks import (
    COUNT_PUBLISHED,
    Held,
    Holder,
    Segments,
    for_record,
    grouped,
    publication,
    published_keys,
)
from ..sqlite.tables import read_protocol
from ..sqlite.text import shortened
from .freshness import expire_barriers
from .pinning import Pins, reservation
from .published_locks import PublishedLocks, locks_of
from .reading import Readers
from .script import Step
from .transaction import State, Transaction
from .waiting.deadline import RETRY_SECONDS, Deadline
from .waiting.gaps import Gaps
from .waiting.local_reads import LocalReads
from .waiting.rows import WAITS_WITHOUT_PARENTS, WORK_UNIT, RowWait, still_locked

FIRST_PAUSE_SECONDS = 0.003
"""The idle time after which a concurrent transaction first steps aside. It doubles up to MAX_PAUSE_SECONDS."""
UNSEEN_SECONDS = 0.1
"""The longest time for which a transaction reads locally, and so does not learn whether it still has the turn."""
TOO_LARGE = "its statements or rows exceed 64 MiB"
PRIORITY_RETURNS = 10
"""How often a transaction with row locks gets the turn before newcomers. Without a limit, jobs would starve those."""
_STATEMENT_WORK = 10


@dataclass(slots=True)
class Pause:
    """All that the end of a turn needs, computed while the transaction can still keep the turn.

    - ``pins`` has the ids to reserve.
    - ``doubt`` is the reason, if any, why the transaction should rather keep the turn.
    - ``held`` and ``segments`` go into the record of row locks.
    - ``checks`` run on the state without the transaction, and the script then expects their results.
    - ``rewrite`` changes the script after all that has succeeded.
    """

    pins: Pins
    held: Held
    segments: Segments = field(default_factory=dict)
    doubt: str = ""
    checks: Sequence[Step] = ()
    rewrite: Callable[[], object] = lambda: None


class CooperativeTransaction(Transaction):
    """A transaction that steps aside (releases its turn to write) when the host asks, or to wait for a row lock.

    The host asks when the transaction has been idle while other writers wait, and before the host exits. A
    concurrent transaction may be idle for milliseconds, and any other for ``lease_timeout``. A transaction that takes
    locks is also asked after a longer pause if nobody waits.

    The next statement rebases the transaction, which must then return the same ids for its new rows. So a turn ends
    with a COMMIT that only raises the AUTOINCREMENT counters, and the INSERTs in the script are rewritten to name
    their ids. The same COMMIT publishes the row locks that the transaction holds or awaits.

    If its policy ``locks_rows``, other writers then wait for its rows. Safety does not rest on the locks: a rebase
    checks that they are still published, and that each write changes the same rows in the same way.

    The transaction keeps its turn for as long as the host allows if it has changed the schema, cannot be repeated or
    has ids that cannot be reserved, or if ``must_stay()`` is true. A ``patient`` transaction in an exclusive mode
    waits for all row locks before it begins.

    :meth:`step_aside` runs in a thread of the node's watcher. All methods run under the Connection's lock.
    """

    def __init__(
        self,
        node: Node,
        readers: Readers,
        deadline: Deadline,
        *,
        patient: bool = True,
        must_stay: Callable[[], bool] = lambda: False,
        **options: Any,
    ) -> None:
        super().__init__(node, readers, deadline, **options)
        steps_aside = self.policy.steps_aside
        late = node.config.lease_timeout if steps_aside is StepsAside.LATE else None
        pause = FIRST_PAUSE_SECONDS if steps_aside >= StepsAside.SOON else late
        patience = deadline.limits.patience
        self._allowance = self._allowance._replace(pause=pause or inf, patience=patience)
        self._patient = patient
        self._must_stay = must_stay
        self._thread = "", ""
        self._gaps = Gaps({}, "", "", is_measured=False)
        self._local_reads = LocalReads(node.readers)
        self._answered = -inf  # when the host last answered a statement, if local reads may follow
        self._was_awaited = False  # by that answer
        self._has_read_locally = False  # since the last call to the host
        self._first_turn = -inf  # on the clock of _own_seconds
        self._locks = PublishedLocks(node, self._id)
        self._work = 0
        self._row_wait = RowWait(node, self._id)  # of the current statement
        self._priority_returns = PRIORITY_RETURNS + 1
        self._has_segments = False  # whether the cluster's protocol has segments, as last read

    @property
    def _steps_aside_soon(self) -> bool:
        return self.policy.steps_aside >= StepsAside.SOON

    def write(self, pragmas: Mapping[str, int], **options: Any) -> None:
        if self.session is None:
            began = monotonic()
            try:
                super().write(pragmas, **options)
            finally:
                self._waited += monotonic() - began
            self._first_turn = self._own_seconds

    @property
    def _own_seconds(self) -> float:
        """The time since BEGIN, without the waits for other writers."""
        return monotonic() - self._began - self._waited

    def commit(self) -> None:
        self._begin_statement()
        self._gaps.conclude(self._own_seconds - self._first_turn)
        super().commit()

    def _begin_statement(self) -> None:
        self._gaps.end(self._readers.called)
        if self._row_wait.count:
            self._row_wait = RowWait(self._node, self._id)

    def _author(self) -> Author:
        watcher = self._node.watcher
        watcher.watch(self._id, self._step_aside_if_idle, at_once=self._steps_aside_soon)
        is_patient_newcomer = self.seen is None and self._queued is not None and self._allowance.patience > 0
        author = super()._author()
        author = author._replace(
            watcher=watcher.id,
            takes_locks=self.policy.locks_rows,
            exclusive=self.policy.exclusive and self._patient,
            locks_parents=self._latest == "COMMIT" and self._row_wait.count >= WAITS_WITHOUT_PARENTS,
            has_priority=self._locks.is_claimed and self._priority_returns > 0,
            has_waited_for_row=self._row_wait.count > 0,
            is_brief=is_patient_newcomer and (self._gaps.is_brief or self._allowance.autocommit),
        )
        self._thread = author.thread, f"{threading.get_ident():016x}"
        return author

    def _request_turn(self, timeout: float, *, nowait: bool = False) -> WriteSession:
        if self._steps_aside_soon and self.seen is None:
            self._gaps = Gaps(self._node.watcher.brief, self._caller, self._reason)
            self._allowance = self._allowance._replace(pause=max(FIRST_PAUSE_SECONDS, self._gaps.tolerated))
        return super()._request_turn(timeout, nowait=nowait)

    def _saw_the_newest(self) -> bool:
        # After a step aside, the session's base belongs to the reservation of ids, not to the script.
        return self.state is not State.STEPPED_ASIDE and not self._locks.is_claimed and super()._saw_the_newest()

    def _send_commit(self, session: WriteSession, statements: list[Statement]) -> None:
        if self.state is State.STEPPED_ASIDE:
            raise LeaseLost("the transaction has stepped aside")
        release = self._locks.claim_change(keep=False)
        session.commit(statements, timeout=self._timeout, fences=self._fences, row_claim=release)
        self._locks.close(released=True)

    def _leave(self, *, undo: bool) -> None:
        self._node.watcher.forget(self._id)
        try:
            super()._leave(undo=undo)
        finally:
            self._locks.close(released=False)

    # ---- statements and their locks

    def execute(self, sql: str, parameters: Parameters, **options: Any) -> Result:
        self._begin_statement()
        if options["writes"]:
            self._local_reads.note_write(sql)
        self._answered, self._has_read_locally = -inf, False
        try:
            result = super().execute(sql, parameters, **options)
            self._answered, self._was_awaited = monotonic(), result.awaited
            return result
        finally:
            if self._row_wait.count:
                self._release_unneeded()
            self._gaps.begin()

    def read_locally(self, sql: str, parameters: Parameters) -> Result | None:
        if self.session is None or self.state is not State.HAS_TURN:
            return None
        # The host takes local reads for idleness, so they end before it would ask the transaction to step aside.
        unseen = min(self._allowance_for_host().pause / 2 if self._was_awaited else inf, UNSEEN_SECONDS)
        if monotonic() >= self._answered + unseen:
            return None
        self._gaps.end(self._readers.called)
        statement = Statement(sql, parameters, *self._moment())
        if (result := self._local_reads.read(statement, self.session.base)) is not None:
            self._latest, self._has_read_locally = sql, True
            self._record_read(statement, result)
            self._gaps.begin()
        return result

    def rollback_to(self, name: str) -> None:
        super().rollback_to(name)
        if self._locks.truncate(self._savepoints[-1].mark):
            self._release_unneeded()

    def _release_unneeded(self) -> None:
        """Publish the locks anew if others may be waiting for one that the transaction no longer needs."""
        if self.policy.locks_rows and self._locks.exceed(self._net):
            self.step_aside(Urgency.IF_SAFE)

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
            if outcome.footprint.locks and not (self._locks.record and self._locks.record.is_admitted):
                self._script.note_locks()
            self._add_work(len(outcome.footprint.locks))
            self._net.append(Step(statement, sent=False, footprint=outcome.footprint))

    def _add_work(self, rows: int) -> None:
        if self.policy.locks_rows:
            self._work += _STATEMENT_WORK + rows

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

    # ---- a pause

    def _step_aside_if_idle(self) -> None:
        self._answered = -inf  # the next statement shows the host that the transaction is busy
        if self._readers.lock.acquire(blocking=False):
            try:
                if not self._has_read_locally or self._gaps.present >= min(self._allowance.pause, UNSEEN_SECONDS):
                    self.step_aside()
            finally:
                self._readers.lock.release()

    def step_aside(self, at_least: Urgency = Urgency.NONE) -> None:
        """Release the turn if the host wants that.

        Errors are suppressed here. If one has harmed the transaction, the rebase at the next statement fails.
        """
        with self._readers.lock:
            session = self.session
            if session is not None and self.state is State.HAS_TURN:
                with suppress(Error, LeaseLost, apsw.Error):
                    self._step_aside(session, max(session.step_aside(), at_least))

    def _step_aside(self, session: WriteSession, urgency: Urgency) -> None:
        if urgency is Urgency.NONE:
            session.allow(self._allowance_for_host())
            return
        why = "" if urgency is Urgency.NOW else self._why_not_repeatable()
        if not why:
            pause = self._plan_pause(session, ())
            why = "" if urgency is Urgency.NOW else pause.doubt
        if not why:
            if not (pause.held or pause.segments) or self._locks.claim():
                self._end_turn(session, pause)
            else:
                session.allow(self._allowance_for_host())  # the host asks again
            return
        self._stays_because = why
        if self._steps_aside_soon or self.policy.locks_rows:
            self.lock()
        else:
            self._follow(self.policy.staying(), self._allowance)

    def _why_not_repeatable(self) -> str:
        """Return the reason why the transaction cannot continue after other writers have passed, or ""."""
        if self._depends_on_schema_change:
            return "it has changed the schema"
        if not self._script.repeatable:
            return f"{TOO_LARGE}, or it has used a table or function of one connection"
        return "it runs in a test case" if self._must_stay() else ""

    def _plan_pause(self, session: WriteSession, granted: Sequence[RowLock]) -> Pause:
        """Prepare the end of the turn. ``granted`` holds the locks of a statement that must wait for another."""
        if self.policy.locks_rows:
            return self._plan_locks(session, granted)
        # If the script itself was blocked, its ids were given on an older state, and may be in use by now.
        pins = self.new_rows.pins() if session.base == self._script_base else Pins()
        return Pause(pins, grouped(granted), doubt="" if pins.complete else "the ids of its rows cannot be reserved")

    def _plan_locks(self, session: WriteSession, granted: Sequence[RowLock]) -> Pause:  # noqa: ARG002
        locks = locks_of(self._net)
        pause = Pause(self.new_rows.pins(locked=True), grouped([*locks, *granted]))
        if locks:
            pause.rewrite = lambda: self._script.add(self._publication_check({}))
        return pause

    def _publication_check(self, segments: Segments) -> Step:
        keys, count = published_keys(self._id, segments)
        return Step(Statement(COUNT_PUBLISHED, (keys,), *self._moment(), result_digest(0, Result(rows=[(count,)]))))

    def _wait_for_row(self, session: WriteSession, blocked: RowLocked) -> None:
        if not self._row_wait.count:
            self._add_work(len(blocked.granted))
        self._row_wait.count += 1
        if monotonic() >= (deadline := self.deadline.for_rows()):
            raise still_locked(blocked.by)
        with suppress(LeaseLost, HostLost):
            session.step_aside()
            pause = self._plan_pause(session, blocked.granted)
            if not self._locks.claim():
                session.rollback()
            elif self._end_turn(session, pause, self._row_wait.request(blocked)):
                self._row_wait.wait(blocked, deadline, drains=self.policy.exclusive or not self.policy.locks_rows)
                expire_barriers()
                return
        time.sleep(RETRY_SECONDS)

    def _end_turn(self, session: WriteSession, pause: Pause, wanted: RowLock | None = None) -> bool:
        """Reserve the ids, publish the row locks, and release the turn. Return whether all that has succeeded."""
        self._ended_session = session
        self._priority_returns -= 1
        if self._steps_aside_soon:
            longest = max(MAX_PAUSE_SECONDS, self._gaps.tolerated)
            self._allowance = self._allowance._replace(pause=min(2 * self._allowance.pause, longest))
        try:
            writes = [each for table, highest in pause.pins.highest().items() for each in reservation(table, highest)]
            holder = self._holder(session, pause, wanted) if self._locks.is_claimed else None
            if holder is not None:
                writes += publication(self._id, holder, self._locks.record)
            # A transaction that takes locks forgets its reads next, so even an empty COMMIT must confirm their base.
            if (writes or self.policy.locks_rows) and not self._commit_instead(session, pause.checks, writes):
                return False
        finally:
            session.rollback()
        pause.pins.rewrite()
        pause.rewrite()
        self._locks.published(holder, pause.held, self._net)
        return True

    def _holder(self, session: WriteSession, pause: Pause, wanted: RowLock | None) -> Holder:
        is_new = self._may_use_segments()
        held, segments = for_record(pause.held, pause.segments if is_new else None)
        return Holder(
            held,
            wanted,
            session.base.version if wanted is None else self._row_wait.place(wanted, session.base.version),
            self._node.config.address,
            os.getpid(),
            *self._thread,
            time.time() - (monotonic() - self._began),
            shortened(self._latest),
            self._work // WORK_UNIT if is_new else 0,
            segments,
        )

    def _may_use_segments(self) -> bool:
        if not self._has_segments:
            self._has_segments = read_protocol(self._readers.idle().connection) >= LOCK_SEGMENTS_SINCE
        return self._has_segments

    def _commit_instead(
        self, session: WriteSession, checks: Sequence[Step], writes: Sequence[tuple[str, Parameters]]
    ) -> bool:
        """Undo the transaction on scratch, and commit ``writes`` on the same base. Return whether that is certain."""
        # The writes expect no result, since the records that they replace may expire without a change of the base.
        statements = [Statement(*each, *self._moment()) for each in writes]
        claim = self._locks.claim_change(keep=True)

        def commit() -> None:
            outcomes = session.repeat([*(check.statement for check in checks), *statements])
            for outcome in outcomes:
                if isinstance(outcome, StatementError):
                    raise outcome
            for check, outcome in zip(checks, outcomes, strict=False):
                assert isinstance(outcome, Result)
                check.statement = check.statement._replace(expect=result_digest(0, outcome))
            session.commit(statements, timeout=self._timeout, row_claim=claim)

        try:
            return self._on_same_base(session, commit)
        except (StatementError, CommitOutcomeUnknown):  # the application's own COMMIT was not sent
            return False

    def _on_same_base(self, session: WriteSession, action: Callable[[], object]) -> bool:
        """Undo the transaction on scratch, and call ``action``. Return False if the session's base has changed."""
        base, deadline = session.base, monotonic() + self._timeout
        while True:
            try:
                session.resume()
                if session.base != base:
                    return False  # Another transaction may have used the same ids or rows.
                action()
            except Moved:
                if monotonic() >= deadline:
                    return False
            else:
                return True


def _conflict(why: str) -> TransactionConflict:
    return TransactionConflict(f"the transaction was rolled back: {why}; it can be retried as a whole")
