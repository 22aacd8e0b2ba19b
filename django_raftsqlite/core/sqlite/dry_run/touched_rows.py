"""The rows that one statement writes in a dry run, with their locks and a digest of their changes."""

from __future__ import annotations

import hashlib
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from typing import Any

import apsw

from .. import lock_modes
from ..entry import Found, Result, Row, RowLock, SQLiteValue, new_packer, pack, short_hash
from ..lock_modes import CHANGED, KEY, LOCKED, UNIQUE_VALUE, WHOLE
from ..replay.digest import MAX_MEMORY_BYTES
from ..replay.table_digest import hash_tables, stored_values
from ..service_tables import DERIVED, IN_COMMIT_ORDER
from ..sql.judgement import Judgement
from ..sql.table_keys import TableKeys, picker
from ..text import folded, quoted

KeysOf = Callable[[str], TableKeys | None]
_Change = tuple[Any, str, bool]
"""A changed row's former values, or its new ones; the operation; and whether that was indirect."""

LARGE_ROWS = 1000
"""The number of rows above which a statement is *large*.

A large statement locks whole tables, which saves reading its rows, unless the caller asks for ``all_rows``.
"""
MAX_LARGE_ROWS = 100_000
"""The most rows of a large statement that are taken from the recording. More are reread from the table."""
MAX_LARGE_BYTES = 32 * 1024 * 1024
"""The most bytes that those rows may take. Larger ones are reread too."""

_ROWIDS_PER_QUERY = 10_000
_NO_CHANGE = apsw.no_change
_ROW_MODE = LOCKED | CHANGED
_REKEYING_MODE = _ROW_MODE | KEY
_VALUE_MODE = _ROW_MODE | UNIQUE_VALUE


@dataclass(slots=True)
class TouchedRow:
    """A row that a statement wrote, even if no value changed.

    ``values`` is the row after the statement, or before it for a DELETE. ``replaced`` holds the former values of the
    columns that an UPDATE changed, by position. ``indirect`` marks the work of a trigger or a foreign key.

    A row that was :mod:`reread <.reread_rows>` lacks some of these values. So ``hashed`` has the hash of the whole
    row.
    """

    table: TableKeys
    values: Row
    replaced: dict[int, Any]
    operation: str = "UPDATE"
    indirect: bool = False
    hashed: int | None = None

    @property
    def left(self) -> int:
        """The hash of the row that the statement has left, or 0 if it has left none."""
        if self.operation == "DELETE":
            return 0
        return short_hash(self.values[self.table.stored]) if self.hashed is None else self.hashed

    def changes(self, places: Iterable[int]) -> bool:
        """Return whether the statement has added, changed or removed the values at some positions."""
        return self.operation != "UPDATE" or not self.replaced.keys().isdisjoint(places)

    @property
    def lock(self) -> RowLock:
        """The lock on the row itself.

        After a DELETE or a change of a unique column, the mode includes KEY. As on PostgreSQL, a transaction that
        makes a reference to the row must then wait.
        """
        table = self.table
        rekeys = self.operation == "DELETE" or not table.key_places.isdisjoint(self.replaced)
        mode = _REKEYING_MODE if rekeys else _ROW_MODE
        return RowLock(table.name, table.identity.key(table.identify(self.values)), mode)


class LargeWrite(Exception):
    """A write was stopped, since it has too many rows for a private view."""


class TouchedRows:
    """A recording of the rows that one statement writes.

    SQLite's session extension misses an UPDATE that changes no value. The update hook misses tables without rowids,
    and the rows that OR REPLACE deletes. So both are used, unless the statement can only add rows.

    After :meth:`record`, a small statement has its rows in ``rows``. A statement ``is_large`` if it has more than
    LARGE_ROWS rows, or if they take too much memory or cannot be named. The first of these cases then applies:

    1. With ``only_small``, as on a private view, LargeWrite is raised.
    2. Without ``all_rows``, the rows are not read, and ``tables`` has the tables to lock instead.
    3. If the statement provably meets no other transaction's lock, the same holds, and ``is_passing`` is true.
    4. If the rows fit into MAX_LARGE_ROWS and MAX_LARGE_BYTES, they are in ``rows``.
    5. Otherwise ``tables`` is set. ``needs_reread`` then says whether the caller can still get the rows, by reading
       them from the table around a second run. It passes them to :meth:`adopt`, which sets ``is_reread``.
       ``has_values`` says whether those rows hold every value that the statement has set.

    In the cases 2 and 3, ``is_escalated`` is true if the rows are few enough for another run to lock them one by one.
    The statement's digest does not depend on ``all_rows``.

    ``notices`` has the new rows of the table IN_COMMIT_ORDER. They are not in ``rows``, since they take no locks.
    ``keeps_rowids`` means that the statement may set or return rowids that are not a column of its table. The digest
    then covers those rowids too.
    """

    def __init__(
        self, connection: apsw.Connection, keys_of: KeysOf, judgement: Judgement, *, all_rows: bool, only_small: bool
    ) -> None:
        self._connection = connection
        self._keys_of = keys_of
        self.judgement = judgement
        self._all_rows = all_rows
        self._only_small = only_small
        self._most_rows = MAX_LARGE_ROWS if all_rows else LARGE_ROWS
        self._most_bytes = MAX_LARGE_BYTES if all_rows else MAX_MEMORY_BYTES
        self.target = keys_of(judgement.target)
        self.keeps_rowids = judgement.names_rowid and self.target is not None and self.target.hides_rowid
        self.is_large = self.is_escalated = self.is_passing = self.needs_reread = self.is_reread = False
        self._passes: Callable[[TouchedRows], bool] | None = None
        self.has_values = True
        self.notices: list[TouchedRow] = []
        self._rowids: dict[tuple[str, int], None] = {}
        self._written: set[str] = set()
        self._filled: set[str] = set()
        self._digest = hashlib.blake2b(digest_size=16)
        self._is_recorded = True
        self._locks: list[RowLock] | None = None
        self._pack = new_packer().pack
        self.rows: list[TouchedRow] = []
        self.tables: set[str] = set()
        self._all_rowids: defaultdict[str, array[int]] = defaultdict(lambda: array("q"))

    @property
    def wrote(self) -> bool:
        """Whether the statement wrote any row."""
        return bool(self._written)

    def record(
        self, run: Callable[[], Result], shadow: frozenset[str], passes: Callable[[TouchedRows], bool] | None = None
    ) -> Result:
        """Run the write by calling ``run``. Changes of the ``shadow`` tables (virtual tables' storage) are left out.

        ``passes`` is called for a large write whose rows are wanted. It returns True if it can prove that the write
        has met no row that another transaction has locked. The rows are then not read, and ``is_passing`` is set.
        """
        self._passes = passes
        if _only_adds_rows(self.judgement, self.target):
            return self._watch(run, shadow, None)

        def is_recorded(table: str) -> bool:
            if table.startswith(DERIVED):
                return False
            self._written.add(folded(table))
            return table not in shadow

        with closing(apsw.Session(self._connection, "main")) as session:
            session.config(apsw.SQLITE_SESSION_OBJCONFIG_ROWID, True)
            session.config(apsw.SQLITE_SESSION_OBJCONFIG_SIZE, True)
            session.table_filter(is_recorded)
            session.attach()
            return self._watch(run, shadow, session)

    def _watch(self, run: Callable[[], Result], shadow: frozenset[str], session: apsw.Session | None) -> Result:
        rowids = self._rowids
        all_rowids = self._all_rowids
        recording = session
        most_rows = max(self._most_rows, LARGE_ROWS)
        most_bytes = MAX_MEMORY_BYTES

        def changed(action: int, _schema: str, table: str, rowid: int) -> None:
            nonlocal recording, most_bytes
            all_rowids[table].append(rowid)
            if action == apsw.SQLITE_INSERT:
                self._filled.add(table)
            if len(rowids) <= most_rows and table not in shadow:
                rowids[table, rowid] = None
            elif self._only_small and len(rowids) > most_rows:
                self.is_large = True
                self._connection.interrupt()
            if recording is not None and recording.memory_used > most_bytes:
                self._is_recorded = False
                most_bytes = self._most_bytes
                if recording.memory_used > most_bytes:
                    recording.enabled = False
                    recording = None

        self._connection.set_update_hook(changed)
        try:
            result = run()
        except apsw.InterruptError:
            if self.is_large:
                raise LargeWrite from None
            raise
        finally:
            self._connection.set_update_hook(None)
        self._written.update(map(folded, all_rowids))
        self._collect(session, result.rowcount)
        return result

    def _collect(self, session: apsw.Session | None, rowcount: int) -> None:
        count = max(len(self._rowids), rowcount)
        fits = self._is_recorded and count <= LARGE_ROWS
        if fits and (rows := self._named_rows(session, rowcount, MAX_MEMORY_BYTES)) is not None:
            self._keep(rows)
            return
        if self._only_small:
            raise LargeWrite
        self.is_large = True
        if session is not None and self._is_recorded:
            session.changeset_stream(self._digest.update)
        else:
            self._is_recorded = False
        reported = sum(len(rowids) for _, rowids in self.rowids())
        may_lock = max(reported, rowcount) <= lock_modes.MAX_ROWS
        are_all_reported = reported >= rowcount
        self.is_passing = self._all_rows and are_all_reported and self._passes is not None and self._passes(self)
        wants_rows = self._all_rows and not self.is_passing
        may_fit = may_lock and wants_rows and count <= MAX_LARGE_ROWS
        if may_fit and (rows := self._named_rows(session, rowcount, MAX_LARGE_BYTES)) is not None:
            self._keep(rows)
        else:
            self.tables = self._tables_written()
            self.is_escalated = may_lock and not wants_rows
            self.needs_reread = may_lock and wants_rows and are_all_reported

    def rowids(self) -> Iterator[tuple[TableKeys, Sequence[int]]]:
        """Yield each ordinary table that the statement wrote, with the rowids that SQLite has reported, in order."""
        reported = {folded(table): rowids for table, rowids in self._all_rowids.items()}
        for name in [*reported, *sorted(self._written - reported.keys())]:
            if (table := self._keys_of(name)) is not None:
                yield table, reported.get(name, ())

    def adopt(self, rows: list[TouchedRow], *, has_values: bool) -> None:
        """Take the rows that were reread, so that the statement locks them instead of their tables."""
        self._keep(rows)
        self.tables = set()
        self.is_reread = True
        self.has_values = has_values

    def _named_rows(self, session: apsw.Session | None, rowcount: int, most_bytes: int) -> list[TouchedRow] | None:
        """Return all rows, or None if they take more than ``most_bytes`` or cannot be named."""
        if session is not None and not (session.enabled and session.changeset_size <= most_bytes):
            return None
        try:
            rows = self._read(session, most_bytes)
        except (UnicodeDecodeError, apsw.SQLError):
            return None
        incomplete = (
            rows is not None and self.target is not None and not self.target.has_rowid and len(rows) < rowcount
        )
        return None if incomplete else rows

    def _keep(self, rows: list[TouchedRow]) -> None:
        for row in rows:
            is_notice = row.table.name == IN_COMMIT_ORDER and row.operation == "INSERT"
            (self.notices if is_notice else self.rows).append(row)

    def _tables_written(self) -> set[str]:
        return set(filter(self._keys_of, self._written))

    def provisional_tables(self) -> list[str]:
        """Return the tables whose new rows may get other rowids when the statement is repeated."""
        filled = filter(None, map(self._keys_of, map(folded, self._filled)))
        kept = self.target if self.keeps_rowids else None
        return sorted(table.name for table in filled if table.hides_rowid and table is not kept)

    def digest(self) -> bytes:
        """Return a hash that says which rows changed, from what and to what. Call before any further write.

        If the changes were too large to record, the hash leaves out the former values, and reads the new ones back.
        An equal hash then still means that the statement has left the same rows behind.
        """
        digest = self._digest.copy()
        # Sort the rows, since the statement's rewritten form may write them in another order.
        if not self.is_large:
            changes = (
                (row.table.name, row.operation, row.values[row.table.stored], row.replaced) for row in self.rows
            )
            digest.update(b"".join(sorted(map(self._pack, changes))))
        rowids = {folded(table): each for table, each in self._all_rowids.items()}
        if self.keeps_rowids and self.target is not None:
            digest.update(rowids.get(self.target.name, b""))
        if not self._is_recorded:
            tables = self._tables_written()
            for table in sorted(tables & rowids.keys()):
                digest.update(pack(table) + rowids[table].tobytes())
                for row in self._remaining(table, rowids[table]):
                    digest.update(self._pack(row))
            digest.update(hash_tables(self._connection, sorted(tables - rowids.keys())))
        return digest.digest()

    def _remaining(self, table: str, rowids: array[int]) -> Iterator[Row]:
        """Yield the stored values of those rows that still exist."""
        select = f"SELECT {stored_values(self._connection, table)} FROM {quoted(table)}"
        sql = f"{select} WHERE _rowid_ IN (SELECT value FROM json_each(?)) ORDER BY _rowid_"
        for start in range(0, len(rowids), _ROWIDS_PER_QUERY):
            yield from self._connection.execute(sql, (str(rowids[start : start + _ROWIDS_PER_QUERY].tolist()),))

    def _read(self, session: apsw.Session | None, most_bytes: int) -> list[TouchedRow] | None:
        """Return the rows in the order in which they were written, or None if they take too much memory."""
        changes, primary = ({}, {}) if session is None else _changes_of(session)
        rows = []
        size = 0
        for written, group in groupby(self._rowids, itemgetter(0)):
            if (table := self._keys_of(folded(written))) is None:
                continue
            key_of = primary.get(table.name)
            rowids = zip(map(itemgetter(1), group))
            for found in self._connection.executemany(f"{table.select} WHERE _rowid_ = ?", rowids):
                if (size := size + len(self._pack(found))) > most_bytes:
                    return None
                if session is None:
                    rows.append(TouchedRow(table, found, {}, "INSERT"))
                elif key_of and (change := changes.pop((table.name, key_of(found)), None)):
                    rows.append(_touched(table, found, *change))
                else:  # an UPDATE has left its values as they were
                    rows.append(TouchedRow(table, found, {}))
        for (name, _), (values, operation, indirect) in sorted(changes.items(), key=lambda item: self._pack(item[0])):
            if (table := self._keys_of(name)) is not None:
                now = values
                if operation != "DELETE":
                    (now,) = self._connection.execute(f"{table.select} WHERE {table.by_key}", table.identify(values))
                rows.append(_touched(table, now, values, operation, indirect))
        return rows

    def locks(self) -> list[RowLock]:
        """Return the locks on the rows and on their new unique values, or on their tables."""
        if self._locks is not None:
            return self._locks
        mode = _REKEYING_MODE if self.judgement.operation == "DELETE" else _ROW_MODE
        locks = self._locks = [RowLock(table, WHOLE, mode) for table in sorted(self.tables)]
        for row in self.rows:
            locks.append(row.lock)
            table = row.table
            if table.uniques and row.operation != "DELETE" and row.changes(table.unique_places):
                for key in table.unique_keys(row.values):
                    locks.append(RowLock(table.name, key, _VALUE_MODE))
        return locks

    def found(self) -> Found | None:
        """Return the rows that an UPDATE or DELETE has found in its table, or None if they are not known."""
        if (table := self.target) is None or self.tables or self.judgement.is_insert:
            return None
        keys = [table.identify(row.values) for row in self.rows if row.table.name == table.name]
        return Found({"": table.identity.expressions}, keys)

    def references(self) -> Iterator[tuple[str, int, int, str, int | None]]:
        """Yield the foreign keys that the statement set or cleared, in the form of ``AccessSet.references``."""
        for row in self.rows:
            table = row.table
            key = 0
            for number, places in enumerate(table.referring_places):
                if row.changes(places):
                    key = key or table.identity.key(table.identify(row.values))
                    parent, _, referenced = table.parents[number]
                    named = None if row.operation == "DELETE" else self._parent_key(parent, referenced, row, places)
                    yield table.name, key, number, parent, named

    def _parent_key(self, table: str, columns: list[str], child: TouchedRow, places: list[int]) -> int | None:
        """Return the lock key of the row that a child names by ``columns``, which default to the primary key."""
        values = tuple(map(child.values.__getitem__, places))
        if None in values or (parent := self._keys_of(table)) is None:
            return None
        if columns in ([], parent.identity.expressions):
            return parent.identity.key(values)
        condition = " AND ".join(f"{column} = ?" for column in columns)
        rows = self._connection.execute(f"{parent.select} WHERE {condition}", values).fetchall()
        return parent.identity.key(parent.identify(rows[0])) if rows else None


def _only_adds_rows(judgement: Judgement, table: TableKeys | None) -> bool:
    """Return whether a write certainly changes no existing row, and all its new rows have rowids."""
    plain = table is not None and table.reservable and not table.has_triggers
    return plain and judgement.only_adds_rows


def _changes_of(session: apsw.Session) -> tuple[dict[tuple[str, Row], _Change], dict[str, Callable[[Row], Row]]]:
    """Return a session's changes by table and primary key, and for each table a function that gives a row's key."""
    changes = {}
    primary = {}
    listed = None
    for change in apsw.Changeset.iter(session.changeset()):
        if change.name != listed:
            listed = change.name
            name = folded(listed)
            key_of = primary[name] = picker(sorted(change.pk_columns))
        values: Any = change.old or change.new
        changes[name, key_of(values)] = values, change.op, change.indirect
    return changes, primary


def _touched(table: TableKeys, now: Any, before: Any, operation: str, indirect: bool) -> TouchedRow:
    if operation != "UPDATE":
        return TouchedRow(table, now, {}, operation, indirect)
    changed = {place: old for place, old in enumerate(before) if old is not _NO_CHANGE and _differ(old, now[place])}
    return TouchedRow(table, now, changed, operation, indirect)


def _differ(one: SQLiteValue, other: SQLiteValue) -> bool:
    """Return whether SQLite stores two values differently, as it does 1 and 1.0."""
    return one != other or (float in (type(one), type(other)) and pack(one) != pack(other))
