"""The commands with which a transaction returns quickly after it has stepped aside.

A transaction's *settled* writes are pinned, and their row locks are published. They run again without savepoints,
footprints or tests of others' locks. Safety still does not rest on the locks: :data:`HASH_ROWS` first shows that the
rows are as the transaction found them.

Each command is a statement whose SQL is a comment, which no application can send to scratch, and whose parameters are
encoded once. None enters the log.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Collection, Iterable, Iterator
from typing import Final

from ..determinism.connections import Connection
from ..entry import Result, Row, RowLock, RowNames, Statement, make_statement, pack, result_digest, unpack
from ..replay.execution import RowHash, run
from ..replay.table_digest import stored_values
from ..sql.table_keys import TableKeys
from ..text import quoted, target_table, traits
from .touched_rows import KeysOf, parent_locks

HASH_ROWS: Final = "-- check the locked rows"
"""The command that returns a hash of all columns of some rows, by table. Its parameter is a list of RowNames."""
WRITE_ROWS: Final = "-- repeat the settled writes"
"""The command that runs pinned statements. Its parameters are those, and the RowNames that got references.

The third parameter, unless it is None, says what the original writes did: their RowNames, the :func:`joint_hash` of
the rows that they left, and the number of rows that they wrote.
"""
RECORD_ALL_ROWS: Final = "-- record all rows"
"""The command after which even large statements get complete footprints."""

WRITTEN: Final = result_digest(0, Result())
"""The digest of the result of :data:`WRITE_ROWS`, if each statement gave its own."""
MISWRITTEN: Final = 1
"""The rowcount of :data:`WRITE_ROWS` if the statements did not do what their originals did."""


def row_hash(table: TableKeys, row: Row) -> bytes:
    """Return a hash of a row's stored values."""
    return hashlib.blake2b(pack((table.name, row[table.stored])), digest_size=8).digest()


def joint_hash(hashes: Iterable[bytes]) -> bytes:
    """Return a hash of a set of rows, given the :func:`row_hash` of each."""
    return hashlib.blake2b(b"".join(sorted(set(hashes))), digest_size=16).digest()


def hash_rows(connection: Connection, keys_of: KeysOf, encoded: bytes) -> Result:
    """Run :data:`HASH_ROWS`."""
    return Result(rows=[_hashed(connection, table, names) for table, names in _tables(keys_of, encoded)])


def _hashed(connection: Connection, table: TableKeys, names: RowNames) -> Row:
    try:
        return RowHash(_rows(connection, table, table.columns, names)).row()
    except UnicodeDecodeError:
        as_bytes = [*table.identity.expressions, stored_values(connection, table.name)]
        return RowHash(_rows(connection, table, as_bytes, names)).row()


def write_rows(
    connection: Connection, keys_of: KeysOf, encoded: bytes, original: bytes | None, prepare: Callable[[str], object]
) -> Result:
    """Run :data:`WRITE_ROWS`. ``prepare`` is called with the SQL of each statement before it runs."""
    count = 0
    for statement in statements_of(encoded):
        table = keys_of(target_table(statement.sql))
        if table is None or not table.is_isolated(rekeys=traits(statement.sql).verb == "DELETE"):
            return Result(rowcount=0)  # the schema has changed
        prepare(statement.sql)
        if result_digest(0, result := run(connection, statement)) != statement.expect:
            return Result(rowcount=0 if original is None else MISWRITTEN)
        count += result.rowcount
    if original is None:
        return Result()
    written, expected, most = unpack(original)
    found = joint_hash(
        row_hash(table, row)
        for table, names in _tables(keys_of, written)
        for row in _rows(connection, table, table.columns, names)
    )
    return Result() if found == expected and count <= most else Result(rowcount=MISWRITTEN)


def statements_of(encoded: bytes) -> Iterator[Statement]:
    """Yield the statements in the first parameter of :data:`WRITE_ROWS`."""
    return map(make_statement, unpack(encoded))


def parents(connection: Connection, keys_of: KeysOf, encoded: bytes, tables: Collection[str]) -> Iterator[RowLock]:
    """Yield a request for each row of ``tables`` to which the rows in the second parameter of WRITE_ROWS refer."""
    for table, names in _tables(keys_of, encoded):
        for name, columns, referenced in table.parents:
            if columns == names.columns and name in tables and (parent := keys_of(name)) is not None:
                for values in dict.fromkeys(_rows(connection, table, columns, names)):
                    yield from parent_locks(connection, parent, referenced, values)


def _tables(keys_of: KeysOf, encoded: bytes) -> Iterator[tuple[TableKeys, RowNames]]:
    for names in map(RowNames._make, unpack(encoded)):
        if (table := keys_of(names.table)) is not None:
            yield table, names


def _rows(connection: Connection, table: TableKeys, columns: list[str], names: RowNames) -> Iterable[Row]:
    """Return some columns of those named rows that exist, in an order that only the names decide."""
    select, (key, *_) = f"SELECT {', '.join(columns)} FROM {quoted(table.name)} WHERE", table.identity.expressions
    if table.is_named_by_rowid and not table.may_scan:
        rowids = json.dumps([each[0] for each in names.keys])
        return connection.execute(f"{select} {key} IN (SELECT value FROM json_each(?)) ORDER BY {key}", (rowids,))
    keys = sorted(names.keys, key=tuple) if table.is_named_by_rowid else names.keys
    return connection.executemany(f"{select} {table.by_key}", keys)
