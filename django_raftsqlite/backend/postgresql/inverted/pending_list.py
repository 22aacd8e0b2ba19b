"""Files rows under their keys: the pending rows of an index, and all rows for a build.

To *file* a row is to write its entries into the index. A build *walks* through the whole table in the order of the
primary key.

Each step reads one snapshot of committed state. Its writes apply only if the lineage and the index's revision are
still those that it has read. So nobody else has removed a pending row meanwhile. A pending row whose stamp is still
the one that the step read has therefore not changed, and can leave the list.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from typing import Any, Final

import apsw

from ....core.exceptions import DataError, Error, LeaseTimeout, TransactionConflict
from ....core.sqlite.text import quoted
from ...gateway import Gateway
from . import catalog
from .catalog import ENTRIES, INDEXES, PENDING, Build, Definition, Index, LookUp
from .keys import keys_of

FEW_PENDING: Final = 100
"""Pending rows are filed once there are at least this many."""
BATCH_ROWS: Final = 20_000
BATCH_BYTES: Final = 4 * 1024 * 1024
"""The limits of the rows that one step reads. Larger batches make a smaller index, and take more memory."""
WRITE_BYTES: Final = 96 * 1024
SWEPT_ENTRIES: Final = 3000
"""The limits of one write: the bytes of entries that it adds, and the entries or pending rows that it deletes.

Other writers wait for such a write, so it must be short.
"""
WORN: Final = 1.4
"""An index is built again once it has grown to this multiple of the size that its build's walk wrote."""

_ENTRY_BYTES: Final = 700
"""The usual size of a full entry. SQLite would read an entry that overflows its page in each comparison."""
_ENTRY_OVERHEAD: Final = 20
_ATTEMPTS: Final = 5
_PAGE_ROWS: Final = 500
_PAGE_BYTES: Final = 128 * 1024

_LINEAGE: Final = "SELECT lineage FROM _raftsqlite_state"
_FILE: Final = f"""INSERT INTO {ENTRIES}
SELECT ?, value ->> 0, ? + key, json_array_length(value, '$[1]'), value -> 1 FROM json_each(?)"""
_SETTLE: Final = f"""DELETE FROM {PENDING}
WHERE id = ? AND pk IN (SELECT value ->> 0 FROM json_each(?2))
AND (+pk, stamp) IN (SELECT value ->> 0, value ->> 1 FROM json_each(?2))"""
_CLEAR: Final = f"""DELETE FROM {PENDING}
WHERE id = ?1 AND pk IN (SELECT pk FROM {PENDING} WHERE id = ?1 ORDER BY pk LIMIT ?2)"""
_IS_DEAD: Final = f"NOT EXISTS (SELECT 1 FROM {INDEXES} WHERE number IN (serving ->> 0, building ->> 0))"
_DEAD_NUMBER: Final = f"""WITH RECURSIVE numbers(number) AS (
    SELECT min(number) FROM {ENTRIES}
    UNION ALL
    SELECT (SELECT min(number) FROM {ENTRIES} WHERE number > numbers.number) FROM numbers WHERE number NOT NULL
) SELECT number FROM numbers WHERE number NOT NULL AND {_IS_DEAD} LIMIT 1"""
_SWEEP: Final = f"""WITH dead AS MATERIALIZED (
    SELECT number, key, place FROM {ENTRIES} WHERE number = ({_DEAD_NUMBER}) ORDER BY key, place LIMIT ?
) DELETE FROM {ENTRIES}
WHERE number = (SELECT number FROM dead) AND key <= (SELECT max(key) FROM dead) AND place IN (SELECT place FROM dead)
"""

_dump: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


@dataclass(frozen=True)
class Step:
    """One step of an index's maintenance, which files at most ``rows`` rows.

    If ``walks`` is true, they are the next rows of the unfinished build's walk. Otherwise they are pending rows. If
    ``clears`` is true, the step files nothing: it drops all builds and all pending rows, and a new walk follows.
    """

    index: Index
    rows: int
    walks: bool
    clears: bool = False


def next_step(look_up: LookUp, index: Index, *, counts: bool) -> Step | None:
    """Return the step that an index needs. Deleted rows are noticed only if the caller ``counts`` the table."""
    serving = index.serving
    building = index.building
    if building and building.size > 2 * (building.fresh + BATCH_BYTES):  # mostly the remains of interrupted steps
        index = index._replace(building=None)
        building = None
    many = FEW_PENDING + (serving.rows // 2 if serving else 0)
    pending = index.pending(look_up, many)
    if building is None and pending == many:  # the entries are of little use, and one walk costs less than repair
        return Step(index._replace(serving=None), index.pending(look_up), walks=False, clears=True)
    if serving is None:
        return Step(index._replace(building=building or Build.new()), BATCH_ROWS, walks=True)
    pending_list = Step(index, min(FEW_PENDING + serving.rows // 20, BATCH_ROWS), walks=False)
    if building is not None:
        # Both builds grow by each pending row, so the walk must stay well ahead.
        has_room = building.size < 1.1 * building.fresh
        return pending_list if pending >= FEW_PENDING and has_room else Step(index, BATCH_ROWS, walks=True)
    is_stale = counts and serving.rows > FEW_PENDING + WORN * count_rows(look_up, index)
    if is_stale or serving.size > WORN * serving.fresh:
        return Step(index._replace(building=Build.new()), BATCH_ROWS, walks=True)
    return pending_list if pending >= FEW_PENDING else None


def count_rows(look_up: LookUp, index: Index) -> int:
    """Count the rows of an index's table."""
    return int(look_up(f"SELECT count(*) FROM {quoted(index.definition.table)}")[0][0])


def has_dead_entries(look_up: LookUp) -> bool:
    """Return whether some entries belong to no build."""
    return catalog.has_tables(look_up) and bool(look_up(_DEAD_NUMBER))


class Filer:
    """The writer of entries, for one thread. Its methods raise the driver's errors, and can then be called again.

    ``pause`` is called often during the computation, and ``before_write`` before each write. Both may raise.
    """

    def __init__(
        self,
        node: Gateway,
        timeout: float,
        pause: Callable[[], object] = lambda: None,
        before_write: Callable[[], object] = lambda: None,
    ) -> None:
        self._node = node
        self._timeout = timeout
        self._pause = pause
        self._before_write = before_write

    def step(self, definition: Definition, *, counts: bool = False) -> int | None:
        """Take an index's next step, and return the number of rows filed, or None if there is nothing to do."""
        with self._node.reading() as reader:
            look_up = catalog.looking_up(reader)
            lineage = self._node.lineage(reader)
            index = next((each for each in catalog.stored(look_up) if each.definition == definition), None)
            step = next_step(look_up, index, counts=counts) if index and index.is_intact(look_up) else None
            if step is None:
                return None
            if not step.clears:
                rows, is_last = self._read(look_up, step)
        if step.clears:
            self._clear(step, lineage)
            return self.step(definition)
        self._file(step, lineage, rows, is_last=is_last)
        return len(rows)

    def sweep(self) -> bool:
        """Remove some entries that belong to no build, and return whether there were any."""
        with self._node.reading() as reader:
            if not has_dead_entries(catalog.looking_up(reader)):
                return False
        with self._transaction(_SWEEP, SWEPT_ENTRIES):
            return True

    def _clear(self, step: Step, lineage: bytes) -> None:
        """Delete the pending rows, and begin a new build.

        The build's walk files each row that exists. It would never reach a deleted row, which would so stay pending.
        """
        index = step.index
        for left in range(step.rows, 0, -SWEPT_ENTRIES):
            with self._unchanged(index, lineage) as look_up:
                look_up(_CLEAR, index.definition.id, SWEPT_ENTRIES)
                index = index._replace(building=Build.new() if left <= SWEPT_ENTRIES else None).save(look_up)

    def _read(self, look_up: LookUp, step: Step) -> tuple[list[Any], bool]:
        """Return the primary key, stamp and value of a step's rows, and whether no row follows."""
        rows: list[Any] = []
        last = step.index.building.last if step.walks and step.index.building else None
        size = 0
        count = 1
        while len(rows) < step.rows and size < BATCH_BYTES:
            self._pause()
            try:
                text = _page(look_up, step, last, count, step.index.definition.value)
            except (Error, apsw.SQLError, apsw.TooBigError, ValueError):
                if count > 1:
                    count //= 2
                    continue
                text = _page(look_up, step, last, count, "0")  # no text, and so unreadable
            page = json.loads(text)
            if any(pk is None for pk, _, _ in page):
                raise DataError(f"{step.index.definition.table} has a primary key that is no integer and no text")
            rows += page
            if len(page) < count:
                return rows, True
            last = page[-1][0]
            size = size + len(text)
            count = min(2 * count, 1 + count * _PAGE_BYTES // len(text), _PAGE_ROWS, step.rows - len(rows))
        return rows, False

    def _entries(self, kind: str, rows: list[Any]) -> Iterator[tuple[list[Any], int]]:
        """Yield the entries for each write, with their size. In the order of the keys, a write changes few pages."""
        by_key = defaultdict(list)
        for pk, _, value in rows:
            self._pause()
            for key in keys_of(kind, value):
                by_key[key].append(pk)
        width = 1 + len(_dump([pk for pk, _, _ in rows])) // max(len(rows), 1)
        most = 1 + _ENTRY_BYTES // width
        entries: list[Any] = []
        size = len(rows)  # rows without keys count too, or a sparse index would be built again all the time
        for key in sorted(by_key):
            self._pause()
            for start in range(0, len(by_key[key]), most):
                if size >= WRITE_BYTES:
                    yield entries, size
                    entries = []
                    size = 0
                pks = by_key[key][start : start + most]
                entries.append((key, pks))
                size += _ENTRY_OVERHEAD + len(key) + width * len(pks)
        yield entries, size

    def _file(self, step: Step, lineage: bytes, rows: list[Any], *, is_last: bool) -> None:
        """Write the rows' entries, in one or more writes. Only the last one records that the rows are filed.

        If the step ends before that, the entries so far are merely surplus, which does no harm.
        """
        index = step.index
        writes = list(self._entries(step.index.definition.term.kind, rows))
        roles = ["building"] if step.walks else ["serving", "building"]
        for place, (entries, size) in enumerate(writes, 1):
            text = _dump(entries)
            ends = place == len(writes)
            with self._unchanged(index, lineage) as look_up:
                for role in roles:
                    if build := getattr(index, role):
                        look_up(_FILE, build.number, build.size, text)
                        build = build._replace(size=build.size + size, rows=build.rows + len(rows) * ends)
                        index = index._replace(**{role: build})
                if ends and step.walks:
                    index = _advanced(index, rows, sum(size for _, size in writes), is_last=is_last)
                if ends and not (step.walks and index.serving and index.building):  # every build has these rows
                    stamps = [(pk, stamp) for pk, stamp, _ in rows if stamp is not None]
                    look_up(_SETTLE, index.definition.id, _dump(stamps))
                index = index.save(look_up)

    @contextmanager
    def _unchanged(self, index: Index, lineage: bytes) -> Iterator[LookUp]:
        """Run a transaction, or raise TransactionConflict if somebody else has changed the index or the database."""
        claim = f"DELETE FROM {INDEXES} WHERE id = ? AND revision = ?"  # the block saves the index again
        with self._transaction(claim, index.definition.id, index.revision) as connection:
            if not connection.total_changes or connection.execute(_LINEAGE).fetchall() != [(lineage,)]:
                raise TransactionConflict(f"the index {index.name} has changed meanwhile")
            yield catalog.looking_up(connection)

    @contextmanager
    def _transaction(self, first: str, *parameters: int) -> Iterator[Any]:
        """Run a transaction that begins with a write. Unlike BEGIN IMMEDIATE, that waits for nobody's row locks."""
        with closing(self._node.connect(self._timeout)) as connection, connection:
            for left in reversed(range(_ATTEMPTS)):
                self._before_write()
                connection.execute("BEGIN")
                try:
                    connection.execute(first, parameters)
                    break
                except LeaseTimeout:
                    if not left:
                        raise
                    connection.rollback()
            yield connection


def _advanced(index: Index, rows: list[Any], size: int, *, is_last: bool) -> Index:
    """Return an index whose walk has passed these rows."""
    assert index.building is not None
    build = index.building._replace(fresh=index.building.fresh + size)
    if is_last:
        return index._replace(serving=build._replace(last=None), building=None)
    return index._replace(building=build._replace(last=rows[-1][0]))


def _page(look_up: LookUp, step: Step, last: int | str | None, count: int, value: str) -> str:
    """Return the rows after ``last`` as one text, since each fetched row would wait for the interpreter's lock."""
    definition = step.index.definition
    table = f"{quoted(definition.table)} AS source"
    pk = f"source.{quoted(definition.pk)}"
    if step.walks:
        source = f"{table} LEFT JOIN {PENDING} AS noted ON noted.id = ?1 AND noted.pk = +{pk} WHERE true"
    else:
        source, pk = f"{PENDING} AS noted LEFT JOIN {table} ON {pk} = noted.pk WHERE noted.id = ?1", "noted.pk"
    after = "" if last is None else f"AND {pk} > ?2"
    query = f"""WITH raftsqlite_page(pk, stamp, value) AS MATERIALIZED (
        SELECT {pk}, noted.stamp, {value} FROM {source} {after} ORDER BY 1 LIMIT ?3
    ) SELECT json_group_array(json_array(
        iif(typeof(pk) IN ('integer', 'text'), pk, NULL),
        stamp,
        iif(typeof(value) IN ('text', 'null'), value || '', 0)
    ) ORDER BY pk) FROM raftsqlite_page"""
    return str(look_up(query, definition.id, last, count)[0][0])
