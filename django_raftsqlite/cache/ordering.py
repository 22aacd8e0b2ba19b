"""Causal order: a process that sees a cache write also sees its author's earlier commits to the site's database.

The cache and the site's database are separate clusters, so a machine may apply their writes in another order:

1. Machine A updates a row, and then deletes the row's key from the cache.
2. Machine B has applied the deletion, but not yet the update.
3. A request on B misses the key, reads the old row, and stores that in the cache.

A current read would wait for the update in step 3, but a weaker read does not. So each cache write raises a *mark*:
the position that the author's database has reached. A process that has read the cache waits until its node has
reached the mark, before it next reads that database. If the wait fails, the process refuses to fill the keys that it
has missed.

If the database's history does not include the mark, the database was replaced. The cache is then emptied.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from contextvars import ContextVar

from ..backend.consistency import used_databases
from ..backend.gateway import NEWEST, Gateway, Position, uptime
from ..core.exceptions import Error
from .statements import CLEAR_ALL_PASSING, MARK, RAISE_MARK, REPLACE_MARK, Asked
from .store import Store

logger = logging.getLogger("django_raftsqlite.cache")

CATCH_UP_SECONDS = 1.0
"""Seconds that a read of the site's database waits for the mark."""
PAUSE_MS = 5000
"""Milliseconds until a read waits again after one has given up."""

_missed: ContextVar[frozenset[Marks]] = ContextVar("django_raftsqlite.cache.missed", default=frozenset())
"""The caches in which this thread or task has had a miss that may be stale, since it last read the site."""


class Marks:
    """This process's access to the marks in one cache database.

    Any thread may use the object; a race only repeats a check. Each access to the cache assigns a new object to
    ``seen``, by which :meth:`before_read` knows that it must check the mark again. A hit costs nothing else.
    ``stale_reads`` counts the reads of the site's database that went ahead without having reached a mark.
    """

    def __init__(self, alias: str, store: Store) -> None:
        self.seen: object = None
        self.stale_reads = 0
        self._alias = alias
        self._store = store
        self._sites: dict[str, Gateway] = {}
        self._checked: dict[str, object] = {}
        self._reached: dict[str, Position] = {}
        self._obsolete: dict[str, tuple[Position, int]] = {}
        self._behind: dict[str, int] = {}  # by alias: the uptime() in milliseconds until which no read waits

    # ---- writers

    def raised(self) -> list[Asked]:
        """Return the statements that raise the marks to the newest state that this process may have used."""
        statements: list[Asked] = []
        for alias in list(used_databases):
            with suppress(Error):  # nothing was read or written there lately
                site = self._site(alias)
                if site is None:
                    continue
                position = site.position()
                mark = self._mark(alias)
                if mark is not None and mark.lineage != position.lineage:
                    self._catch_up(alias)
                if mark is None or not mark.includes(position):
                    statements.append((RAISE_MARK, (alias, *position)))
        return statements

    # ---- readers

    def missed(self) -> int:
        """Record a miss, and return ``stale_reads``."""
        if self._store.may_lag():
            _missed.set(_missed.get() | {self})
        return self.stale_reads

    def before_read(self, alias: str, level: str) -> None:
        """Reach the mark of a database that is about to be read, or count the read as stale. Never raises."""
        may_lag = level not in NEWEST
        seen = self.seen
        unconfirmed = may_lag and self in _missed.get()
        if (self._checked.get(alias) is seen and not unconfirmed) or self._site(alias) is None:
            return
        if unconfirmed:
            # This node of the cache may lack the key only because it lags, and so also lack the key's latest deletion
            # and its mark. So the cache catches up first.
            _missed.set(_missed.get() - {self})
            try:
                self._store.await_current(CATCH_UP_SECONDS)
            except Error:
                self.stale_reads += 1
            seen = self.seen = object()
        if self._catch_up(alias):
            self._checked[alias] = seen
        elif may_lag:
            self.stale_reads += 1

    def _catch_up(self, alias: str) -> bool:
        """Wait for this machine's node of the database ``alias`` to reach the mark. Return False if it stays behind.

        If the database was replaced and never reaches the mark, the cache is emptied instead.
        """
        site = self._site(alias)
        mark = self._mark(alias)
        if site is not None and mark is not None and mark != self._reached.get(alias):
            try:
                if site.position().includes(mark):
                    self._reached[alias] = mark
                elif not self._is_obsolete(alias, mark):
                    if uptime() < self._behind.get(alias, 0):
                        return False
                    if not site.reach(mark, timeout=CATCH_UP_SECONDS):
                        self._empty(alias, mark, site.position())
            except Error:
                self._behind[alias] = uptime() + PAUSE_MS
                return False
        self._behind.pop(alias, None)
        return True

    def _is_obsolete(self, alias: str, mark: Position) -> bool:
        obsolete, until = self._obsolete.get(alias, (None, 0))
        return mark == obsolete and uptime() < until

    def _empty(self, alias: str, mark: Position, position: Position) -> None:
        """Empty the cache, because its values come from a state that the database no longer has."""
        logger.warning("the cache is emptied, except for sessions and locks: database %r was replaced", alias)
        self._obsolete[alias] = mark, uptime() + PAUSE_MS
        self._store.send([(CLEAR_ALL_PASSING, ()), (REPLACE_MARK, (*position, alias, *mark))])

    def _mark(self, alias: str) -> Position | None:
        try:
            rows = self._store.look(MARK, (alias,))
        except Error:  # then nobody can read the entries either
            return None
        return Position(*rows[0]) if rows else None

    def _site(self, alias: str) -> Gateway | None:
        """Return the gateway to a database whose order with the cache must be kept, or None."""
        config = used_databases.get(alias)
        if config is None or alias == self._alias or self._store.folder in {None, config.folder}:
            return None
        if config.closed and not self._store.alone:  # each machine has another database under this alias
            return None
        site = self._sites.get(alias)
        if site is None or site.closed or site.config.name != config.name:
            site = Gateway.find(config)
            if site is not None:
                self._sites[alias] = site
        return site
