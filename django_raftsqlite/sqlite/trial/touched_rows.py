"""The rows that one statement writes on scratch, and a statement that makes exactly the same changes again."""

from __future__ import annotations

import hashlib
from array import array
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, NamedTuple

import apsw

from ..entry import Pinned, Result, Row, RowLock, pack, result_digest
from ..replay.digest import MAX_MEMORY_BYTES
from ..replay.row_locks import CHANGED, KEY, LOCKED, MAX_KEYS, WHOLE
from ..replay.rowids import watching
from ..replay.table_digest import hash_tables, stored_values
from ..service_tables import IN_COMMIT_ORDER
from ..sql.table_keys import TableKeys, values_clause
from ..text import folded, quoted

KeysOf = Callable[[str], TableKeys | None]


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
        rekeyed = any(self.changed.intersection(unique.expressions) for unique in self.table.uniques)
        mode = LOCKED | CHANGED | (KEY if rekeyed or self.operation == "DELETE" else 0)
        return RowLock(self.table.name, self.table.identity.key(self.table.identify(self.values)), mode)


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
    and the rows that OR REPLACE deletes. So both are used.

    ``rows`` is empty if the rows are too many or cannot be named, and ``tables`` then holds their tables.
    """

    def __init__(self, connection: apsw.Connection, keys_of: KeysOf) -> None:
        self._connection = connection
        self._keys_of = keys_of
        self._rowids: dict[tuple[str, int], None] = {}
        self._written: set[str] = set()
        self._digest = hashlib.blake2b(digest_size=16)
        self._is_recorded = True
        self.rows: list[TouchedRow] = []
        self.tables: set[str] = set()
        self._all_rowids: defaultdict[str, array[int]] = defaultdict(lambda: array("q"))

    def record(self, run: Callable[[], Result], target: str, shadow: frozenset[str]) -> Result:
        """Run a statement that writes to the table ``target``. Changes of the ``shadow`` tables are left out."""
        session = apsw.Session(self._connection, "main")

        def is_recorded(table: str) -> bool:
            self._written.add(folded(table))
            return table not in shadow

        def changed(table: str, rowid: int) -> None:
            self._all_rowids[table].append(rowid)
            if len(self._rowids) <= MAX_KEYS and table not in shadow:
                self._rowids[table, rowid] = None
            if session.memory_used > MAX_MEMORY_BYTES:
                self._written.add(folded(table))
                session.enabled = False

        try:
            session.config(apsw.SQLITE_SESSION_OBJCONFIG_ROWID, True)
            session.config(apsw.SQLITE_SESSION_OBJCONFIG_SIZE, True)
            session.table_filter(is_recorded)
            session.attach()
            with watching(self._connection, changed):
                result = run()
            self._collect(session, target, result.rowcount)
            return result
        finally:
            session.close()

    def _collect(self, session: apsw.Session, target: str, rowcount: int) -> None:
        few = max(len(self._rowids), rowcount) <= MAX_KEYS and session.changeset_size <= MAX_MEMORY_BYTES
        try:
            rows = self._read(session) if few and session.enabled else None
        except (UnicodeDecodeError, apsw.SQLError):
            rows = None
        table = self._keys_of(target)
        if rows is None or (table is not None and not table.has_rowid and len(rows) < rowcount):
            self.tables = set(filter(self._keys_of, self._written))
            if session.enabled:
                session.changeset_stream(self._digest.update)
            self._is_recorded = session.enabled
            return
        self.rows = [row for row in rows if (row.table.name, row.operation) != (IN_COMMIT_ORDER, "INSERT")]
        for row in sorted(self.rows, key=lambda row: row.lock) if len(self.rows) > 1 else self.rows:
            stored = [row.values[place] for place in row.table.stored]
            self._digest.update(pack((row.table.name, row.operation, stored, row.replaced)))

    def digest(self) -> bytes:
        """Return a hash that says which rows changed, from what and to what. Call before any further write.

        If the changes were too large to record, the hash leaves out the former values, and reads the new ones row by
        row. An equal hash then still means that the statement has left the same rows behind.
        """
        digest = self._digest.copy()
        if not self._is_recorded:
            rowids = {folded(table): each for table, each in self._all_rowids.items()}
            for table in sorted(self.tables & rowids.keys()):
                digest.update(pack(table) + rowids[table].tobytes())
                sql = f"SELECT {stored_values(self._connection, table)} FROM {quoted(table)} WHERE _rowid_ = ?"
                for row in self._connection.executemany(sql, zip(rowids[table])):
                    digest.update(pack(row))
            digest.update(hash_tables(self._connection, sorted(self.tables - rowids.keys())))
        return digest.digest()

    def _read(self, session: apsw.Session) -> list[TouchedRow] | None:
        """Return the rows in the order in which they were written, or None if they take too much memory."""
        changes: dict[tuple[str, Row], tuple[Any, str, bool]] = {}
        primary: dict[str, list[int]] = {}
        for change in apsw.Changeset.iter(session.changeset()):
            name, values = folded(change.name), change.old or change.new or ()
            primary[name] = sorted(change.pk_columns)
            changes[name, _at(values, primary[name])] = values, change.op, change.indirect
        rows, size = [], 0
        for written, rowid in self._rowids:
            if (table := self._keys_of(folded(written))) is not None:
                for found in self._connection.execute(f"{table.select} WHERE _rowid_ = ?", (rowid,)).fetchall():
                    size += sum(len(value) for value in found if isinstance(value, str | bytes))
                    key = table.name, _at(found, primary.get(table.name, []))
                    rows.append(_touched(table, found, *changes.pop(key, ((), "UPDATE", False))))
            if size > MAX_MEMORY_BYTES:
                return None
        for (name, _), (values, operation, indirect) in sorted(changes.items(), key=lambda item: pack(item[0])):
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
            keys = () if row.operation == "DELETE" else row.table.unique_keys(row.values)
            locks += [row.lock, *(RowLock(row.table.name, key, LOCKED | CHANGED) for key in keys)]
        return locks

    def references(self) -> Iterator[Reference]:
        """Yield the references that the statement wrote."""
        for row in self.rows:
            for name, columns, referenced in row.table.parents:
                parent = self._keys_of(name)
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
        if not rows or table.has_triggers or any(None in table.identify(row.values) for row in rows):
            return None
        # UPDATE FROM goes by rowid, but rows that pass a unique value on must be written in their first order.
        ordered = bool(table.uniques) and list(self._rowids) != sorted(self._rowids)
        sql, columns = _rewritten(table, rows, upsert=ordered and "_rowid_" not in table.columns)
        parameters = [value for row in rows for value in table.pick(row.values, columns)]
        if not sql or len(parameters) > self._connection.limit(apsw.SQLITE_LIMIT_VARIABLE_NUMBER):
            return None
        return [Pinned(sql, parameters, result_digest(0, Result(rowcount=rowcount)))]


def _at(values: Any, places: list[int]) -> Row:
    return tuple(values[place] for place in places)


def _touched(table: TableKeys, now: Any, before: Any, operation: str, indirect: bool) -> TouchedRow:
    former = enumerate(before if operation == "UPDATE" else ())
    replaced = {place: value for place, value in former if value is not apsw.no_change}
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
        columns = [table.columns[place] for place in table.stored]
        sql = f"INSERT INTO {name} ({', '.join(columns)}) {values_clause(len(rows), len(columns))}"
        if "UPDATE" in operations:
            assigned = ", ".join(f"{column} = excluded.{column}" for column in changed)
            sql += f" ON CONFLICT ({', '.join(key)}) DO UPDATE SET {assigned}"
        return sql, columns
    pairs = [f"{column} = _raftsqlite.column{number}" for number, column in enumerate(key + changed, 1)]
    where = " AND ".join(f"{name}.{pair}" for pair in pairs[: len(key)])
    source = f"({values_clause(len(rows), len(pairs))}) AS _raftsqlite"
    return f"UPDATE {name} SET {', '.join(pairs[len(key) :])} FROM {source} WHERE {where}", key + changed
