"""The rows that one statement writes on scratch, and a statement that makes exactly the same changes again."""

from __future__ import annotations

import hashlib
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from typing import Any, NamedTuple

import apsw

from ..entry import Pinned, Result, Row, RowLock, new_packer, pack, result_digest
from ..replay.digest import MAX_MEMORY_BYTES
from ..replay.row_locks import CHANGED, KEY, LOCKED, MAX_KEYS, WHOLE
from ..replay.table_digest import hash_tables, stored_values
from ..service_tables import IN_COMMIT_ORDER, INVERTED
from ..sql.table_keys import TableKeys, values_clause
from ..text import folded, quoted, target_table

KeysOf = Callable[[str], TableKeys | None]

_ROWIDS_PER_QUERY = 10_000


@dataclass(slots=True)
class TouchedRow:
    """A row that a statement wrote, even if no value changed.

    ``values`` is the row after the statement, or before it for a DELETE. ``replaced`` holds the former values of the
    columns that an UPDATE changed, by position. ``indirect`` marks the work of a trigger or a foreign key.
    """

    table: TableKeys
    values: Row
    replaced: dict[int, Any]
    operation: str = "UPDATE"
    indirect: bool = False

    @property
    def changed(self) -> set[str]:
        """The columns that an UPDATE changed."""
        return {self.table.columns[place] for place in self.replaced}

    @property
    def lock(self) -> RowLock:
        """The lock on the row itself. As on PostgreSQL, a change of a unique column makes references wait."""
        table = self.table
        rekeyed = self.replaced and any(self.changed.intersection(unique.expressions) for unique in table.uniques)
        mode = LOCKED | CHANGED | (KEY if rekeyed or self.operation == "DELETE" else 0)
        return RowLock(table.name, table.identity.key(table.identify(self.values)), mode)


class Reference(NamedTuple):
    """A foreign key in the ``columns`` of a written ``row``, with the request for the row to which it refers."""

    parent: RowLock
    row: TouchedRow
    columns: list[str]

    def remains(self, connection: apsw.Connection) -> bool:
        """Return whether later statements have left the reference in place."""
        table = self.row.table
        columns = table.identity.expressions + self.columns
        sql = f"SELECT 1 FROM {quoted(table.name)} WHERE {' AND '.join(f'{column} IS ?' for column in columns)}"
        try:
            return bool(connection.execute(sql, table.pick(self.row.values, columns)).get)
        except apsw.SQLError:  # the transaction has since altered the table
            return True


class TouchedRows:
    """A recording of the rows that one statement writes.

    SQLite's session extension misses an UPDATE that changes no value. The update hook misses tables without rowids,
    and the rows that OR REPLACE deletes. So both are used, unless the statement can only add rows.

    ``rows`` is empty if the rows are too many or cannot be named, and ``tables`` then holds their tables.
    """

    def __init__(self, connection: apsw.Connection, keys_of: KeysOf) -> None:
        self._connection = connection
        self._keys_of = keys_of
        self._rowids: dict[tuple[str, int], None] = {}
        self._written: set[str] = set()
        self._digest = hashlib.blake2b(digest_size=16)
        self._is_recorded = True
        self._pack = new_packer().pack
        self.rows: list[TouchedRow] = []
        self.tables: set[str] = set()
        self._all_rowids: defaultdict[str, array[int]] = defaultdict(lambda: array("q"))

    def record(self, run: Callable[[], Result], sql: str, shadow: frozenset[str]) -> Result:
        """Run the write ``sql`` by calling ``run``. Changes of the ``shadow`` tables are left out."""
        target = self._keys_of(target_table(sql))
        if _only_adds_rows(sql, target):
            return self._watch(run, target, shadow, None)

        def is_recorded(table: str) -> bool:
            if table.startswith(INVERTED):
                return False
            self._written.add(folded(table))
            return table not in shadow

        with closing(apsw.Session(self._connection, "main")) as session:
            session.config(apsw.SQLITE_SESSION_OBJCONFIG_ROWID, True)
            session.config(apsw.SQLITE_SESSION_OBJCONFIG_SIZE, True)
            session.table_filter(is_recorded)
            session.attach()
            return self._watch(run, target, shadow, session)

    def _watch(
        self,
        run: Callable[[], Result],
        target: TableKeys | None,
        shadow: frozenset[str],
        session: apsw.Session | None,
    ) -> Result:
        rowids, all_rowids, recording = self._rowids, self._all_rowids, session

        def changed(_action: int, _schema: str, table: str, rowid: int) -> None:
            nonlocal recording
            all_rowids[table].append(rowid)
            if len(rowids) <= MAX_KEYS and table not in shadow:
                rowids[table, rowid] = None
            if recording is not None and recording.memory_used > MAX_MEMORY_BYTES:
                recording.enabled, recording = False, None

        self._connection.set_update_hook(changed)
        try:
            result = run()
        finally:
            self._connection.set_update_hook(None)
        self._written.update(map(folded, all_rowids))
        self._collect(session, target, result.rowcount)
        return result

    def _collect(self, session: apsw.Session | None, target: TableKeys | None, rowcount: int) -> None:
        fits = session is None or (session.enabled and session.changeset_size <= MAX_MEMORY_BYTES)
        try:
            rows = self._read(session) if fits and max(len(self._rowids), rowcount) <= MAX_KEYS else None
        except (UnicodeDecodeError, apsw.SQLError):
            rows = None
        if rows is None or (target is not None and not target.has_rowid and len(rows) < rowcount):
            self.tables = set(filter(self._keys_of, self._written))
            if session is not None and session.enabled:
                session.changeset_stream(self._digest.update)
            else:
                self._is_recorded = False
            return
        self.rows = [row for row in rows if (row.table.name, row.operation) != (IN_COMMIT_ORDER, "INSERT")]
        # Sort the rows, since the statement's pinned form may write them in another order.
        changes = ((row.table.name, row.operation, row.values[row.table.stored], row.replaced) for row in self.rows)
        self._digest.update(b"".join(sorted(map(self._pack, changes))))

    def digest(self) -> bytes:
        """Return a hash that says which rows changed, from what and to what. Call before any further write.

        If the changes were too large to record, the hash leaves out the former values, and reads the new ones back.
        An equal hash then still means that the statement has left the same rows behind.
        """
        digest = self._digest.copy()
        if not self._is_recorded:
            rowids = {folded(table): each for table, each in self._all_rowids.items()}
            for table in sorted(self.tables & rowids.keys()):
                digest.update(pack(table) + rowids[table].tobytes())
                for row in self._remaining(table, rowids[table]):
                    digest.update(self._pack(row))
            digest.update(hash_tables(self._connection, sorted(self.tables - rowids.keys())))
        return digest.digest()

    def _remaining(self, table: str, rowids: array[int]) -> Iterator[Row]:
        """Yield the stored values of those rows that still exist."""
        select = f"SELECT {stored_values(self._connection, table)} FROM {quoted(table)}"
        sql = f"{select} WHERE _rowid_ IN (SELECT value FROM json_each(?)) ORDER BY _rowid_"
        for start in range(0, len(rowids), _ROWIDS_PER_QUERY):
            yield from self._connection.execute(sql, (str(rowids[start : start + _ROWIDS_PER_QUERY].tolist()),))

    def _read(self, session: apsw.Session | None) -> list[TouchedRow] | None:
        """Return the rows in the order in which they were written, or None if they take too much memory."""
        changes: dict[tuple[str, Row], tuple[Any, str, bool]] = {}
        primary: dict[str, list[int]] = {}
        for change in () if session is None else apsw.Changeset.iter(session.changeset()):
            name, values = folded(change.name), change.old or change.new or ()
            if name not in primary:
                primary[name] = sorted(change.pk_columns)
            changes[name, _at(values, primary[name])] = values, change.op, change.indirect
        rows, size = [], 0
        for written, group in groupby(self._rowids, itemgetter(0)):
            if (table := self._keys_of(folded(written))) is None:
                continue
            rowids = [(rowid,) for _, rowid in group]
            for found in self._connection.executemany(f"{table.select} WHERE _rowid_ = ?", rowids):
                if (size := size + len(self._pack(found))) > MAX_MEMORY_BYTES:
                    return None
                if session is None:
                    rows.append(TouchedRow(table, found, {}, "INSERT"))
                else:
                    key = table.name, _at(found, primary.get(table.name, []))
                    rows.append(_touched(table, found, *changes.pop(key, ((), "UPDATE", False))))
        for (name, _), (values, operation, indirect) in sorted(changes.items(), key=lambda item: self._pack(item[0])):
            if (table := self._keys_of(name)) is not None:
                now = values
                if operation != "DELETE":
                    (now,) = self._connection.execute(
                        f"{table.select} WHERE {table.among(1)}", table.identify(values)
                    )
                rows.append(_touched(table, now, values, operation, indirect))
        return rows

    def locks(self, *, deletes: bool = False) -> list[RowLock]:
        """Return the locks on the rows and on their unique values, or on their tables."""
        locks = [RowLock(table, WHOLE, LOCKED | CHANGED | (KEY if deletes else 0)) for table in sorted(self.tables)]
        for row in self.rows:
            locks.append(row.lock)
            if row.table.uniques and row.operation != "DELETE":
                locks += [RowLock(row.table.name, key, LOCKED | CHANGED) for key in row.table.unique_keys(row.values)]
        return locks

    def references(self, parents: set[str]) -> Iterator[Reference]:
        """Yield the references to the tables ``parents`` that the statement wrote."""
        for row in self.rows:
            for name, columns, referenced in row.table.parents:
                parent = self._keys_of(name) if name in parents else None
                if parent is not None and (row.operation == "INSERT" or not row.changed.isdisjoint(columns)):
                    for key in self._identify(parent, referenced, row.table.pick(row.values, columns)):
                        yield Reference(RowLock(name, parent.identity.key(key), KEY), row, columns)

    def _identify(self, table: TableKeys, columns: list[str], values: Row) -> list[Row]:
        """Return the name of the row that has ``values`` in ``columns``, which default to the primary key."""
        if columns in ([], table.identity.expressions):
            return [values]
        condition = " AND ".join(f"{column} = ?" for column in columns)
        return [table.identify(row) for row in self._connection.execute(f"{table.select} WHERE {condition}", values)]

    def pinned(self, target: str, rowcount: int) -> list[Pinned] | None:
        """Return a statement that names the rows and their new values, or none at all if no row was written.

        Unlike the original, that statement is not affected by what others commit later. Return None if there is no
        such statement, because triggers take part or the original both deleted and wrote rows.
        """
        table, rows = self._keys_of(target), [row for row in self.rows if not row.indirect]
        if table is None or self.tables or len(rows) != rowcount:
            return None
        if not self._written:
            return []
        unnamed = not table.is_named_by_rowid and any(None in table.identify(row.values) for row in rows)
        if not rows or table.has_triggers or unnamed:
            return None
        # UPDATE FROM goes by rowid, but rows that pass a unique value on must be written in their first order.
        ordered = bool(table.uniques) and list(self._rowids) != sorted(self._rowids)
        sql, columns = _rewritten(table, rows, upsert=ordered and "_rowid_" not in table.columns)
        places = [*map(table.columns.index, columns)]
        parameters = [row.values[place] for row in rows for place in places]
        if not sql or len(parameters) > self._connection.limit(apsw.SQLITE_LIMIT_VARIABLE_NUMBER):
            return None
        return [Pinned(sql, parameters, result_digest(0, Result(rowcount=rowcount)))]


def _only_adds_rows(sql: str, table: TableKeys | None) -> bool:
    """Return whether a write certainly changes no existing row, and all its new rows have rowids."""
    plain = table is not None and table.reservable and not table.has_triggers
    return plain and sql.startswith("INSERT INTO") and "CONFLICT" not in sql.upper()


def _at(values: Any, places: list[int]) -> Row:
    return tuple(map(values.__getitem__, places))


def _touched(table: TableKeys, now: Any, before: Any, operation: str, indirect: bool) -> TouchedRow:
    if operation != "UPDATE":
        return TouchedRow(table, now, {}, operation, indirect)
    replaced = {place: value for place, value in enumerate(before) if value is not apsw.no_change}
    changed = {place: value for place, value in replaced.items() if pack(value) != pack(now[place])}
    return TouchedRow(table, now, changed, operation, indirect)


def _rewritten(table: TableKeys, rows: list[TouchedRow], *, upsert: bool) -> tuple[str, list[str]]:
    """Return the SQL that writes ``rows``, or "", and the columns whose values are the parameters for each row."""
    name, key, operations = quoted(table.name), table.identity.expressions, {row.operation for row in rows}
    if "DELETE" in operations:
        return f"DELETE FROM {name} WHERE {table.among(len(rows))}" if len(operations) == 1 else "", key
    places = sorted({place for row in rows for place in row.replaced})
    changed = [table.columns[place] for place in places] or table.columns[-1:]
    if upsert or "INSERT" in operations:
        columns = table.columns[table.stored]
        sql = f"INSERT INTO {name} ({', '.join(columns)}) {values_clause(len(rows), len(columns))}"
        if "UPDATE" in operations:
            assigned = ", ".join(f"{column} = excluded.{column}" for column in changed)
            sql += f" ON CONFLICT ({', '.join(key)}) DO UPDATE SET {assigned}"
        return sql, columns
    pairs = [f"{column} = _raftsqlite.column{number}" for number, column in enumerate(key + changed, 1)]
    where = " AND ".join(f"{name}.{pair}" for pair in pairs[: len(key)])
    source = f"({values_clause(len(rows), len(pairs))}) AS _raftsqlite"
    return f"UPDATE {name} SET {', '.join(pairs[len(key) :])} FROM {source} WHERE {where}", key + changed
