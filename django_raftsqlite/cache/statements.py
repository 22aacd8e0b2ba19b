"""The cache's tables and SQL statements.

Times are log time (`raftsqlite_time()`), so that an entry expires on all nodes at once, whatever their clocks say.
All writes are direct (:mod:`~..sqlite.sql.direct_writes`), and need no write lease.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ..backend.gateway import ENTRY_TIME, OwnTable

Stored = int | bytes
"""A value in the table. Integers are not pickled, so that SQL can add to them."""
Asked = tuple[str, tuple[Any, ...]]


TABLE = "raftsqlite_cache"
ENTRIES = OwnTable(
    TABLE,
    # `value` comes last, so that SQLite can read the other columns without reading a long value.
    """CREATE TABLE IF NOT EXISTS raftsqlite_cache(
            id INTEGER PRIMARY KEY,
            space TEXT NOT NULL,
            key TEXT NOT NULL,
            expires INTEGER,
            written INTEGER NOT NULL,
            size INTEGER NOT NULL,
            lasting INTEGER NOT NULL,
            value ANY NOT NULL,
            UNIQUE (space, key)
        ) STRICT""",
    "CREATE INDEX IF NOT EXISTS raftsqlite_cache_expires ON raftsqlite_cache(expires) WHERE expires IS NOT NULL",
    "CREATE INDEX IF NOT EXISTS raftsqlite_cache_written ON raftsqlite_cache(space, written, size, expires)"
    " WHERE lasting = 0",
)
"""The table of entries. ``lasting`` entries (sessions and locks) are not evicted before they expire."""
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
SET = """INSERT INTO raftsqlite_cache(space, key, expires, written, size, lasting, value)
VALUES (?, ?, raftsqlite_time() + ?, raftsqlite_time(), ?, ?, ?)
ON CONFLICT (space, key) DO UPDATE SET expires = excluded.expires, written = excluded.written, size = excluded.size,
lasting = excluded.lasting, value = excluded.value"""
ADD = f"{SET} WHERE raftsqlite_cache.expires <= excluded.written RETURNING 1"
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
_DELETE = f"DELETE FROM raftsqlite_cache WHERE space = ? AND key IN ({{marks}}) RETURNING {_ALIVE}"
DELETE_LIKE = "DELETE FROM raftsqlite_cache WHERE space = ? AND key GLOB ? AND (expires IS NULL OR expires > ?)"
DELETE_PASSING_LIKE = "DELETE FROM raftsqlite_cache WHERE space = ? AND key GLOB ? AND lasting = 0"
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
    """Return statements that delete these keys. Each of their rows says whether the entry was unexpired."""
    return _in_chunks(_DELETE, space, keys)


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
