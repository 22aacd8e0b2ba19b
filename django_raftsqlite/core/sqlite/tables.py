"""The internal tables of the replicated file, which store the state machine's own state.

The tables are written in the same SQLite transaction as the log entry that is being applied.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, NamedTuple

import apsw

from .entry import Base, Outcome, RequestId, decode_outcome, pack, unpack
from .text import quoted

PREFIX = "_raftsqlite_"
"""The prefix of the internal tables' names."""

NO_LINEAGE = bytes(16)
NO_REQUEST = bytes(24)
NO_DIGEST = bytes(32)

BACKUPS_KNOWN = 10_000
"""The maximum number of backups that a database remembers as its own."""

# The keys of numbers in `_raftsqlite_meta`, for :func:`load_number` and :func:`save_number`
DEFINITIONS = "definitions"
"""The count of schema changes, which is the same on all nodes."""
LAST_ABORT = "abort"
"""The log index of the newest abort that has been applied to this database."""
LAST_LOAD = "load"
"""The log index at which a file last replaced the content and the counters."""
UNLOGGED = "unlogged"
"""The log index of the latest change that bypassed the log. No replay can rebuild the content up to there."""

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


class Reference(NamedTuple):
    """The SQLite whose results count in the cluster.

    ``build`` begins with its version, and is empty until a log entry has named one. ``moving`` means that some member
    has another build. ``since`` is the log index at which this build replaced another, or 0.
    """

    build: str = ""
    moving: bool = False
    since: int = 0


@dataclass(slots=True)
class State:
    """The state machine's position and counters, mostly stored in the single row of `_raftsqlite_state`.

    - ``time`` is the log time in ms since the cluster began, and never decreases.
    - ``digest`` (32 bytes) is a running hash of all applied requests, in order.
    - ``protocol`` is the cluster's protocol version, which never decreases. It changes rarely and has its own table.
    - ``definitions`` counts schema-changing transactions and restores, from protocol version 3
      on. Unlike SQLite's `schema_version`, it is the same on all nodes.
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
    reference: Reference = Reference()  # noqa: RUF009 - a tuple

    @property
    def base(self) -> Base:
        return Base(self.lineage, self.version, self.last)

    def at(self, index: int, term: int, time: int) -> State:
        """Return a copy of this state with which to begin applying the log entry ``index``."""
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
            self.reference,
        )


class Archive(NamedTuple):
    """The archive in which the cluster's log entries are kept, for point-in-time restores.

    The archive has a 16-byte ``name``, and holds every entry from the index ``begun`` on. Another cluster's log, or a
    log that was started anew, has a different archive. ``left`` names the previous archive, if the cluster stopped
    using that one because another database writes there.
    """

    name: bytes
    begun: int
    left: bytes = b""


@dataclass(slots=True)
class OriginRecord:
    """The record of a process that may send requests.

    ``low_water`` is the lowest sequence number whose outcome is kept. ``version`` and ``time`` are the database
    version and log time of the process's latest activity, by which idle records expire. ``highest``, which is not
    stored, is the highest sequence number that has had an outcome.
    """

    low_water: int
    version: int
    time: int
    highest: int = 0


def create(connection: apsw.Connection) -> None:
    """Create any missing internal tables, regardless of the file's other content."""
    # A deferred transaction would not wait for another program's write lock.
    mode, connection.transaction_mode = connection.transaction_mode, "IMMEDIATE"
    with connection:
        connection.transaction_mode = mode
        for _ in connection.execute(_SCHEMA):
            pass
        connection.execute(
            "INSERT OR IGNORE INTO _raftsqlite_state VALUES (1, 0, 0, ?, 0, ?, ?, 0)",
            (NO_LINEAGE, NO_REQUEST, NO_DIGEST),
        )


def drop_internal_tables(connection: apsw.Connection) -> None:
    """Drop the internal tables from a copy of a database."""
    rows: Any = connection.execute("SELECT name FROM sqlite_schema WHERE type = 'table'").fetchall()
    for (name,) in rows:
        if name.startswith(PREFIX):
            connection.execute(f"DROP TABLE {quoted(name)}")


def holds_tables(connection: apsw.Connection) -> bool:
    """Return whether the file holds any schema object besides the internal tables."""
    query = "SELECT 1 FROM sqlite_schema WHERE tbl_name NOT GLOB ? LIMIT 1"
    return bool(connection.execute(query, (f"{PREFIX}*",)).fetchall())


def load_state(connection: apsw.Connection) -> State:
    """Return the committed state."""
    row = connection.execute(
        "SELECT applied_index, applied_term, lineage, version, last, digest, time,"
        " ifnull((SELECT version FROM _raftsqlite_protocol), 1) FROM _raftsqlite_state"
    ).get
    state = State(*row)
    state.definitions = load_number(connection, DEFINITIONS)
    state.reference = load_reference(connection)
    return state


def save_state(connection: apsw.Connection, state: State) -> None:
    """Write the row of `_raftsqlite_state`, within the caller's transaction."""
    connection.execute(
        "UPDATE _raftsqlite_state SET applied_index = ?, applied_term = ?, lineage = ?, version = ?, last = ?,"
        " digest = ?, time = ?",
        (state.applied_index, state.applied_term, state.lineage, state.version, state.last, state.digest, state.time),
    )


def read_protocol(connection: apsw.Connection) -> int:
    """Return :attr:`State.protocol` as the connection's transaction, or next statement, sees it."""
    return connection.execute("SELECT version FROM _raftsqlite_protocol").get or 1


def save_protocol(connection: apsw.Connection, protocol: int) -> None:
    """Write :attr:`State.protocol`, within the caller's transaction."""
    connection.execute("INSERT OR REPLACE INTO _raftsqlite_protocol VALUES (1, ?)", (protocol,))


def _load(connection: apsw.Connection, key: str) -> bytes | None:
    value: bytes | None = connection.execute("SELECT value FROM _raftsqlite_meta WHERE key = ?", (key,)).get
    return value


def _save(connection: apsw.Connection, key: str, value: bytes) -> None:
    connection.execute("INSERT OR REPLACE INTO _raftsqlite_meta VALUES (?, ?)", (key, value))


def load_number(connection: apsw.Connection, key: str) -> int:
    """Load a number from the cluster's metadata table, or return 0 if the key is missing."""
    return int.from_bytes(_load(connection, key) or b"", "big")


def save_number(connection: apsw.Connection, key: str, number: int) -> None:
    """Write a number to the cluster's metadata table, within the caller's transaction."""
    _save(connection, key, number.to_bytes(8, "big"))


def load_reference(connection: apsw.Connection) -> Reference:
    """Return :attr:`State.reference`."""
    value = _load(connection, "reference")
    return Reference() if value is None else Reference(*unpack(value))


def save_reference(connection: apsw.Connection, reference: Reference) -> None:
    """Write :attr:`State.reference`, within the caller's transaction."""
    _save(connection, "reference", pack(reference))


def load_outcome(connection: apsw.Connection, request: RequestId) -> Outcome | None:
    """Return the committed outcome of a request, or None if no outcome is stored."""
    query = "SELECT outcome FROM _raftsqlite_outcome WHERE origin = ? AND sequence = ?"
    encoded = connection.execute(query, request).get
    return None if encoded is None else decode_outcome(encoded)


def load_origins(connection: apsw.Connection) -> dict[bytes, OriginRecord]:
    """Return the records of all processes that are registered to send requests, by id."""
    rows: Any = connection.execute(
        "SELECT o.origin, o.low_water, o.version, o.time,"
        " (SELECT max(sequence) FROM _raftsqlite_outcome p WHERE p.origin = o.origin) FROM _raftsqlite_origin o"
    )
    return {origin: OriginRecord(low, version, time, highest or 0) for origin, low, version, time, highest in rows}


def load_archive(connection: apsw.Connection) -> Archive | None:
    """Return the archive of the cluster's log, or None if no archive has been started."""
    value = _load(connection, "archive")
    return None if value is None else Archive(value[:16], int.from_bytes(value[16:24], "big"), value[24:])


def save_archive(connection: apsw.Connection, archive: Archive) -> None:
    """Record the current archive, within the caller's transaction."""
    _save(connection, "archive", archive.name + archive.begun.to_bytes(8, "big") + archive.left)


def load_left(connection: apsw.Connection) -> dict[bytes, tuple[int, bytes]]:
    """Return the log archives that this database has stopped writing to.

    Each archive's name maps to the last index that this database wrote there, and the name of the next archive.
    """
    rows: Any = connection.execute("SELECT key, value FROM _raftsqlite_meta WHERE key GLOB 'left *'")
    return {
        bytes.fromhex(key.removeprefix("left ")): (int.from_bytes(value[:8], "big"), value[8:]) for key, value in rows
    }


def save_left(connection: apsw.Connection, name: bytes, last: int, following: bytes) -> None:
    """Record that the log is archived in ``name`` up to index ``last``, and in ``following`` from then on.

    The write is part of the caller's transaction.
    """
    _save(connection, f"left {name.hex()}", last.to_bytes(8, "big") + following)


def forget_archive(connection: apsw.Connection) -> None:
    """Delete the record of the current log archive, within the caller's transaction, so that a new archive begins.

    A new archive is needed when the file's content can no longer be rebuilt from a backup and the log.
    """
    connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'archive'")


def forget_log(connection: apsw.Connection) -> None:
    """Delete the records of the last abort, load and reference, and of former archives, in the caller's transaction.

    Those records hold log indexes, which lose their meaning when a new log begins.
    """
    connection.execute(
        "DELETE FROM _raftsqlite_meta WHERE key IN ('abort', 'load', 'reference') OR key GLOB 'left *'"
    )


def load_database(connection: apsw.Connection) -> bytes | None:
    """Return the database's 16-byte id, or None before the first backup.

    The id is that of the first backup, and no restore changes it.
    """
    return _load(connection, "database")


def load_backups(connection: apsw.Connection) -> frozenset[bytes]:
    """Return the ids of this database's backups, 16 bytes each."""
    rows: Any = connection.execute("SELECT key FROM _raftsqlite_meta WHERE key GLOB 'backup *'")
    return frozenset(bytes.fromhex(key.removeprefix("backup ")) for (key,) in rows)


def has_backup(connection: apsw.Connection, name: bytes) -> bool:
    """Return whether the named backup belongs to this database."""
    return _load(connection, _key(name)) is not None


def save_backup(connection: apsw.Connection, name: bytes, index: int) -> None:
    """Record that the backup ``name`` belongs to this database, as of entry ``index``, in the caller's transaction.

    Only the newest :data:`BACKUPS_KNOWN` backups are remembered.
    """
    connection.execute("INSERT OR IGNORE INTO _raftsqlite_meta VALUES ('database', ?)", (name,))
    connection.execute("INSERT OR IGNORE INTO _raftsqlite_meta VALUES (?, ?)", (_key(name), index.to_bytes(8, "big")))
    connection.execute(
        "DELETE FROM _raftsqlite_meta WHERE key IN (SELECT key FROM _raftsqlite_meta WHERE key GLOB 'backup *'"
        " ORDER BY value DESC, key LIMIT -1 OFFSET ?)",
        (BACKUPS_KNOWN,),
    )


def forget_backups(connection: apsw.Connection) -> None:
    """Delete the database id and backup ids that were copied from another database, in the caller's transaction."""
    connection.execute("DELETE FROM _raftsqlite_meta WHERE key = 'database' OR key GLOB 'backup *'")


def _key(backup: bytes) -> str:
    return f"backup {backup.hex()}"


def load_parted(connection: apsw.Connection) -> dict[RequestId, int]:
    """Return the ids of the transactions that have stored parts, each with the log time (ms) of the newest part."""
    rows: Any = connection.execute(
        "SELECT origin, sequence, max(time) FROM _raftsqlite_part GROUP BY origin, sequence"
    )
    return {RequestId(origin, sequence): time for origin, sequence, time in rows}


def forget_own_statistics(connection: apsw.Connection) -> None:
    """Delete ANALYZE's statistics on the internal tables, whose sizes depend on how entries were batched."""
    rows: Any = connection.execute(
        "SELECT name FROM sqlite_schema WHERE type = 'table' AND name IN ('sqlite_stat1', 'sqlite_stat4')"
    ).fetchall()
    for (name,) in rows:
        connection.execute(f"DELETE FROM {name} WHERE substr(tbl, 1, ?) = ?", (len(PREFIX), PREFIX))


def announce_statistics(connection: apsw.Connection) -> None:
    """Make all connections reload ANALYZE's statistics by raising `schema_version`, within the caller's transaction.

    Connections reload statistics only after a schema change, and ANALYZE changes only rows. `schema_version` may
    safely differ between nodes, because no write can read that number.
    """
    version: Any = connection.pragma("schema_version")
    connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 0)
    try:
        connection.pragma("schema_version", version + 1)
    finally:
        connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)


def read_place(connection: apsw.Connection) -> tuple[Base, int]:
    """Return the identity of the database state, and the count of schema changes.

    One query reads both, so they are consistent.
    """
    rows: Any = connection.execute(
        "SELECT lineage, version, last,"
        " (SELECT value FROM _raftsqlite_meta WHERE key = 'definitions') FROM _raftsqlite_state"
    ).fetchall()
    *base, definitions = rows[0]
    return Base(*base), int.from_bytes(definitions or b"", "big")


def read_time(connection: apsw.Connection) -> int:
    """Return :attr:`State.time` as the connection's next statement sees it."""
    return int(connection.execute("SELECT time FROM _raftsqlite_state").get)


def read_base(connection: apsw.Connection) -> Base:
    """Return the identity of the state that the connection's transaction, or next statement, sees."""
    return Base(*connection.execute("SELECT lineage, version, last FROM _raftsqlite_state").get)
