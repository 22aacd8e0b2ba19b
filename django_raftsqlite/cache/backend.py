"""The cache backend: Django's interface, plus the everyday methods of django-redis."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from math import ceil, inf
from typing import Any

from django.conf import settings
from django.core.cache.backends.base import DEFAULT_TIMEOUT
from django.utils.module_loading import import_string

from .lock import Lock
from .options import alias_of
from .standard import StandardCache, awaited
from .statements import ADD, DELETE_LIKE, PERSIST
from .values import MISSING


class GroupCache(StandardCache):
    """A replicated cache: a read sees every write that has returned, and a write takes effect or raises.

    Caches with the same ``LOCATION`` and ``KEY_PREFIX`` share their entries. docs/cache.md describes the settings.

    In a pattern, ``*`` is any text and ``?`` is one character. ``itersize`` tunes Redis, and has no effect here.

    With ``OPTIONS["IGNORE_EXCEPTIONS"]``, a call that fails with OperationalError or DataError is logged. ``get``
    then returns its default, ``get_many`` an empty dict, ``set_many`` all its keys, ``has_key`` False, and
    ``get_or_set`` the computed value. ``keys`` finds nothing, and other methods return None. Sessions and locks still
    raise.

    If the site's database has a weaker read level than ``"current"``:

    - Whoever sees a cache write also sees the rows that its author had committed before. For that, the next query
      waits for the database to catch up.
    - If that takes more than a second, the query returns the older rows. ``set``, ``set_many`` and ``get_or_set`` of
      a key that was missed before then raise Unavailable.

    Deletions within a transaction are repeated after COMMIT. That spares the keys that the transaction has stored
    since, locks, and the next holder of a mutex:

    - If the transaction itself took the key with ``add()``, an entry that another ``add()`` has made stays.
    - If the deleted entry is older, that holds only if neither ``add()`` followed its caller's miss of the key.
    - Once ``delete_pattern()`` or ``clear()`` has deleted such an entry, their repetition spares all of that kind.

    Restoring the cache's own database leaves it empty.

    Timeouts use the cluster's clock, and in tests ``time.time()``. If several threads of a process miss in
    ``get_or_set``, only one calls the function. A value whose class no longer exists is a miss, but
    ``delete_pattern`` counts it. Saving a deleted session raises UpdateError.

    These differ from django-redis:

    - ``[`` and a backslash are ordinary characters in a pattern.
    - ``set`` and ``delete_many([])`` return None. ``set_many`` returns a list.
    - ``touch(key, None)`` returns whether the key exists, and ``ttl`` rounds up.
    - ``incr`` beyond 64 bits raises OverflowError. ``incr_version`` gives the default timeout.
    - ``lock()`` expires after 60 s, unless you pass ``timeout=None``. A lock raises OperationalError in place of
      LockError. A ``with`` block whose lock has expired raises LockLost.
    - There are no hashes, sets, ``client``, ``prefix`` or ``get_redis_connection``.
    """

    # ---- timeouts

    def ttl(self, key: Any, version: int | None = None) -> int | None:
        """Return the seconds that an entry has left: None if it never expires, and 0 if it does not exist."""
        left = self.pttl(key, version)
        return None if left is None else ceil(left / 1000)

    def pttl(self, key: Any, version: int | None = None) -> int | None:
        """As ttl(), in milliseconds."""
        name = self.make_and_validate_key(key, version=version)
        with self._failures_of(key):
            stored, left = self._caught_up(key).entry(self._space, name)
            if left <= 0 or self._load(name, stored) is MISSING:
                return 0
            return None if left == inf else int(left)
        return None

    def expire(self, key: Any, timeout: Any, version: int | None = None) -> bool:
        """Give an entry a new timeout, in seconds or as a timedelta. Return whether the entry exists."""
        return self.touch(key, timeout.total_seconds() if isinstance(timeout, timedelta) else timeout, version)

    def pexpire(self, key: Any, timeout: Any, version: int | None = None) -> bool:
        """As expire(), in milliseconds."""
        unchanged = timeout is None or timeout is DEFAULT_TIMEOUT or isinstance(timeout, timedelta)
        return self.expire(key, timeout if unchanged else timeout / 1000, version)

    def expire_at(self, key: Any, when: datetime | float, version: int | None = None) -> bool:
        """Let an entry expire at a datetime or Unix time, by this machine's clock. Return whether it exists."""
        return self.touch(key, (when.timestamp() if isinstance(when, datetime) else when) - time.time(), version)

    def pexpire_at(self, key: Any, when: datetime | float, version: int | None = None) -> bool:
        """As expire_at(), with Unix time in milliseconds."""
        return self.expire_at(key, when if isinstance(when, datetime) else when / 1000, version)

    def persist(self, key: Any, version: int | None = None) -> Any:
        """Remove an entry's timeout, and return whether it had one."""
        return self._change_timeout(key, version, PERSIST)

    # ---- patterns

    def keys(self, search: str, version: int | None = None) -> list[str]:
        """Return the keys that match a pattern."""
        return list(self.iter_keys(search, version=version))

    def iter_keys(
        self,
        search: str,
        itersize: int | None = None,  # noqa: ARG002
        *,
        version: int | None = None,
    ) -> Iterator[str]:
        """Yield the keys that match a pattern. Each value is loaded, since an unreadable entry counts as missing."""
        prefix, glob = self._glob(search, version)
        with self._failures_of(search):
            for name in self._caught_up(search).candidates(self._space, glob):
                if self._readable(name) is not None:
                    yield name.removeprefix(prefix)

    def delete_pattern(
        self,
        pattern: str,
        version: int | None = None,
        *,
        itersize: int | None = None,  # noqa: ARG002
    ) -> Any:
        """Delete the keys that match a pattern, and return the number of removed entries."""
        _, glob = self._glob(pattern, version)
        with self._failures_of(pattern):
            return self._delete_like(glob, (DELETE_LIKE, (self._space, glob)))
        return None

    def _glob(self, pattern: str, version: int | None) -> tuple[str, str]:
        """Return the prefix that the key function adds, and the pattern as a SQLite GLOB."""
        made = self.make_key(pattern, version=version)
        if not made.endswith(pattern):
            raise ValueError(
                f"for the pattern {pattern!r}, the KEY_FUNCTION of this cache gives {made!r}, which does not end in "
                "the pattern"
            )
        made.encode()  # raises UnicodeEncodeError for a lone surrogate, as validate_key() does for a key
        prefix = made.removesuffix(pattern)
        return prefix, re.sub(r"([*?\[])", r"[\1]", prefix) + pattern.replace("[", "[[]")

    # ---- counters and locks

    def incr(self, key: Any, delta: Any = 1, version: int | None = None, *, ignore_key_check: bool = False) -> Any:
        """See BaseCache. With ``ignore_key_check``, a missing key starts at 0 and never expires."""
        if not ignore_key_check:
            return super().incr(key, delta, version)
        with self._failures_of(key):
            with suppress(ValueError):
                return self._increase(key, delta, version)
            while not self._put_if(ADD, key, delta, None, version):  # somebody else has added it
                try:
                    return self._increase(key, delta, version)
                except ValueError:
                    if self._readable(self.make_key(key, version=version)) is not None:
                        raise
            return delta
        return None

    def lock(
        self,
        key: Any,
        version: int | None = None,
        timeout: float | None = 60,
        sleep: float = 0.1,
        blocking_timeout: float | None = None,
        *,
        blocking: bool = True,
        thread_local: bool | None = None,
    ) -> Lock:
        """Return a lock with this name, which expires after ``timeout`` seconds. It does not protect data."""
        return Lock(self, key, version, timeout, sleep, blocking_timeout, blocking, thread_local)

    # ---- the same, awaited

    async def attl(self, key: Any, version: int | None = None) -> int | None:
        """See ttl()."""
        return await awaited(self.ttl, key, version)

    async def aexpire(self, key: Any, timeout: Any, version: int | None = None) -> bool:
        """See expire()."""
        return await awaited(self.expire, key, timeout, version)

    async def apersist(self, key: Any, version: int | None = None) -> bool:
        """See persist()."""
        return await awaited(self.persist, key, version)

    async def akeys(self, search: str, version: int | None = None) -> list[str]:
        """See keys()."""
        return await awaited(self.keys, search, version)

    async def adelete_pattern(self, pattern: str, version: int | None = None) -> int:
        """See delete_pattern()."""
        return await awaited(self.delete_pattern, pattern, version)


def group_caches() -> dict[str, str]:
    """Return the database alias of each GroupCache in ``CACHES``, by the cache's name."""
    found = {}
    for name, given in settings.CACHES.items():
        with suppress(ImportError):  # which Django reports itself
            backend = import_string(given.get("BACKEND", ""))
            if isinstance(backend, type) and issubclass(backend, GroupCache):
                found[name] = alias_of(given.get("LOCATION"))
    return found
