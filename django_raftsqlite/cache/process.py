"""One process's view of the cache: the node's table, plus the process's writes that are not applied yet."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from concurrent import futures
from contextlib import contextmanager
from functools import partial
from math import inf
from typing import NamedTuple

from django.db import connections

from ..common.interruptions import Condition, Event, is_done
from ..common.shortages import outlives_shortages, start_thread
from ..exceptions import Error, Unavailable
from ..gateway import Result, uptime
from ..gateway.batches import Answer, DropLog
from ..gateway.connections import writing_transaction
from .joined import Joined, matches
from .maintenance import Maintenance
from .ordering import Marks
from .outage import Outage
from .owed import Key, OwedFile, adopt_orphans
from .statements import CLEAR_PASSING, ENTRIES, GET, KEYS, MARKS, RELEASE, STORING, Asked, Stored, deletes, looks
from .store import Store

logger = logging.getLogger("django_raftsqlite.cache")

PAUSE_SECONDS = 1.0
"""Seconds between two attempts to delete the keys of dropped writes."""
STARTUP_SECONDS = 5.0
"""Seconds that a new standalone node may take to switch to the newest protocol."""
MOST_OWED = 10_000
"""The most keys of dropped writes that are hidden individually. Beyond that, their whole space is hidden."""
MAX_WAIT_SECONDS = 10.0
"""Seconds that a thread waits for another thread to compute a value, or for the result of an earlier write."""
NOTED_AT_ONCE = 100
"""The number of hits or misses that are reported to the metrics together."""
FOLLOW_INTERVAL_MS = 250
"""Milliseconds between two readings of the node's clock."""
KEYS_AT_ONCE = 1000


class Change(NamedTuple):
    """This process's latest write to a key.

    ``stored`` is None for a deletion, and ``ends`` comes from :meth:`ProcessCache.end`. ``awaited`` means that the
    author is still waiting, so other writes may come first. A change of a whole space concerns the keys of ``globs``.
    A change that ``keeps`` the entry's value, whatever that is by then, shows only its ``ends``.
    """

    stored: Stored | None
    ends: float = inf
    awaited: bool = False
    globs: frozenset[str] = frozenset("*")
    keeps: bool = False


GONE = Change(None)


class Sent(NamedTuple):
    """A queued write."""

    changes: Mapping[Key, Change]
    statements: Sequence[Asked]
    answers: futures.Future[list[Answer]]


class ProcessCache:
    """The state of one cache that all threads of a process share.

    ``_changes`` holds the writes that are not applied yet, so that the process reads its own writes. It also holds
    the keys of dropped writes. Those keys are *owed*: they are hidden until the cluster has deleted them, which a
    thread retries until :meth:`close`. ``_keeping`` holds the later changes that keep a value, and so replace none.

    Any thread may read both. ``_lock`` keeps their updates in the order of the queue, and is never held while waiting
    for the cluster.
    """

    def __init__(self, alias: str, store: Store) -> None:
        self.store = store
        self.now = store.time if store.wall_clock else self._log_time
        self.maintenance = Maintenance(store.look, self.now)
        text = f"writes to the cache in database {alias!r} are dropped, and their keys will be deleted"
        self._dropped = DropLog(logger, text)
        self._elapsed = store.time if store.wall_clock else uptime
        self._outage = Outage(store)
        self.marks = Marks(alias, store, self._outage, partial(self._enqueue, {}))
        self._newest = self._follow_at = 0
        self._ahead = -(2**62)
        self._ready = self._closed = False
        self._lock = threading.RLock()
        self._settling = Condition(self._lock)
        self._changes: dict[Key, Change] = {}
        self._keeping: dict[Key, Change] = {}
        self._owed: dict[Key, Change] = {}
        self._joined: dict[int, Joined] = {}
        self._owed_file = OwedFile(store.folder)
        self._latest: futures.Future[list[Answer]] | None = None
        self._wake = Event()
        self._reads = [0, 0]  # misses and hits
        self._computing: dict[Key, tuple[Event, int]] = {}
        if store.folder is not None:
            adopt_orphans(store.folder, self._adopt)
            store.on_close(self.close)
            try:
                start_thread(threading.Thread(target=self._retry_deletions, name="raftsqlite-cache", daemon=True))
            except RuntimeError:
                self.close()  # which gives the adopted keys back
                raise

    def close(self) -> None:
        """End the thread, and leave pending deletions to another process of this machine."""
        self._closed = True
        self._wake.set()
        with self._lock:
            self._owed_file.close()

    def disown(self) -> None:
        """Close a forked child's copy of the parent's file."""
        self._owed_file.close()

    # ---- reads

    def get(self, space: str, key: str, *, lasting: bool = False) -> Stored | None:
        """Return the stored value, or None. Writes of ``lasting`` entries are awaited, so those are never hidden."""
        stored, left = self.entry(space, key, lasting=lasting)
        return stored if left > 0 else None

    def entry(self, space: str, key: str, *, lasting: bool = False) -> tuple[Stored | None, float]:
        """Return an entry's value and the milliseconds that it has left, which are not above 0 if it is missing."""
        joined = self._joined_transaction() if self._joined else None
        if joined is not None and not joined.has(space, key):
            joined = None
        shows_changes = not lasting and joined is None
        keeping = self._keeping.get((space, key)) if self._keeping and shows_changes else None
        if self._changes and shows_changes and (change := self._changed(space, key)) is not None:
            return change.stored, 0 if change.stored is None else (keeping or change).ends - self._elapsed()
        rows = (joined or self.store).look(GET, (space, key))
        self.marks.seen = object()
        if not rows:
            return None, 0
        stored, expires, self._newest = rows[0]
        left = inf if expires is None else expires - self.now()
        return stored, keeping.ends - self._elapsed() if keeping and left > 0 else left

    def get_many(self, space: str, keys: Iterable[str]) -> dict[str, Stored]:
        found: dict[str, Stored] = {}
        left: list[str] = []
        joined = self._joined_transaction()
        for key in keys:
            if not (self.differs(space, key) or (space, key) in self._keeping or (joined and joined.has(space, key))):
                left.append(key)
            elif (stored := self.get(space, key)) is not None:
                found[key] = stored
        for asked in looks(space, left):
            for key, stored, expires, newest in self.store.look(*asked):
                self._newest = newest
                if expires is None or expires > self.now():
                    found[key] = stored
        self.marks.seen = object()
        return found

    def candidates(self, space: str, glob: str) -> Iterator[str]:
        """Yield each key that matches a SQLite GLOB and may have an entry."""
        joined = self._joined_transaction()
        written = [key for where, key in (joined.keys if joined else ()) if where == space and key]
        pending = {*self.pending(space, [glob]), *(key for key in written if matches(key, [glob]))}
        yield from pending
        after = ""
        while rows := self.store.look(KEYS, (space, after, glob, KEYS_AT_ONCE)):
            yield from (key for (key,) in rows if key not in pending)
            (after,) = rows[-1]
        self.marks.seen = object()

    def pending(self, space: str, globs: Collection[str]) -> list[str]:
        """Return the keys that match one of these patterns, and whose values are on their way."""
        with self._lock:
            keys = [key for key, change in self._changes.items() if change.stored is not None]
        return [key for where, key in keys if where == space and key and matches(key, globs)]

    def end(self, milliseconds: int | None) -> float:
        """Return the expiry time of a :class:`Change` with this timeout."""
        return inf if milliseconds is None else self._elapsed() + milliseconds

    def differs(self, space: str, key: str) -> bool:
        """Return whether the cluster's value for a key may differ from the value that this process reads.

        If so, a write must not depend on the cluster's value.
        """
        return self._changed(space, key) is not None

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
        done, thread = Event(), threading.get_ident()
        other, whose = self._computing.setdefault((space, key), (done, thread))
        if other is done:
            try:
                yield
            finally:
                del self._computing[space, key]
                done.set()
        else:
            # That thread may need what this one's transaction has locked.
            if whose != thread and not any(each.in_atomic_block for each in connections.all(initialized_only=True)):
                other.wait(MAX_WAIT_SECONDS)
            yield

    def _changed(self, space: str, key: str) -> Change | None:
        whole = self._changes.get((space, None))
        return self._changes.get((space, key)) or (whole if whole and matches(key, whole.globs) else None)

    def _joined_transaction(self) -> Joined | None:
        """Return the caller's transaction, if it has cache writes."""
        transaction = writing_transaction(self.store.folder) if self._joined else None
        return None if transaction is None else self._joined.get(transaction.id)

    def _log_time(self) -> int:
        """Return the node's log time, but no less than that of the newest entry that a read has seen."""
        elapsed = uptime()
        if elapsed >= self._follow_at:
            self._ahead = max(self._ahead, self.store.time() - uptime())
            self._follow_at = elapsed + FOLLOW_INTERVAL_MS
        return max(elapsed + self._ahead, self._newest)

    # ---- writes

    def join(self, keys: Collection[Key]) -> Joined | None:
        """Return the caller's transaction if a write to these keys must be part of it: see :mod:`~.joined`.

        A key that has a write in the queue, whose call has returned, stays in the queue: the order must not change.
        """
        transaction = writing_transaction(self.store.folder)
        if transaction is None:
            return None
        joined = self._joined.get(transaction.id)
        if joined is None:
            joined = self._joined[transaction.id] = Joined(transaction, self.now)
            transaction.when_gone(partial(self._joined.pop, transaction.id))
        if any(self._is_queued(*key) and not joined.has(*key) for key in keys):
            joined.keys.difference_update(keys)
            joined.globs.clear()
            return None
        return joined

    def _is_queued(self, space: str, key: str | None) -> bool:
        with self._lock:
            if key is None:
                every = [*self._changes.items(), *self._keeping.items()]
                return any(where == space and not change.awaited for (where, _), change in every)
            changes = self._changed(space, key), self._keeping.get((space, key))
        return any(change and not change.awaited for change in changes)

    def execute_in(self, joined: Joined, statements: Sequence[Asked], keys: Collection[Key]) -> list[Result] | None:
        """As :meth:`execute`, in the caller's transaction."""
        if not self.store.has_protocol():
            return None
        if not all(self.store.look(table.lookup, ()) for table in (ENTRIES, MARKS)):
            joined.execute([*ENTRIES.statements, *MARKS.statements], ())
        return joined.execute([*self.marks.raised(), *statements], keys)

    def keep_deleted(self, keys: Collection[Key], value: Stored | None = None) -> None:
        """Delete entries again if a joined transaction is rolled back; with ``value``, only those that have it.

        Otherwise a lock would have no holder, or a session would come back. An entry that the transaction has added
        needs nothing, and must get nothing: it may be a mutex with a new holder by then.
        """
        if (joined := self.join(keys)) is None:
            return
        again: dict[Key, Asked] = {}
        for space, key in keys:
            if key and any(end is None or end > self.now() for _, end, _ in self.store.look(GET, (space, key))):
                again[space, key] = deletes(space, [key])[0] if value is None else (RELEASE, (space, key, value))
        if again:
            self.after_rollback(joined, again)

    def after_rollback(self, joined: Joined, deletions: Mapping[Key, Asked], glob: str = "*") -> None:
        """Queue deletions if the transaction or its innermost savepoint is rolled back. ``glob`` limits a space's."""

        def repeat() -> None:
            joined.keys.difference_update(deletions)
            if any(key is None for _, key in deletions):
                joined.globs.clear()
            changes = {key: Change(None, globs=frozenset([glob])) for key in deletions}
            if self._enqueue(changes, list(deletions.values())) is None:
                self.owe(changes, "too many writes are waiting")

        joined.transaction.on_rollback(repeat)

    def send(self, changes: Mapping[Key, Change], statements: Sequence[Asked]) -> Sent | None:
        """Queue a write, and wait only if the queue is full. Return None if the write was dropped. Never raises."""
        trouble: object = "its cluster does not respond"
        if not self._outage.lasts():
            try:
                if not self._prepare():
                    return None
            except Error as error:
                trouble = error
            else:
                statements = [*self.marks.raised(), *statements]
                while True:
                    latest = self._latest
                    ahead = None if latest is None or latest.done() else latest
                    if (sent := self._enqueue(changes, statements)) is not None:
                        return sent
                    if (latest is self._latest) if ahead is None else not self._await(ahead):
                        break
        self.owe(changes, trouble)
        return None

    def wait(self, sent: Sent, *, again: bool = True) -> list[Result] | None:
        """Wait until this node has applied a write, and return the results. Never raises; None if it was dropped."""
        changes, statements, answers = sent
        if not self._await(answers):
            # A late value may overwrite a newer one, so its key is deleted after it. Any other write is made up for
            # only if it fails, because its key may be a mutex with a new holder by then.
            if not answers.cancel() and any(sql in STORING for sql, _ in statements):
                self._drop(changes, "its cluster does not respond")
            with self._lock:
                self._owed_file.add(self._current(changes))
            return None
        error = _error_of(answers)
        if error is None:
            self._applied(changes)  # the callback may come later, when another process has changed the key
            return [answer for answer in answers.result() if isinstance(answer, Result)]
        if again and ENTRIES.is_missing(error):
            self._ready = False
            repeated = self.send({key: Change(*change) for key, change in changes.items()}, statements)
            return None if repeated is None else self.wait(repeated, again=False)
        self._drop(changes, None)
        return None

    def execute(
        self, statements: Sequence[Asked], *, after: Sequence[Key] = (), marked: bool = True
    ) -> list[Result] | None:
        """Write, and return the results, or None if the cluster's protocol has no cache. Raises a statement's error.

        The write first waits for this process's earlier writes to the keys in ``after``: if one was dropped, the
        cluster has a stale value, which must not be incremented. With ``marked``, the write raises the marks.
        """
        for key in after:
            if (key in self._changes or key in self._keeping) and self._prepare():
                self._settle(key)
        for last in (False, True):
            if not self._prepare():
                return None
            answers = self.store.batches.execute([*(self.marks.raised() if marked else ()), *statements])
            self._outage.end()
            self.marks.seen = object()
            if isinstance(answers[-1], Result):
                return [answer for answer in answers if isinstance(answer, Result)]
            if last or not ENTRIES.is_missing(answers[-1]):
                raise answers[-1]
            self._ready = False
        return None

    def owe(self, keys: Iterable[Key], why: object) -> None:
        """Hide keys whose write could not be made, and delete them later. ``why`` is for the log."""
        changes = {key: Change(None) for key in keys}
        with self._lock:
            self._changes.update(changes)
        self._drop(changes, why)

    def _await(self, answers: futures.Future[list[Answer]]) -> bool:
        return answers.done() or self._outage.wait(partial(is_done, answers), self.store.timeout)

    def _enqueue(self, changes: Mapping[Key, Change], statements: Sequence[Asked]) -> Sent | None:
        """Queue a write, or return None if there is no room."""
        with self._lock:
            try:
                answers = self._latest = self.store.batches.send(statements, patient=False)
            except Error:
                return None
            changes = dict(changes)
            for key, change in changes.items():
                if change.keeps:
                    self._keeping[key] = change
                    continue
                self._keeping.pop(key, None)
                if "*" not in change.globs and (earlier := self._changes.get(key)):  # a pattern replaces no other
                    changes[key] = change._replace(globs=change.globs | earlier.globs)
                    if key in self._owed:
                        continue
                self._changes[key] = changes[key]
                self._owed.pop(key, None)
            answers.add_done_callback(partial(self._settled, changes))
        return Sent(changes, statements, answers)

    def _current(self, changes: Mapping[Key, Change]) -> list[Key]:
        """Return the keys whose changes no later write has replaced. The caller holds ``_lock``."""
        return [key for key, change in changes.items() if self._pending_like(change).get(key) is change]

    def _pending_like(self, change: Change) -> dict[Key, Change]:
        return self._keeping if change.keeps else self._changes

    def _settle(self, key: Key) -> None:
        """Wait until the cluster has this process's earlier write to a key. Raises Unavailable."""
        for _ in range(2):  # the earlier write may be dropped, and its key must then be deleted
            if key in self._owed and not self._delete_dropped():
                break
            with self._settling:
                earlier = [{key: pending[key]} for pending in (self._changes, self._keeping) if key in pending]
                self._settling.wait_for(lambda each=earlier: not any(map(self._current, each)), MAX_WAIT_SECONDS)  # type: ignore[misc]
            if key not in self._owed:
                return
        raise Unavailable(
            "the write was not sent: the cluster has not accepted an earlier write to this key", "too slow"
        )

    def _prepare(self) -> bool:
        """Return whether the cluster's protocol has the cache, and create the tables before the first write."""
        deadline = uptime() + STARTUP_SECONDS * 1000
        while not self._ready:
            missing = [table for table in (ENTRIES, MARKS) if not self.store.look(table.lookup, ())]
            if self.store.has_protocol():
                for table in missing:
                    self.store.batches.send(table.statements, patient=False)
                self._ready = True
            elif self.store.awaits_protocol() and uptime() < deadline:
                time.sleep(0.005)
            else:
                return False
        return True

    def _settled(self, changes: Mapping[Key, Change], answers: futures.Future[list[Answer]]) -> None:
        """Handle the outcome of a queued write, which this node has applied or never will."""
        error = _error_of(answers)
        if error is None:
            self._applied(changes)
        else:
            if missing := ENTRIES.is_missing(error):  # the cluster was restored, say; wait() repeats the write
                self._ready = False
            self._drop(changes, None if missing and any(change.awaited for change in changes.values()) else error)

    def _applied(self, changes: Mapping[Key, Change]) -> None:
        self._outage.end()
        with self._lock:
            done = self._current(changes)
            for key in done:
                del self._pending_like(changes[key])[key]
            self._owed_file.discard([key for key in done if key not in self._changes])
            self._settling.notify_all()
            if self._owed:
                self._wake.set()

    # ---- writes that were dropped

    def _drop(self, changes: Mapping[Key, Change], why: object) -> None:
        """Hide the keys of a dropped write, because the cluster's values are stale."""
        with self._lock:
            dropped = {*self._current(changes), *(key for key in changes if key[1] is None)}
            for key in dropped:
                self._changes[key] = self._owed[key] = GONE
                self._keeping.pop(key, None)
            if len(self._owed) > MOST_OWED:
                single = [key for key in self._owed if key[1] is not None]
                self._owed = {(space, None): GONE for space, _ in self._owed}
                self._changes.update(self._owed)
                for key in single:
                    self._changes.pop(key, None)
                self._owed_file.add(self._owed)
                self._owed_file.discard(single)
            else:
                self._owed_file.add(dropped)
            if self._closed:
                self._owed_file.close()
            self._settling.notify_all()
        if why is not None:
            self._dropped.add(self.store, why)

    def _adopt(self, keys: list[Key]) -> None:
        with self._lock:
            self.owe([key for key in keys if key not in self._changes], None)

    @outlives_shortages
    def _retry_deletions(self) -> None:
        """Retry pending deletions, including those of ended processes, until the cache is closed."""
        while not self._closed and self.store.folder is not None:
            adopt_orphans(self.store.folder, self._adopt)
            if self._owed and not self._closed:
                self._delete_dropped()
            self._wake.wait(PAUSE_SECONDS)
            self._wake.clear()

    def _delete_dropped(self) -> bool:
        """Delete the keys whose writes were dropped, so that no stale value stays. Return False if that fails too."""
        try:
            if not self._prepare():
                return False
        except Error:
            return False
        marks = self.marks.raised()
        with self._lock:
            owed = {key: Change(None) for key in self._owed}
            spaces: dict[str, list[str]] = {}
            statements: list[Asked] = []
            for space, key in owed:
                if key is None:
                    statements.append((CLEAR_PASSING, (space,)))
                else:
                    spaces.setdefault(space, []).append(key)
            for space, keys in spaces.items():
                statements += deletes(space, keys)
            return not statements or self._enqueue(owed, marks + statements) is not None


def _error_of(answers: futures.Future[list[Answer]]) -> BaseException | None:
    if answers.cancelled():
        return Unavailable("its cluster does not respond", "no leader")
    return answers.exception() or next((answer for answer in answers.result() if isinstance(answer, Exception)), None)
