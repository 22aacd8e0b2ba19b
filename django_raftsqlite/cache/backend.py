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

from .. import exceptions
from .lock import Lock
from .options import alias_of
from .registry import process_cache
from .standard import StandardCache, awaited
from .statements import DELETE_LIKE
from .values import MISSING


class GroupCache(StandardCache):
    """A replicated cache: reads are local, and a write returns when this machine has applied it.

    Caches with the same ``LOCATION`` and ``KEY_PREFIX`` share their entries. docs/cache.md describes the settings.

    In a pattern, ``*`` is any text and ``?`` is one character. ``itersize`` tunes Redis, and has no effect here.

    ``OPTIONS["wait"]`` changes which writes wait. With any of these values, ``clear`` and ``delete_pattern`` wait,
    and may raise an error:

    - With ``True``, a write raises an error instead of being dropped. Users see their own writes on every machine.
    - With ``"sessions"``, only sessions wait. ``set``, ``touch`` and ``delete`` of other keys return at once. Other
      processes see them a moment later, which is too late for a throttle.
    - With ``False``, sessions do not wait either.

    Between machines:

    - A write does not wait for a machine that is more than 10 ms away, or that lags by more than 0.1 s.
    - Whoever sees a cache write also sees the rows that its author had committed before. For that, a miss asks the
      cache's leader, and the next query waits for the database to catch up.
    - If catching up takes more than a second, the query returns the older rows. This machine's ``set`` then deletes
      its key instead of storing a value. So does a ``set`` in a transaction whose snapshot is older than the latest
      cache write. ``add``, and ``set`` with ``nx`` or ``xx``, store their value all the same.
    - A process waits once for a missing leader, and then drops writes at once. That wait is 0.2 s, or an election
      timeout if machines went silent.
    - After a dropped ``delete_pattern`` or ``clear``, or more than 10,000 dropped keys, the cache is emptied.
      Sessions and locks stay.
    - On a machine that has never caught up, ``get`` always misses, and reading a session raises an error.
    - Restoring the cache's own database leaves it empty.

    In a transaction that has written:

    - ``set`` and ``touch`` answer at once, and ``delete_pattern`` returns 0. They are awaited after COMMIT. Locks,
      sessions, ``add``, ``incr``, ``get_or_set`` and the ``delete`` of an existing key wait.
    - Deletions are repeated after COMMIT. Those by name spare keys that the transaction has set or added.
    - If ``LOCATION`` is the site's own database, cache writes are part of the transaction, and can raise its errors.
      A rollback undoes them and their locks, but an entry from before the transaction stays deleted.
    - Such a write stays behind a queued or dropped write of its key. If it needs an answer, it waits for
      ``lease_timeout``. It fails in a migration, in a test, and after ``select_for_update()`` or ``BEGIN IMMEDIATE``.

    Timeouts use the cluster's clock, and in tests ``time.time()``. If several threads of a process miss in
    ``get_or_set``, only one calls the function. A value whose class no longer exists is a miss, but
    ``delete_pattern`` counts it. Saving a deleted session raises UpdateError.

    These differ from django-redis:

    - ``[`` and a backslash are ordinary characters in a pattern.
    - ``set`` and ``delete_many([])`` return None. ``set_many`` returns the keys that were not stored.
    - ``touch(key, None)`` returns whether the key exists, and ``ttl`` rounds up.
    - ``incr`` beyond 64 bits raises OverflowError. ``incr_version`` gives the default timeout.
    - ``lock()`` expires after 60 s, unless you pass ``timeout=None``. A lock raises OperationalError in place of
      LockError. A ``with`` block whose lock has expired only logs a warning.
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
        with self._errors():
            _, left = process_cache(self._alias).entry(self._space, name)
        if left <= 0 or self._look(name)[1]:
            return 0
        return None if left == inf else int(left)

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

    def persist(self, key: Any, version: int | None = None) -> bool:
        """Remove an entry's timeout, and return whether it had one."""
        return self._touch(key, None, version, persist=True)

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
        local = process_cache(self._alias)
        with self._errors():
            for name in local.candidates(self._space, glob):
                stored = local.get(self._space, name)
                if stored is not None and self._values.load(name, stored) is not MISSING:
                    yield name.removeprefix(prefix)

    def delete_pattern(
        self,
        pattern: str,
        version: int | None = None,
        *,
        itersize: int | None = None,  # noqa: ARG002
    ) -> int:
        """Delete the keys that match a pattern, and return the number of removed entries."""
        _, glob = self._glob(pattern, version)
        now = -1
        with suppress(exceptions.Error):
            now = process_cache(self._alias).now()
        return self._delete_like(glob, (DELETE_LIKE, (self._space, glob, now)))

    def _glob(self, pattern: str, version: int | None) -> tuple[str, str]:
        """Return the prefix that the key function adds, and the pattern as a SQLite GLOB."""
        made = self.make_key(pattern, version=version)
        if not made.endswith(pattern):
            raise ValueError(
                f"for the pattern {pattern!r}, the KEY_FUNCTION of this cache gives {made!r}, which does not end in "
                "the pattern"
            )
        made.encode()  # see validate_key()
        prefix = made.removesuffix(pattern)
        return prefix, re.sub(r"([*?\[])", r"[\1]", prefix) + pattern.replace("[", "[[]")

    # ---- counters and locks

    def incr(self, key: Any, delta: Any = 1, version: int | None = None, *, ignore_key_check: bool = False) -> Any:
        """See BaseCache. With ``ignore_key_check``, a missing key starts at 0 and never expires."""
        while True:
            try:
                return super().incr(key, delta, version)
            except ValueError:
                if not ignore_key_check:
                    raise
                if self.add(key, delta, None, version):
                    return delta
                ignore_key_check = self.has_key(key, version)  # somebody else has added it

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


def watch_hosted_cache(using: str, **_: object) -> None:
    """Make the hosting process retry the deletions of ended processes, even if it never uses the cache itself."""
    if using in group_caches().values():
        process_cache(using)
