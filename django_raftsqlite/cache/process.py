"""One process's view of the cache: what it reads, and what it has sent that its node has not applied yet."""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ..common.wording import listed
from ..configuration import TEST
from ..exceptions import Error, Unavailable
from ..gateway import LogTime, Result, gateway, keep_for_ever
from ..gateway.batches import Answer
from ..gateway.connections import has_node
from .memory import MemoryStore
from .statements import CLEAR_PASSING, ENTRIES, GET, Asked, Stored, deletes, looks
from .store import NodeStore, Store
from .upkeep import Upkeep

PAUSE = 1.0
"""Seconds until what was dropped is tried again."""
BEGINNING = 5.0
"""Seconds that a new group of one may take until it uses the newest protocol."""
MOST_OWED = 10_000
"""Keys that are hidden one by one because the group does not know yet that they are gone."""
LONGEST = 10.0
"""Seconds that a thread waits for another one that computes a value, or for the answer to what was sent before."""
NOTED_AT_ONCE = 100
"""Reads that are counted together."""


class Change(NamedTuple):
    """What this process did last to a key: ``stored`` is None where it is gone. ``ends`` is a monotonic time."""

    stored: Stored | None
    ends: float = inf


GONE = Change(None)
Key = tuple[str, str | None]
"""Space and key; None stands for all keys of a space that were not changed since, but for lasting ones."""


class ProcessCache:
    """What all threads of a process know of one cache.

    ``_changes`` has what was sent and is not applied yet, so that the process reads what it wrote, and what it could
    not send: those keys are hidden until the group has deleted them. Any thread may look into it; ``_lock`` is for
    changes, in the order in which they are handed over, and is never held while something is waited for.
    """

    def __init__(self, store: Store, name: object) -> None:
        self.name = name
        self.store = store
        self.upkeep = Upkeep(store.look, self._now)
        self._newest = 0
        self._time: LogTime | None = None
        self._ready = False
        self._lock = threading.RLock()
        self._settling = threading.Condition(self._lock)
        self._changes: dict[Key, Change] = {}
        self._owed: dict[Key, Change] = {}
        self._delete_dropped_at = 0.0
        self._reads = [0, 0]  # misses and hits
        self._computing: dict[Key, tuple[threading.Event, int]] = {}

    # ---- reads

    def get(self, space: str, key: str, *, lasting: bool = False) -> Stored | None:
        """Return what is kept, or None. What is ``lasting`` was waited for, and is never hidden."""
        if self._changes and not lasting:
            change = self._changed(space, key)
            if change is not None:
                return change.stored if time.monotonic() < change.ends else None
        rows = self.store.look(GET, (space, key))
        if not rows:
            return None
        stored, expires, self._newest = rows[0]
        return stored if expires is None or expires > self._now() else None

    def get_many(self, space: str, keys: Iterable[str]) -> dict[str, Stored]:
        """Return what is kept of these keys."""
        found: dict[str, Stored] = {}
        left: list[str] = []
        for key in keys:
            change = self._changed(space, key) if self._changes else None
            if change is None:
                left.append(key)
            elif change.stored is not None and time.monotonic() < change.ends:
                found[key] = change.stored
        for asked in looks(space, left):
            for key, stored, expires, newest in self.store.look(*asked):
                self._newest = newest
                if expires is None or expires > self._now():
                    found[key] = stored
        return found

    def seconds_left(self, space: str, key: str) -> float:
        """How long an entry still lives: 0 if there is none, infinite if it has no end."""
        change = self._changed(space, key) if self._changes else None
        if change is not None:
            return 0.0 if change.stored is None else max(change.ends - time.monotonic(), 0.0)
        rows = self.store.look(GET, (space, key))
        if not rows:
            return 0.0
        _, expires, self._newest = rows[0]
        return inf if expires is None else max(expires - self._now(), 0) / 1000

    def differs(self, space: str, key: str) -> bool:
        """Whether the group may have something else for a key than this process reads, and keep it.

        Then a write must not build on what is there.
        """
        return (space, key) in self._changes or (space, None) in self._changes

    def count(self, number: int, *, found: bool) -> None:
        """Count reads, for the metrics."""
        count = self._reads[found] + number
        if count >= NOTED_AT_ONCE:
            self.store.note("cache_hits" if found else "cache_misses", count)
            count = 0
        self._reads[found] = count

    @contextmanager
    def computing(self, space: str, key: str) -> Iterator[None]:
        """Around the work on a value: while another thread is at it, this waits."""
        done, thread = threading.Event(), threading.get_ident()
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
                other.wait(LONGEST)
            yield

    def _changed(self, space: str, key: str) -> Change | None:
        if self._owed and time.monotonic() >= self._delete_dropped_at:
            self._delete_dropped()
        return self._changes.get((space, key)) or self._changes.get((space, None))

    def _now(self) -> int:
        """The log time, which continues from that of the newest entry that a read has seen."""
        if self._time is None:
            self._newest = max(self._newest, self.store.time())
            self._time = LogTime(lambda: self._newest)
        return self._time.now()

    # ---- writes

    def send(self, changes: Mapping[Key, Change], statements: Sequence[Asked]) -> bool:
        """Hand writes over, and return at once. Never raises; False where they were dropped."""
        with suppress(Error):  # what is sent now will tell
            if not self._prepare():
                return False
        return self._hand_over(changes, statements)

    def _hand_over(self, changes: Mapping[Key, Change], statements: Sequence[Asked]) -> bool:
        with self._lock:
            self._changes.update(changes)
            for key in changes:
                self._owed.pop(key, None)
            try:
                answers = self.store.batches.send(statements, patient=False)
            except Error:
                self._drop(changes)
            else:
                answers.add_done_callback(partial(self._settled, changes))
                return True
        self.store.note("dropped")
        return False

    def execute(self, statements: Sequence[Asked], *, after: Sequence[Key] = ()) -> Result | None:
        """Write, and return the last statement's result; None while the group takes none yet. Raises its error.

        ``after``: not before the group knows what this process has sent about these keys. If that was dropped, the
        group has an old value, which nobody is to add to.
        """
        for key in after:
            if key in self._changes:
                self._settle(key)
        for last in (False, True):
            if not self._prepare():
                return None
            answer = self.store.batches.execute(statements)[-1]
            if isinstance(answer, Result):
                return answer
            if last or not ENTRIES.is_missing(answer):
                raise answer
            self._ready = False
        return None

    def _settle(self, key: Key) -> None:
        """Return when the group knows what was sent about a key. Raises Unavailable."""
        for _ in range(2):  # what was sent may be dropped; then it is to be deleted
            if key in self._owed and not self._delete_dropped():
                break
            change = self._changes.get(key)
            with self._settling:
                self._settling.wait_for(lambda change=change: self._changes.get(key) is not change, LONGEST)  # type: ignore[misc]
            if key not in self._owed:
                return
        raise Unavailable(
            "the write was not sent: the group has not accepted an earlier write to this key", "too slow"
        )

    def _prepare(self) -> bool:
        """Whether the group takes writes. The first one makes the table."""
        deadline = time.monotonic() + BEGINNING
        while not self._ready:
            exists = self.store.look(ENTRIES.lookup, ())
            if self.store.has_protocol():
                if not exists:
                    self.store.batches.send(ENTRIES.statements, patient=False)
                self._ready = True
            elif self.store.awaits_protocol() and time.monotonic() < deadline:
                time.sleep(0.005)
            else:
                return False
        return True

    def _settled(self, changes: Mapping[Key, Change], answers: Future[list[Answer]]) -> None:
        """What was sent is applied on this node, or never will be."""
        error: BaseException | None = answers.exception()
        if error is None:
            error = next((answer for answer in answers.result() if isinstance(answer, Exception)), None)
        with self._lock:
            if error is None:
                for key, change in changes.items():
                    if self._changes.get(key) is change:
                        del self._changes[key]
                self._settling.notify_all()
                return
            if ENTRIES.is_missing(error):  # the group was restored, say
                self._ready = False
            self._drop(changes)
            self._settling.notify_all()
        self.store.note("dropped")

    def _drop(self, changes: Mapping[Key, Change]) -> None:
        """Hide these keys: what the group has of them is older than what was to be written."""
        for key, change in changes.items():
            if self._changes.get(key) is change:
                self._changes[key] = self._owed[key] = GONE
        if len(self._owed) > MOST_OWED:
            for key in self._owed:
                self._changes.pop(key, None)
            self._owed = {(space, None): GONE for space, _ in self._owed}
            self._changes.update(self._owed)

    def _delete_dropped(self) -> bool:
        """Delete the keys whose writes were dropped, so that no stale value stays. Return False if that fails too."""
        self._delete_dropped_at = time.monotonic() + PAUSE
        with suppress(Error):
            if not self._prepare():
                return False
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
            return not statements or self._hand_over(owed, statements)


_mutex = threading.Lock()
_caches: dict[str, ProcessCache] = {}


def process_cache(alias: str) -> ProcessCache:
    """Return this process's view of the cache in a database. Raises ImproperlyConfigured."""
    return _current(alias) or _open(alias)


def _current(alias: str) -> ProcessCache | None:
    local = _caches.get(alias)
    # A test runner puts another database in the place of this one.
    return local if local is not None and local.name is _name_of(alias) and not local.store.closed else None


def _open(alias: str) -> ProcessCache:
    with _mutex:
        if (local := _current(alias)) is not None:  # another thread was first, and may have sent something
            return local
        wrapper = wrapper_of(alias)
        store: Store
        if _in_tests() and not wrapper.settings_dict.get(TEST):
            store = MemoryStore()
        else:
            store = NodeStore(alias, gateway(alias))
        local = _caches[alias] = ProcessCache(store, _name_of(alias))
        return local


def wrapper_of(alias: str) -> Any:
    """This thread's wrapper of the database in which a cache is, not connected. Raises ImproperlyConfigured."""
    found: Any = connections[alias] if alias in connections.settings else None
    if found is None or not has_node(found):
        raise ImproperlyConfigured(
            f"CACHES: this GroupCache needs the django_raftsqlite database {alias!r}. Add "
            f'DATABASES["{alias}"] = {{"ENGINE": "django_raftsqlite", "NAME": BASE_DIR / "cache.sqlite3"}}, or set '
            f'"LOCATION" to another alias; DATABASES has {listed(connections.settings)}.'
        )
    return found


def _name_of(alias: str) -> object:
    settings_dict = connections.settings[alias]
    return None if _in_tests() and not settings_dict.get(TEST) else settings_dict["NAME"]


def _in_tests() -> bool:
    """Whether Django's test environment is set up, in which nothing may reach the site's own cache."""
    module = sys.modules.get("django.test.utils")
    return module is not None and hasattr(getattr(module, "_TestState", None), "saved_data")


def _forget_in_child() -> None:
    """A forked child has a node of its own; what its parent has sent, the parent knows."""
    global _mutex, _caches  # noqa: PLW0603 - it may be held by a thread that does not exist here
    _mutex = threading.Lock()
    keep_for_ever(_caches)
    _caches = {}


os.register_at_fork(after_in_child=_forget_in_child)
