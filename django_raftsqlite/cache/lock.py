"""A lock made of a cache entry."""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from types import TracebackType
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async
from django.db import Error, NotSupportedError, OperationalError

if TYPE_CHECKING:
    from .backend import GroupCache

logger = logging.getLogger("django_raftsqlite.cache")


class Lock:
    """Keeps others from doing the same at the same time, as long as the work takes less than ``timeout`` seconds.

    A context manager, sync or async: it waits ``blocking_timeout`` seconds (None: forever) for its turn, and then
    raises OperationalError. The entry ends after ``timeout``, whether the holder is done or not, so that the lock of
    a machine that died is free again. So it saves work that is done twice; it does not protect data. Nothing keeps
    a holder from writing whose time was over: that is what ``select_for_update()`` is for.
    """

    def __init__(
        self,
        cache: GroupCache,
        key: Any,
        version: int | None,
        *,
        timeout: float | None,
        sleep: float,
        blocking_timeout: float | None,
    ) -> None:
        self._cache = cache
        self._key = key
        self._version = version
        self._timeout = timeout
        self._sleep = sleep
        self._blocking_timeout = blocking_timeout
        self._mine = 0

    def acquire(self, *, blocking: bool = True) -> bool:
        """Take it, if need be when its turn has come; False if it did not come."""
        deadline = self._deadline(blocking=blocking)
        while not self._try():
            if time.monotonic() >= deadline:
                return False
            time.sleep(self._sleep)
        return True

    async def aacquire(self, *, blocking: bool = True) -> bool:
        """See acquire()."""
        deadline = self._deadline(blocking=blocking)
        while not await sync_to_async(self._try)():
            if time.monotonic() >= deadline:
                return False
            await asyncio.sleep(self._sleep)
        return True

    def release(self) -> bool:
        """Give it back; False if its time was over."""
        mine, self._mine = self._mine, 0
        return bool(mine) and self._cache._delete_if(self._key, mine, self._version)

    async def arelease(self) -> bool:
        """See release()."""
        return await sync_to_async(self.release)()

    def _deadline(self, *, blocking: bool) -> float:
        if not blocking:
            return 0.0
        return float("inf") if self._blocking_timeout is None else time.monotonic() + self._blocking_timeout

    def _try(self) -> bool:
        # A look costs the group nothing.
        if self._cache.has_key(self._key, version=self._version):
            return False
        mine = secrets.randbits(62) + 1
        added = self._cache._add(self._key, mine, self._timeout, self._version, lasting=True)
        if added is None:
            raise NotSupportedError(
                f"cache.lock({self._key!r}) needs a group whose members all run a release that has GroupCache: "
                "upgrade the others first"
            )
        if added:
            self._mine = mine
        return added

    def _entered(self, acquired: bool) -> Lock:
        if not acquired:
            raise OperationalError(f"cache.lock({self._key!r}) was not free within {self._blocking_timeout} s")
        return self

    def __enter__(self) -> Lock:
        return self._entered(self.acquire())

    async def __aenter__(self) -> Lock:
        return self._entered(await self.aacquire())

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        try:
            if not self.release():
                logger.warning(
                    "cache.lock(%r) expired after %s s, before its holder was done", self._key, self._timeout
                )
        except Error as problem:
            logger.warning("cache.lock(%r) stays taken for up to %s s: %s", self._key, self._timeout, problem)

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        await sync_to_async(self.__exit__)(kind, error, traceback)
