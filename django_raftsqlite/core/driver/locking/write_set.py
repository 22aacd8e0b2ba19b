"""A read committed transaction's write set: its writes, as SQL that names their rows and values.

Most writes have a *rewritten form* (``AccessSet.pinned``). ``UPDATE t SET n = n + 1 WHERE n < 5``, for example,
becomes an UPDATE that lists the keys of the rows that it found, each with its new value. A write is *row-local* if
that form makes the same changes whatever others commit, as long as the write's own rows stay unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import reduce
from itertools import chain, groupby, pairwise
from operator import itemgetter, xor

from ...exceptions import InternalError
from ...sqlite.dry_run.commands import Replay
from ...sqlite.dry_run.views import CommittedState
from ...sqlite.entry import (
    AccessSet,
    Base,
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
from ...sqlite.replay.write_sets import hash_each_row, reservation
from ...sqlite.sql.table_keys import TableKeys
from ...sqlite.text import shortened
from ..counting import Inserted
from ..errors import rolled_back
from ..pinning import CannotPin, has_automatic_ids, pin
from ..transaction import Savepoint
from .merging import merged, pinned_statement

MERGE_AT = 100
"""The number of writes that are added before neighbouring writes are merged again."""
MAX_BYTES = 64 * 1024 * 1024
"""The limit, in bytes, on the values in all rewritten forms together.

Beyond it, the transaction runs on the speculative connection, and further writes keep their original SQL.
"""
TOO_LARGE = "its statements or rows exceed 64 MiB"
NOT_ROWS = AccessSet(unrepeatable="it has changed more than rows")
"""The access set of a pragma, or of a change of the schema that locks no table."""


@dataclass(slots=True, eq=False)
class Write:
    """One item of a write set: a write, a locking read, or several of them that were merged.

    - ``statement`` is the SQL that ran. A replay runs it again if the write has no rewritten form.
    - ``lock_mark`` is the place in the journal of RowLocks before this write's locks. ROLLBACK TO returns there.
    - ``changes_rows`` is false for a locking read.
    - ``ran`` is the statement as the speculative connection ran it, which a COMMIT under the lease must send. It is
      None if the write ran on a view, or has been replayed since.
    - ``ids`` are the automatic ids that SQLite chose under the write lease, without the lock manager.
    - ``counted`` has the ids, automatic or not, by which the write raised a table's AUTOINCREMENT counter on the
      speculative connection.
    - ``inserted`` is the new rowid. A replay compares it if no lock covers the row, as in a virtual table.
    - ``renewed`` is set after a large statement, which had locked whole tables, has run again to record its rows. It
      is the new access set, until :meth:`WriteSet.adopt_renewed` puts it in place.
    - ``undone`` says whether ROLLBACK TO undoes the statement. It is false for a pragma.
    - ``before`` has the hash of each of ``access_set.rows`` as it is committed. It is empty until those are read.
    - ``encoded`` caches the packed statements that repeat a row-local write. For merged writes, it is the only copy.
    """

    statement: Statement
    access_set: AccessSet
    lock_mark: int
    changes_rows: bool
    ran: Statement | None = None
    ids: NewIds | None = None
    counted: NewIds | None = None
    inserted: Inserted | None = None
    renewed: AccessSet | None = None
    undone: bool = True
    before: list[int] = field(default_factory=list)
    encoded: bytes = b""

    def replayed(self) -> Sequence[Statement]:
        """Return the statements that make the same changes on a later state."""
        pinned = self.access_set.pinned
        if self.encoded:
            return [*map(make_statement, unpack(self.encoded))]
        if self.access_set.is_row_local:
            return [*merged([(self.statement, pinned)] if pinned else []), *self.counter_statements()]
        if pinned is None:
            return [self.statement]
        return [pinned_statement(self.statement, pinned, pinned.values), *self.counter_statements()]

    def counter_statements(self) -> list[Statement]:
        """Return the statements that raise the table's counter as far as the original write did, if any are needed.

        An INSERT can use up ids without adding rows, if it skips or updates the rows with which it collides. Its
        rewritten form would not use up those ids. A later write that is repeated by its original SQL would then get
        other ids than the application has seen.
        """
        ids = self.counted
        if ids is None or any(lock[:2] == (ids.table, ids.last) for lock in reversed(self.access_set.locks)):
            return []
        return [Statement(*write, 0, 0) for write in reservation(ids.table, ids.last)]

    def encode(self) -> bytes:
        """Return the bytes by which a Replay repeats a row-local write, or no bytes if that changes nothing."""
        if (self.access_set.pinned or self.counted) and not self.encoded:
            self.encoded = _encoded(self.replayed())
        return self.encoded


class WriteSet:
    """The writes of one transaction, in order. The thread that runs the transaction owns the object.

    - ``dependent`` has those ``writes`` that are not row-local, in the same order. They may depend on other rows than
      their own. So a replay checks that they make the same changes, and COMMIT needs the write lease.
    - The ``mark`` of each of the open ``savepoints`` is an index into ``writes``.
    - ``given_ids`` has the automatic ids that the application may know, even after a rollback. The value is the
      leader's term and the lineage if the lock manager gave them, and otherwise False.
    - ``last_ids`` has the highest id, automatic or not, to which the writes have raised each table's counter.
    - ``base`` is the state on which the writes last ran under the write lease.
    - ``size`` is the approximate number of bytes of the values in the rewritten forms that were added.
    - ``unmerged`` counts the writes that were added since the last merge.
    """

    def __init__(self, savepoints: list[Savepoint]) -> None:
        self.writes: list[Write] = []
        self.dependent: list[Write] = []
        self.savepoints = savepoints
        self.given_ids: dict[NewIds, object] = {}
        self.last_ids: dict[str, int] = {}
        self.base: Base | None = None
        self.size = 0
        self.unmerged = 0
        self.may_violate_foreign_keys = False
        # For each table of which rows were hashed: the hash of its definition, and its keys.
        self._tables: dict[str, tuple[int, TableKeys]] = {}
        # The highest id that SQLite has chosen in each table under the lease, since the last complete().
        self._highest_ids: dict[str, int] = {}
        self._first: tuple[int, bytes, int] | None = None  # the log index, lineage and schema at the first write

    def locks(self) -> Iterator[RowLock]:
        """Yield the locks on which the writes and the locking reads rely."""
        return chain.from_iterable(write.access_set.locks for write in self.writes)

    @property
    def has_escalated(self) -> bool:
        """Whether a large statement has locked whole tables, and could lock single rows instead if it ran again."""
        return any(write.access_set.escalated for write in self.dependent)

    @property
    def unrepeatable(self) -> str:
        """The reason why a replay might give other results although the locks were held, or ""."""
        return next((each.access_set.unrepeatable for each in self.dependent if each.access_set.unrepeatable), "")

    def add(self, write: Write) -> None:
        """Append a write."""
        if (pinned := write.access_set.pinned) is not None:
            if write.access_set.is_row_local and len(pinned.values) > pinned.width * len(write.access_set.rows) > 0:
                raise InternalError("a pinned write names rows that are not locked. This is a bug: please report it")
            self.size += sum([len(each) if isinstance(each, str | bytes) else 8 for each in pinned.values])
            if self.size > MAX_BYTES and write.ran is not None:
                write.access_set = write.access_set._replace(
                    pinned=None, is_row_local=False, rows=(), unrepeatable=TOO_LARGE
                )
        if (ids := write.ids) is not None:
            self._highest_ids[ids.table] = max(ids.last, self._highest_ids.get(ids.table, 0))
        self.writes.append(write)
        self.unmerged += 1
        if not write.access_set.is_row_local:
            self.dependent.append(write)

    def truncate(self, length: int) -> list[Write]:
        """Remove and return the writes from a position on."""
        removed = self.writes[length:]
        del self.writes[length:]
        del self.dependent[len(self.dependent) - sum(not each.access_set.is_row_local for each in removed) :]
        return removed

    def begin(self, committed: CommittedState) -> None:
        """Note the state on which a statement is about to run. Only the first is kept, for :meth:`preconditions`."""
        self._first = self._first or (committed.applied, committed.catalog.lineage, committed.catalog.definitions)

    def note_own_ids(self, statement: Statement, result: Result) -> NewIds | None:
        """Record in ``given_ids`` the ids that SQLite has chosen for a statement without the lock manager.

        Return them if they are certainly automatic and come from an AUTOINCREMENT counter. The lock manager must then
        be told not to give them to others.
        """
        if (ids := result.new_ids) is None or (is_automatic := has_automatic_ids(statement, ids)) is False:
            return None
        self.given_ids[ids] = False
        return ids if is_automatic and ids.reservable else None

    def read_before(self, rows: Iterable[tuple[str, Row, object]], committed: CommittedState) -> list[int]:
        """Return the hashes of a statement's rows, as they are committed."""
        reader, _, catalog = committed
        hashes: list[int] = []
        for table, group in groupby(rows, itemgetter(0)):
            keys = catalog.keys_of(reader, table)
            if keys is None:
                raise rolled_back(f"the table {table} was dropped while it was open")
            self._tables[table] = catalog.hash_of(reader, table), keys
            hashes += hash_each_row(reader, keys.select_by_key, map(itemgetter(1), group))
        return hashes

    def complete(self, committed: CommittedState | None) -> dict[str, int]:
        """Prepare the writes that ran under the write lease for a replay on a later state, when the lease ends.

        The hashes of their rows are read from ``committed``, if that is given. An INSERT that has no rewritten form
        is pinned: its SQL is changed to name the ids that it got.

        Return the highest id that the writes got in each table, for the lock manager.
        """
        unpinned = set()
        for write in self.writes:
            if committed is not None and not _is_checked(write):
                write.before = self.read_before(write.access_set.rows, committed)
            if write.ids is not None and not (write.access_set.is_row_local or write.access_set.pinned):
                try:
                    write.statement = write.statement._replace(
                        sql=pin(write.statement, write.ids) or write.statement.sql
                    )
                # The table's ids are then not reported. So another writer's next INSERT tries the same id, meets this
                # transaction's lock on it, and waits.
                except CannotPin:
                    unpinned.add(write.ids.table)
            write.ids = None
        highest, self._highest_ids = self._highest_ids, {}
        return {table: last for table, last in highest.items() if table not in unpinned}

    def adopt_renewed(self) -> list[Write]:
        """Put each ``renewed`` access set in place. Return all writes from the first renewed one on."""
        first = next((place for place, write in enumerate(self.writes) if write.renewed), len(self.writes))
        writes = self.truncate(first)
        for write in writes:
            if write.renewed is not None:
                write.access_set = write.renewed
                write.ran = write.statement
                write.renewed = None
            self.add(write)
        return writes

    def merge(self) -> None:
        """Merge row-local neighbours if there are enough new writes, but not across savepoints."""
        if self.unmerged < MERGE_AT:
            return
        writes: list[Write] = []
        moved = []
        for start, end in pairwise(self.marks()):
            for (can_merge, _), group in groupby(self.writes[start:end], lambda w: (_can_merge(w), _is_checked(w))):
                neighbours = list(group)
                writes += [_joined(neighbours)] if can_merge else neighbours
            moved.append(len(writes))
        self.writes = writes
        self.unmerged = 0
        self.savepoints[:] = [each._replace(mark=mark) for each, mark in zip(self.savepoints, moved, strict=False)]

    def marks(self) -> list[int]:
        """Return the indexes that divide ``writes`` at the open savepoints, with 0 first and the length last."""
        return [0, *(savepoint.mark for savepoint in self.savepoints), len(self.writes)]

    def replay(
        self,
        execute: Callable[[Statement | Replay], Result],
        writes: Iterable[Write],
        *,
        is_same_state: bool,
        renews: bool = False,
    ) -> None:
        """Run ``writes`` again through ``execute``. Raises TransactionConflict if one gives another result.

        ``is_same_state`` means that they last ran on this very state, so that their changes need no comparison. With
        ``renews``, each write that has locked whole tables stores the access set of this run in ``renewed``.
        """
        for is_row_local, group in groupby(writes, lambda write: write.access_set.is_row_local):
            neighbours = list(group)
            try:
                if not is_row_local:
                    for write in neighbours:
                        found = _repeat(execute, write, is_same_state=is_same_state)
                        write.renewed = found if renews and write.access_set.escalated else None
                elif not execute(Replay([*filter(None, map(Write.encode, neighbours))])).rowcount:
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
        """Return what apply checks: the tables' definitions, and the rows' hashes before and after the writes."""
        assert self._first is not None
        before: dict[str, dict[Row, int]] = {}
        after: dict[str, dict[Row, int]] = {}
        for write in self.writes:
            for (table, key, _), hashed in zip(write.access_set.rows, write.before, strict=False):
                before.setdefault(table, {}).setdefault(tuple(key), hashed)
            for table, key, left in write.access_set.rows:
                if left is not None and table in self._tables:
                    after.setdefault(table, {})[_row_of(self._tables[table][1], key)] = left
        tables = []
        for table, hashes in before.items():
            definition, keys = self._tables[table]
            written = after.get(table, {})
            # Apply finds one row for all spellings of a key, so each row is named once.
            rows = {_row_of(keys, key): (key, hashed) for key, hashed in reversed(hashes.items())}
            is_comparable = keys.identity.is_exact and not self.dependent
            left = reduce(xor, (written.get(row, rows[row][1]) for row in rows)) if is_comparable else None
            named = [key for key, _ in rows.values()]
            hashed = reduce(xor, (each for _, each in rows.values()))
            tables.append(CheckedRows(table, definition, keys.select_by_key, named, hashed, left))
        return Preconditions(owner, *self._first, tables)


def _row_of(table: TableKeys, key: Row) -> Row:
    """Return a value that is equal for all keys that name the same row, such as 'a' and 'A' under NOCASE.

    If the key's collation is not known, return the key as it is.
    """
    return tuple(key) if table.is_named_by_rowid or not table.identity.is_exact else table.identity.compared(key)


def _repeat(execute: Callable[[Statement], Result], write: Write, *, is_same_state: bool) -> AccessSet:
    """Run a write that is not row-local again, and return its new access set. Raise if its outcome differs."""
    statement, *counter_statements = write.replayed()
    result = execute(statement)
    for each in counter_statements:
        execute(each)
    has_same_ids = write.ids is None or write.access_set.pinned or write.ids == result.new_ids
    found = result.access_set or AccessSet()
    has_same_rows = is_same_state or found.digest == write.access_set.digest
    has_same_rowid = write.access_set.locks or not write.inserted or write.inserted.again(result.lastrowid)
    if result_digest(0, result) != statement.expect or not (has_same_rows and has_same_rowid and has_same_ids):
        raise rolled_back(f"one of its statements would now give a different result: {shortened(statement.sql)!r}")
    return found


def _can_merge(write: Write) -> bool:
    return write.access_set.is_row_local and (write.access_set.pinned is not None or not write.encoded)


def _is_checked(write: Write) -> bool:
    """Return whether the committed hashes of all of a write's rows have been read."""
    return len(write.before) == len(write.access_set.rows)


def _joined(writes: list[Write]) -> Write:
    access_sets = [write.access_set for write in writes]
    access_set = AccessSet(
        [lock for each in access_sets for lock in each.locks],
        [reference for each in access_sets for reference in each.references],
        is_row_local=True,
        rows=[row for each in access_sets for row in each.rows],
    )
    statements = merged((each.statement, each.access_set.pinned) for each in writes if each.access_set.pinned)
    last_counted = {write.counted.table: write for write in writes if write.counted}
    encoded = _encoded(chain(statements, *(write.counter_statements() for write in last_counted.values())))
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
