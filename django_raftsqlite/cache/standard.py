"""Django's cache interface."""

from __future__ import annotations

import logging
import re
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any, NamedTuple, ParamSpec, TypeVar

from asgiref.sync import sync_to_async
from django.conf import settings
from django.contrib.sessions.backends.base import UpdateError
from django.core.cache.backends.base import DEFAULT_TIMEOUT, BaseCache
from django.db import DataError, Error, connections

from .. import exceptions
from ..consistency import user_session
from ..gateway import Result
from ..gateway.connections import in_own_transaction, is_writing
from .maintenance import ROW, Limits
from .options import alias_of, read_options, session_keys
from .ordering import Miss
from .owed import Key
from .process import Change, ProcessCache
from .registry import process_cache
from .statements import (
    ADD,
    CLEAR,
    DELETE_PASSING_LIKE,
    INCREASE,
    PERSIST,
    RELEASE,
    REPLACE,
    SET,
    TOUCH,
    UPDATE,
    Asked,
    Stored,
    deletes,
)
from .transactions import AfterCommit, after_commit, open_transactions
from .values import MISSING, Values, fits

logger = logging.getLogger("django_raftsqlite.cache")

MOST_MISSES = 10_000
"""Misses that a cache object remembers until their keys are set."""
_MAX_TIMEOUT_MS = 2**53
"""The longest timeout of an entry."""

P = ParamSpec("P")
T = TypeVar("T")

Written = list[Result] | bool
"""The results of a write that was waited for. Otherwise True if it is on its way, and False if it was dropped."""

_portable = re.compile(r"[^\x00-\x20\x7f\ud800-\udfff]{1,250}").fullmatch


class Kept(NamedTuple):
    """A value as the parameters of its statement."""

    size: int
    lasting: int
    stored: Stored


class StandardCache(BaseCache):
    """All methods of BaseCache. Django makes one object for each thread or task."""

    def __init__(self, location: str, params: dict[str, Any]) -> None:
        super().__init__(params)
        options = params.get("OPTIONS", {})
        self._wait, size, self._largest = read_options(options)
        limited = "MAX_ENTRIES" in options or "max_entries" in params
        self._limits = Limits(self._max_entries if limited else inf, size, self._cull_frequency)
        self._alias = alias_of(location)
        self._space = str(self.key_prefix)
        self._sessions, self._only_here, self._own_sessions = session_keys(settings.SESSION_ENGINE)
        self._values = Values(self._space, [settings.SECRET_KEY, *settings.SECRET_KEY_FALLBACKS])
        self._misses: dict[str, Miss] = {}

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
        local = process_cache(self._alias)
        session = self._is_session(key)
        if self._wait is True or (session and self._wait is not False):
            stored = self._get_newest(local, name, session=session)
        else:
            try:
                stored = local.get(self._space, name, lasting=session)
            except exceptions.Error:  # a request can continue without the cache
                stored = None
        value = MISSING if stored is None else self._values.load(name, stored)
        local.count(1, found=value is not MISSING)
        if value is not MISSING:
            return value
        if not self._is_own_session(key):
            self._missed(local, [name])
        return default

    def get_many(self, keys: Iterable[Any], version: int | None = None) -> dict[Any, Any]:
        """See BaseCache."""
        names = {self.make_and_validate_key(key, version=version): key for key in keys}
        local = process_cache(self._alias)
        try:
            if self._wait is True:
                local.store.catch_up()
            found = local.get_many(self._space, names)
        except exceptions.Error:
            found = {}
        values = {names[name]: self._values.load(name, stored) for name, stored in found.items()}
        values = {key: value for key, value in values.items() if value is not MISSING}
        local.count(len(values), found=True)
        if len(values) < len(names):
            local.count(len(names) - len(values), found=False)
            self._missed(local, [name for name, key in names.items() if key not in values])
        return values

    def _get_newest(self, local: ProcessCache, name: str, *, session: bool) -> Stored | None:
        """Read an entry as this request's user last wrote it, on any node. Raises only for a session.

        Django treats an unreadable session as ended, and deletes its cookie. So the error is also passed to the
        middleware, which replaces the view's response.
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

    def _missed(self, local: ProcessCache, names: Collection[str]) -> None:
        """Record misses, so that a later ``set`` can tell whether its value may come from stale rows."""
        if len(self._misses) > MOST_MISSES:
            self._misses = dict([*self._misses.items()][-MOST_MISSES // 2 :])
        self._misses.update(dict.fromkeys(names, local.marks.missed(open_transactions())))

    def _look(self, name: str, *, lasting: bool = False) -> tuple[Stored | None, list[Asked]]:
        """Return the local entry if it can be loaded, and otherwise a statement that removes exactly that value."""
        try:
            stored = process_cache(self._alias).get(self._space, name, lasting=lasting)
        except exceptions.Error:
            stored = None
        if stored is None or self._values.load(name, stored) is not MISSING:
            return stored, []
        return None, [(RELEASE, (self._space, name, stored))]

    # ---- writes that may be dropped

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
        if nx or xx:
            return bool(self._put_if(ADD if nx else UPDATE, key, value, timeout, version))
        if not self._is_own_session(key):
            self._put({key: value}, SET, timeout, version)
        elif self._wait is False:
            self._put({key: value}, UPDATE, timeout, version)
        elif self._put_if(UPDATE, key, value, timeout, version) is False:
            raise UpdateError
        return None

    def set_many(
        self, data: Mapping[Any, Any], timeout: Any = DEFAULT_TIMEOUT, version: int | None = None
    ) -> list[Any]:
        """See BaseCache."""
        return self._put(data, SET, timeout, version)[0]

    def get_or_set(self, key: Any, default: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> Any:
        """See BaseCache. If several threads of a process miss a key at the same time, only one computes the value.

        If several processes do, the first one's value stays.
        """
        value = self.get(key, MISSING, version=version)
        if value is not MISSING:
            return value
        local, name = process_cache(self._alias), self.make_key(key, version=version)
        with local.computing(self._space, name):
            if self._look(name)[0] is not None:  # somebody else was first
                value = self.get(key, MISSING, version=version)
            if value is MISSING:
                value = default() if callable(default) else default
                # After a deletion, another request may have filled the key from the rows before this transaction.
                deleted = any(work.will_repeat(self._delete, name) for work in self._after_commit(create=False))
                sql = SET if deleted or local.differs(self._space, name) else ADD
                _, done = self._put({key: value}, sql, timeout, version)
                if isinstance(done, list) and not done[-1].rowcount:
                    return self.get(key, value, version=version)
        return value

    def touch(self, key: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """See BaseCache."""
        return self._touch(key, self._milliseconds(timeout), version)

    def _touch(self, key: Any, milliseconds: int | None, version: int | None, *, persist: bool = False) -> bool:
        name = self.make_and_validate_key(key, version=version)
        local, place = process_cache(self._alias), (self._space, name)
        stored, unreadable = self._look(name)
        session = self._is_session(key)
        if unreadable or (stored is None and local.differs(*place) and not session):
            return False
        applies = stored is not None
        if persist and applies:
            with suppress(exceptions.Error):
                applies = local.entry(*place)[1] != inf
        asked: Asked = (PERSIST, place) if persist else (TOUCH, (milliseconds, *place))
        changes: dict[Key, Change] = {place: Change(None, local.end(milliseconds), keeps=True)} if applies else {}
        done = self._write(changes, [asked], session=session)
        return done[-1].rowcount > 0 if isinstance(done, list) else done and applies

    def delete(self, key: Any, version: int | None = None) -> bool:
        """See BaseCache."""
        return bool(self.delete_many([key], version=version))

    def delete_many(self, keys: Iterable[Any], version: int | None = None) -> int | None:  # type: ignore[override]
        """See BaseCache. Return how many of the keys existed, or None without keys, as all of Django's caches do."""
        names = {self.make_and_validate_key(key, version=version): key for key in keys}
        if not names:
            return None
        for work in self._after_commit():
            work.repeat(self._delete, [name for name, key in names.items() if not self._is_own_session(key)])
        return self._delete(list(names), session=any(map(self._is_session, names.values())), decides=True)

    def _delete(self, names: list[str], *, session: bool = False, decides: bool = False) -> int:
        there, first = 0, []
        for name in names:
            stored, unreadable = self._look(name)
            there += stored is not None
            first += unreadable
        counted = deletes(self._space, names)
        changes: dict[Key, Change] = {(self._space, name): Change(None) for name in names}
        with self._errors():
            process_cache(self._alias).keep_deleted(changes)
        done = self._write(changes, first + counted, session=session, decides=decides and there > 0)
        if isinstance(done, list):
            return sum(bool(alive) for result in done[-len(counted) :] for (alive,) in result.rows)
        return there if done else 0

    def clear(self) -> None:
        """Delete all entries with this cache's KEY_PREFIX."""
        self._delete_like("*", (CLEAR, (self._space,)))

    def _delete_like(self, glob: str, asked: Asked) -> int:
        """Run a statement that deletes the keys of a pattern, and return their number if it is known."""
        for work in self._after_commit():
            work.repeat(self._delete_evictable, [glob])
        local, everything = process_cache(self._alias), (self._space, None)
        joined = local.join([everything])
        if joined is None:
            return self._delete_unknown({glob: asked})
        local.after_rollback(joined, {everything: (DELETE_PASSING_LIKE, (self._space, glob))}, glob)
        joined.globs.add((self._space, glob))
        with self._errors():
            done = local.execute_in(joined, [asked], ())
        return 0 if done is None else done[-1].rowcount

    def _delete_evictable(self, globs: list[str]) -> None:
        self._delete_unknown({glob: (DELETE_PASSING_LIKE, (self._space, glob)) for glob in globs})

    def _delete_unknown(self, by_glob: Mapping[str, Asked]) -> int:
        """Delete keys whose names are not known here. If that is dropped, the whole cache is hidden."""
        local, holders, statements = process_cache(self._alias), self._lease_holders(), list(by_glob.values())
        done: Written
        if self._wait is not None and not self._holds_own(holders):
            done = self._execute(statements, [(self._space, None)]) or False
        else:
            keys = local.pending(self._space, by_glob)
            hidden: dict[Key, Change] = {(self._space, key): Change(None) for key in keys}
            hidden[self._space, None] = Change(None, globs=frozenset(by_glob))
            done = self._write(hidden if holders else {}, statements)
            if done is False:
                local.owe(hidden, None)
        return done[-1].rowcount if isinstance(done, list) else 0

    def _put(self, data: Mapping[Any, Any], sql: str, timeout: Any, version: int | None) -> tuple[list[Any], Written]:
        """Write values. Return the refused keys, and the outcome of the write."""
        local = process_cache(self._alias)
        milliseconds = self._milliseconds(timeout)
        end = local.end(milliseconds)
        changes: dict[Key, Change] = {}
        statements: list[Asked] = []
        refused: dict[str, Any] = {}
        size = 0
        for key, value in data.items():
            name = self.make_and_validate_key(key, version=version)
            kept = self._keep(key, name, value)
            if not (str(key).startswith(self._only_here) or local.marks.may_store(self._misses.pop(name, None))):
                logger.debug("the value of %r is not cached: it may come from rows that have changed", key)
                kept = None
            if kept is None:
                refused[name] = key
                continue
            changes[self._space, name] = Change(kept.stored, end)
            if sql == ADD:
                statements += self._look(name)[1]
            statements.append((sql, (self._space, name, milliseconds, *kept)))
            size += kept.size
        session = any(map(self._is_session, data))
        done: Written = False
        if statements:
            for work in self._after_commit(create=False):
                work.keep(self._delete, [name for _, name in changes if name])
            statements = self._maintenance(len(changes), size) + statements
            done = self._write(changes, statements, session=session, decides=sql == ADD)
        if refused and sql != ADD:
            self._delete(list(refused), session=session)  # so that none keeps its old value
        return list(data) if done is False else list(refused.values()), done

    def _write(
        self, changes: Mapping[Key, Change], statements: list[Asked], *, session: bool = False, decides: bool = False
    ) -> Written:
        """Write, and wait as ``OPTIONS["wait"]`` says. Only sessions, ``"wait": True`` and transactions raise.

        If the result ``decides`` a race between callers, a transaction of another database waits for it too.
        """
        local, holders = process_cache(self._alias), self._lease_holders() if self._wait in {None, True} else []
        holders = [] if decides and not self._holds_own(holders) else holders
        seen = (session and self._wait is not False) or (self._wait is True and not self._holds_own(holders))
        if seen or local.join(changes) is not None:
            return self._execute(statements, changes, seen=seen or None) or False
        if self._wait is None and not holders:
            adds = statements[-1][0] == ADD  # no thread may read a value that loses to another process's
            changes = {key: each._replace(awaited=True, keeps=each.keeps or adds) for key, each in changes.items()}
        sent = local.send(changes, statements)
        if sent is None:
            return False
        if holders:
            for work in self._after_commit(holders):
                work.wait_for(local, sent)
        elif self._wait is None:
            return local.wait(sent) or False
        return True

    # ---- writes whose result the caller needs

    def add(self, key: Any, value: Any, timeout: Any = DEFAULT_TIMEOUT, version: int | None = None) -> bool:
        """See BaseCache. Only one caller on all nodes gets True. Raises OperationalError without a leader."""
        return bool(self._put_if(ADD, key, value, timeout, version))

    def _put_if(
        self, sql: str, key: Any, value: Any, timeout: Any, version: int | None, *, lasting: bool = False
    ) -> bool | None:
        """Run ADD or UPDATE, and return whether it wrote, or None if the cluster's protocol has no cache.

        The caller acts on the answer, so a value from stale rows is written too. A ``lasting`` entry is not evicted
        before it expires.
        """
        name = self.make_and_validate_key(key, version=version)
        kept = self._keep(key, name, value, lasting=lasting)
        if kept is None:
            return False
        place = self._space, name
        self._misses.pop(name, None)
        if sql == ADD and process_cache(self._alias).join([place]) and self._look(name, lasting=True)[0] is not None:
            return False  # a transaction that polls a mutex must stay idle, or the holder could never release it
        statements = self._maintenance(1, kept.size)
        own_session = self._is_own_session(key)
        if not own_session:
            statements += self._look(name)[1]
        statements.append((sql, (self._space, name, self._milliseconds(timeout), *kept)))
        seen = self._wait is not False if self._is_session(key) else None
        done = self._execute(statements, [place], seen=seen, depends=True)
        if done is not None and done[-1].rows and not (own_session or lasting):
            for work in self._after_commit():
                work.claim(self._delete, name)
        return None if done is None else bool(done[-1].rows)

    def incr(self, key: Any, delta: Any = 1, version: int | None = None) -> Any:
        """See BaseCache. The entry keeps its expiry time. Raises OverflowError beyond 64 bits."""
        name = self.make_and_validate_key(key, version=version)
        local = process_cache(self._alias)
        place = self._space, name
        while True:
            if type(delta) is int and fits(delta):
                done = self._execute([(INCREASE, (delta, *place, delta))], [place], depends=True)
                if done is not None and done[-1].rows:
                    return done[-1].rows[0][0]
            # Earlier writes are applied by now.
            with self._errors():
                stored = local.get(*place, lasting=local.join([place]) is not None)
            value = MISSING if stored is None else self._values.load(name, stored)
            if stored is None or value is MISSING:
                raise ValueError(f"Key {key!r} not found")
            result = value + delta
            if type(stored) is int and type(result) is int and not fits(result):
                raise OverflowError(f"{value} + {delta} is too large for the key {key!r}")
            kept = self._values.dump(name, result)
            done = self._execute([(REPLACE, (kept, self._size(name, kept), *place, stored))], [place], depends=True)
            if done is not None and done[-1].rows:
                return result

    # ---- shared helpers

    def _is_session(self, key: Any) -> bool:
        return type(key) is str and key.startswith(self._sessions)

    def _is_own_session(self, key: Any) -> bool:
        return type(key) is str and key.startswith(self._own_sessions)

    def _lease_holders(self) -> list[Any]:
        """Return the caller's connections that hold a write lease or row locks, and must not wait for a cache write.

        A TestCase's transaction counts only on the cache's own database, because it delays no other writer.
        """
        return [
            each
            for each in open_transactions()
            if is_writing(each) and (in_own_transaction(each) or each.alias == self._alias)
            if process_cache(self._alias).store.folder is not None
        ]

    def _holds_own(self, holders: Sequence[Any]) -> bool:
        return any(each.alias == self._alias for each in holders)

    def _after_commit(self, transactions: Sequence[Any] = (), *, create: bool = True) -> list[AfterCommit]:
        if process_cache(self._alias).store.folder is not None:
            with suppress(exceptions.Error, Error):  # such a transaction cannot commit either
                return after_commit(transactions or open_transactions(), create=create)
        return []

    def _milliseconds(self, timeout: Any) -> int | None:
        seconds = self.default_timeout if timeout is DEFAULT_TIMEOUT else timeout
        return None if seconds is None else int(max(min(seconds * 1000, _MAX_TIMEOUT_MS), 0))

    def _keep(self, key: Any, name: str, value: Any, *, lasting: bool = False) -> Kept | None:
        """Serialize a value. Return None if it is too large."""
        stored = self._values.dump(name, value)
        size = self._size(name, stored)
        session = self._is_session(key)
        if size > self._largest:
            text = f'the value of {key!r} has {size} bytes, but OPTIONS["MAX_VALUE_BYTES"] is {self._largest}'
            if session:
                raise DataError(text)
            logger.warning("%s: it is not cached", text)
            return None
        return Kept(size, int(session or lasting), stored)

    @staticmethod
    def _size(name: str, stored: Stored) -> int:
        return len(name) + ROW + (len(stored) if type(stored) is bytes else 8)

    def _maintenance(self, entries: int, size: int) -> list[Asked]:
        try:
            return process_cache(self._alias).maintenance.make_room(self._space, self._limits, entries, size)
        except exceptions.Error:
            return []

    def _execute(
        self, statements: list[Asked], keys: Collection[Key], *, seen: bool | None = None, depends: bool = False
    ) -> list[Result] | None:
        """Write these keys, and return the results.

        With ``seen``, the same user sees the write on every node. ``depends`` means that the outcome depends on the
        keys' current values.
        """
        local = process_cache(self._alias)
        with self._errors():
            if (joined := local.join(keys)) is not None:
                done = local.execute_in(joined, statements, keys)
            else:
                done = local.execute(statements, after=(*keys, (self._space, None)) if depends else ())
        if self._wait is True if seen is None else seen:
            local.store.wrote()
        return done

    def _errors(self) -> Any:
        """Return a context manager that translates the driver's exceptions to those of django.db."""
        return connections[self._alias].wrap_database_errors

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


async def awaited(function: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> T:
    """Call a method of a cache in the thread that Django uses for synchronous code."""
    return await sync_to_async(function, thread_sensitive=True)(*arguments, **options)
