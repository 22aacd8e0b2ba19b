"""Django's cache interface."""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from math import inf
from typing import Any, NamedTuple, ParamSpec, TypeVar, cast

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.db import DataError

from ..backend.gateway import Result
from ..core.exceptions import Unavailable
from .failures import IGNORED, OF_SESSIONS, RAISED, Failures
from .maintenance import ROW, Limits
from .options import alias_of, read_options
from .process import ProcessCache
from .registry import process_cache
from .sessions import prepare_engine
from .statements import (
    ADD,
    ADD_AFTER_MISS,
    CLEAR,
    DELETE_MUTEXES_LIKE,
    INCREASE,
    RELEASE,
    RENAME,
    REPLACE,
    SET,
    SET_MISSING,
    TOUCH,
    UPDATE,
    Asked,
    Stored,
    deletes,
)
from .transactions import Deletions, open_deletions
from .values import MISSING, Values, fits

MOST_MISSES = 10_000
"""Misses that a cache object remembers until their keys are set."""
_MAX_TIMEOUT_MS = 2**53
"""The longest timeout of an entry."""

P = ParamSpec("P")
T = TypeVar("T")

_portable = re.compile(r"[^\x00-\x20\x7f\ud800-\udfff]{1,250}").fullmatch


class Kept(NamedTuple):
    """A value as the parameters of its statement."""

    size: int
    lasting: int
    stored: Stored


class StandardCache(BaseCache):
    """All methods of BaseCache. Django makes one object for each thread or task.

    Each public method does its work in a ``with`` block of :mod:`~.failures`, which may hide an error. The ``return``
    after that block gives the result for that case. Private methods raise the driver's exceptions. A ``key`` is what
    the caller passes, and a ``name`` is the result of ``make_key()``.
    """

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        options = params.get("OPTIONS", {})
        ignore, size, self._largest = read_options(options)
        self._failures = IGNORED if ignore else RAISED
        limited = "MAX_ENTRIES" in options or "max_entries" in params
        self._limits = Limits(self._max_entries if limited else inf, size, self._cull_frequency)
        self._alias = alias_of(location)
        self._space = str(self.key_prefix)
        self._sessions, self._own_sessions = prepare_engine(settings.SESSION_ENGINE)
        self._values = Values(self._space, [settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS])
        self._misses: dict[str, int] = {}

    def validate_key(self, key: str) -> None:
        """Validate a key as Django does, with a fast path for valid keys."""
        if _portable(key) is None:
            key.encode()  # raises for a lone surrogate, as with Redis; no statement could ever delete such a key
            super().validate_key(key)

    def close(self, **_options: Any) -> None:
        """Forget the misses of the request that has ended."""
        self._misses = {}

    # ---- reads

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """See BaseCache."""
        name = self.make_and_validate_key(key, version=version)
        session = self._is_session(key)
        with OF_SESSIONS if session else self._failures:
            local = process_cache(self._alias)
            local.store.catch_up(session=session)
            stored, left = local.entry(self._space, name)
            value = self._load(name, stored) if left > 0 else MISSING
            local.count(1, found=value is not MISSING)
            if value is not MISSING:
                return value
            if not self._is_own_session(key):
                self._missed(local, [name])
        return default

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """See BaseCache."""
        names = {self.make_and_validate_key(key, version=version): key for key in keys}
        if not names:
            return {}
        with self._failures_of(*names.values()):
            local = self._caught_up(*names.values())
            found = local.get_many(self._space, list(names))
            values = {names[name]: self._values.load(name, stored) for name, stored in found.items()}
            values = {key: value for key, value in values.items() if value is not MISSING}
            local.count(len(values), found=True)
            if len(values) < len(names):
                local.count(len(names) - len(values), found=False)
                self._missed(local, [name for name, key in names.items() if key not in values])
            return values
        return {}

    def _caught_up(self, *keys: Any) -> ProcessCache:
        """Return the cache, once it is fresh enough for a read of these keys."""
        local = process_cache(self._alias)
        local.store.catch_up(session=any(map(self._is_session, keys)))
        return local

    def _missed(self, local: ProcessCache, names: Collection[str]) -> None:
        """Record misses, so that a later ``set`` can tell whether its value may come from stale rows."""
        if len(self._misses) > MOST_MISSES:
            self._misses = dict([*self._misses.items()][-MOST_MISSES // 2 :])
        self._misses.update(dict.fromkeys(names, local.marks.missed()))

    def _load(self, name: str, stored: Stored | None) -> Any:
        return MISSING if stored is None else self._values.load(name, stored)

    def _readable(self, name: str) -> Stored | None:
        """Return the entry in this node's file, if it can be loaded."""
        stored = process_cache(self._alias).get(self._space, name)
        return None if self._load(name, stored) is MISSING else stored

    def _without_unreadable(self, *names: str) -> list[Asked]:
        """Return statements that remove exactly those values that cannot be loaded, and so count as missing."""
        found = process_cache(self._alias).get_many(self._space, names)
        unreadable = {name: stored for name, stored in found.items() if self._load(name, stored) is MISSING}
        return [(RELEASE, (self._space, name, stored)) for name, stored in unreadable.items()]

    # ---- storing

    def set(  # type: ignore[override]  # it returns something with nx and xx
        self,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *,
        nx: bool = False,
        xx: bool = False,
    ) -> bool | None:
        """See BaseCache. With ``nx`` the key must be missing, with ``xx`` it must exist; the result says if it did.

        Raises UpdateError for a session that was deleted, as Django's database sessions do.
        """
        if nx and xx:
            raise ValueError("set() takes nx=True or xx=True, not both")
        with self._failures_of(key):
            if nx or xx:
                return self._put_if(ADD if nx else UPDATE, key, value, timeout, version)
            if not self._is_own_session(key):
                self._fill(SET, {key: value}, timeout, version)
            elif not self._put_if(UPDATE, key, value, timeout, version):
                raise UpdateError
        return None

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """See BaseCache. All values are stored, or none."""
        with self._failures_of(*data):
            if data:
                self._fill(SET, data, timeout, version)
            return []
        return list(data)

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """See BaseCache. Only one caller on all nodes gets True."""
        with self._failures_of(key):
            return self._put_if(ADD, key, value, timeout, version)
        return None

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """See BaseCache. If several threads of a process miss a key at the same time, only one computes the value.

        If several processes do, the first one's value stays.
        """
        value = self.get(key, MISSING, version=version)
        if value is not MISSING:
            return value
        local = process_cache(self._alias)
        name = self.make_key(key, version=version)
        with local.computing(self._space, name):
            with self._failures_of(key):
                if (value := self._load(name, local.get(self._space, name))) is not MISSING:  # somebody was first
                    return value
            value = default() if callable(default) else default
            with self._failures_of(key):
                return self._set_missing(key, name, value, timeout, version)
        return value

    def _set_missing(self, key: Any, name: str, value: Any, timeout: Any, version: int | None) -> Any:
        """Store a value unless the key has one, and return the value that it then has."""
        # If this transaction has deleted the key, another request may have filled it since, from rows that lack the
        # transaction's changes. That value is overwritten.
        is_deleted = any(name in deletions for deletions in self._deletions(create=False))
        while not self._fill(SET if is_deleted else SET_MISSING, {key: value}, timeout, version):
            if (stored := process_cache(self._alias).get(self._space, name)) is not None:
                return value if (found := self._load(name, stored)) is MISSING else found
        return value

    def _fill(self, sql: str, data: Mapping[Any, Any], timeout: Any, version: int | None) -> bool:
        """As :meth:`_put`, but raise Unavailable if a value may have been computed from outdated rows.

        That is so if ``Marks.stale_reads`` has grown since the caller missed the value's key.
        """
        stale_reads = process_cache(self._alias).marks.stale_reads
        for key in data:
            if self._misses.pop(self.make_key(key, version=version), stale_reads) != stale_reads:
                raise Unavailable(
                    f"the value of {key!r} was not stored: it may come from old rows, because this machine lags and "
                    'its read level is weaker than "current"',
                    "too slow",
                )
        return self._put(sql, data, timeout, version)

    def _put_if(
        self, sql: str, key: Any, value: Any, timeout: Any, version: int | None, *, lasting: bool = False
    ) -> bool:
        """Run ADD or UPDATE, and return whether it wrote. A ``lasting`` entry is not evicted before it expires."""
        name = self.make_key(key, version=version)
        if self._misses.pop(name, None) is not None and sql == ADD and not lasting:
            sql = ADD_AFTER_MISS
        written = self._put(sql, {key: value}, timeout, version, lasting=lasting)
        if written and sql != UPDATE and not self._is_own_session(key):
            for deletions in self._deletions():
                deletions.note_added(name)
        return written

    def _put(
        self, sql: str, data: Mapping[Any, Any], timeout: Any, version: int | None, *, lasting: bool = False
    ) -> bool:
        """Run a statement with the parameters of SET for each value, and return whether the last one wrote."""
        kept = {}
        for key, value in data.items():
            name = self.make_and_validate_key(key, version=version)
            kept[name] = self._keep(key, name, value, lasting=lasting)
        size = sum(each.size for each in kept.values())
        milliseconds = self._milliseconds(timeout)
        statements = process_cache(self._alias).maintenance.make_room(self._space, self._limits, len(kept), size)
        if sql != SET and not any(map(self._is_own_session, data)):
            statements += self._without_unreadable(*kept)
        statements += [(sql, (self._space, name, milliseconds, *each)) for name, each in kept.items()]
        written = self._write(statements, *data)[-1].rowcount > 0
        if written:
            for deletions in self._deletions(create=False):
                deletions.note_stored(kept)
        return written

    # ---- changing

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """See BaseCache."""
        return cast("bool", self._change_timeout(key, version, TOUCH, self._milliseconds(timeout)))

    def _change_timeout(self, key: Any, version: int | None, sql: str, *values: int | None) -> bool | None:
        name = self.make_and_validate_key(key, version=version)
        with self._failures_of(key):
            statements = [*self._without_unreadable(name), (sql, (*values, self._space, name))]
            return self._write(statements, key)[-1].rowcount > 0
        return None

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """See BaseCache. The entry keeps its expiry time. Raises OverflowError beyond 64 bits."""
        with self._failures_of(key):
            return self._increase(key, delta, version)
        return None

    def _increase(self, key: Any, delta: Any, version: int | None) -> Any:
        name = self.make_and_validate_key(key, version=version)
        local = process_cache(self._alias)
        place = (self._space, name)
        while True:
            if type(delta) is not int or not fits(delta):
                local.store.await_current()
            elif rows := self._write([(INCREASE, (delta, *place, delta))], key)[-1].rows:
                return rows[0][0]
            stored = local.get(*place)
            value = self._load(name, stored)
            if value is MISSING:
                raise ValueError(f"Key {key!r} not found")
            result = value + delta
            if type(stored) is int and type(result) is int and not fits(result):
                raise OverflowError(f"{value} + {delta} is too large for the key {key!r}")
            kept = self._keep(key, name, result)
            if self._write([(REPLACE, (kept.stored, kept.size, *place, stored))], key)[-1].rows:
                return result

    def incr_version(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        """See BaseCache."""
        version = self.version if version is None else version
        name = self.make_and_validate_key(key, version=version)
        with self._failures_of(key):
            self._rename(key, name, self.make_and_validate_key(key, version=version + delta))
            return version + delta
        return None

    def _rename(self, key: Any, name: str, new: str) -> None:
        """Move an entry in one step, and give it the default timeout. Raises ValueError if it is missing."""
        local = process_cache(self._alias)
        local.store.await_current()
        transactions = self._deletions()
        rows: Sequence[Any] = []
        while not rows:
            stored = local.get(self._space, name)
            if (value := self._load(name, stored)) is MISSING:
                raise ValueError(f"Key {key!r} not found")
            moved = (new, self._milliseconds(DEFAULT_TIMEOUT), *self._keep(key, new, value))
            rows = self._write([(RENAME, (*moved, self._space, name, stored))], key)[-1].rows
        for deletions in transactions:
            deletions.note_deleted({} if self._is_own_session(key) else {name: rows[0][1]}, self._failures_of(key))
            deletions.note_stored([new])

    # ---- deleting

    def delete(self, key: Any, version: int | None = None) -> Any:
        """See BaseCache."""
        count = self.delete_many([key], version=version)
        return None if count is None else count > 0

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> int | None:  # type: ignore[override]
        """See BaseCache. Return how many of the keys existed, or None without keys, as all of Django's caches do."""
        names = {self.make_and_validate_key(key, version=version): key for key in keys}
        if names:
            with self._failures_of(*names.values()):
                return self._delete(names)
        return None

    def _delete(self, keys: Mapping[str, Any]) -> int:
        """Delete keys, which are given by their names, and return how many existed."""
        transactions = self._deletions()
        counted = deletes(self._space, list(keys))
        done = self._write([*self._without_unreadable(*keys), *counted], *keys.values())
        rows: list[Any] = [row for result in done[-len(counted) :] for row in result.rows]
        origins = {name: origin for name, origin, alive in rows if alive}
        for deletions in transactions:
            repeated = {name: origins.get(name) for name in keys if not self._is_own_session(keys[name])}
            deletions.note_deleted(repeated, self._failures_of(*(keys[name] for name in repeated)))
        return len(origins)

    def clear(self) -> None:
        """Delete all entries with this cache's KEY_PREFIX."""
        with self._failures:
            self._delete_like("*", (CLEAR, (self._space,)))

    def _delete_like(self, glob: str, asked: Asked) -> int:
        """Run a statement that deletes the keys of a pattern, and return their number."""
        transactions = self._deletions()
        if not transactions:
            return self._write([asked])[-1].rowcount
        *_, mutexes, rest = self._write([(DELETE_MUTEXES_LIKE, (self._space, glob)), asked])
        for deletions in transactions:
            deletions.note_pattern(glob, self._failures, had_mutex=mutexes.rowcount > 0)
        return mutexes.rowcount + rest.rowcount

    # ---- shared helpers

    def _write(self, statements: list[Asked], *keys: Any) -> list[Result]:
        """Commit statements that write these keys. The last results belong to them; those of the marks come first."""
        local = process_cache(self._alias)
        done = local.write(statements)
        local.store.wrote(session=any(map(self._is_session, keys)))
        return done

    def _failures_of(self, *keys: Any) -> Failures:
        """Return what becomes of the errors of a call with these keys. Those of sessions are never ignored."""
        return OF_SESSIONS if any(map(self._is_session, keys)) else self._failures

    def _is_session(self, key: Any) -> bool:
        return type(key) is str and key.startswith(self._sessions)

    def _is_own_session(self, key: Any) -> bool:
        return type(key) is str and key.startswith(self._own_sessions)

    def _deletions(self, *, create: bool = True) -> list[Deletions]:
        """Return this cache's record in each of the caller's open transactions."""
        if process_cache(self._alias).store.folder is None:
            return []
        return open_deletions(self._alias, self._space, self._write if create else None)

    def _milliseconds(self, timeout: Any) -> int | None:
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else int(max(min(seconds * 1000, _MAX_TIMEOUT_MS), 0))

    def _keep(self, key: Any, name: str, value: Any, *, lasting: bool = False) -> Kept:
        """Serialize a value. Raises DataError if it is too large."""
        stored = self._values.dump(name, value)
        size = len(name) + ROW + (len(stored) if type(stored) is bytes else 8)
        if size > self._largest:
            raise DataError(
                f'the value of {key!r} was not stored: it has {size} bytes, but OPTIONS["MAX_VALUE_BYTES"] is '
                f"{self._largest}. Raise that limit in CACHES, or cache a smaller value."
            )
        return Kept(size, int(lasting or self._is_session(key)), stored)

    # ---- async methods for which BaseCache would take several steps

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """See get_many()."""
        return await awaited(self.get_many, keys, version)

    async def aset(  # type: ignore[override]
        self,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *,
        nx: bool = False,
        xx: bool = False,
    ) -> bool | None:
        """See set()."""
        conditions = {"nx": nx, "xx": xx} if xx else {"nx": nx}  # a subclass's set() may not know xx
        return await awaited(self.set, key, value, timeout, version, **conditions)

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """See set_many()."""
        return await awaited(self.set_many, data, timeout, version)

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """See get_or_set()."""
        return await awaited(self.get_or_set, key, default, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> int | None:  # type: ignore[override]
        """See delete_many()."""
        return await awaited(self.delete_many, keys, version)

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """See incr()."""
        return await awaited(self.incr, key, delta, version)

    async def aincr_version(self, key: Any, delta: int = 1, version: int | None = None) -> Any:
        """See incr_version()."""
        return await awaited(self.incr_version, key, delta, version)


async def awaited(function: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
    """Call a method of a cache in the thread that Django uses for synchronous code."""
    return await sync_to_async(function, thread_sensitive=True)(*arguments, **options)
