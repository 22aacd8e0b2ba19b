"""The settled parts of a transaction: what remains of its writes and locking reads when it steps aside.

A part begins and ends where a ROLLBACK TO could cut, so it is kept or dropped as a whole. A small part is made anew
at each pause, together with the steps after it. Once there are enough steps, the parts are *frozen*: they forget
their steps, and no later pause looks at their rows again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain, groupby
from typing import cast

import apsw

from ...exceptions import InternalError, TransactionConflict
from ...sqlite.entry import Footprint, Result, Row, RowNames, Statement, pack, statement_to_builtins, unpack
from ...sqlite.errors import StatementError
from ...sqlite.trial.settled import HASH_ROWS, MISWRITTEN, WRITE_ROWS, WRITTEN, joint_hash, statements_of
from ..script import Step
from .frozen_locks import FrozenLocks, PartSegments
from .merging import merged, pinned_statement

FREEZE_AT = 500
"""The number of row locks, or of steps without any, at which the parts of a transaction are frozen."""

_FORGOTTEN = Footprint(quick=True)


@dataclass(slots=True, eq=False)
class MergedWrites(Step):
    """Neighbouring writes that a return repeats with one command.

    The first return also compares the rows with those that the original writes left. A COMMIT follows a return.
    """

    @property
    def _parameters(self) -> Sequence[bytes]:
        return cast("Sequence[bytes]", self.statement.parameters)

    def to_commit(self) -> Iterable[Statement]:
        return statements_of(self._parameters[0])

    def same(self, outcome: Result | StatementError) -> bool:
        """Return whether the writes ran as expected. Raise InternalError if they differ from their originals."""
        statements, referring, original = self._parameters
        if isinstance(outcome, Result) and outcome.rowcount == MISWRITTEN:
            tables = ", ".join(table for table, *_ in unpack(unpack(original)[0]))
            raise InternalError(
                f"the transaction was rolled back: its writes to {tables} left other rows when they were repeated."
                " This is a bug in django-raftsqlite: please report it, with the tables' definitions and the"
                " statements. Until then, call connection.connection.keep_turn() before the transaction's first query"
            )
        if original and isinstance(outcome, StatementError) and outcome.code == apsw.SQLITE_CONSTRAINT_UNIQUE:
            raise TransactionConflict(  # either the order of its rows is wrong, or another writer has passed a lock
                f"the transaction was rolled back: its writes failed when they were repeated ({outcome}); it can be"
                " retried as a whole. If this recurs, it is a bug in django-raftsqlite: please report it"
            )
        if same := Step.same(self, outcome):
            self.statement = self.statement._replace(parameters=(statements, referring, None))
        return same


@dataclass(slots=True, eq=False)
class SettledPart(Step):
    """Some settled steps. The part's own statement hashes the rows that they found, if it has a parameter.

    A return runs all parts' statements, and then their ``writes``. ``sources`` are the steps as they first ran. A
    frozen part has ``segments`` instead of locks in its footprint.
    """

    writes: list[Step] = field(default_factory=list)
    sources: list[Step] = field(default_factory=list)
    segments: PartSegments | None = None

    def to_commit(self) -> Iterable[Statement]:
        return chain.from_iterable(write.to_commit() for write in self.writes)

    def forget_sources(self) -> None:
        """Free the memory of a frozen part's steps, now that it is published."""
        if self.segments is not None:
            for step in self.sources:
                step.footprint = _FORGOTTEN if step.footprint.quick else step.footprint
            self.sources = []


def frozen(steps: Iterable[Step]) -> list[PartSegments]:
    """Return the segments of each frozen part among some steps."""
    return [step.segments for step in steps if isinstance(step, SettledPart) and step.segments is not None]


def unfrozen(steps: Iterable[Step]) -> Iterator[Step]:
    """Yield the steps that the next pause settles, as they first ran."""
    for step in steps:
        yield from step.sources if isinstance(step, SettledPart) else (step,)


def settle(levels: Sequence[Sequence[Step]], locks: FrozenLocks | None) -> list[list[Step]]:
    """Replace the steps of each level of savepoints by parts. Without an index of ``locks``, none is frozen."""
    size = sum(len(step.footprint.locks) or 1 for level in levels for step in unfrozen(level))
    freezing = locks if size >= FREEZE_AT else None
    return [[*_settle_level(level, freezing)] for level in levels]


def _settle_level(steps: Sequence[Step], freezing: FrozenLocks | None) -> Iterator[Step]:
    for stay, group in groupby(steps, _stays):
        neighbours = list(group)
        yield from neighbours if stay else [_part([*unfrozen(neighbours)], freezing)]


def _stays(step: Step) -> bool:
    """Return whether a step joins no new part: a frozen part, or a pragma that outlives a ROLLBACK TO."""
    return not step.undone or (isinstance(step, SettledPart) and step.segments is not None)


def _part(steps: list[Step], freezing: FrozenLocks | None) -> SettledPart:
    footprints = [step.footprint for step in steps]
    locks = [lock for each in footprints for lock in each.locks]
    existing = _joined(names for each in footprints for names in each.existing)
    doubt = next((each.doubt for each in footprints if each.doubt and not each.abridged), "")
    writes = [*_writes(steps)]
    return SettledPart(
        Statement(HASH_ROWS, (pack(existing),) if existing else None, 0, 0),
        sent=bool(writes),
        footprint=Footprint(() if freezing else locks, doubt=doubt),
        writes=writes,
        sources=steps,
        segments=freezing.freeze(locks) if freezing else None,
    )


def _writes(steps: list[Step]) -> Iterator[Step]:
    """Yield the steps that repeat the changes of ``steps``. One that is not quick is compared by its footprint."""
    for quick, group in groupby(steps, lambda step: step.footprint.quick):
        neighbours = list(group)
        if not quick:
            yield from map(_pinned_if_possible, neighbours)
        elif writes := [(step.statement, step.footprint.pinned) for step in neighbours if step.footprint.pinned]:
            original = _original([step.footprint for step in neighbours])
            statements = pack([*map(statement_to_builtins, merged(writes))])
            referring = pack(_joined(names for step in neighbours for names in step.footprint.referring))
            yield MergedWrites(Statement(WRITE_ROWS, (statements, referring, original), 0, 0, WRITTEN))


def _original(footprints: list[Footprint]) -> bytes:
    """Return what some quick writes did when they first ran, as :data:`WRITE_ROWS` takes it."""
    tables: dict[str, dict[Row, bytes]] = {}
    count = 0
    for each in footprints:
        for table, key, hashed in each.written:
            tables.setdefault(table, {})[tuple(key)] = hashed
        count += len(each.written) or (len(each.pinned.values) // each.pinned.width if each.pinned else 0)  # notices
    names = [RowNames(table, list(rows)) for table, rows in tables.items()]
    return pack((pack(names), joint_hash(each for rows in tables.values() for each in rows.values()), count))


def _pinned_if_possible(step: Step) -> Step:
    if (pinned := step.footprint.pinned) is None:
        return step
    return replace(step, statement=pinned_statement(step.statement, pinned, pinned.values), ids=[])


def _joined(lists: Iterable[RowNames]) -> list[RowNames]:
    """Return one list for each table and foreign key, with each row once."""
    keys: dict[tuple[str, Sequence[str]], dict[Row, None]] = {}
    for names in lists:
        keys.setdefault((names.table, tuple(names.columns)), {}).update(dict.fromkeys(map(tuple, names.keys)))
    return [RowNames(table, list(rows), columns) for (table, columns), rows in keys.items()]
