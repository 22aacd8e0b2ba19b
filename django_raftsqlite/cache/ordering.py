"""Causal order: a process that sees a cache write also sees its author's earlier commits to the site's database.

The two are separate clusters, so a machine may apply "delete the key" before "update the row", and fill the cache
with the old row. To prevent that, each write raises a *mark*: the position of the author's database. A process that
has read the cache reaches the mark before it next reads that database. If it cannot, it stores nothing.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, NamedTuple

from ..consistency import used_databases
from ..exceptions import Error
from ..gateway import Gateway, Position, uptime
from ..gateway.connections import is_writing, snapshot
from .outage import Outage
from .statements import CLEAR_ALL_PASSING, MARK, RAISE_MARK, REPLACE_MARK, Asked
from .store import Store

logger = logging.getLogger("django_raftsqlite.cache")

CATCH_UP_SECONDS = 1.0
"""Seconds that a read of the site's database waits for the mark."""
PAUSE_MS = 5000
"""Milliseconds until a read waits again after one has given up."""

_missed: ContextVar[frozenset[Marks]] = ContextVar("django_raftsqlite.cache.missed", default=frozenset())
"""The caches in which this thread or task has had a miss since it last read the site."""


class Miss(NamedTuple):
    """The state at a cache miss: the count of stale reads, and tests of whether an old snapshot was read since."""

    stale_reads: int
    old_snapshots: Sequence[Callable[[], bool]]


class Marks:
    """This process's access to the marks in one cache database.

    Any thread may use the object; a race only repeats a check. Each read of the cache assigns a new object to
    ``seen``, which is the only cost of a hit. ``send`` queues statements for the cache's cluster.
    """

    def __init__(self, alias: str, store: Store, outage: Outage, send: Callable[[list[Asked]], object]) -> None:
        self.seen: object = None
        self._alias = alias
        self._store = store
        self._outage = outage
        self._send = send
        self._stale_reads = 0
        self._sites: dict[str, Gateway] = {}
        self._checked: dict[str, object] = {}
        self._reached: dict[str, Position] = {}
        self._obsolete: dict[str, tuple[Position, int]] = {}
        self._behind: dict[str, int] = {}  # until when no read waits

    # ---- writers

    def raised(self) -> list[Asked]:
        """Return the statements that raise the marks to the newest state that this process may have used."""
        statements: list[Asked] = []
        for alias in list(used_databases):
            with suppress(Error):  # nothing was read or written there lately
                site = self._site(alias)
                if site is None:
                    continue
                position, mark = site.position(), self._mark(alias)
                if mark is not None and mark.lineage != position.lineage:
                    self._catch_up(alias, wait=True)
                if mark is None or not mark.includes(position):
                    statements.append((RAISE_MARK, (alias, *position)))
        return statements

    def may_store(self, miss: Miss | None) -> bool:
        """Return False if a value may come from a state of the site's database that is older than the mark."""
        if miss is not None and (miss.stale_reads != self._stale_reads or any(read() for read in miss.old_snapshots)):
            return False
        return all(self._catch_up(alias, wait=False) for alias in list(self._behind))

    # ---- readers

    def missed(self, transactions: Sequence[Any]) -> Miss:
        """Record a miss. ``transactions`` are the caller's connections with an open transaction."""
        snapshots = {each.alias: found for each in transactions if (found := snapshot(each)) is not None}
        if not snapshots:
            # In a transaction that writes, reads see the newest state anyway, and must not wait.
            if not self._store.alone and not any(map(is_writing, transactions)):
                _missed.set(_missed.get() | {self})
            return Miss(self._stale_reads, ())
        confirmed = self._confirm()
        old = [read for alias, (base, read) in snapshots.items() if not confirmed or self._is_old(alias, base)]
        return Miss(self._stale_reads, old)

    def before_read(self, alias: str, wait: bool) -> None:
        """Reach the mark of a database that is about to be read, or count the read as stale. Never raises."""
        seen, missed = self.seen, _missed.get()
        if (self._checked.get(alias) is seen and self not in missed) or self._site(alias) is None:
            return
        if self in missed:
            # The key may be missing here for an older reason, while its latest deletion is still on its way.
            _missed.set(missed - {self})
            wait = True  # even under reads("local"), or no such page would ever be cached
            if not self._confirm():
                self._stale_reads += 1
            seen = self.seen = object()
        if self._catch_up(alias, wait=wait):
            self._checked[alias] = seen
        else:
            self._stale_reads += 1

    def _confirm(self) -> bool:
        """Wait until this machine has all marks that were raised anywhere; return False if that fails."""

        def confirmed(seconds: float) -> bool:
            with suppress(Error):
                if seconds:
                    self._store.read_barrier(seconds)
                    return True
            return False

        return self._store.alone or self._outage.wait(confirmed, CATCH_UP_SECONDS)

    def _is_old(self, alias: str, base: tuple[bytes, int]) -> bool:
        mark = None if self._site(alias) is None else self._mark(alias)
        if mark is None or Position(*base).includes(mark):
            return False
        self._catch_up(alias, wait=mark.lineage != base[0])  # an obsolete mark must not stay
        return True

    def _catch_up(self, alias: str, *, wait: bool) -> bool:
        """Return whether this machine's node of a database includes the mark."""
        site, mark = self._site(alias), self._mark(alias)
        if site is not None and mark is not None and mark != self._reached.get(alias):
            try:
                if site.position().includes(mark):
                    self._reached[alias] = mark
                elif not self._is_obsolete(alias, mark):
                    if not wait or uptime() < self._behind.get(alias, 0):
                        return False
                    if not site.reach(mark, timeout=CATCH_UP_SECONDS):
                        self._empty(alias, mark, site.position())
            except Error as error:
                if alias not in self._behind:
                    logger.warning(
                        "the cache stores nothing until database %r has caught up on this node: %s", alias, error
                    )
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
        self._send([(CLEAR_ALL_PASSING, ()), (REPLACE_MARK, (*position, alias, *mark))])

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
