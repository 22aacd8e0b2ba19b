"""The cache backend: Django's whole interface, and what projects know from django-redis."""

from __future__ import annotations

import logging
import re
import time
from collections.abc import Callable, Iterable, Mapping
from functools import cache
from importlib import import_module
from math import ceil, inf
from typing import Any, NamedTuple, ParamSpec, TypeVar

from asgiref.sync import sync_to_async
from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.core.exceptions import ImproperlyConfigured
from django.db import DataError, Error, connections

from .. import exceptions
from ..common.wording import listed
from ..consistency import user_session
from ..gateway import Result
from .lock import Lock
from .process import Change, Key, ProcessCache, process_cache
from .statements import (
    ADD,
    CLEAR,
    DELETE_LIKE,
    INCREASE,
    RELEASE,
    REPLACE,
    SET,
    TOUCH,
    Asked,
    Stored,
    deletes,
)
from .upkeep import Limits
from .values import MISSING, Values, fits

logger = logging.getLogger("django_raftsqlite.cache")

MAX_BYTES = 64 * 1024 * 1024
"""What a cache takes in the database, if OPTIONS["MAX_BYTES"] does not say otherwise."""
LARGEST = 1024 * 1024
"""Bytes of one value, as memcached has it."""
ROW = 100
"""Bytes that an entry takes besides its key and its value, more or less."""
_LONGEST = 2**53
"""Milliseconds."""

SESSIONS = "django.contrib.sessions."
"""What the keys of Django's own session engines begin with."""

_OPTIONS = ("wait", "MAX_BYTES", "MAX_ENTRIES", "CULL_FREQUENCY")

P = ParamSpec("P")
T = TypeVar("T")

_portable = re.compile(r"[^\x00-\x20\x7f]{1,250}").fullmatch


def alias_of(location: object) -> str:
    """The database that a cache's LOCATION stands for."""
    return str(location or "cache")


@cache
def session_keys(engine: str) -> tuple[str, ...]:
    """What the keys of sessions begin with."""
    if engine.startswith(SESSIONS):
        return (SESSIONS,)
    found = getattr(import_module(engine).SessionStore, "cache_key_prefix", SESSIONS)
    return (SESSIONS, found)


class Kept(NamedTuple):
    """A value as its statement has it."""

    size: int
    lasting: int
    stored: Stored


class GroupCache(BaseCache):
    """A cache in a Raft group: reads are local, and most writes are sent and not waited for.

    ``LOCATION`` names the database, which is to be a group of its own. What has one ``KEY_PREFIX`` there is one
    cache. ``OPTIONS``: ``wait`` (True: all writes are waited for, and seen by the same user on every node; None:
    those of sessions), ``MAX_BYTES``, ``MAX_ENTRIES`` and ``CULL_FREQUENCY``.
    """

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        options = params.get("OPTIONS", {})
        for name in options:
            if name not in _OPTIONS:
                raise ImproperlyConfigured(f"CACHES: GroupCache has no option {name!r}, only {listed(_OPTIONS)}.")
        self._alias = alias_of(location)
        self._space = self.key_prefix
        self._limited = "MAX_ENTRIES" in options or "max_entries" in params
        self._max_bytes = options.get("MAX_BYTES", MAX_BYTES)
        self._wait = options.get("wait")
        if not isinstance(self._wait, bool | None):
            raise ImproperlyConfigured(
                f'CACHES: OPTIONS["wait"] of a GroupCache is {self._wait!r}: use True or False.'
            )
        if type(self._max_bytes) is not int or self._max_bytes < LARGEST:
            raise ImproperlyConfigured(
                f'CACHES: OPTIONS["MAX_BYTES"] of a GroupCache is {self._max_bytes!r}: use a number of bytes, at '
                f"least {LARGEST}."
            )
        self._sessions = session_keys(settings.SESSION_ENGINE)
        self._values = Values(self._space, [settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS])

    def validate_key(self, key: str) -> None:
        """As Django does, at a fraction of the time for keys that are in order."""
        if _portable(key) is None:
            super().validate_key(key)

    # ---- reads

    def get(self, key: Any, default: Any = None, version: int | None = None) -> Any:
        """See BaseCache."""
        name = self.make_and_validate_key(key, version=version)
        local = process_cache(self._alias)
        session = self._is_session(key)
        if session if self._wait is None else self._wait:
            stored = self._get_newest(local, name, session=session)
        else:
            try:
                stored = local.get(self._space, name, lasting=session)
            except exceptions.Error:  # a page needs no cache
                stored = None
        value = MISSING if stored is None else self._values.load(name, stored)
        local.count(1, found=value is not MISSING)
        return default if value is MISSING else value

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """See BaseCache."""
        names = {self.make_and_validate_key(key, version=version): key for key in keys}
        local = process_cache(self._alias)
        try:
            if self._wait:
                local.store.catch_up()
            found = local.get_many(self._space, names)
        except exceptions.Error:
            return {}
        values = {names[name]: self._values.load(name, stored) for name, stored in found.items()}
        values = {key: value for key, value in values.items() if value is not MISSING}
        local.count(len(values), found=True)
        local.count(len(names) - len(values), found=False)
        return values

    def ttl(self, key: Any, version: int | None = None) -> int | None:
        """Return the seconds that an entry still lives: None if it has no end, 0 if there is none."""
        name = self.make_and_validate_key(key, version=version)
        with self._errors():
            left = process_cache(self._alias).seconds_left(self._space, name)
        return None if left == inf else ceil(left)

    def _get_newest(self, local: ProcessCache, name: str, *, session: bool) -> Stored | None:
        """As the user of this request has left it, on whatever node. Raises only for a session.

        Django takes a session that cannot be read for one that has ended, and deletes its cookie. So the middleware
        is told, which then answers in the place of the view.
        """
        try:
            with self._errors():
                local.store.catch_up()
                return local.get(self._space, name, lasting=session)
        except Error as error:
            if not session:
                return None
            user = user_session()
            if user is not None:
                user.unread = error
            raise

    # ---- writes that are sent, and not waited for but for sessions

    def set(  # type: ignore[override]  # it returns something with nx
        self,
        key: Any,
        value: Any,
        timeout: Any = DEFAULT_TIMEOUT,
        version: int | None = None,
        *,
        nx: bool = False,
    ) -> bool | None:
        """See BaseCache. ``nx``: only if there is no such key, which is returned then, as add() does."""
        if nx:
            return self.add(key, value, timeout=timeout, version=version)
        self._put({key: value}, SET, timeout, version)
        return None

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """See BaseCache."""
        return self._put(data, SET, timeout, version)

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """See BaseCache. Of the threads of a process that miss a value at the same time, one computes it.

        If several processes do, the first one's value stays, and each returns its own: nobody waits for the group.
        """
        value = self.get(key, MISSING, version=version)
        if value is not MISSING:
            return value
        local, name = process_cache(self._alias), self.make_key(key, version=version)
        with local.computing(self._space, name):
            value = self.get(key, MISSING, version=version)  # somebody else may be done by now
            if value is MISSING:
                value = default() if callable(default) else default
                self._put({key: value}, SET if local.differs(self._space, name) else ADD, timeout, version)
        return value

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """See BaseCache."""
        name = self.make_and_validate_key(key, version=version)
        milliseconds = self._milliseconds(timeout)
        asked: Asked = (TOUCH, (milliseconds, self._space, name))
        if self._waits(key):
            done = self._execute([asked], seen=True)
            return done is not None and bool(done.rows)
        local = process_cache(self._alias)
        stored = self._there(local, name)
        if stored is not None:
            if local.differs(self._space, name):
                asked = (SET, (self._space, name, milliseconds, self._size(name, stored), 0, stored))
            local.send({(self._space, name): Change(stored, _end(milliseconds))}, [asked])
        return stored is not None

    def delete(self, key: Any, version: int | None = None) -> bool:
        """See BaseCache."""
        name = self.make_and_validate_key(key, version=version)
        local = process_cache(self._alias)
        if self._waits(key):
            done = self._execute(deletes(self._space, [name]), seen=True)
            return done is not None and done.rowcount > 0
        there = self._there(local, name) is not None
        local.send({(self._space, name): Change(None)}, deletes(self._space, [name]))
        return there

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """See BaseCache."""
        wanted = list(keys)
        names = [self.make_and_validate_key(key, version=version) for key in wanted]
        if not names:
            return
        if any(self._waits(key) for key in wanted):
            self._execute(deletes(self._space, names), seen=True)
        else:
            process_cache(self._alias).send(
                {(self._space, name): Change(None) for name in names}, deletes(self._space, names)
            )

    def _put(self, data: Mapping[Any, Any], sql: str, timeout: Any, version: int | None) -> list[Any]:
        """Write values; the keys of those that were refused."""
        milliseconds = self._milliseconds(timeout)
        end = _end(milliseconds)
        changes: dict[Key, Change] = {}
        statements: list[Asked] = []
        refused: list[Any] = []
        size = 0
        waits = False
        for key, value in data.items():
            name = self.make_and_validate_key(key, version=version)
            kept = self._keep(key, name, value)
            if kept is None:
                refused.append(key)
                continue
            changes[self._space, name] = Change(kept.stored, end)
            statements.append((sql, (self._space, name, milliseconds, *kept)))
            size += kept.size
            waits = waits or self._waits(key)
        if statements:
            local = process_cache(self._alias)
            statements = self._upkeep(local, len(changes), size) + statements
            if not (self._execute(statements, seen=True) if waits else local.send(changes, statements)):
                return list(data)
        if refused:
            self.delete_many(refused, version=version)  # so that none keeps its old value
        return refused

    # ---- writes whose answer counts

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """See BaseCache. Of all nodes, one gets True. Raises django.db.OperationalError if the group cannot tell."""
        return bool(self._add(key, value, timeout, version))

    def _add(self, key: Any, value: Any, timeout: Any, version: int | None, *, lasting: bool = False) -> bool | None:
        """See add(); None while the group takes nothing yet. ``lasting``: it is not thrown out before it ends."""
        name = self.make_and_validate_key(key, version=version)
        kept = self._keep(key, name, value, lasting=lasting)
        if kept is None:
            return False
        statements = self._upkeep(process_cache(self._alias), 1, kept.size)
        statements.append((ADD, (self._space, name, self._milliseconds(timeout), *kept)))
        done = self._execute(statements, seen=self._waits(key), name=name)
        return None if done is None else bool(done.rows)

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """See BaseCache; the entry ends when it would have. Raises OverflowError beyond 64 bits."""
        name = self.make_and_validate_key(key, version=version)
        local = process_cache(self._alias)
        place = self._space, name
        while True:
            if type(delta) is int and fits(delta):
                done = self._execute([(INCREASE, (delta, *place, delta))], name=name)
                if done is not None and done.rows:
                    return done.rows[0][0]
            # What was sent before is applied by now.
            with self._errors():
                stored = local.get(*place)
            value = MISSING if stored is None else self._values.load(name, stored)
            if stored is None or value is MISSING:
                raise ValueError(f"Key {key!r} not found")
            result = value + delta
            if type(stored) is int and type(result) is int and not fits(result):
                raise OverflowError(f"{value} + {delta} is too large for the key {key!r}")
            kept = self._values.dump(name, result)
            done = self._execute([(REPLACE, (kept, self._size(name, kept), *place, stored))], name=name)
            if done is not None and done.rows:
                return result

    def clear(self) -> None:
        """See BaseCache: all that has this KEY_PREFIX."""
        self._execute([(CLEAR, (self._space,))])

    def delete_pattern(self, pattern: str, version: int | None = None) -> int:
        """Delete the keys that a pattern fits, and return how many: ``*`` is any text, ``?`` one character."""
        made = self.make_key(pattern, version=version)
        if not made.endswith(pattern):
            raise ValueError(
                f"delete_pattern({pattern!r}): the KEY_FUNCTION of this cache gives {made!r}, which does not end in "
                "the pattern"
            )
        fixed = re.sub(r"([*?\[])", r"[\1]", made.removesuffix(pattern))
        done = self._execute([(DELETE_LIKE, (self._space, fixed + pattern.replace("[", "[[]")))])
        return 0 if done is None else done.rowcount

    def lock(
        self,
        key: Any,
        version: int | None = None,
        timeout: float | None = 60,
        sleep: float = 0.1,
        blocking_timeout: float | None = None,
    ) -> Lock:
        """Return a lock by this name, which ends after ``timeout`` seconds; see Lock for what it is not."""
        return Lock(self, key, version, timeout=timeout, sleep=sleep, blocking_timeout=blocking_timeout)

    def _delete_if(self, key: Any, value: int, version: int | None) -> bool:
        name = self.make_and_validate_key(key, version=version)
        done = self._execute([(RELEASE, (self._space, name, value))])
        return done is not None and done.rowcount > 0

    # ---- what they share

    def _is_session(self, key: Any) -> bool:
        return type(key) is str and key.startswith(self._sessions)

    def _waits(self, key: Any) -> bool:
        return self._is_session(key) if self._wait is None else self._wait

    def _milliseconds(self, timeout: Any) -> int | None:
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else int(max(min(seconds * 1000, _LONGEST), 0))

    def _keep(self, key: Any, name: str, value: Any, *, lasting: bool = False) -> Kept | None:
        """The value as it is written; None if it is too large."""
        stored = self._values.dump(name, value)
        size = self._size(name, stored)
        session = self._is_session(key)
        if size > LARGEST:
            text = f"the value of {key!r} has {size} bytes, but the cache takes at most {LARGEST}"
            if session:
                raise DataError(text)
            logger.warning("%s: it is not kept", text)
            return None
        return Kept(size, int(session or lasting), stored)

    @staticmethod
    def _size(name: str, stored: Stored) -> int:
        return len(name) + ROW + (len(stored) if type(stored) is bytes else 8)

    def _upkeep(self, local: ProcessCache, entries: int, size: int) -> list[Asked]:
        limits = Limits(self._max_entries if self._limited else inf, self._max_bytes, self._cull_frequency)
        try:
            return [*local.upkeep.bury(entries), *local.upkeep.make_room(self._space, limits, entries, size)]
        except exceptions.Error:
            return []

    def _there(self, local: ProcessCache, name: str) -> Stored | None:
        try:
            return local.get(self._space, name)
        except exceptions.Error:
            return None

    def _execute(
        self, statements: list[Asked], *, seen: bool | None = None, name: str | None = None
    ) -> Result | None:
        """Write, and return the last result. ``seen``: by the same user, on every node. ``name``: what there is for
        this key decides."""
        local = process_cache(self._alias)
        with self._errors():
            after = () if name is None else ((self._space, name), (self._space, None))
            done = local.execute(statements, after=after)
        if self._wait if seen is None else seen:
            local.store.wrote()
        return done

    def _errors(self) -> Any:
        """Raises django.db's exceptions in the place of the driver's."""
        return connections[self._alias].wrap_database_errors

    # ---- the same, awaited, where BaseCache would do it in several steps

    async def aget_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """See get_many()."""
        return await _awaited(self.get_many, keys, version)

    async def aset(  # type: ignore[override]
        self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None, *, nx: bool = False
    ) -> bool | None:
        """See set()."""
        return await _awaited(self.set, key, value, timeout, version, nx=nx)

    async def aset_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """See set_many()."""
        return await _awaited(self.set_many, data, timeout, version)

    async def aget_or_set(
        self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> Any:
        """See get_or_set()."""
        return await _awaited(self.get_or_set, key, default, timeout, version)

    async def adelete_many(self, keys: Iterable[Any], version: int | None = None) -> None:
        """See delete_many()."""
        await _awaited(self.delete_many, keys, version)

    async def aincr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """See incr()."""
        return await _awaited(self.incr, key, delta, version)

    async def attl(self, key: Any, version: int | None = None) -> int | None:
        """See ttl()."""
        return await _awaited(self.ttl, key, version)

    async def adelete_pattern(self, pattern: str, version: int | None = None) -> int:
        """See delete_pattern()."""
        return await _awaited(self.delete_pattern, pattern, version)


async def _awaited(function: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
    return await sync_to_async(function, thread_sensitive=True)(*arguments, **options)


def _end(milliseconds: int | None) -> float:
    """When that is over, by this process's monotonic clock."""
    return inf if milliseconds is None else time.monotonic() + milliseconds / 1000
