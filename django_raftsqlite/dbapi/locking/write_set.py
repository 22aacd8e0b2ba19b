"""A read committed transaction's write set: its writes, as SQL that names their rows and values."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from functools import reduce
from itertools import chain, groupby, pairwise
from operator import xor

from ...exceptions import InternalError
from ...sqlite.dry_run.locking import REPLAY
from ...sqlite.dry_run.views import CommittedState
from ...sqlite.entry import (
    AccessSet,
    CheckedRows,
    NewIds,
    Preconditions,
    Result,
    Row,
    RowLock,
    Statement,
    make_statement,
    pack,
    result_digest,
    statement_to_builtins,
    unpack,
)
from ...sqlite.errors import StatementError
from ...sqlite.lock_modes import SHARED
from ...sqlite.replay.write_sets import hash_rows
from ...sqlite.text import shortened
from ..pinning import CannotPin, pin
from .merging import merged, pinned_statement
from .owner import rolled_back

MERGE_AT = 100
"""The number of writes from which neighbours are merged."""
MAX_BYTES = 64 * 1024 * 1024
"""The size of the pinned values from which further writes keep their own SQL."""
TOO_LARGE = "its statements or rows exceed 64 MiB"


@dataclass(slots=True, eq=False)
class Write:
    """A write or a locking read, or several that were merged.

    - ``statement`` repeats a write that has no pinned form, and ``encoded`` has the statements of a quick one.
    - ``ran`` is the original statement, while that is what the speculative connection has run. ``ids`` are those that
      it got there.
    - ``renewed`` is the access set of a large statement's run that recorded all rows.
    - ``lock_mark`` is the point in the locks' journal to which a rollback of this write returns.
    - ``before`` has the committed hash of each row in the access set, once that has been read.
    - ``undone`` says whether ROLLBACK TO undoes the statement. It is false for a pragma.
    """

    statement: Statement
    access_set: AccessSet
    lock_mark: int
    changes_rows: bool
    ran: Statement | None = None
    ids: NewIds | None = None
    renewed: AccessSet | None = None
    undone: bool = True
    before: list[int] = field(default_factory=list)
    encoded: bytes = b""

    def replayed(self) -> Sequence[Statement]:
        """Return the statements that make the same changes on a later state."""
        pinned = self.access_set.pinned
        if self.encoded:
            return [*map(make_statement, unpack(self.encoded))]
        if self.access_set.quick:
            return [*merged([(self.statement, pinned)])] if pinned else []
        return [pinned_statement(self.statement, pinned, pinned.values) if pinned else self.statement]

    def encode(self) -> bytes:
        """Return the parameter with which REPLAY repeats a quick write, or no bytes if that changes nothing."""
        if self.access_set.pinned and not self.encoded:
            self.encoded = _encoded(self.replayed())
        return self.encoded


class WriteSet:
    """The writes of one transaction, in order. The thread that runs the transaction owns the object.

    ``irregular`` has those that are not quick. They may depend on other rows than their own, so each replay compares
    their changes, and they are committed under the write lease.
    """

    def __init__(self) -> None:
        self.writes: list[Write] = []
        self.irregular: list[Write] = []
        self.size = 0
        self.unmerged = 0
        self._tables: dict[str, tuple[int, str]] = {}  # the hash of each one's definition, and the query for a row
        self._highest_ids: dict[str, int] = {}
        self._first: tuple[int, bytes, int] | None = None  # the log index, lineage and schema at the first write

    @property
    def doubt(self) -> str:
        """The reason why a replay might give other results although the locks were held, or ""."""
        return next((each.access_set.doubt for each in self.irregular if each.access_set.doubt), "")

    def add(self, write: Write) -> None:
        """Append a write."""
        if (pinned := write.access_set.pinned) is not None:
            if write.access_set.quick and len(pinned.values) > pinned.width * len(write.access_set.rows) > 0:
                raise InternalError("a pinned write names rows that are not locked. This is a bug: please report it")
            self.size += sum([len(each) if isinstance(each, str | bytes) else 8 for each in pinned.values])
            if self.size > MAX_BYTES and write.ran is not None:
                write.access_set = write.access_set._replace(pinned=None, quick=False, rows=(), doubt=TOO_LARGE)
        if (ids := write.ids) is not None:
            self._highest_ids[ids.table] = max(ids.last, self._highest_ids.get(ids.table, 0))
        self.writes.append(write)
        self.unmerged += 1
        if not write.access_set.quick:
            self.irregular.append(write)

    def truncate(self, length: int) -> list[Write]:
        """Remove and return the writes from a position on."""
        removed = self.writes[length:]
        del self.writes[length:]
        del self.irregular[len(self.irregular) - sum(not each.access_set.quick for each in removed) :]
        return removed

    def begin(self, committed: CommittedState) -> None:
        """Note the state on which a statement is about to run."""
        self._first = self._first or (committed.applied, committed.catalog.lineage, committed.catalog.definitions)

    def read_before(self, rows: Iterable[tuple[str, Row, object]], committed: CommittedState) -> list[int]:
        """Return the hashes of a statement's rows, as they are committed."""
        reader, _, catalog = committed
        hashes = []
        for table, key, _ in rows:
            keys = catalog.keys_of(reader, table)
            if keys is None:
                raise rolled_back(f"the table {table} was dropped while it was open")
            self._tables[table] = catalog.hash_of(reader, table), keys.select_by_key
            hashes.append(hash_rows(reader, keys.select_by_key, [key]))
        return hashes

    def complete(self, committed: CommittedState | None) -> dict[str, int]:
        """Prepare what the host has run for a replay on another state. Return the highest ids that it got there."""
        unpinned = set()
        for write in self.writes:
            if committed is not None and not _is_checked(write):
                write.before = self.read_before(write.access_set.rows, committed)
            if write.ids is not None and not (write.access_set.quick or write.access_set.pinned):
                try:
                    write.statement = write.statement._replace(
                        sql=pin(write.statement, write.ids) or write.statement.sql
                    )
                except CannotPin:  # The counter stays, so the next INSERT of another writer meets a lock and waits.
                    unpinned.add(write.ids.table)
            write.ids = None
        highest, self._highest_ids = self._highest_ids, {}
        return {table: last for table, last in highest.items() if table not in unpinned}

    def adopt_renewed(self) -> list[Write]:
        """Give the large statements their renewed access sets. Return the writes from the first of them on."""
        first = next((place for place, write in enumerate(self.writes) if write.renewed), len(self.writes))
        for write in (writes := self.truncate(first)):
            if write.renewed is not None:
                write.access_set, write.ran, write.renewed = write.renewed, write.statement, None
            self.add(write)
        return writes

    def merge(self, marks: list[int]) -> list[int]:
        """Merge quick neighbours if there are enough new writes, but not across ``marks``. Return the new marks."""
        if self.unmerged < MERGE_AT:
            return marks
        writes: list[Write] = []
        moved = []
        for start, end in pairwise([0, *marks, len(self.writes)]):
            for (can_merge, _), group in groupby(self.writes[start:end], lambda w: (_can_merge(w), _is_checked(w))):
                neighbours = list(group)
                writes += [_joined(neighbours)] if can_merge else neighbours
            moved.append(len(writes))
        self.writes, self.unmerged = writes, 0
        return moved[:-1]

    def replay(
        self,
        execute: Callable[[Statement], Result],
        writes: Iterable[Write],
        *,
        is_same_state: bool,
        renews: bool = False,
    ) -> None:
        """Run some of the writes again. Raises TransactionConflict if one gives another result.

        If the run ``renews`` access sets, each statement that has locked whole tables keeps the new one.
        """
        for is_quick, group in groupby(writes, lambda write: write.access_set.quick):
            neighbours = list(group)
            try:
                if not is_quick:
                    for write in neighbours:
                        found = _repeat(execute, write, is_same_state=is_same_state)
                        write.renewed = found if renews and write.access_set.escalated else None
                elif not execute(Statement(REPLAY, [*filter(None, map(Write.encode, neighbours))], 0, 0)).rowcount:
                    raise rolled_back("another writer has changed one of its rows")
            except StatementError as error:
                raise rolled_back(f"its writes failed when they were repeated ({error})") from error
            for write in neighbours:
                write.ran = None

    def statements(self, *, as_run: bool) -> list[Statement]:
        """Return the statements for COMMIT. Under the write lease, they must be exactly ``as_run`` by the host."""
        return [each for write in self.writes for each in ([write.ran] if as_run and write.ran else write.replayed())]

    def parents(self) -> list[RowLock]:
        """Return a shared lock on each row to which the transaction has made a reference that remains."""
        references = chain.from_iterable(write.access_set.references for write in self.writes)
        last = {(child, row, number): (table, key) for child, row, number, table, key in references}
        return [RowLock(table, key, SHARED) for table, key in dict.fromkeys(last.values()) if key is not None]

    def preconditions(self, owner: str) -> Preconditions:
        """Return what apply must find before and after the writes."""
        assert self._first is not None
        before: dict[str, dict[Row, int]] = {}
        after: dict[tuple[str, Row], int] = {}
        for write in self.writes:
            for (table, key, _), hashed in zip(write.access_set.rows, write.before, strict=False):
                before.setdefault(table, {}).setdefault(tuple(key), hashed)
            after.update(
                ((table, tuple(key)), left) for table, key, left in write.access_set.rows if left is not None
            )
        tables = []
        for table, rows in before.items():
            left = None if self.irregular else reduce(xor, (after.get((table, key), rows[key]) for key in rows))
            tables.append(CheckedRows(table, *self._tables[table], list(rows), reduce(xor, rows.values()), left))
        return Preconditions(owner, *self._first, tables)


def _repeat(execute: Callable[[Statement], Result], write: Write, *, is_same_state: bool) -> AccessSet:
    (statement,) = write.replayed()
    result = execute(statement)
    found = result.access_set or AccessSet()
    if result_digest(0, result) != statement.expect or not (is_same_state or found.digest == write.access_set.digest):
        raise rolled_back(f"one of its statements would now give a different result: {shortened(statement.sql)!r}")
    return found


def _can_merge(write: Write) -> bool:
    return write.access_set.quick and (write.access_set.pinned is not None or not write.encoded)


def _is_checked(write: Write) -> bool:
    return len(write.before) == len(write.access_set.rows)


def _joined(writes: list[Write]) -> Write:
    access_sets = [write.access_set for write in writes]
    access_set = AccessSet(
        [lock for each in access_sets for lock in each.locks],
        [reference for each in access_sets for reference in each.references],
        quick=True,
        rows=[row for each in access_sets for row in each.rows],
    )
    encoded = _encoded(merged((each.statement, each.access_set.pinned) for each in writes if each.access_set.pinned))
    before = [hashed for write in writes for hashed in write.before]
    return Write(
        writes[0].statement,
        access_set,
        writes[0].lock_mark,
        any(write.changes_rows for write in writes),
        before=before,
        encoded=encoded,
    )


def _encoded(statements: Iterable[Statement]) -> bytes:
    return pack([*map(statement_to_builtins, statements)])
