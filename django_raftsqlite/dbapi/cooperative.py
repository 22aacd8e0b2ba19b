"""Stepping aside: how a transaction ends its turn before its COMMIT, and keeps the ids of its new rows."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any

import apsw

from ..common.clock import monotonic
from ..common.shortages import log_shortage
from ..exceptions import CommitOutcomeUnknown, Error, HostLost
from ..node.api import MAX_PAUSE_SECONDS, Author, LeaseLost, Moved, Node, RowLocked, StepsAside, Urgency, WriteSession
from ..sqlite.entry import Parameters, Result, RowClaimChange, RowLock, Statement, result_digest
from ..sqlite.errors import StatementError
from ..sqlite.replay.row_locks import PUBLISH, Holder, merged
from ..sqlite.text import shortened
from .freshness import expire_barriers
from .pinning import Pins, reservation
from .reading import Readers
from .row_claim import RETRY_SECONDS, RowClaim, still_locked
from .transaction import State, Transaction
from .waiting.deadline import Deadline

FIRST_PAUSE_SECONDS = 0.003
"""The idle time after which a concurrent transaction first steps aside. It doubles up to MAX_PAUSE_SECONDS."""
BRIEF_SECONDS = 0.025
"""The same for code whose transactions got from their turn to COMMIT within this time, until one steps aside.

Such code pauses only when the processors are busy, and stepping aside would then add to their work.
"""


class CooperativeTransaction(Transaction):
    """A transaction that steps aside (releases its turn to write) when the host asks, or to wait for a row lock.

    The host asks when the transaction has been idle while other writers wait, and before the host exits. A
    concurrent transaction may be idle for milliseconds, and any other for ``lease_timeout``. A transaction that takes
    locks is also asked after a longer pause if nobody waits.

    The next statement rebases the transaction, which must then return the same ids for its new rows. So a turn ends
    with a COMMIT that only raises the AUTOINCREMENT counters, and the INSERTs in the script are rewritten to name
    their ids. The same COMMIT publishes the row locks that the transaction holds or awaits.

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
        pause = {StepsAside.SOON: FIRST_PAUSE_SECONDS, StepsAside.LATE: node.config.lease_timeout}.get(steps_aside)
        patience = deadline.limits.turn - deadline.limits.cluster
        self._allowance = self._allowance._replace(steps_aside=steps_aside, pause=pause or inf, patience=patience)
        self._patient = patient
        self._must_stay = must_stay
        self._thread = "", ""
        self._first_turn = -inf
        self._claim: RowClaim | None = None
        self._published: Holder | None = None

    @property
    def _steps_aside_soon(self) -> bool:
        return self._allowance.steps_aside is StepsAside.SOON

    def write(self, pragmas: Mapping[str, int], **options: Any) -> None:
        if self.session is None:
            super().write(pragmas, **options)
            self._first_turn = monotonic()

    def commit(self) -> None:
        if monotonic() - self._first_turn < BRIEF_SECONDS:
            self._node.watcher.brief.add(self._caller)
        super().commit()

    def _author(self) -> Author:
        watcher = self._node.watcher
        watcher.watch(self._id, self.step_aside, at_once=self.policy.steps_aside is StepsAside.SOON)
        exclusive = self.policy.exclusive and self._patient
        author = super()._author()._replace(watcher=watcher.id, exclusive=exclusive)
        self._thread = author.thread, f"{threading.get_ident():016x}"
        return author

    def _request_turn(self, timeout: float, *, nowait: bool = False) -> WriteSession:
        if self._steps_aside_soon and self._ended_session is None and self._caller in self._node.watcher.brief:
            self._allowance = self._allowance._replace(pause=BRIEF_SECONDS)
        return super()._request_turn(timeout, nowait=nowait)

    def _saw_the_newest(self) -> bool:
        # After a step aside, the session's base belongs to the reservation of ids, not to the script.
        return self.state is not State.STEPPED_ASIDE and self._claim is None and super()._saw_the_newest()

    def _send_commit(self, session: WriteSession, statements: list[Statement]) -> None:
        if self.state is State.STEPPED_ASIDE:
            raise LeaseLost("the transaction has stepped aside")
        release = None if self._claim is None else RowClaimChange(self._id, keep=False)
        session.commit(statements, timeout=self._timeout, fences=self._fences, row_claim=release)
        self._close_claim(released=True)

    def _leave(self, *, undo: bool) -> None:
        self._node.watcher.forget(self._id)
        try:
            super()._leave(undo=undo)
        finally:
            self._close_claim(released=False)

    def _close_claim(self, *, released: bool) -> None:
        claim, self._claim = self._claim, None
        if claim is not None:
            claim.close(released=released)

    def step_aside(self, at_least: Urgency = Urgency.NONE) -> None:
        """Release the turn if the host wants that, unless another thread is running a statement.

        Errors are suppressed here. If one has harmed the transaction, the rebase at the next statement fails.
        """
        lock = self._readers.lock
        if not lock.acquire(blocking=False):
            return
        try:
            session = self.session
            if session is not None and self.state is State.HAS_TURN:
                with suppress(Error, LeaseLost, apsw.Error):
                    self._step_aside(session, max(session.step_aside(), at_least))
        finally:
            lock.release()

    def _step_aside(self, session: WriteSession, urgency: Urgency) -> None:
        if urgency is Urgency.NONE:
            session.allow(self._allowance)
            return
        self._node.watcher.brief.discard(self._caller)
        pins = self._pins() if urgency is Urgency.NOW or self._can_return() else None
        if pins is not None and (urgency is Urgency.NOW or pins.complete):
            self._end_turn(session, pins)
        elif self.policy.steps_aside is StepsAside.SOON or self.takes_locks:
            self.lock()
        else:
            self._allow(self._allowance.staying())

    def _can_return(self) -> bool:
        """Return whether the transaction can expect to continue after other writers have passed."""
        return self._script.repeatable and not self.defines and not self._must_stay()

    def _pins(self) -> Pins:
        return self.new_rows.pins()

    def _locks(self) -> list[RowLock] | None:
        """Return the row locks to publish, or None if the transaction takes no locks."""
        return None

    def _wait_for_row(self, session: WriteSession, blocked: RowLocked) -> None:
        if monotonic() >= (deadline := self.deadline.for_rows()):
            raise still_locked(blocked.by)
        with suppress(LeaseLost, HostLost):
            session.step_aside()
            # If the script itself was blocked, its ids were given on an older state, and may be in use by now.
            if self._end_turn(session, self._pins() if session.base == self._script_base else Pins(), blocked):
                assert self._claim is not None
                self._claim.wait(blocked, deadline, self._timeout)
                expire_barriers()
                return
        time.sleep(RETRY_SECONDS)

    def _end_turn(self, session: WriteSession, pins: Pins, blocked: RowLocked | None = None) -> bool:
        """Reserve the ids, publish the row locks, and release the turn. Return whether all that has succeeded."""
        self._ended_session = session
        if self._steps_aside_soon:
            self._allowance = self._allowance._replace(pause=min(2 * self._allowance.pause, MAX_PAUSE_SECONDS))
        try:
            writes = [each for table, highest in pins.highest().items() for each in reservation(table, highest)]
            locks, holder = self._locks(), None
            if locks or blocked or self._claim:
                holder = self._holder(session, locks or [], blocked)
                writes.append((PUBLISH, (self._id, holder.encoded())))
                try:
                    self._claim = self._claim or RowClaim(self._node, self._id)
                except RuntimeError as error:
                    log_shortage("a row lock", error)
                    return False
            # A transaction that takes locks forgets its reads next, so even an empty COMMIT must confirm their base.
            if (writes or locks is not None) and not self._commit_instead(session, writes):
                return False
        finally:
            session.rollback()
        self._published = holder
        self._pin(pins)
        return True

    def _pin(self, pins: Pins) -> None:
        """Rewrite the script, now that the ids are reserved and the locks are published."""
        pins.rewrite()

    def _holder(self, session: WriteSession, locks: list[RowLock], blocked: RowLocked | None) -> Holder:
        return Holder(
            merged(locks + (blocked.granted if blocked else [])),
            blocked.wanted if blocked else None,
            session.base.version,
            self._node.config.address,
            os.getpid(),
            *self._thread,
            time.time() - (monotonic() - self._began),
            shortened(self._latest),
        )

    def _commit_instead(self, session: WriteSession, writes: Sequence[tuple[str, Parameters]]) -> bool:
        """Undo the transaction on scratch, and commit ``writes`` on the same base. Return whether that is certain."""
        statements = [Statement(*each, *self._moment()) for each in writes]
        claim = None if self._claim is None else RowClaimChange(self._id, keep=True)
        base, deadline = session.base, monotonic() + self._timeout
        while True:
            try:
                session.resume()
                if session.base != base:
                    return False  # Another transaction may have used the same ids or rows.
                results = [result for result in session.repeat(statements) if isinstance(result, Result)]
                if len(results) < len(statements):
                    return False
                expected = [
                    statement._replace(expect=result_digest(0, result))
                    for statement, result in zip(statements, results, strict=True)
                ]
                session.commit(expected, timeout=self._timeout, row_claim=claim)
            except Moved:
                if monotonic() >= deadline:
                    return False
            except (StatementError, CommitOutcomeUnknown):  # the application's own COMMIT was not sent
                return False
            else:
                return True
