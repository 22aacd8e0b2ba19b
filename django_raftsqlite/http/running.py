"""Runs the statements of one request: reads here, writes through the group, in the order in which they stand."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext, suppress
from copy import copy
from functools import partial
from itertools import groupby
from typing import Any, NamedTuple

from ..batches import count_dropped
from ..exceptions import CommitOutcomeUnknown
from ..gateway import Connection, Gateway, Result
from ..gateway import Ended as EndedByNode
from ..gateway.batches import Answer, Limit, ended_after, run, run_together
from ..sqlite.text import is_blank, statements, tokens, traits, without_comments
from .answers import OUTAGES, StatementOutcome, Table, Written, logged
from .credentials import Hidden, needs_permission
from .limits import LONGEST_WAIT, SLOWEST, Refused, Room, overdue, time_limit
from .parsing import ClientStatement, Options
from .reading import reader_of
from .scripts import Script
from .sessions import catch_up
from .statements import Checked, Guard, cleaned

_ORPHANS = "PRAGMA foreign_key_check"
_READS = frozenset({"SELECT", "VALUES", "EXPLAIN", "PRAGMA"})


class Ended(Exception):
    """Raised within :meth:`RequestRunner.transact` to end the transaction; nothing of it is kept."""


class Unit(NamedTuple):
    """A text of the client: its statements, their values, and whether they only read."""

    parts: tuple[str, ...]
    values: Any
    reads: bool
    refusal: Refused | None = None

    @property
    def unbounded(self) -> bool:
        """Whether it may run, or return rows, without end. The limits can only be enforced in a transaction."""
        return self.reads or any(map(_is_unbounded, self.parts))


def _is_unbounded(sql: str) -> bool:
    found = traits(sql)
    words = {"SELECT"} if found.insert else {"SELECT", "RETURNING"}
    upper = sql.upper()
    return any(word in upper for word in words) and any(token.text.upper() in words for token in tokens(sql))


def units_of(asked: Sequence[ClientStatement]) -> list[Unit]:
    """Split the client's texts into statements, and leave out empty texts."""
    found = []
    for sql, values in asked:
        parts = _split(cleaned(sql))
        if parts:
            found.append(Unit(parts, values, all(traits(part).verb in _READS for part in parts)))
    return found


def _split(sql: str) -> tuple[str, ...]:
    # A long text in quotes may hold thousands of semicolons.
    ended = False
    for token in tokens(sql) if ";" in sql else ():
        if ended and token.text != ";":
            return tuple(statements(sql))
        ended = ended or token.text == ";"
    return () if is_blank(sql) else (sql,)


class Numbers:
    """SQLite's `last_insert_rowid()` and `changes()`, as rqlite answers them: those of the last write before, too."""

    def __init__(self) -> None:
        self._last = Written(0, 0)

    def after(self, sql: str, result: Result) -> Written:
        """The numbers after a statement."""
        rowid, changes = self._last
        if traits(sql).dml:
            changes = max(result.rowcount, 0)
        written = self._last = Written(rowid if result.lastrowid is None else result.lastrowid, changes)
        return written  # _last may be another thread's by now


def _why_dropped(answers: Sequence[Answer]) -> Exception | None:
    return next((answer for answer in answers if isinstance(answer, (*OUTAGES, Refused))), None)


@contextmanager
def _limited(connection: Connection, seconds: float) -> Iterator[None]:
    """Give the open transaction so much time. Raises Refused."""
    with ended_after(connection, seconds, "the time limit of the HTTP API") as late, suppress(EndedByNode):
        yield
        if not late.is_set():
            return
    raise overdue(seconds) if late.is_set() else Refused("not written: an operator ended the transaction")


class RequestRunner:
    """Runs the statements of one request, which has ``size`` bytes.

    ``numbers`` are those of all requests of this process. The client must not learn the ``hidden`` columns.
    """

    def __init__(
        self, node: Gateway, guard: Guard, numbers: Numbers, options: Options, size: int, *, hidden: Hidden
    ) -> None:
        self._hidden = hidden
        self._node = node
        self._guard = guard
        self._numbers = numbers
        self._options = options
        self._room = Room()
        self._fresh = False
        self._timeout = min(options.timeout or node.config.timeout + size / SLOWEST, LONGEST_WAIT)

    def units(self, asked: Sequence[ClientStatement]) -> list[Unit]:
        """Return the units to run, whose `RETURNING` clauses reveal no hidden column."""
        return [self._masked(unit) if self._hidden and not unit.reads else unit for unit in units_of(asked)]

    def _masked(self, unit: Unit) -> Unit:
        try:
            return unit._replace(parts=tuple(self._guard.mask(part, self._hidden) for part in unit.parts))
        except Refused as refusal:
            return unit._replace(refusal=refusal)

    def read(self, units: Sequence[Unit]) -> list[StatementOutcome]:
        """Run them on this node's file, all in one state. Raises StaleRead and Unavailable."""
        if not self._fresh:  # after a write, this node has all that came before it
            catch_up(self._node, self._options, self._timeout)
            self._fresh = True
        told = []
        with reader_of(
            self._node, self._room, self._options.longest, self._hidden, qualify=self._options.qualify
        ) as reader:
            for unit in units:
                began = time.monotonic()
                found: Table | Exception
                try:
                    found = reader.run(unit.parts, unit.values)
                except Exception as error:
                    found = error
                told.append(StatementOutcome(found, time.monotonic() - began, reads=True))
        return told

    def run(self, units: Sequence[Unit], *, tables: bool) -> list[StatementOutcome]:
        """Run reads and writes. ``tables``: reads return their rows, otherwise only what a write does.

        Raises StaleRead, and what an outage of the group raises when nothing was written.
        """
        if all(unit.reads for unit in units):
            told = self.read(units)
        elif self._options.atomic:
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
    ) -> list[StatementOutcome]:
        """Run all in one transaction, in which reads see what was written; at an error, nothing of it is kept.

        ``before`` and ``after`` are parts of the transaction. It is run again where another one came first.
        """
        refused = self._refusal(units)
        if refused is not None:
            return [StatementOutcome(refused, 0.0, reads=False)]
        told: list[StatementOutcome] = []
        connection = self._node.connect(self._timeout)
        seconds, room = time_limit(self._options.longest), self._room

        def work() -> None:
            told.clear()
            self._room = copy(room)
            before(connection)
            with _limited(connection, seconds) if any(unit.unbounded for unit in units) else nullcontext():
                for unit in units:
                    began = time.monotonic()
                    found = self._found(unit, self._run_in(connection, unit))
                    told.append(StatementOutcome(found, time.monotonic() - began, unit.reads))
            after(connection, told)

        try:
            if not foreign_keys:
                connection.execute("PRAGMA foreign_keys = OFF")
            run_together(connection, work, time.monotonic() + self._timeout)
            self._fresh = True
        except (*OUTAGES, Ended):
            raise
        except Exception as error:
            self._room = room
            # An open foreign key is found by COMMIT, when all have answered.
            return [*told[: len(units) - 1], StatementOutcome(error, 0.0, reads=False)]
        finally:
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

        return self.transact(self.units(script.statements), before, after, foreign_keys=script.foreign_keys)

    def queue(self, units: Sequence[Unit]) -> None:
        """Hand writes over, and wait for them only if the client does. Errors of theirs are not told.

        Raises TimeoutError, Refused, and Unavailable where too much waits already.
        """
        if not units:
            if self._options.wait and not self._node.batches.flush(self._timeout):
                raise TimeoutError
            return
        refused = self._refusal(units)
        if refused is not None:
            raise refused
        asked = [(part, unit.values) for unit in units for part in unit.parts]
        unbounded = frozenset(sql for sql, _ in asked if _is_unbounded(sql))
        limit = Limit(unbounded, partial(_limited, seconds=time_limit(self._options.longest))) if unbounded else None
        answers = self._node.batches.send(
            asked, atomic=self._options.atomic, timeout=self._timeout, patient=False, limit=limit
        )
        if not self._options.wait:
            answers.add_done_callback(self._count_if_dropped)
        elif why := _why_dropped(answers.result(self._timeout)):
            raise Refused(logged("not all statements were written: check before you send them again", why))

    # ---- the parts of it

    def _count_if_dropped(self, answers: Future[list[Answer]]) -> None:
        error = answers.exception() or _why_dropped(answers.result())
        if isinstance(error, Exception):
            count_dropped(self._node, error)

    def _checked(self, units: Sequence[Unit], *, together: bool) -> Iterator[Refused | None]:
        """Yield why each unit may not run, or None. Unless they run ``together``, reads have an authorizer."""
        texts = [part for unit in units for part in unit.parts]
        checked = self._guard.check(texts, self._hidden)
        if not all(each.known for each in checked):
            # Another node may have made the table just now. Without a leader, the write itself will say so.
            with suppress(*OUTAGES):
                self._node.read_barrier(timeout=self._timeout)
                checked = self._guard.check(texts, self._hidden)
        answers: Iterator[Checked] = iter(checked)
        for unit in units:
            each = [next(answers) for _ in unit.parts]
            found = [unit.refusal, *(one.refusal for one in each)]
            if together or not unit.reads:
                found += [
                    needs_permission(f"using {one.wanted} in a write or its transaction")
                    for one in each
                    if one.wanted
                ]
            if len(unit.parts) > 1 and unit.values:
                found.insert(0, Refused("a string with several statements cannot have parameters"))
            yield next(filter(None, found), None)

    def _refusal(self, units: Sequence[Unit]) -> Refused | None:
        return next(filter(None, self._checked(units, together=True)), None)

    def _run_together(self, units: Sequence[Unit]) -> list[StatementOutcome]:
        if any(unit.unbounded for unit in units):
            return self.transact(units)
        refused = self._refusal(units)
        if refused is not None:
            return [StatementOutcome(refused, 0.0, reads=False)]
        return self._send(units, atomic=True)

    def _run_each(self, units: Sequence[Unit]) -> list[StatementOutcome]:
        """Reads run between the writes before and after them."""
        told: list[StatementOutcome] = []
        pairs = zip(units, list(self._checked(units, together=False)), strict=True)

        def way(pair: tuple[Unit, Refused | None]) -> tuple[bool, bool, int]:
            unit, refusal = pair
            # Rows share one log entry only as long as nothing else, such as CREATE TABLE, is in their batch.
            shares = unit.reads or (len(unit.parts) == 1 and traits(unit.parts[0]).dml and not unit.unbounded)
            return refusal is not None, unit.reads, 0 if shares else id(unit)

        for (refused, reads, _), group in groupby(pairs, way):
            some = list(group)
            try:
                if refused:
                    told += [
                        StatementOutcome(refusal, 0.0, unit.reads) for unit, refusal in some if refusal is not None
                    ]
                elif reads:
                    told += self.read([unit for unit, _ in some])
                elif some[0][0].unbounded:
                    told += self.transact([some[0][0]])
                else:
                    told += self._send([unit for unit, _ in some], atomic=len(some[0][0].parts) > 1)
            except OUTAGES as error:
                if not self._fresh and not isinstance(error, CommitOutcomeUnknown):
                    raise
                # What was written before stays, so the client has to hear of both.
                told += [StatementOutcome(error, 0.0, reads)] * len(some)
                untried = Refused("not written: an earlier statement could not reach the group")
                told += [StatementOutcome(untried, 0.0, unit.reads) for unit in units[len(told) :]]
                break
        return told

    def _send(self, units: Sequence[Unit], *, atomic: bool) -> list[StatementOutcome]:
        """Write. Those of one text belong together, and so do all if it is ``atomic``."""
        began = time.monotonic()
        asked = [(part, unit.values) for unit in units for part in unit.parts]
        answers = iter(self._node.batches.execute(asked, atomic=atomic, timeout=self._timeout))
        self._fresh = True
        seconds = (time.monotonic() - began) / len(units)
        told = []
        for unit in units:
            found = [answer for _, answer in zip(unit.parts, answers, strict=False)]
            if found:
                told.append(StatementOutcome(self._found(unit, found), seconds, reads=False))
            if len(found) < len(unit.parts) or (isinstance(found[-1], Exception) and atomic):
                break
        return told

    def _found(self, unit: Unit, answers: Sequence[Result | Exception]) -> Table | Written | Exception:
        """What the statements of one text gave: the last one's result, or the error."""
        found: Table | Written | Exception = Written(0, 0)
        for sql, answer in zip(unit.parts, answers, strict=False):
            if isinstance(answer, Exception):
                return answer
            if answer.columns is not None:
                names, types = zip(*answer.columns, strict=True)
                found = Table(names, [(kind or "").lower() for kind in types], answer.rows)
            if not unit.reads:
                written = self._numbers.after(sql, answer)
                found = written if answer.columns is None else found
        return found

    def _run_in(self, connection: Connection, unit: Unit) -> list[Result | Exception]:
        results: list[Result | Exception] = []
        for sql in unit.parts:
            if traits(sql).verb in {"SELECT", "VALUES"}:
                self._measure(connection, sql, unit.values)
            result = run(connection, (sql, unit.values))
            for row in result.rows:
                self._room.take(row)
            results.append(result)
        return results

    def _measure(self, connection: Connection, sql: str, values: Any) -> None:
        """Refuse a SELECT whose answer is too large: in a transaction, it is all in memory before a row is seen."""
        select = without_comments(sql).strip().rstrip("; \t\r\n")
        columns = run(connection, (f"SELECT * FROM ({select}) LIMIT 0", values)).columns or ()
        names = [f"c{number}" for number in range(len(columns))]
        probe = (
            f'WITH "its answer"({", ".join(names)}) AS ({select})'
            f" SELECT count(*), {', '.join(f'total(length({name}))' for name in names)}"
            f' FROM (SELECT * FROM "its answer" LIMIT {self._room.rows + 1})'
        )
        found: Any = run(connection, (probe, values)).rows[0]
        self._room.need(found[0], sum(found[1:]))

    def _untabled(self, unit: Unit, told: StatementOutcome) -> StatementOutcome:
        """A SELECT that was sent as a write tells no rows."""
        if unit.reads and isinstance(told.found, Table):
            return told._replace(found=self._numbers.after("SELECT", Result()), reads=False)
        return told
