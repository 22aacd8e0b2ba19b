"""Our own tables in the replicated file: what the state machine knows about itself, in the entry's transaction."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

import apsw

from .entry import Base, Outcome, RequestId, decode_outcome

PREFIX = "_raftsqlite_"
"""What the names of our tables begin with."""

NO_LINEAGE = bytes(16)
NO_REQUEST = bytes(24)
NO_DIGEST = bytes(32)

BACKUPS_KNOWN = 10_000
"""Backups of which a database knows that they are its own."""

_SCHEMA = """
CREATE TABLE IF NOT EXISTS _raftsqlite_state(
    id INTEGER PRIMARY KEY CHECK (id = 1),
    applied_index INTEGER NOT NULL,
    applied_term INTEGER NOT NULL,
    lineage BLOB NOT NULL,
    version INTEGER NOT NULL,
    last BLOB NOT NULL,
    digest BLOB NOT NULL,
    time INTEGER NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS _raftsqlite_origin(
    origin BLOB PRIMARY KEY,
    low_water INTEGER NOT NULL,
    version INTEGER NOT NULL,
    time INTEGER NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _raftsqlite_outcome(
    origin BLOB NOT NULL,
    sequence INTEGER NOT NULL,
    outcome BLOB NOT NULL,
    PRIMARY KEY (origin, sequence)
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _raftsqlite_part(
    origin BLOB NOT NULL,
    sequence INTEGER NOT NULL,
    number INTEGER NOT NULL,
    time INTEGER NOT NULL,
    checksum BLOB NOT NULL,
    data BLOB NOT NULL,
    PRIMARY KEY (origin, sequence, number)
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _raftsqlite_meta(
    key TEXT PRIMARY KEY,
    value BLOB NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS _raftsqlite_protocol(
    id INTEGER PRIMARY KEY CHECK (id = 1),
    version INTEGER NOT NULL
) STRICT;
"""


@dataclass(slots=True)
class State:
    """The one row of `_raftsqlite_state`.

    ``time`` is log time in ms since the group began, which never goes back. ``digest`` (32 bytes) runs over every
    request that was decided, in order. ``protocol`` is the version of the protocol that the group uses, which never
    goes back either; it has a table of its own, since it hardly ever changes. ``definitions`` counts the transactions
    that changed the schema, and restores, since the group uses :data:`~.entry.DEFINITIONS_SINCE`: unlike SQLite's
    own number, it is the same on all nodes.
    """

    applied_index: int = 0
    applied_term: int = 0
    lineage: bytes = NO_LINEAGE
    version: int = 0
    last: bytes = NO_REQUEST
    digest: bytes = NO_DIGEST
    time: int = 0
    protocol: int = 1
    definitions: int = 0

    @property
    def base(self) -> Base:
        return Base(self.lineage, self.version, self.last)

    def at(self, index: int, term: int, time: int) -> State:
        """A state to begin the log entry ``index`` with."""
        return State(
            index,
            term,
            self.lineage,
            self.version,
            self.last,
            self.digest,
            max(self.time, time),
            self.protocol,
            self.definitions,
        )


class Archive(NamedTuple):
    """The archive of this group's log: 16 bytes that name it, and the first index from which it holds all entries.

    The log of another group, or one that was begun again, has another archive. ``left`` names the previous one, if
    that was left because another database writes into it.
    """

    name: bytes
    begun: int
    left: bytes = b""


@dataclass(slots=True)
class Origin:
    """A process that may send requests: which of its outcomes it may still ask for, and when it was last heard of.

    ``low_water`` is the lowest sequence kept. ``version`` and ``time`` are those of its latest transaction.
    ``highest`` is not stored: the highest sequence decided, above which no outcome can be found.
    """

    low_water: int
    version: int
    time: int
    highest: int = 0


def create(connection: apsw.Connection) -> None:
    """Make the tables where they are missing, whatever else the file holds."""
    with connection:
        for _ in connection.execute(_SCHEMA):
            pass
        connection.execute(
            "INSERT OR IGNORE INTO _raftsqlite_state VALUES (1, 0, 0, ?, 0, ?, ?, 0)",
            (NO_LINEAGE, NO_REQUEST, NO_DIGEST),
        )


def holds_tables(connection: apsw.Connection) -> bool:
    """Whether the file holds anything besides our own tables."""
    query = "SELECT 1 FROM sqlite_schema WHERE tbl_name NOT GLOB ? LIMIT 1"
    return bool(connection.execute(query, (f"{PREFIX}*",)).fetchall())


def load_state(connection: apsw.Connection) -> State:
    """The state as it is committed."""
    rows = connection.execute(
        "SELECT applied_index, applied_term, lineage, version, last, digest, time,"
        " ifnull((SELECT version FROM _raftsqlite_protocol), 1) FROM _raftsqlite_state"
    ).fetchall()
    row: Any = rows[0]
    state = State(*row)
    state.definitions = load_definitions(connection)
    return state


def save_state(connection: apsw.Connection, state: State) -> None:
    """Write the row, within the caller's transaction."""
    connection.execute(
        "UPDATE _raftsqlite_state SET applied_index = ?, applied_term = ?, lineage = ?, version = ?, last = ?,"
        " digest = ?, time = ?",
        (
            state.applied_index,
            state.applied_term,
            state.lineage,
            state.version,
            state.last,
            state.digest,
            state.time,
        ),
    )


def read_protocol(connection: apsw.Connection) -> int:
    """:attr:`State.protocol`, as ``connection``'s transaction (or its next statement) sees it."""
    rows: Any = connection.execute("SELECT version FROM _raftsqlite_protocol").fetchall()
    return rows[0][0] if rows else 1


def save_protocol(connection: apsw.Connection, protocol: int) -> None:
    """Write :attr:`State.protocol`, within the caller's transaction."""
    connection.execute("INSERT OR REPLACE INTO _raftsqlite_protocol VALUES (1, ?)", (protocol,))


def load_definitions(connection: apsw.Connection) -> int:
    """:attr:`State.definitions`, as it is committed."""
    rows: Any = connection.execute("SELECT value FROM _raftsqlite_meta WHERE key = 'definitions'").fetchall()
    return int.from_bytes(rows[0][0], "big") if rows else 0


def save_definitions(connection: apsw.Connection, definitions: int) -> None:
    """Write :attr:`State.definitions`, within the caller's transaction."""
    value = definitions.to_bytes(8, "big")
    connection.execute("INSERT OR REPLACE INTO _raftsqlite_meta VALUES ('definitions', ?)", (value,))


def load_outcome(connection: apsw.Connection, request: RequestId) -> Outcome | None:
    """The kept outcome of a request, as it is committed."""
    rows = connection.execute(
        "SELECT outcome FROM _raftsqlite_outcome WHERE origin = ? AND sequence = ?", request
    ).fetchall()
    if not rows:
        return None
    kept: Any = rows[0][0]
    return decode_outcome(kept)


def load_origins(connection: apsw.Connection) -> dict[bytes, Origin]:
    """All open origins."""
    rows: Any = connection.execute(
        "SELECT o.origin, o.low_water, o.version, o.time,"
        " (SELECT max(sequence) FROM _raftsqlite_outcome p WHERE p.origin = o.origin) FROM _raftsqlite_origin o"
    )
    return {origin: Origin(low, version, time, highest or 0) for origin, low, version, time, highest in rows}


def load_archive(connection: apsw.Connection) -> Archive | None:
    """The archive of the group's log, if it was begun."""
    rows: Any = connection.execute("SELECT value FROM _raftsqlite_meta WHERE key = 'archive'").fetchall()
    if not rows:
        return None
    value = rows[0][0]
    return Archive(value[:16], int.from_bytes(value[16:24], "big"), value[24:])


def save_archive(connection: apsw.Connection, archive: Archive) -> None:
    """Write it, within the caller's transaction."""
    value = archive.name + archive.begun.to_bytes(8, "big") + archive.left
    connection.execute("INSERT OR REPLACE INTO _raftsqlite_meta VALUES ('archive', ?)", (value,))


def load_left(connection: apsw.Connection) -> dict[bytes, tuple[int, bytes]]:
    """Return the archives that were left: the last index that is this database's own in each, and which one continues
    it.
    """
    rows: Any = connection.execute("SELECT key, value FROM _raftsqlite_meta WHERE key GLOB 'left *'")
    return {
        bytes.fromhex(key.removeprefix("left ")): (int.from_bytes(value[:8], "big"), value[8:]) for key, value in rows
    }


def save_left(connection: apsw.Connection, name: bytes, last: int, following: bytes) -> None:
    """Write one of them, within the caller's transaction."""
    row = f"left {name.hex()}", last.to_bytes(8, "big") + following
    connection.execute("INSERT OR REPLACE INTO _raftsqlite_meta VALUES (?, ?)", row)


def forget_archive(connection: apsw.Connection) -> None:
    """The group's log does not lead to this content from any backup: another archive is to begin. Within the caller's
    transaction."""
    connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'archive'")


def forget_log(connection: apsw.Connection) -> None:
    """Delete what refers to indexes of a log that is gone, within the caller's transaction."""
    connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'abort' OR key GLOB 'left *'")


def load_unlogged(connection: apsw.Connection) -> int:
    """Up to which log index something was changed that the log does not have; 0 where nothing was."""
    rows: Any = connection.execute("SELECT value FROM _raftsqlite_meta WHERE key = 'unlogged'").fetchall()
    return int.from_bytes(rows[0][0], "big") if rows else 0


def save_unlogged(connection: apsw.Connection, index: int) -> None:
    """Write it, within the caller's transaction."""
    connection.execute("INSERT OR REPLACE INTO _raftsqlite_meta VALUES ('unlogged', ?)", (index.to_bytes(8, "big"),))


def load_last_abort(connection: apsw.Connection) -> int:
    """Return the log index of the newest abort that this content follows; 0 if there is none."""
    rows: Any = connection.execute("SELECT value FROM _raftsqlite_meta WHERE key = 'abort'").fetchall()
    return int.from_bytes(rows[0][0], "big") if rows else 0


def save_last_abort(connection: apsw.Connection, index: int) -> None:
    """Write it, within the caller's transaction."""
    connection.execute("INSERT OR REPLACE INTO _raftsqlite_meta VALUES ('abort', ?)", (index.to_bytes(8, "big"),))


def load_database(connection: apsw.Connection) -> bytes | None:
    """The 16 bytes that name this database: those of its first backup. They stay the same whatever is restored; None
    before there is one."""
    rows: Any = connection.execute("SELECT value FROM _raftsqlite_meta WHERE key = 'database'").fetchall()
    return rows[0][0] if rows else None


def load_backups(connection: apsw.Connection) -> frozenset[bytes]:
    """Return the ids of this database's backups, 16 bytes each."""
    rows: Any = connection.execute("SELECT key FROM _raftsqlite_meta WHERE key GLOB 'backup *'")
    return frozenset(bytes.fromhex(key.removeprefix("backup ")) for (key,) in rows)


def has_backup(connection: apsw.Connection, name: bytes) -> bool:
    """Whether a backup is this database's."""
    return bool(connection.execute("SELECT 1 FROM _raftsqlite_meta WHERE key = ?", (_key(name),)).fetchall())


def save_backup(connection: apsw.Connection, name: bytes, index: int) -> None:
    """Note that a backup is this database's, by the log entry ``index``, and forget the oldest beyond BACKUPS_KNOWN.
    Within the caller's transaction."""
    connection.execute("INSERT OR IGNORE INTO _raftsqlite_meta VALUES ('database', ?)", (name,))
    connection.execute("INSERT OR IGNORE INTO _raftsqlite_meta VALUES (?, ?)", (_key(name), index.to_bytes(8, "big")))
    connection.execute(
        "DELETE FROM _raftsqlite_meta WHERE key IN (SELECT key FROM _raftsqlite_meta WHERE key GLOB 'backup *'"
        " ORDER BY value DESC, key LIMIT -1 OFFSET ?)",
        (BACKUPS_KNOWN,),
    )


def forget_backups(connection: apsw.Connection) -> None:
    """The file came from another database: none of its backups is this one's. Within the caller's transaction."""
    connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'database' OR key GLOB 'backup *'")


def _key(backup: bytes) -> str:
    return f"backup {backup.hex()}"


def load_parted(connection: apsw.Connection) -> dict[RequestId, int]:
    """The transactions of which parts are kept, and the log time (ms) of the newest part of each."""
    rows: Any = connection.execute(
        "SELECT origin, sequence, max(time) FROM _raftsqlite_part GROUP BY origin, sequence"
    )
    return {RequestId(origin, sequence): time for origin, sequence, time in rows}


def forget_own_statistics(connection: apsw.Connection) -> None:
    """Undo what ANALYZE noted about our own tables: how full they are depends on how entries were batched."""
    found: Any = connection.execute(
        "SELECT name FROM sqlite_schema WHERE type = 'table' AND name IN ('sqlite_stat1', 'sqlite_stat4')"
    ).fetchall()
    for (name,) in found:
        connection.execute(f"DELETE FROM {name} WHERE substr(tbl, 1, ?) = ?", (len(PREFIX), PREFIX))


def announce_statistics(connection: apsw.Connection) -> None:
    """Have all connections read what ANALYZE found, within the caller's transaction.

    They do when the file says that the schema is another one, and ANALYZE changes rows only. That number may differ
    between nodes, and no statement that writes can read it.
    """
    version: Any = connection.pragma("schema_version")
    connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 0)
    try:
        connection.pragma("schema_version", version + 1)
    finally:
        connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)


def read_place(connection: apsw.Connection) -> tuple[Base, int, int]:
    """:func:`read_base`, and :attr:`State.protocol` and :attr:`State.definitions` of that state."""
    rows: Any = connection.execute(
        "SELECT lineage, version, last, (SELECT version FROM _raftsqlite_protocol),"
        " (SELECT value FROM _raftsqlite_meta WHERE key = 'definitions') FROM _raftsqlite_state"
    ).fetchall()
    *base, protocol, definitions = rows[0]
    return Base(*base), protocol or 1, int.from_bytes(definitions or b"", "big")


def read_time(connection: apsw.Connection) -> int:
    """:attr:`State.time`, as ``connection``'s next statement sees it."""
    rows: Any = connection.execute("SELECT time FROM _raftsqlite_state").fetchall()
    return int(rows[0][0])


def read_base(connection: apsw.Connection) -> Base:
    """The identity of the state that ``connection``'s transaction (or its next statement) sees."""
    rows = connection.execute("SELECT lineage, version, last FROM _raftsqlite_state").fetchall()
    row: Any = rows[0]
    return Base(*row)
