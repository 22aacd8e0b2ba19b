"""The rules by which apply checks a write set, and stores what the lock manager must not forget.

Safety does not rest on the lock manager alone. If a transaction's rows have changed despite its locks, every node
refuses the transaction.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

import apsw

from ..entry import Item, ItemKind, Parameters, Preconditions, RequestId, Row, SQLiteValue, pack, short_hash, unpack
from ..errors import MalformedEntry
from ..tables import State

REVOCATIONS_KEPT = 10_000
"""The number of revoked transactions whose names are stored.

When older names are deleted, the log index of the newest of them is kept. Every transaction that first wrote or
locked on a state before that index then counts as revoked.
"""

_REVOKED = "FROM _raftsqlite_meta WHERE key > 'revoked ' AND key < 'revoked!'"


class RefusedRequest(NamedTuple):
    """What enters the log in place of a request that the lock manager has refused.

    An earlier copy of the request may be committed already. Only apply knows, and then returns that copy's outcome.
    """

    request: RequestId
    low_water: int = 0

    @classmethod
    def decode(cls, payload: bytes) -> RefusedRequest:
        """Decode an item, whose payload is the request's id."""
        return cls(RequestId(payload[:16], int.from_bytes(payload[16:], "big")))


def lock_state_item(revoked: Sequence[str], counters: Mapping[str, int]) -> Item:
    """Return the item that stores the owners whose locks were revoked, and the highest ids that were given out."""
    return Item(ItemKind.LOCK_STATE, pack((revoked, sorted(counters.items()))))


def store_lock_state(connection: apsw.Connection, payload: bytes, state: State) -> None:
    """Apply a :func:`lock_state_item`. Raises MalformedEntry."""
    try:
        revoked, counters = unpack(payload)
        writes = [write for table, highest in counters for write in reservation(table, highest)]
    except (TypeError, ValueError) as error:
        raise MalformedEntry(f"the lock manager's state cannot be decoded: {error}") from error
    if writes and connection.table_exists("main", "sqlite_sequence"):
        before = connection.execute("SELECT * FROM sqlite_sequence").fetchall()
        for write in writes:
            connection.execute(*write)
        state.version += connection.execute("SELECT * FROM sqlite_sequence").fetchall() != before
    if revoked:
        store = "INSERT OR REPLACE INTO _raftsqlite_meta VALUES (?, ?)"
        index = state.applied_index.to_bytes(8, "big")
        connection.executemany(store, [(f"revoked {owner}", index) for owner in revoked])
        oldest = f"SELECT value {_REVOKED} ORDER BY value DESC LIMIT 1 OFFSET {REVOCATIONS_KEPT}"
        if (horizon := connection.execute(oldest).get) is not None:
            connection.execute(f"DELETE {_REVOKED} AND value <= ?", (horizon,))
            connection.execute(store, ("revoked", horizon))


def reservation(table: str, highest: int) -> list[tuple[str, Parameters]]:
    """Return the statements that raise a table's AUTOINCREMENT counter to ``highest``.

    Two statements are needed because ``sqlite_sequence`` has no key, and initially no row for the table.
    """
    named = "name = ?1 COLLATE NOCASE"
    absent = f"type = 'table' AND {named} AND NOT EXISTS (SELECT 1 FROM sqlite_sequence WHERE {named})"
    return [
        (f"UPDATE sqlite_sequence SET seq = max(seq, ?2) WHERE {named}", (table, highest)),
        (
            f"INSERT INTO sqlite_sequence (name, seq) SELECT name, ?2 FROM sqlite_schema WHERE {absent}",
            (table, highest),
        ),
    ]


def hash_rows(connection: apsw.Connection, select: str, keys: Iterable[Sequence[SQLiteValue]]) -> int:
    """Return the hash of the rows that a query finds for some keys. A row with invalid text counts as missing."""
    hashed = 0
    cursor = connection.cursor()
    remaining = iter(keys)
    while True:
        try:
            for row in cursor.executemany(select, remaining):
                hashed ^= short_hash(row)
        except UnicodeDecodeError:
            cursor.close(True)
            cursor = connection.cursor()
        else:
            return hashed


def hash_each_row(connection: apsw.Connection, select: str, keys: Iterable[Row]) -> Iterator[int]:
    """Yield the result of :func:`hash_rows` for each key of a query that finds at most one row."""
    for key in keys:
        try:
            found: Any = connection.execute(select, key).fetchall()
        except UnicodeDecodeError:
            found = ()
        yield short_hash(found[0]) if found else 0


def hash_definition(connection: apsw.Connection, table: str) -> int:
    """Return a hash of the SQL that defines a table, its indexes and its triggers."""
    query = "SELECT sql FROM sqlite_schema WHERE tbl_name = ? COLLATE NOCASE AND sql NOT NULL"
    return hash_rows(connection, query, [(table,)])


def find_conflict(connection: apsw.Connection, expected: Preconditions, state: State) -> str | None:
    """Return the reason why a write set must not be applied to the present state, or None."""
    if expected.lineage != state.lineage:
        return "the database was restored while it was open"
    query = "SELECT 1 FROM _raftsqlite_meta WHERE key = ? OR key = 'revoked' AND value > ?"
    found: Any = connection.execute(query, (f"revoked {expected.owner}", expected.since.to_bytes(8, "big"))).get
    if found:
        return "its row locks expired, or an operator ended it"
    # ANALYZE raises this count too. So a different count only means that each table's definition is compared.
    is_redefined = expected.definitions != state.definitions
    for table, definition, select, keys, before, _ in expected.tables:
        if is_redefined and hash_definition(connection, table) != definition:
            return f"the table {table} was altered while it was open"
        if not _has_hash(connection, select, keys, before):
            return f"another writer has changed one of its rows in {table}"
    return None


def find_miswritten(connection: apsw.Connection, expected: Preconditions) -> str | None:
    """Return a table in which the write set has left other rows than the original statements did, or None."""
    checked = (each for each in expected.tables if each.after is not None)
    return next((each.table for each in checked if not _has_hash(connection, *each[2:4], each.after)), None)


def _has_hash(connection: apsw.Connection, select: str, keys: Sequence[Row], hashed: int | None) -> bool:
    try:
        return hash_rows(connection, select, keys) == hashed
    except (apsw.SQLError, apsw.BindingsError):
        return False
