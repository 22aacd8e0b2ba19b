"""A lock made of a cache entry."""

from __future__ import annotations

import asyncio
import os
import random
import secrets
import threading
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from hashlib import blake2b
from math import inf
from typing import Any
from weakref import WeakValueDictionary

from django.db import OperationalError
from django.utils.encoding import force_bytes

from ..backend.gateway import uptime
from ..backend.gateway.connections import django_errors
from ..core import exceptions
from ..core.common.interruptions import Event
from ..errors import LockLost
from .registry import process_cache
from .standard import StandardCache, awaited
from .statements import ADD, EXTEND, RELEASE, RENEW, Asked

POLLERS = 4
"""All waiters for one lock in a process together try it at most as often as this many waiters would.

With more waiters, each sleeps longer between its attempts.
"""

_waiters: WeakValueDictionary[tuple[str, str], set[object]] = WeakValueDictionary()
os.register_at_fork(after_in_child=_waiters.clear)


@dataclass(eq=False, repr=False)
class Lock:
    """A lock that avoids duplicate work, as long as the work takes less than ``timeout`` seconds.

    As a context manager, sync or async, it waits for ``blocking_timeout`` seconds (None: forever), and then raises
    OperationalError. If the lock has expired before the block ends, the block raises LockLost.

    Threads and tasks may share the object, and each keeps the token that it acquired the lock with. A caller without
    a token acts for the latest holder, unless ``thread_local`` is True.
    """

    _cache: StandardCache
    _key: Any
    _version: int | None
    timeout: float | None
    sleep: float
    blocking_timeout: float | None
    blocking: bool
    thread_local: bool | None

    def __post_init__(self) -> None:
        self.name = self._cache.make_and_validate_key(self._key, version=self._version)
        self.timeout = self.timeout or None  # in django-redis, 0 means never too
        self._tokens: dict[object, int] = {}

    # ---- acquiring

    def acquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """Take the lock, and return False if it was not free in time."""
        mine = _number(token)
        for pause in self._pauses(sleep, blocking, blocking_timeout):
            if pause:
                time.sleep(pause)
            if self._try(mine, Event()):
                self._tokens[self._caller()] = mine
                return True
        return False

    async def aacquire(
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: str | bytes | None = None,
    ) -> bool:
        """See acquire(). A task that is cancelled meanwhile does not keep the lock."""
        mine = _number(token)
        cancelled = Event()
        for pause in self._pauses(sleep, blocking, blocking_timeout):
            await asyncio.sleep(pause)
            try:
                taken = await awaited(self._try, mine, cancelled)
            except asyncio.CancelledError:
                cancelled.set()  # the thread goes on
                self._abandon(mine)
                raise
            if taken:
                self._tokens[self._caller()] = mine
                return True
        return False

    def _pauses(self, sleep: float | None, blocking: bool | None, limit: float | None) -> Iterator[float]:
        """Yield the seconds to sleep before each attempt."""
        limit = self.blocking_timeout if limit is None else limit
        deadline = inf if limit is None else uptime() + limit * 1000
        yield 0.0
        sleep = self.sleep if sleep is None else sleep
        me = object()
        waiters = _waiters.setdefault((self._cache._alias, self.name), set())
        try:
            waiters.add(me)
            while (self.blocking if blocking is None else blocking) and (left := deadline - uptime()) > 0:
                stretch = max(len(waiters) / POLLERS, 1)
                yield min(sleep * random.uniform(1, 2 * stretch - 1), left / 1000)
        finally:
            waiters.discard(me)

    def _try(self, mine: int, cancelled: Event) -> bool:
        if self.locked():  # a read costs the cluster nothing
            return False
        try:
            with django_errors:
                added = self._cache._put_if(ADD, self._key, mine, self.timeout, self._version, lasting=True)
        except BaseException:
            self._abandon(mine)  # the write may still be committed
            raise
        if added and cancelled.is_set():
            self._abandon(mine)
        return added

    # ---- holding

    def locked(self) -> bool:
        """Return whether anybody holds the lock."""
        return self._holder() is not None

    def owned(self) -> bool:
        """Return whether the caller holds the lock."""
        mine = self._token()
        return mine is not None and self._holder() == mine

    def extend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """Add seconds to the time that is left, or replace it. Raises OperationalError if the lock is not held."""
        return self._prolong(self._token(), additional_time, RENEW if replace_ttl else EXTEND)

    def reacquire(self) -> bool:
        """Start the lock's ``timeout`` again. Raises OperationalError if the lock is not held."""
        return self._prolong(self._token(), self.timeout, RENEW)

    async def aextend(self, additional_time: float, replace_ttl: bool = False) -> bool:
        """See extend()."""
        return await awaited(self._prolong, self._token(), additional_time, RENEW if replace_ttl else EXTEND)

    def _holder(self) -> object:
        with django_errors:
            process_cache(self._cache._alias).store.await_current()
            return self._cache._readable(self.name)

    def _prolong(self, mine: int | None, seconds: float | None, sql: str) -> bool:
        if self.timeout is None:
            raise OperationalError(f"cache.lock({self._key!r}) has no timeout to extend")
        milliseconds = self._cache._milliseconds(seconds)
        if mine is None or not self._changes((sql, (milliseconds, self._cache._space, self.name, mine))):
            raise OperationalError(f"cache.lock({self._key!r}) cannot be extended: it is not held, or has expired")
        return True

    # ---- releasing

    def release(self) -> bool:
        """Release the lock. Return False if the lock was not held, or had expired."""
        mine = self._token(forget=True)
        return mine is not None and self._give_back(mine)

    async def arelease(self) -> bool:
        """See release(). The lock is released even if the task is cancelled meanwhile."""
        mine = self._token(forget=True)
        if mine is None:
            return False
        try:
            return await awaited(self._give_back, mine)
        except asyncio.CancelledError:
            self._abandon(mine)
            raise

    def _give_back(self, mine: int) -> bool:
        return self._changes(self._release(mine))

    def _release(self, mine: int) -> Asked:
        return RELEASE, (self._cache._space, self.name, mine)

    def _abandon(self, mine: int) -> None:
        """Queue a release behind this process's earlier writes, without waiting."""
        with suppress(exceptions.Error):  # then the lock ends with its timeout
            process_cache(self._cache._alias).store.send([self._release(mine)])

    def _changes(self, asked: Asked) -> bool:
        with django_errors:
            done = self._cache._write([asked])
        return bool(done[-1].rows)

    # ---- ownership

    def _caller(self) -> object:
        if self.thread_local is False:
            return None
        with suppress(RuntimeError):  # there is no event loop
            if not self.thread_local:
                return asyncio.current_task()
        return threading.current_thread()

    def _token(self, *, forget: bool = False) -> int | None:
        caller = self._caller()
        if caller not in self._tokens and not self.thread_local:
            caller = next(reversed(list(self._tokens)), None)
        return self._tokens.pop(caller, None) if forget else self._tokens.get(caller)

    # ---- as a context manager

    def _entered(self, acquired: bool) -> Lock:
        if not acquired:
            within = f" within {self.blocking_timeout} s" if self.blocking else ""
            raise OperationalError(f"cache.lock({self._key!r}) was not free{within}")
        return self

    def _lost(self) -> LockLost:
        return LockLost(
            f"cache.lock({self._key!r}) expired or was deleted before its block ended, so another process may have "
            f"held it meanwhile. Its timeout is {self.timeout} s: pass a longer one, or use locks.lock()."
        )

    def __enter__(self) -> Lock:
        return self._entered(self.acquire())

    async def __aenter__(self) -> Lock:
        return self._entered(await self.aacquire())

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._token() is not None and not self.release() and kind is None:
            raise self._lost()

    async def __aexit__(self, kind: type[BaseException] | None, *_: object) -> None:
        if self._token() is not None and not await self.arelease() and kind is None:
            raise self._lost()


def _number(token: str | bytes | None) -> int:
    """Return the value of the lock's entry: a number for the caller's token, or a random one."""
    if token is None:
        return secrets.randbits(62) + 1
    return int.from_bytes(blake2b(force_bytes(token), digest_size=7).digest(), "big")
