"""Keys with values, in namespaces, for all processes of a cluster: settings, addresses of services, counters.

::

    services = Namespace("services")
    services.set("search", "http://10.0.0.7:9200", ttl=60)
    services.get("search")

They lie in one table, ``raftsqlite_keys``, which the first write creates. So they are read and written as rows of a
model are: reads are current, a write returns when it is committed, ``atomic()`` and ``reads()`` count for them, and a
backup has them.
"""

from __future__ import annotations

import json
import secrets
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import nullcontext, suppress
from datetime import timedelta
from itertools import islice
from typing import Any, Final, NamedTuple, TypeVar

from django.db import DEFAULT_DB_ALIAS, DatabaseError, DataError, Error, connections, transaction

from . import batches
from .backend.configuration import TEST
from .backend.consistency import reads
from .backend.gateway import Gateway, OwnTable
from .backend.gateway.connections import in_tests, knows_entry_time
from .backend.own_sql import own_cursor

__all__ = [
    "AT_ONCE",
    "BURIED",
    "LARGEST_VALUE",
    "LONGEST_KEY",
    "LONGEST_NAMESPACE",
    "LONGEST_TTL",
    "Entry",
    "Namespace",
    "from_json",
    "to_json",
]

T = TypeVar("T")

LONGEST_NAMESPACE: Final = 100
LONGEST_KEY: Final = 1000
LARGEST_VALUE: Final = 1024 * 1024
"""The most bytes of a value, in UTF-8."""
LONGEST_TTL: Final = 100 * 365 * 86400
"""The longest time to live, in seconds."""
AT_ONCE: Final = 1000
"""Keys in one statement."""
BURIED: Final = 10
"""The most expired keys that a write removes in passing."""

_TABLE: Final = OwnTable(
    "raftsqlite_keys",
    # `value` comes last, so that SQLite can read the other columns without reading a long value.
    """CREATE TABLE IF NOT EXISTS raftsqlite_keys(
        id INTEGER PRIMARY KEY,
        namespace TEXT NOT NULL,
        key TEXT NOT NULL,
        version INTEGER NOT NULL,
        expires INTEGER,
        is_json INTEGER NOT NULL,
        value ANY,
        UNIQUE (namespace, key)
    ) STRICT""",
    "CREATE INDEX IF NOT EXISTS raftsqlite_keys_expires ON raftsqlite_keys(expires) WHERE expires IS NOT NULL",
)

# {now} is the log time where the statement takes effect, or the nearest that is known.
_OF: Final = "namespace = %(namespace)s AND key = %(key)s"
_ALIVE: Final = "(expires IS NULL OR expires > {now})"
_INSERT: Final = "INSERT INTO raftsqlite_keys(namespace, key, version, expires, is_json, value) VALUES "
_ROW: Final = "(%(namespace)s, %(key{n})s, %(version)s, {now} + %(ttl)s, %(is_json{n})s, %(value{n})s)"
_REPLACE: Final = (
    " ON CONFLICT (namespace, key) DO UPDATE SET version = excluded.version, expires = excluded.expires,"
    " is_json = excluded.is_json, value = excluded.value"
)
_SET: Final = _INSERT + _ROW.replace("{n}", "") + _REPLACE
_ADD: Final = _SET + " WHERE raftsqlite_keys.expires <= {now}"
_CHANGE: Final = (
    "UPDATE raftsqlite_keys SET version = %(version)s, expires = {now} + %(ttl)s, is_json = %(is_json)s,"
    f" value = %(value)s WHERE {_OF} AND version = %(seen)s AND {_ALIVE}"
)
_INCREASE: Final = (
    _INSERT + _ROW.replace("{n}", "") + " ON CONFLICT (namespace, key) DO UPDATE SET version = excluded.version,"
    " expires = iif(raftsqlite_keys.expires <= {now}, excluded.expires, raftsqlite_keys.expires),"
    " value = iif(raftsqlite_keys.expires <= {now}, 0, raftsqlite_keys.value) + excluded.value, is_json = 0"
    " WHERE raftsqlite_keys.expires <= {now}"
    " OR (typeof(raftsqlite_keys.value) = 'integer' AND typeof(raftsqlite_keys.value + excluded.value) = 'integer')"
    " RETURNING value"
)


class Entry(NamedTuple):
    """A key's ``value``, its ``version``, and the seconds that it has left (``ttl``).

    Each write changes the version. ``ttl`` is None for a key that does not expire.
    """

    value: Any
    version: int
    ttl: float | None


class Namespace:
    """The keys of one namespace. Threads may share the object, and several objects may use one namespace.

    A value is None, text, bytes, a number, a boolean, or lists and dicts that JSON can hold. ``ttl`` (seconds or a
    timedelta) is how long a key lives, by the cluster's clock. A key or value that is too long raises DataError.

    A value has at most 1 MiB, and a key 1,000 bytes. A namespace's name has at most 100 bytes, and no ``/``. Tuples
    come back as lists, and the keys of a dict as strings. Pickle is never used.
    """

    def __init__(self, name: str, *, using: str = DEFAULT_DB_ALIAS) -> None:
        if not isinstance(name, str):
            raise TypeError(f"the name of a namespace must be a str, not {name!r:.100}")
        if not name or "/" in name or not name.isprintable() or len(name.encode()) > LONGEST_NAMESPACE:
            raise ValueError(
                f"a namespace needs a name of up to {LONGEST_NAMESPACE} bytes without slashes or line breaks, not"
                f" {name!r:.200}"
            )
        self.name = name
        self.using = using

    def __repr__(self) -> str:
        return f"Namespace({self.name!r}, using={self.using!r})"

    # ---- reading

    def get(self, key: str, default: Any = None) -> Any:
        """Return the value, or ``default`` if the key does not exist."""
        entry = self.entry(key)
        return default if entry is None else entry.value

    def entry(self, key: str) -> Entry | None:
        """Return the value with its version, for a compare-and-set, or None if the key does not exist."""
        return next((entry for _, entry in self._entries([key])), None)

    def get_many(self, keys: Iterable[str]) -> dict[str, Any]:
        """Return a dict with the values of the keys that exist."""
        return {key: entry.value for key, entry in self._entries(keys)}

    def keys(self, prefix: str = "", *, after: str | None = None, limit: int = AT_ONCE) -> list[str]:
        """Return the first ``limit`` keys with a prefix, in order. Pass the last one as ``after`` for more."""
        if limit < 1:
            raise ValueError(f"keys(limit={limit}): the limit must be at least 1")
        conditions = ["namespace = %(namespace)s", "key >= %(prefix)s", _ALIVE]
        if after is not None:
            conditions.append("key > %(after)s")
        end = _end(prefix)
        if end is not None:
            conditions.append("key < %(end)s")
        sql = f"SELECT key FROM raftsqlite_keys WHERE {' AND '.join(conditions)} ORDER BY key LIMIT %(limit)s"
        values = {"prefix": prefix, "after": after, "end": end, "limit": limit, "now": self._log_time()}
        return [key for (key,) in self._run(sql.format(now="%(now)s"), values)[1]]

    # ---- writing

    def set(
        self, key: str, value: Any, *, ttl: float | timedelta | None = None, version: int | None = None
    ) -> int | None:
        """Write a value, and return its version.

        With ``version``, the value is written only if the key still has that version; 0 means that the key must not
        exist. Otherwise nothing is written, and the result is None.
        """
        sql = _SET if version is None else _CHANGE if version else _ADD
        values = {**_row(key, value), "ttl": _milliseconds(ttl), "version": _new_version(), "seen": version}
        return values["version"] if self._write(sql, values, creates=not version)[0] else None

    def set_many(self, values: Mapping[str, Any], *, ttl: float | timedelta | None = None) -> None:
        """Write several values: all of them, or none."""
        with transaction.atomic(using=self.using) if len(values) > AT_ONCE else nullcontext():
            for some in _parts(values.items()):
                rows = [_row(key, value, str(n)) for n, (key, value) in enumerate(some)]
                sql = _INSERT + ", ".join(_ROW.replace("{n}", str(n)) for n in range(len(rows))) + _REPLACE
                of_rows = {name: each for row in rows for name, each in row.items()}
                self._write(sql, {"ttl": _milliseconds(ttl), "version": _new_version(), **of_rows})

    def incr(self, key: str, by: int = 1, *, ttl: float | timedelta | None = None) -> int:
        """Add to an integer, and return the sum. A missing key starts at 0, and lives for ``ttl``.

        Raises DataError if the value is not an integer, or if the sum exceeds 64 bits.
        """
        row = _row(key, by)
        if row["is_json"] or not isinstance(by, int):
            raise TypeError(f"incr(by=...) takes an integer of up to 64 bits, not {by!r:.100}")
        values = {**row, "ttl": _milliseconds(ttl), "version": _new_version()}
        _, rows = self._write(_INCREASE, values)
        if not rows:
            raise DataError(f"the value of {key!r} in {self} is not an integer, or the sum would exceed 64 bits")
        return int(rows[0][0])

    def delete(self, key: str, *, version: int | None = None) -> bool:
        """Remove a key, and return whether it was removed. With ``version``, the key must still have that version."""
        unchanged = "" if version is None else " AND version = %(seen)s"
        sql = f"DELETE FROM raftsqlite_keys WHERE {_OF} AND {_ALIVE}{unchanged}"
        return self._write(sql, {"key": _name(key), "seen": version}, creates=False)[0] > 0

    def clear(self) -> None:
        """Remove all keys of the namespace."""
        self._write("DELETE FROM raftsqlite_keys WHERE namespace = %(namespace)s", {}, creates=False)

    # ---- the table

    def _entries(self, keys: Iterable[str]) -> Iterator[tuple[str, Entry]]:
        """Yield the entries of those keys that exist."""
        now = None
        for some in _parts(map(_name, keys)):
            names = {f"key{n}": key for n, key in enumerate(some)}
            sql = (
                "SELECT key, version, expires, is_json, value FROM raftsqlite_keys"
                f" WHERE namespace = %(namespace)s AND key IN ({', '.join(f'%({name})s' for name in names)})"
            )
            for key, version, expires, is_json, value in self._run(sql, names)[1]:
                left = None
                if expires is not None:
                    # Not by SQL: a transaction that is run again must read the same.
                    now = self._log_time() if now is None else now
                    left = (expires - now) / 1000
                if left is None or left > 0:
                    yield key, Entry(json.loads(value) if is_json else value, version, left)

    def _write(self, sql: str, values: Mapping[str, Any], *, creates: bool = True) -> tuple[int, list[Any]]:
        """Run a write, and return its row count and its rows."""
        exact = knows_entry_time(connections[self.using]) and not self._follows_wall_clock()
        if exact:
            sql = sql.format(now="raftsqlite_time()")
        else:
            sql = sql.format(now="%(now)s")
            values = {**values, "now": self._log_time(writes=True)}
        done = self._run(sql, values, creates=creates)
        if exact:
            with suppress(Error):  # the write itself is done
                self._delete_expired()
        return done

    def _run(self, sql: str, values: Mapping[str, Any], *, creates: bool = False) -> tuple[int, list[Any]]:
        """Return a statement's row count and rows. Without the table, there are none, unless it ``creates`` that."""
        with own_cursor(connections[self.using]) as cursor:
            try:
                cursor.execute(sql, {"namespace": self.name, **values})
            except DatabaseError as error:
                if not _TABLE.is_missing(error):
                    raise
                if not creates:
                    return 0, []
                with transaction.atomic(using=self.using):
                    _TABLE.create(cursor)
                cursor.execute(sql, {"namespace": self.name, **values})
            return cursor.rowcount, cursor.fetchall() if cursor.description else []

    def _follows_wall_clock(self) -> bool:
        """Return whether this is a test database, whose tests may freeze or move the time."""
        return in_tests() and bool(connections.settings[self.using].get(TEST))

    def _log_time(self, *, writes: bool = False) -> int:
        if self._follows_wall_clock():
            return int(time.time() * 1000)
        connection = connections[self.using]
        node = Gateway.behind(connection)
        with connection.wrap_database_errors:
            return node.log_time(writes=writes)

    def _delete_expired(self) -> None:
        """Delete a few expired keys of any namespace, without waiting for the result."""
        with reads("local", using=self.using):
            sql = "SELECT id FROM raftsqlite_keys WHERE expires <= %(now)s ORDER BY expires LIMIT %(limit)s"
            over = [number for (number,) in self._run(sql, {"now": self._log_time(), "limit": BURIED})[1]]
        if over:
            sql = f"DELETE FROM raftsqlite_keys WHERE id IN ({', '.join(['%s'] * len(over))})"
            batches.send([(f"{sql} AND expires <= raftsqlite_time()", over)], using=self.using)


def to_json(values: Mapping[str, Any]) -> str:
    """Encode keys and their values as one JSON object. Raises ValueError for bytes, which JSON cannot hold."""
    for key, value in values.items():
        if isinstance(value, bytes):
            raise ValueError(f"the value of {key!r} is binary, which JSON cannot hold: read that key by itself")
    return json.dumps(values, ensure_ascii=False)


def from_json(data: str | bytes) -> dict[str, Any]:
    """The inverse of :func:`to_json`. Raises ValueError."""
    try:
        values = json.loads(data)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"expected a JSON object of keys and values: {error}") from error
    if not isinstance(values, dict):
        raise ValueError('expected a JSON object of keys and values, such as {"mode": "fast"}')
    return values


def _parts(items: Iterable[T]) -> Iterator[list[T]]:
    left = iter(items)
    while part := [*islice(left, AT_ONCE)]:
        yield part


def _name(key: str) -> str:
    if not isinstance(key, str):
        raise TypeError(f"a key must be a str, not {key!r:.100}")
    if len(key.encode()) > LONGEST_KEY:
        raise DataError(f"a key can have at most {LONGEST_KEY} bytes, not {len(key.encode())}: {key[:50]!r}...")
    if str(key) != key:
        raise TypeError(
            f"the key {key!r} is ambiguous: pass {str.__str__(key)!r} (key.value), or {str(key)!r} (str(key)), under "
            "which releases before 0.11.0 stored it"
        )
    return str(key)


def _row(key: str, value: Any, suffix: str = "") -> dict[str, Any]:
    """Return the SQL parameters for a key and its value."""
    kept: Any = value
    is_json = False
    if isinstance(value, bytes | bytearray | memoryview):
        kept = bytes(value)
    elif isinstance(value, str):
        kept = str.__str__(value)  # str() would give the name of an enum's member
    elif isinstance(value, bool) or not (value is None or (isinstance(value, int) and -(2**63) <= value < 2**63)):
        is_json = True
        try:
            kept = json.dumps(value, ensure_ascii=False, allow_nan=False, separators=(",", ":"))
        except (TypeError, ValueError) as error:
            raise type(error)(
                f"the value of {key!r:.100} cannot be stored: {error}. It may be None, text, bytes, a number, True, "
                "False, or lists and dicts of them"
            ) from error
    size = len(kept.encode() if isinstance(kept, str) else kept) if isinstance(kept, str | bytes) else 0
    if size > LARGEST_VALUE:
        raise DataError(f"the value of {key!r:.100} has {size} bytes, but the limit is {LARGEST_VALUE}")
    return {f"key{suffix}": _name(key), f"is_json{suffix}": is_json, f"value{suffix}": kept}


def _milliseconds(ttl: float | timedelta | None) -> int | None:
    if ttl is None:
        return None
    seconds = ttl.total_seconds() if isinstance(ttl, timedelta) else ttl
    if not 0 < seconds <= LONGEST_TTL:
        raise ValueError(f"ttl={ttl!r}: it must be more than 0 and at most {LONGEST_TTL} seconds")
    return max(int(seconds * 1000), 1)


def _new_version() -> int:
    """Return a random version, so that even a recreated key gets a new one. JavaScript represents it exactly."""
    return 1 + secrets.randbelow(2**53 - 1)


def _end(prefix: str) -> str | None:
    """Return the least text that sorts after all texts with this prefix, or None if there is none."""
    for place in range(len(prefix) - 1, -1, -1):
        following = ord(prefix[place]) + 1
        if following <= 0x10FFFF:
            return prefix[:place] + chr(0xE000 if following == 0xD800 else following)
    return None
