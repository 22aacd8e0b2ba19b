"""One process's access to a cache: it reads the node's table, and waits for each write."""

from __future__ import annotations

import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from math import inf

from django.db import connections

from ..backend.gateway import Result, uptime
from ..backend.gateway.batches import require_results
from ..core.common.interruptions import Event
from .maintenance import Maintenance
from .ordering import Marks
from .statements import ADD_ORIGIN, ENTRIES, GET, HAS_ORIGIN, KEYS, MARKS, Asked, Stored, looks
from .store import Store

MAX_WAIT_SECONDS = 10.0
"""Seconds that a thread waits for another thread to compute a value."""
NOTED_AT_ONCE = 100
"""The number of hits or misses that are reported to the metrics together."""
FOLLOW_INTERVAL_MS = 250
"""Milliseconds between two readings of the node's clock."""
KEYS_AT_ONCE = 1000


class ProcessCache:
    """The state of one cache that all threads of a process share. The methods raise the driver's exceptions.

    Reads see the node's file as it is, so the caller first lets ``store`` catch up.
    """

    def __init__(self, alias: str, store: Store) -> None:
        self.store = store
        self.now = store.time if store.wall_clock else self._log_time
        self.maintenance = Maintenance(store.look, self.now)
        self.marks = Marks(alias, store)
        self._newest = self._follow_at = 0
        self._ahead = -(2**62)
        self._reads = [0, 0]  # misses and hits
        self._computing: dict[tuple[str, str], tuple[Event, int]] = {}

    # ---- reads

    def get(self, space: str, key: str) -> Stored | None:
        """Return the stored value, or None."""
        stored, left = self.entry(space, key)
        return stored if left > 0 else None

    def entry(self, space: str, key: str) -> tuple[Stored | None, float]:
        """Return an entry's value and the milliseconds that it has left, which are not above 0 if it is missing."""
        rows = self.store.look(GET, (space, key))
        self.marks.seen = object()
        if not rows:
            return None, 0
        stored, expires, self._newest = rows[0]
        return stored, inf if expires is None else expires - self.now()

    def get_many(self, space: str, keys: Sequence[str]) -> dict[str, Stored]:
        found: dict[str, Stored] = {}
        for asked in looks(space, keys):
            for key, stored, expires, newest in self.store.look(*asked):
                self._newest = newest
                if expires is None or expires > self.now():
                    found[key] = stored
        self.marks.seen = object()
        return found

    def candidates(self, space: str, glob: str) -> Iterator[str]:
        """Yield each key that matches a SQLite GLOB, even if its entry has expired."""
        after = ""
        while rows := self.store.look(KEYS, (space, after, glob, KEYS_AT_ONCE)):
            yield from (key for (key,) in rows)
            (after,) = rows[-1]
        self.marks.seen = object()

    def count(self, number: int, *, found: bool) -> None:
        """Count reads, for the metrics."""
        count = self._reads[found] + number
        if count >= NOTED_AT_ONCE:
            self.store.note("cache_hits" if found else "cache_misses", count)
            count = 0
        self._reads[found] = count

    @contextmanager
    def computing(self, space: str, key: str) -> Iterator[None]:
        """Mark a key's value as being computed. If another thread is computing it, wait for that thread first."""
        done = Event()
        thread = threading.get_ident()
        other, whose = self._computing.setdefault((space, key), (done, thread))
        if other is done:
            try:
                yield
            finally:
                del self._computing[space, key]
                done.set()
        else:
            # A caller within a transaction does not wait: the computing thread may need one of its locks.
            if whose != thread and not any(each.in_atomic_block for each in connections.all(initialized_only=True)):
                other.wait(MAX_WAIT_SECONDS)
            yield

    def _log_time(self) -> int:
        """Return the node's log time, but no less than that of the newest entry that a read has seen."""
        elapsed = uptime()
        if elapsed >= self._follow_at:
            self._ahead = max(self._ahead, self.store.time() - uptime())
            self._follow_at = elapsed + FOLLOW_INTERVAL_MS
        return max(elapsed + self._ahead, self._newest)

    # ---- writes

    def write(self, statements: Sequence[Asked], *, marked: bool = True) -> list[Result]:
        """Commit all statements or none, and return the results once this node has applied them.

        After any error but CommitOutcomeUnknown, nothing is written, now or later. With ``marked``, the write raises
        the marks, and their results come first.
        """
        self.store.prepare_write()
        if not (self.store.look(HAS_ORIGIN, ()) and self.store.look(MARKS.lookup, ())):
            self._create_tables()
        statements = [*(self.marks.raised() if marked else ()), *statements]
        answers = self.store.execute(statements)
        if isinstance(answers[-1], Exception) and ENTRIES.is_missing(answers[-1]):  # a restore came between
            self._create_tables()
            answers = self.store.execute(statements)
        self.marks.seen = object()
        return require_results(answers)

    def _create_tables(self) -> None:
        """Return once this node's file has the tables, without which it cannot send a write directly."""
        self.store.await_current()
        require_results(self.store.execute([*ENTRIES.statements, *MARKS.statements]))
        if not self.store.look(HAS_ORIGIN, ()):
            answers = self.store.execute([(ADD_ORIGIN, ())])
            self.store.await_current()
            # If the column exists, an error only means that another process has added it first.
            if not self.store.look(HAS_ORIGIN, ()):
                require_results(answers)
