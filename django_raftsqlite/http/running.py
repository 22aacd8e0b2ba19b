"""Runs a request's statements in order: reads on this node, and writes through the cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext, suppress
from copy import copy
from functools import partial
from itertools import groupby

from ..backend.cached_tables import CachedTables
from ..backend.gateway import Connection, Counts, Ended, Gateway, Result, may_count
from ..backend.gateway.batches import Answer, Limit, count_dropped, ended_after, run, run_together
from ..backend.web.http_tables import AllowedTables
from ..core.common.clock import monotonic
from ..core.common.interruptions import InternalTimeoutError, is_done, raise_if_interruption
from ..core.exceptions import CommitOutcomeUnknown, WriteAborted
from ..core.sqlite.text import DEFINING, traits
from .answers import MISTAKES, OUTAGES, StatementOutcome, Table, Written, encode_rows, logged, types_of
from .limits import MAX_WAIT_SECONDS, SLOWEST, OverLimit, Refused, Room, overdue, time_limit
from .parsing import BadRequest, Options, Unit, is_unbounded, units_of
from .reading import read
from .rehearsal import Planned, rehearse
from .repeated import AnsweredBefore
from .scripts import Script
from .sessions import catch_up
from .statements import Checked

_ORPHANS = "PRAGMA foreign_key_check"
_RECHECKS = 3
"""How often the rest of a request is checked anew after a failed schema change. Each time costs a rehearsal."""


class Numbers:
    """SQLite's `last_insert_rowid()` and `changes()`. As in rqlite, they carry over from the previous write."""

    def __init__(self) -> None:
        self._last = Written(0, 0)

    def after(self, sql: str, result: Result) -> Written:
        """Update the numbers with a statement's result, and return them."""
        rowid, changes = self._last
        if traits(sql).dml:
            changes = max(result.rowcount, 0)
        written = self._last = Written(rowid if result.lastrowid is None else result.lastrowid, changes)
        return written  # _last may be another thread's by now


def _why_dropped(answers: Sequence[Answer]) -> Exception | None:
    return next((answer for answer in answers if isinstance(answer, (*OUTAGES, Refused))), None)


def _failed_to_define(units: Sequence[Unit], told: Sequence[StatementOutcome]) -> bool:
    """Return whether a unit with a schema change has failed. The later ones were checked as if it had succeeded."""
    failed = (unit for unit, outcome in zip(units, told, strict=False) if isinstance(outcome.found, Exception))
    return any(traits(part).verb in DEFINING for unit in failed for part in unit.parts)


@contextmanager
def _limited(connection: Connection, seconds: float) -> Iterator[None]:
    """Limit the open transaction to ``seconds``. Raises Refused."""
    with ended_after(connection, seconds, "the time limit of the HTTP API") as late, suppress(Ended):
        yield
        if not late.is_set():
            return
    raise overdue(seconds) if late.is_set() else Refused("not written: an operator ended the transaction")


class RequestRunner:
    """Runs the statements of one request, which has ``size`` bytes.

    ``numbers`` is shared by all requests of this process. The client may use only the ``allowed`` tables, and may not
    change the ``cached`` ones.
    """

    def __init__(
        self,
        node: Gateway,
        numbers: Numbers,
        options: Options,
        size: int,
        *,
        allowed: AllowedTables,
        cached: CachedTables,
    ) -> None:
        self._allowed = allowed
        self._cached = cached
        self._node = node
        self._numbers = numbers
        self._options = options
        self._room = Room()
        self._returned = Room(of_writes=True)
        self._fresh = False
        self._counts = Counts(0, 0, 0)
        self._timeout = min(options.timeout or node.config.timeout + size / SLOWEST, MAX_WAIT_SECONDS)

    def read(self, units: Sequence[Unit]) -> list[StatementOutcome]:
        """Run reads on one snapshot of this node's file. Raises StaleRead and Unavailable."""
        if not self._fresh:  # after a write, this node has all that came before it
            catch_up(self._node, self._options, self._timeout)
            self._fresh = True
        told, self._room = read(self._node, units, self._options, self._allowed, self._room, counts=self._counts)
        return told

    def run(self, units: Sequence[Unit], *, tables: bool) -> list[StatementOutcome]:
        """Run reads and writes. Without ``tables``, a read returns no rows, and is reported like a write.

        Raises StaleRead, and the error of an outage if nothing was written.
        """
        if all(unit.reads for unit in units):
            told = self.read(units)
        elif self._options.transaction:
            told = self._run_together(units)
        else:
            told = self._run_each(units)
        return told if tables else [self._untabled(unit, each) for unit, each in zip(units, told, strict=False)]

    def transact(
        self,
        units: Sequence[Unit],
        before: Callable[[Connection], None] = lambda _: None,
        after: Callable[[Connection, list[StatementOutcome]], None] = lambda *_: None,
        *,
        foreign_keys: bool = True,
        rehearsed: bool = False,
    ) -> list[StatementOutcome]:
        """Run all units in one transaction, which an error rolls back. Reads see the earlier writes.

        ``before`` and ``after`` run inside the transaction, which is retried after a conflict. Units that were
        ``rehearsed`` are only checked.
        """
        refusals = list(self._checked(units, together=True, rehearsed=rehearsed, foreign_keys=foreign_keys))
        # An exceeded limit is raised only after ``before``. A repeated request then gets its stored answer, even if
        # its statements would exceed a limit by now.
        refused = next((each for each in refusals if each and not isinstance(each, OverLimit)), None)
        if refused is not None:
            return [StatementOutcome(refused, 0.0, reads=False)]
        told: list[StatementOutcome] = []
        connection = self._node.connect(self._timeout)
        seconds = time_limit(self._options.longest)
        room = self._returned

        def work() -> None:
            told.clear()
            self._returned = copy(room)
            connection._counting.continue_from(self._counts)
            before(connection)
            with _limited(connection, seconds) if any(unit.unbounded for unit in units) else nullcontext():
                for unit, refusal in zip(units, refusals, strict=True):
                    if refusal is not None:
                        raise refusal
                    began = monotonic()
                    found = self._found(unit, self._run_in(connection, unit))
                    told.append(StatementOutcome(found, monotonic() - began, unit.reads))
            after(connection, told)

        try:
            if not foreign_keys:
                connection.execute("PRAGMA foreign_keys = OFF")
            run_together(connection, work, monotonic() + self._timeout)
            self._fresh = True
        except (*OUTAGES, AnsweredBefore, BadRequest):
            raise
        except Exception as error:
            raise_if_interruption(error)
            self._returned = room
            # COMMIT finds a violated foreign key only after all statements have succeeded.
            return [*told[: len(units) - 1], StatementOutcome(error, 0.0, reads=False)]
        finally:
            self._counts = connection._counting.counts()
            connection.close()
        return told

    def load(self, script: Script) -> list[StatementOutcome]:
        """Run a script as one transaction, which is not kept if it leaves new rows without their parents."""

        def before(connection: Connection) -> None:
            if script.deferred:
                connection.execute("PRAGMA defer_foreign_keys = ON")

        def after(connection: Connection, _told: list[StatementOutcome]) -> None:
            orphans = set() if script.foreign_keys else set(connection.execute(_ORPHANS).fetchall())
            if orphans and (orphans := orphans - set(self._node.rows(_ORPHANS))):
                table, _, parent, _ = min(orphans, key=str)
                raise Refused(f"FOREIGN KEY constraint failed: a row of {table} refers to a missing row of {parent}")

        return self.transact(units_of(script.statements), before, after, foreign_keys=script.foreign_keys)

    def queue(self, units: Sequence[Unit]) -> None:
        """Queue writes, and wait for them only if the client asks to. Their SQL errors are not reported.

        Raises InternalTimeoutError, Refused, and Unavailable if the queue is full.
        """
        if not units:
            if self._options.wait and not self._node.batches.flush(self._timeout):
                raise InternalTimeoutError
            return
        refusals = list(self._checked(units, together=True))
        for refusal in refusals:
            if refusal and not isinstance(refusal, OverLimit):
                raise refusal
        over = next(filter(None, refusals), None)
        kept = [unit for unit, refusal in zip(units, refusals, strict=True) if refusal is None]
        if kept and not (over and self._options.transaction):
            self._hand_over(kept)
        if over:
            count_dropped(self._node, over)
            raise Refused(f"not all statements were written: {over}")

    # ---- helpers

    def _hand_over(self, units: Sequence[Unit]) -> None:
        asked = [(part, unit.values) for unit in units for part in unit.parts]
        unbounded = frozenset(sql for sql, _ in asked if is_unbounded(sql))
        limit = Limit(unbounded, partial(_limited, seconds=time_limit(self._options.longest))) if unbounded else None
        groups = [len(unit.parts) for unit in units]
        answers = self._node.batches.send(
            asked, atomic=self._options.transaction, groups=groups, timeout=self._timeout, patient=False, limit=limit
        )
        if not self._options.wait:
            answers.add_done_callback(self._count_if_dropped)
        elif not is_done(answers, self._timeout):
            raise InternalTimeoutError
        elif why := _why_dropped(answers.result()):
            advice = "send them again only if unique keys prevent duplicates"
            raise Refused(logged(f"not all statements were written, and some may still be: {advice}", why))

    def _count_if_dropped(self, answers: Future[list[Answer]]) -> None:
        error = answers.exception() or _why_dropped(answers.result())
        if isinstance(error, Exception):
            count_dropped(self._node, error)

    def _checked(
        self, units: Sequence[Unit], *, together: bool, rehearsed: bool = False, foreign_keys: bool = True
    ) -> Iterator[Refused | None]:
        """Yield for each unit why it may not run, or None.

        Reads are rehearsed only if they run ``together`` with the writes. Otherwise their real run is in a worker,
        under the same limits.
        """
        planned = [
            Planned(
                part,
                unit.values,
                time_limit(self._options.longest if unit.unbounded else None),
                not rehearsed and (together or not unit.reads),
            )
            for unit in units
            for part in unit.parts
        ]
        check = partial(rehearse, self._node, planned, self._options, self._allowed, foreign_keys=foreign_keys)
        checked = check()
        if not all(each.known for each in checked):
            # The table may be in the queue, or new on another node. Without a leader, the write itself will say so.
            with suppress(*OUTAGES):
                self._node.batches.flush(self._timeout)
                self._node.read_barrier(timeout=self._timeout)
                checked = check()
        answers: Iterator[Checked] = iter(checked)
        for unit in units:
            each = [next(answers) for _ in unit.parts]
            found = [one.refusal for one in each]
            if len(unit.parts) > 1 and unit.values:
                found.insert(0, Refused("a string with several statements cannot have parameters"))
            if why := self._cached.why_refused(unit.parts, "the HTTP API"):
                found.append(Refused(why))
            yield next(filter(None, found), None)

    def _run_together(self, units: Sequence[Unit]) -> list[StatementOutcome]:
        if any(unit.unbounded for unit in units):
            return self.transact(units)
        refused = next(filter(None, self._checked(units, together=True)), None)
        if refused is not None:
            return [StatementOutcome(refused, 0.0, reads=False)]
        return self._send(units, atomic=True)

    def _run_each(self, units: Sequence[Unit], rechecks: int = _RECHECKS) -> list[StatementOutcome]:
        """Run units in order, without a common transaction."""
        told: list[StatementOutcome] = []
        pairs = zip(units, list(self._checked(units, together=False)), strict=True)
        counts = any(may_count(part) for unit in units for part in unit.parts)

        def way(pair: tuple[Unit, Refused | None]) -> tuple[bool, bool, bool, int]:
            unit, refusal = pair
            # Only `transact` passes `last_insert_rowid()` and `changes()` on from unit to unit.
            counted = counts and any(traits(part).dml or may_count(part) for part in unit.parts)
            transacts = counted or (unit.unbounded and not unit.reads)
            # Rows share one log entry only as long as nothing else, such as CREATE TABLE, is in their batch.
            shares = unit.reads or (len(unit.parts) == 1 and traits(unit.parts[0]).dml)
            alone = transacts or not shares or refusal is not None
            return refusal is not None, transacts, unit.reads, id(unit) if alone else 0

        outdated = False
        for (refused, transacts, reads, _), group in groupby(pairs, way):
            some = list(group)
            done = len(told)
            try:
                if refused and outdated and rechecks:
                    return told + self._run_each(units[done:], rechecks - 1)
                told += self._run_alike(some, transacts=transacts)
            except OUTAGES as error:
                if not self._fresh and not isinstance(error, CommitOutcomeUnknown):
                    raise
                # Earlier writes stay, so the client needs their results and the error.
                told += [StatementOutcome(error, 0.0, reads)] * len(some)
                untried = Refused("not written: an earlier statement could not reach the cluster")
                told += [StatementOutcome(untried, 0.0, unit.reads) for unit in units[len(told) :]]
                break
            if self._allowed.limited:
                outdated |= _failed_to_define(units[done : len(told)], told[done:])
        return told

    def _run_alike(self, some: Sequence[tuple[Unit, Refused | None]], *, transacts: bool) -> list[StatementOutcome]:
        """Run one group of ``_run_each``. A unit that is refused or ``transacts`` is alone in its group."""
        first, refusal = some[0]
        if refusal is not None:
            return [StatementOutcome(refusal, 0.0, first.reads)]
        units = [unit for unit, _ in some]
        if transacts:
            return self.transact(units, rehearsed=not first.reads)
        return self.read(units) if first.reads else self._send(units, atomic=len(first.parts) > 1)

    def _send(self, units: Sequence[Unit], *, atomic: bool) -> list[StatementOutcome]:
        """Send writes to the cluster. The statements of a unit commit together, and with ``atomic`` all units do."""
        began = monotonic()
        asked = [(part, unit.values) for unit in units for part in unit.parts]
        try:
            given = self._node.batches.execute(asked, atomic=atomic, timeout=self._timeout, counts=self._counts)
        except WriteAborted as error:  # nothing of them was kept
            given = [error] * len(asked)
        self._fresh |= not all(isinstance(answer, MISTAKES) for answer in given)
        for (sql, _), answer in zip(asked, given, strict=False):
            if traits(sql).dml:  # a later statement may ask through the schema
                rows, rowid = (0, None) if isinstance(answer, Exception) else (answer.rowcount, answer.lastrowid)
                self._counts = Counts(self._counts.rowid if rowid is None else rowid, rows, self._counts.total + rows)
        answers = iter(given)
        seconds = (monotonic() - began) / len(units)
        told = []
        for unit in units:
            found = [answer for _, answer in zip(unit.parts, answers, strict=False)]
            if found:
                told.append(StatementOutcome(self._found(unit, found), seconds, reads=False))
            if len(found) < len(unit.parts) or (isinstance(found[-1], Exception) and atomic):
                break
        return told

    def _found(self, unit: Unit, answers: Sequence[Result | Exception]) -> Table | Written | Exception:
        """Return a unit's outcome: the result of its last statement, or the error."""
        found: Table | Written | Exception = Written(0, 0)
        for sql, answer in zip(unit.parts, answers, strict=False):
            if isinstance(answer, Exception):
                return answer
            if answer.columns is not None:
                names = [name for name, _ in answer.columns]
                declared = [(kind or "").lower() for _, kind in answer.columns]
                rows = list(encode_rows(names, declared, answer.rows, self._options))
                found = Table(names, types_of(declared, answer.rows), rows)
            if not unit.reads:
                written = self._numbers.after(sql, answer)
                found = written if answer.columns is None else found
        return found

    def _run_in(self, connection: Connection, unit: Unit) -> list[Result | Exception]:
        results: list[Result | Exception] = []
        for sql in unit.parts:
            result = run(connection, (sql, unit.values))
            for row in result.rows:
                self._returned.take(row)  # there may be more by now than in the rehearsal
            results.append(result)
        return results

    def _untabled(self, unit: Unit, told: StatementOutcome) -> StatementOutcome:
        """Drop the rows of a SELECT that was sent as a write."""
        if unit.reads and isinstance(told.found, Table):
            return told._replace(found=self._numbers.after("SELECT", Result()), reads=False)
        return told
