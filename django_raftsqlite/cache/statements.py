"""The cache's tables and SQL statements.

Times are log time (`raftsqlite_time()`), so that an entry expires on all nodes at once, whatever their clocks say.
All writes are direct (:mod:`~..sqlite.sql.direct_writes`), and need no write lease.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from enum import IntEnum
from typing import Any

from ..backend.gateway import ENTRY_TIME, OwnTable

Stored = int | bytes
"""A value in the table. Integers are not pickled, so that SQL can add to them."""
Asked = tuple[str, tuple[Any, ...]]


class Origin(IntEnum):
    """The kind of call that created an entry. The higher the origin, the more likely the entry is a mutex.

    An entry keeps its origin through later writes, until it expires or is deleted.
    """

    SET = 0
    ADD_AFTER_MISS = 1
    """An ``add()`` after the caller has missed the key, which may store a cached value or take a mutex.

    This is also the origin of all that releases before 0.11.0 write.
    """
    ADD = 2


_ORIGIN = f"origin INTEGER NOT NULL DEFAULT {Origin.ADD_AFTER_MISS:d}"
TABLE = "raftsqlite_cache"
ENTRIES = OwnTable(
    TABLE,
    # `value` comes last, so that SQLite can read the other columns without reading a long value.
    f"""CREATE TABLE IF NOT EXISTS raftsqlite_cache(
            id INTEGER PRIMARY KEY,
            space TEXT NOT NULL,
            key TEXT NOT NULL,
            expires INTEGER,
            written INTEGER NOT NULL,
            size INTEGER NOT NULL,
            lasting INTEGER NOT NULL,
            {_ORIGIN},
            value ANY NOT NULL,
            UNIQUE (space, key)
        ) STRICT""",
    "CREATE INDEX IF NOT EXISTS raftsqlite_cache_expires ON raftsqlite_cache(expires) WHERE expires IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS raftsqlite_cache_written ON raftsqlite_cache(space, written, size, expires)"
    " WHERE lasting = 0",
)
"""The table of entries. ``lasting`` entries (sessions and locks) are not evicted before they expire."""
HAS_ORIGIN = f"{ENTRIES.lookup} AND instr(sql, '{_ORIGIN}')"
ADD_ORIGIN = f"ALTER TABLE raftsqlite_cache ADD COLUMN {_ORIGIN}"
"""Brings the table of a release before 0.11.0 up to date. That release can still use it."""
MARKS = OwnTable(
    "raftsqlite_cache_marks",
    """CREATE TABLE IF NOT EXISTS raftsqlite_cache_marks(
            alias TEXT PRIMARY KEY,
            lineage BLOB NOT NULL,
            version INTEGER NOT NULL
        ) STRICT, WITHOUT ROWID""",
)
"""For each of the site's databases, the newest state that a writer of the cache had: see :mod:`~.ordering`."""

# ---- reads, of this node's file; the time of the newest entry comes along

GET = f"SELECT value, expires, {ENTRY_TIME} FROM raftsqlite_cache WHERE space = ? AND key = ?"
_GET_MANY = f"SELECT key, value, expires, {ENTRY_TIME} FROM raftsqlite_cache WHERE space = ? AND key IN ({{marks}})"
KEYS = "SELECT key FROM raftsqlite_cache WHERE space = ? AND key > ? AND key GLOB ? ORDER BY key LIMIT ?"
MARK = "SELECT lineage, version FROM raftsqlite_cache_marks WHERE alias = ?"
EXPIRED = (
    "SELECT count(*), max(expires)"
    " FROM (SELECT expires FROM raftsqlite_cache WHERE expires <= ? ORDER BY expires LIMIT ?)"
)
FILLED = (
    "SELECT count(*), total(size) FROM raftsqlite_cache"
    " WHERE space = ? AND lasting = 0 AND (expires IS NULL OR expires > ?)"
)
OLDEST = (
    "SELECT key, size FROM raftsqlite_cache"
    " WHERE space = ? AND lasting = 0 AND (expires IS NULL OR expires > ?) ORDER BY written, id LIMIT ?"
)

# ---- writes

_ALIVE = "(expires IS NULL OR expires > raftsqlite_time())"
_UPSERT = """INSERT INTO raftsqlite_cache(space, key, expires, written, size, lasting, value, origin)
VALUES (?, ?, raftsqlite_time() + ?, raftsqlite_time(), ?, ?, ?, {origin:d})
ON CONFLICT (space, key) DO UPDATE SET expires = excluded.expires, written = excluded.written, size = excluded.size,
lasting = excluded.lasting, value = excluded.value,
origin = iif(raftsqlite_cache.expires <= excluded.written, excluded.origin, raftsqlite_cache.origin)"""
_INSERT = f"{_UPSERT} WHERE raftsqlite_cache.expires <= excluded.written RETURNING 1"
SET = _UPSERT.format(origin=Origin.SET)
SET_MISSING = _INSERT.format(origin=Origin.SET)
ADD_AFTER_MISS = _INSERT.format(origin=Origin.ADD_AFTER_MISS)
ADD = _INSERT.format(origin=Origin.ADD)
UPDATE = (
    "UPDATE raftsqlite_cache SET expires = raftsqlite_time() + ?3, written = raftsqlite_time(), size = ?4,"
    f" lasting = ?5, value = ?6 WHERE space = ?1 AND key = ?2 AND {_ALIVE} RETURNING 1"
)
"""Takes the parameters of SET, and never creates an entry."""
PERSIST = (
    "UPDATE raftsqlite_cache SET expires = NULL WHERE space = ? AND key = ? AND expires > raftsqlite_time()"
    " RETURNING 1"
)
_OWNED = f"WHERE space = ? AND key = ? AND value = ? AND {_ALIVE} RETURNING 1"
RENEW = f"UPDATE raftsqlite_cache SET expires = raftsqlite_time() + ? {_OWNED}"
EXTEND = f"UPDATE raftsqlite_cache SET expires = expires + ? {_OWNED}"
TOUCH = (
    "UPDATE raftsqlite_cache SET expires = raftsqlite_time() + ?, written = raftsqlite_time()"
    f" WHERE space = ? AND key = ? AND {_ALIVE} RETURNING 1"
)
INCREASE = (
    "UPDATE raftsqlite_cache SET value = value + ?, written = raftsqlite_time()"
    f" WHERE space = ? AND key = ? AND {_ALIVE} AND typeof(value) = 'integer' AND typeof(value + ?) = 'integer'"
    " RETURNING value"
)
REPLACE = f"UPDATE raftsqlite_cache SET value = ?, size = ?, written = raftsqlite_time() {_OWNED}"
RELEASE = f"DELETE FROM raftsqlite_cache {_OWNED}"
RENAME = (
    "UPDATE OR REPLACE raftsqlite_cache SET key = ?, expires = raftsqlite_time() + ?, written = raftsqlite_time(),"
    f" size = ?, lasting = ?, value = ? {_OWNED}, origin"
)
_DELETE = f"DELETE FROM raftsqlite_cache WHERE space = ? AND key IN ({{marks}}) RETURNING key, origin, {_ALIVE}"
DELETE_LIKE = f"DELETE FROM raftsqlite_cache WHERE space = ? AND key GLOB ? AND {_ALIVE}"
DELETE_MUTEXES_LIKE = f"{DELETE_LIKE} AND origin = {Origin.ADD:d} AND lasting = 0"
CLEAR = "DELETE FROM raftsqlite_cache WHERE space = ?"
CLEAR_ALL_PASSING = "DELETE FROM raftsqlite_cache WHERE lasting = 0"
BURY = "DELETE FROM raftsqlite_cache WHERE expires <= min(?, raftsqlite_time())"
SET_MARK = "INSERT OR REPLACE INTO raftsqlite_cache_marks VALUES (?, ?, ?)"
RAISE_MARK = (
    "INSERT INTO raftsqlite_cache_marks VALUES (?, ?, ?) ON CONFLICT (alias) DO UPDATE SET version = excluded.version"
    " WHERE lineage = excluded.lineage AND version < excluded.version"
)
REPLACE_MARK = (
    "UPDATE raftsqlite_cache_marks SET lineage = ?, version = ? WHERE alias = ? AND lineage = ? AND version = ?"
)

_COUNTS = (1, 10, 100)


def deletes(space: str, keys: Sequence[str]) -> list[Asked]:
    """Return statements that delete these keys. Their rows have the key, its origin, and whether it was alive."""
    return _in_chunks(_DELETE, space, keys)


def repeated_deletes(space: str, highest: Mapping[str, Origin]) -> list[Asked]:
    """Return statements that delete each of these keys, unless its entry is a lock or has a higher origin."""
    statements = []
    for origin in Origin:
        sql = (
            f"DELETE FROM raftsqlite_cache WHERE space = ? AND key IN ({{marks}}) AND origin <= {origin:d}"
            f" AND NOT (lasting AND origin = {Origin.ADD:d})"
        )
        statements += _in_chunks(sql, space, sorted(key for key in highest if highest[key] is origin))
    return statements


def repeated_pattern(space: str, glob: str, highest: Origin, spared: Collection[str]) -> Asked:
    """Return a statement that deletes the keys of a pattern, up to the ``highest`` origin.

    It leaves the ``spared`` keys, sessions and locks.
    """
    marks = ", ".join("?" * len(spared))
    sql = (
        f"DELETE FROM raftsqlite_cache WHERE space = ? AND key GLOB ? AND lasting = 0 AND origin <= {highest:d}"
        f" AND key NOT IN ({marks})"
    )
    return sql, (space, glob, *sorted(spared))


def looks(space: str, keys: Sequence[str]) -> list[Asked]:
    """Return SELECTs for these keys. Each of their rows begins with the key."""
    return _in_chunks(_GET_MANY, space, keys)


def _in_chunks(sql: str, space: str, keys: Sequence[str]) -> list[Asked]:
    """Split keys into statements of a few fixed sizes, padded with the last key, so that SQLite can reuse them."""
    asked = []
    for start in range(0, len(keys), _COUNTS[-1]):
        some = keys[start : start + _COUNTS[-1]]
        count = next(count for count in _COUNTS if count >= len(some))
        asked.append((sql.format(marks=", ".join("?" * count)), (space, *some, *[some[-1]] * (count - len(some)))))
    return asked
