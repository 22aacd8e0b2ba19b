"""BEGIN CONCURRENT: a transaction that lets other writers run while it is idle, and keeps the ids of its new rows."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache, partial
from math import inf

import apsw

from ..common.clock import monotonic
from ..exceptions import Error
from ..node.api import Allowance, Author, LeaseLost, Moved, Node, WriteSession
from ..sqlite.entry import Fence, Result, Row, Statement, result_digest
from ..sqlite.errors import StatementError
from ..sqlite.text import traits
from .pinning import CannotPin, Pin, pin, read_key, reservation
from .reading import Readers
from .script import Step
from .transaction import Transaction

FIRST_PAUSE_SECONDS = 0.003
"""Seconds that a transaction may be idle before it steps aside for the first time."""

MAX_PAUSE_SECONDS = 0.05
"""The longest time that a transaction may be idle before stepping aside.

The allowed idle time doubles after each step aside, up to this limit. The host process allows more time to a
transaction whose script is slow to replay.
"""


class ConcurrentTransaction(Transaction):
    """A transaction that steps aside (releases its turn to write) when idle while other writers wait.

    The next statement rebases the transaction, which must then return the same ids for its new rows. So before
    stepping aside, the transaction reserves those ids by committing only the raised AUTOINCREMENT counters. The
    INSERTs in the script are then rewritten to name the ids explicitly.

    The transaction no longer steps aside once it requests a lock, changes the schema or runs a statement that cannot
    be repeated, or once ``must_stay()`` is true.

    :meth:`step_aside` runs in a thread of the node's watcher. All methods run under the Connection's lock.
    """

    def __init__(
        self,
        node: Node,
        readers: Readers,
        timeout: float,
        *,
        fences: Sequence[Fence],
        must_stay: Callable[[], bool],
    ) -> None:
        allowance = Allowance(wanted=timeout, step_aside=FIRST_PAUSE_SECONDS)
        super().__init__(node, readers, timeout, allowance=allowance, fences=fences)
        self._must_stay = must_stay
        self._unpinned: list[tuple[Step, list[Row]]] = []
        self._given_up_session: WriteSession | None = None

    def _author(self) -> Author:
        self._node.watcher.watch(self._id, self.step_aside)
        return super()._author()._replace(watcher=self._node.watcher.id)

    def _wrote(self, step: Step, result: Result | None) -> None:
        if result is not None and result.rows and self._script.repeatable and traits(step.statement.sql).insert:
            self._unpinned.append((step, list(result.rows)))

    def _saw_the_newest(self) -> bool:
        # After a step aside, the session's base belongs to the reservation of ids, not to the script.
        return (self.session is None or self.session is not self._given_up_session) and super()._saw_the_newest()

    def _leave(self, *, undo: bool) -> None:
        self._node.watcher.forget(self._id)
        super()._leave(undo=undo)

    def step_aside(self) -> None:
        """Release the turn so that other writers can run, unless a statement is running.

        Errors are suppressed here. If one has harmed the transaction, the rebase at the next statement fails.
        """
        lock = self._readers.lock
        if not lock.acquire(blocking=False):
            return
        try:
            session = self.session
            if session is not None and session is not self._given_up_session and not (self.over or self.lost):
                with suppress(Error, LeaseLost, apsw.Error):
                    self._step_aside(session)
        finally:
            lock.release()

    def _step_aside(self, session: WriteSession) -> None:
        pins = self._pins()
        if pins is None:
            self._allow(self._allowance._replace(step_aside=inf))
            return
        self._given_up_session = session
        pause = min(2 * self._allowance.step_aside, MAX_PAUSE_SECONDS)
        self._allowance = self._allowance._replace(step_aside=pause)
        try:
            session.step_aside()
            if not pins or self._reserve(session, list(pins.values())):
                self._rewrite(pins)
        finally:
            session.rollback()

    def _pins(self) -> dict[Step, Pin] | None:
        """Return the script's INSERTs that returned new ids, each mapped to a version that names those ids.

        Return None if the transaction must keep its turn, for example because the ids cannot be reserved.
        """
        if self._allowance.step_aside == inf or self.defines or not self._script.repeatable or self._must_stay():
            return None
        key_of = cache(partial(read_key, self._readers.idle().connection))
        try:
            return {step: pinned for step, rows in self._unpinned if (pinned := pin(step.statement, rows, key_of))}
        except CannotPin:
            return None

    def _reserve(self, session: WriteSession, pins: list[Pin]) -> bool:
        """Reserve the ids of the transaction's new rows, so that other writers cannot use the same ids.

        This undoes the transaction on scratch, and commits only the raised AUTOINCREMENT counters. Return whether the
        counters were certainly committed.
        """
        highest = {each.table: each.highest for each in sorted(pins, key=lambda each: each.highest)}
        statements = [Statement(*each, *self._moment()) for item in highest.items() for each in reservation(*item)]
        base, deadline = session.base, monotonic() + self._timeout
        while monotonic() < deadline:
            try:
                session.resume()
                if session.base != base:
                    return False  # Another transaction may have used the same ids.
                results = session.repeat(statements)
                if not all(isinstance(result, Result) for result in results):
                    return False
                expected = [
                    statement._replace(expect=result_digest(0, result))  # type: ignore[arg-type]
                    for statement, result in zip(statements, results, strict=True)
                ]
                session.commit(expected, timeout=self._timeout)
            except Moved:
                continue
            except StatementError:
                return False
            return True
        return False

    def _rewrite(self, pins: dict[Step, Pin]) -> None:
        """Give each INSERT its explicit ids, both in the script and in the statements that COMMIT sends."""
        originals = {id(step.statement): step for step in pins}
        sent = [(place, originals.get(id(write.statement))) for place, write in enumerate(self._net)] if pins else []
        for step, pinned in pins.items():
            step.statement = step.statement._replace(sql=pinned.sql)
        for place, original in sent:
            if original is not None:
                self._net[place] = self._net[place]._replace(statement=original.statement)
        self._unpinned.clear()
