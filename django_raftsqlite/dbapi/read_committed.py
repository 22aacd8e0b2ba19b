"""The transactions that lock their rows: a serializable one, and that of the isolation level READ COMMITTED."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from types import MappingProxyType
from typing import Any

import apsw

from ..exceptions import TransactionConflict
from ..node.api import Author, RowLocked, Urgency, WriteSession
from ..sqlite.entry import Parameters, Pinned, Result, RowLock, Statement, result_digest
from ..sqlite.errors import StatementError
from ..sqlite.replay.row_locks import CHANGED, IS_PUBLISHED, LOCKED, WHOLE, Held, merged
from ..sqlite.sql.selects import is_unaffected
from ..sqlite.tables import read_base
from ..sqlite.text import QUERIES, folded, traits
from .cooperative import CooperativeTransaction
from .pinning import Pins
from .script import Script, Step
from .transaction import savepoint_statement

_PUBLISHED = result_digest(0, Result(rows=[(1,)]))
_SOURCE = re.compile(r'(?:from|join)\s+"?(\w+)')


class LockingTransaction(CooperativeTransaction):
    """A serializable transaction whose rows other writers wait for.

    While the transaction has the turn, it excludes all writers. When it steps aside, it publishes its row locks.
    Safety does not rest on the locks: a rebase checks that they are still published, and that each write changes the
    same rows in the same way.

    A transaction that keeps its turn from the start, as a migration does, takes no locks.
    """

    takes_locks = True
    _waited = False

    def keep_turn(self) -> None:
        self.takes_locks = self.takes_locks and self.session is not None
        super().keep_turn()

    def _author(self) -> Author:
        return super()._author()._replace(takes_locks=self.takes_locks)

    def execute(self, sql: str, parameters: Parameters, **options: Any) -> Result:
        self._waited = False
        try:
            return super().execute(sql, parameters, **options)
        finally:
            if self._waited:
                self._release_unneeded()

    def rollback_to(self, name: str) -> None:
        super().rollback_to(name)
        self._release_unneeded()

    def _wait_for_row(self, session: WriteSession, blocked: RowLocked) -> None:
        self._waited = True
        super()._wait_for_row(session, blocked)

    def _release_unneeded(self) -> None:
        """Publish the locks anew if others may be waiting for one that the transaction no longer needs."""
        holder, locks = self._published, self._locks()
        if holder is None or locks is None:
            return
        published = [(table, key) for table, keys in holder.held.items() for key in keys]
        if holder.wanted is not None and holder.wanted.mode == LOCKED:
            published.append(holder.wanted[:2])
        needed = merged(locks)
        if any(key not in needed.get(table, ()) for table, key in published):
            self.step_aside(Urgency.IF_SAFE)

    def _record_write(self, step: Step, outcome: Result | StatementError) -> None:
        if isinstance(outcome, StatementError) and self.takes_locks:
            self._script.add(step)  # scratch has undone the whole statement, even with OR FAIL
            return
        if isinstance(outcome, Result) and outcome.footprint is not None:
            step.locks, step.digest, _ = outcome.footprint
        super()._record_write(step, outcome)
        if step.locks:
            self._script.note_locks()

    def _record_read(self, statement: Statement, outcome: Result | StatementError) -> None:
        super()._record_read(statement, outcome)
        if isinstance(outcome, Result) and outcome.footprint is not None:
            locks, _, checks = outcome.footprint
            if locks and not (self._published and self._published.is_admitted):
                self._script.note_locks()
            self._net.append(Step(statement, sent=False, locks=locks, pinned=checks))

    def _locks(self) -> list[RowLock] | None:
        return [lock for step in self._net for lock in step.locks] if self.takes_locks else None

    def _pins(self) -> Pins:
        return self.new_rows.pins(locked=self.takes_locks)

    def _pin(self, pins: Pins) -> None:
        super()._pin(pins)
        if self._locks():
            self._script.add(self._publication_check())

    def _publication_check(self) -> Step:
        return Step(Statement(IS_PUBLISHED, (self._id,), *self._moment(), _PUBLISHED))

    def _must_compare_reads(self) -> bool:
        """Return whether a rebase onto another state must compare the results of the reads."""
        return True

    def _check_script(self, session: WriteSession) -> None:
        if not self.takes_locks:
            super()._check_script(session)
            return
        try:
            self._script.check(session, reads=session.base != self._script_base and self._must_compare_reads())
        except RowLocked as blocked:
            raise _conflict(f"one of its rows is now locked by {blocked.by}") from None
        except TransactionConflict as conflict:
            if self._script.failed == IS_PUBLISHED:
                raise _conflict("its row locks expired while its process was stalled or cut off") from conflict
            raise


class ReadCommittedTransaction(LockingTransaction):
    """A concurrent transaction that locks its rows, and whose statements each see the newest state.

    When the transaction steps aside, it replaces the script: plain reads are dropped, locking reads become checks of
    their rows, and writes name their rows and values.

    If a turn is lost instead, its reads are compared only if they may have relied on something that was lost with it:
    a lock that was not published, or another transaction's COMMIT that was still under way.

    A plain SELECT of tables that the transaction has not changed needs no turn, once the locks are published.
    """

    _reads_are_exposed = False  # whether the loss of this turn would take away what a read may have relied on
    _checked_locks: Held = MappingProxyType({})  # the locks whose loss the script would notice
    _changed: frozenset[str] | None = frozenset()  # the tables written in any turn, or None if they are unknown
    _pinned_session: WriteSession | None = None  # the session whose turn ended with the locks published

    def may_move(self, sql: str) -> bool:
        """Return whether a SELECT could probably leave scratch, judging quickly by its text."""
        if self._changed is None or not self._steps_aside_soon or not self._can_return():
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
        return not self._checked_locks or bool(reader.execute(IS_PUBLISHED, (self._id,)).get)

    def _record_write(self, step: Step, outcome: Result | StatementError) -> None:
        if isinstance(outcome, Result) and outcome.footprint is not None:
            step.pinned = outcome.footprint.pinned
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
            modes = self._checked_locks.get(table, {})
            if mode & ~(modes.get(key, 0) | modes.get(WHOLE, 0) | CHANGED):
                self._reads_are_exposed = True

    def _must_compare_reads(self) -> bool:
        return self._reads_are_exposed

    def _pin(self, pins: Pins) -> None:
        pins.rewrite()
        if not self.takes_locks:
            return
        steps, self._net, self._script, self._reads_are_exposed = self._net, [], Script(), False
        self._pinned_session = self.session
        self._checked_locks = merged(lock for step in steps for lock in step.locks)
        if self._checked_locks:
            self._script.add(self._publication_check())
        done = 0
        for place, savepoint in enumerate(self._savepoints):
            self._keep(steps[done : savepoint.mark])
            self._script.read(savepoint_statement(savepoint.name)).end(Result(), None)
            self._savepoints[place], done = savepoint._replace(mark=len(self._net)), savepoint.mark
        self._keep(steps[done:])

    def _keep(self, steps: list[Step]) -> None:
        """Append steps to the new script, in their pinned form if they have one."""
        for step in steps:
            pinned = [step] if step.pinned is None else [_pinned(step, each) for each in step.pinned]
            for each in pinned[1:]:
                each.locks = ()
            for each in pinned:
                self._net.append(each)
                self._script.add(each)


def _pinned(step: Step, pinned: Pinned) -> Step:
    statement = step.statement._replace(sql=pinned.sql, parameters=pinned.parameters or None, expect=pinned.expect)
    return replace(step, statement=statement, pinned=None, ids=[])


def _conflict(why: str) -> TransactionConflict:
    return TransactionConflict(f"the transaction was rolled back: {why}; it can be retried as a whole")
