"""Notifications between the processes of a cluster: :func:`notify` and :func:`listen`.

Notices are rows of an ordinary table, so they are committed, replicated and restored like other rows.
"""

from __future__ import annotations

import asyncio
import json
import logging
import os
import random
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from math import inf
from typing import Any, NamedTuple

from asgiref.sync import sync_to_async
from django.core.serializers.json import DjangoJSONEncoder
from django.db import DEFAULT_DB_ALIAS, connections

from .backend.gateway import Gateway, OwnTable, SQLiteConnection, gateway
from .backend.gateway.connections import send_after_commit
from .backend.own_sql import own_cursor
from .core.common.clock import monotonic
from .core.common.interruptions import Event
from .core.common.shortages import outlives_shortages, start_thread

__all__ = [
    "LARGEST",
    "LONGEST_CHANNEL",
    "MOST_KEPT",
    "PAGE",
    "PATIENCE",
    "PAUSE",
    "Listener",
    "Notice",
    "Notifier",
    "anotify",
    "listen",
    "notify",
]

logger = logging.getLogger("django_raftsqlite.notices")

MOST_KEPT = 10_000
"""Notices that are kept at least, for listeners that were away."""
LONGEST_CHANNEL = 200
LARGEST = 64 * 1024
"""Bytes of a payload as JSON."""

PAGE = 100
PATIENCE = 5.0
PAUSE = 0.005
"""The least seconds between two reads of the table."""

_TABLE = OwnTable(
    "raftsqlite_notices",
    "CREATE TABLE IF NOT EXISTS raftsqlite_notices"
    " (id INTEGER PRIMARY KEY AUTOINCREMENT, channel TEXT NOT NULL, payload TEXT NOT NULL) STRICT",
)


def notify(channel: str, payload: Any = None, *, using: str = DEFAULT_DB_ALIAS) -> None:
    """Send a notice to all listeners of a channel; within ``atomic()`` with its COMMIT, or not at all.

    ``payload`` is anything that Django's JSON encoder takes. Raises ValueError for one above 64 KiB, and what any
    other write raises.

    A notice is a row in the table ``raftsqlite_notices``.
    """
    text = json.dumps(payload, cls=DjangoJSONEncoder, ensure_ascii=False)
    if not 0 < len(channel) <= LONGEST_CHANNEL:
        raise ValueError(f"notify(): a channel name must have 1 to {LONGEST_CHANNEL} characters, not {len(channel)}")
    if (size := len(text.encode(errors="surrogatepass"))) > LARGEST:
        raise ValueError(
            f"notify({channel!r}): the payload has {size} bytes as JSON, but the limit is {LARGEST}: store it in a "
            "table, and send its key"
        )
    newest = _newest(using).number
    with own_cursor(connections[using]) as cursor:
        if newest == 0 and not _TABLE.exists(cursor):
            _TABLE.create(cursor)
        # The notice comes last: an error after it would make the caller send it twice.
        if newest > MOST_KEPT and random.random() < 0.01:
            # A long job must not lock rows that other senders delete too. But after a commit by hand, the deletion
            # would begin another transaction.
            if connections[using].in_atomic_block and connections[using].commit_on_exit:
                send_after_commit(connections[using], partial(_delete_old, using, newest))
            else:
                _delete_old(using, newest)
        cursor.execute("INSERT INTO raftsqlite_notices (channel, payload) VALUES (%s, %s)", [channel, text])


def _delete_old(using: str, newest: int) -> None:
    with own_cursor(connections[using]) as cursor:
        cursor.execute("DELETE FROM raftsqlite_notices WHERE id <= %s", [newest - MOST_KEPT])


async def anotify(channel: str, payload: Any = None, *, using: str = DEFAULT_DB_ALIAS) -> None:
    """:func:`notify` for asynchronous code."""
    await sync_to_async(notify)(channel, payload, using=using)


class Notice(NamedTuple):
    """A received notice. To resume after it, pass its ``place`` to ``listen(..., after=place)``.

    If ``missed`` is true, the notice has no payload, and earlier notices may be lost.
    """

    channel: str
    payload: Any
    place: str
    missed: bool = False


def listen(*channels: str, after: str | None = None, using: str = DEFAULT_DB_ALIAS) -> Listener:
    """Return a listener for the notices on these channels, from now on or ``after`` an earlier notice's place.

    A process that listens has one extra thread. In asynchronous code, wait with ``await
    asyncio.wait_for(anext(listener), 10)``. No notice is lost if that wait times out or is cancelled.
    """
    if not channels:
        raise ValueError('listen(): name a channel, as in listen("orders")')
    return Listener(tuple(each if isinstance(each, str) else str(each) for each in channels), after, using)


class Listener:
    """An iterator, sync and async, over notices; for one thread or task at a time."""

    def __init__(self, channels: tuple[str, ...], after: str | None, using: str) -> None:
        self._channels = channels
        self._using = using
        self._read: deque[Notice] = deque()
        self._place = _newest(using) if after is None else _Place.parse(after)

    def wait(self, timeout: float | None = None) -> Notice | None:
        """Return the next notice; None when ``timeout`` seconds have passed."""
        deadline = inf if timeout is None else monotonic() + timeout
        while not self._read:
            with _notifier(self._using)._subscribe(self._channels) as subscription:
                self._read, self._place = self._read_page()
                if not self._read:
                    with self._skipping(subscription):
                        if not subscription.wait(deadline):
                            return None
        return self._read.popleft()

    def __iter__(self) -> Iterator[Notice]:
        while True:
            if (notice := self.wait(PATIENCE)) is not None:
                yield notice

    def __aiter__(self) -> Listener:
        return self

    async def aclose(self) -> None:
        """Do nothing, since a listener holds nothing open. This lets it stand in ``contextlib.aclosing()``."""

    async def __anext__(self) -> Notice:
        """Return the next notice. A call that is cancelled, as by a timeout, loses none."""
        while not self._read:
            with _notifier(self._using)._subscribe(self._channels) as subscription:
                self._read, self._place = await asyncio.to_thread(self._read_page)
                if not self._read:
                    with self._skipping(subscription):
                        await subscription.wait_async()
        return self._read.popleft()

    @contextmanager
    def _skipping(self, subscription: _Subscription) -> Iterator[None]:
        """Move past the notices that other channels get during a wait. Their deletion must not look like a loss."""
        try:
            yield
        finally:
            if (passed := subscription.passed) is not None and passed.lineage == self._place.lineage:
                self._place = max(self._place, passed)

    def _read_page(self) -> tuple[deque[Notice], _Place]:
        """Return the next notices, and the place after them. It changes nothing, so a cancelled task loses none."""
        last = self._place
        with _reader(self._using) as connection:
            newest = _read_newest(connection)
            restored = newest.lineage != last.lineage
            if not restored and newest.number <= last.number:  # the place may be from a node that is ahead
                return deque(), last
            if restored or _has_gap(connection, last):
                return deque([Notice(self._channels[0], None, str(newest), missed=True)]), newest
            marks = ", ".join("?" * len(self._channels))
            rows: Any = connection.execute(
                "SELECT id, channel, payload FROM raftsqlite_notices"
                f" WHERE id > ? AND channel IN ({marks}) ORDER BY id LIMIT {PAGE}",
                (last.number, *self._channels),
            ).fetchall()
        page = deque(
            Notice(channel, json.loads(payload), str(_Place(last.lineage, number)))
            for number, channel, payload in rows
        )
        return page, _Place(last.lineage, rows[-1][0]) if len(rows) == PAGE else newest


class _Place(NamedTuple):
    """A notice's number, and the database lineage in which that number is valid."""

    lineage: bytes
    number: int

    def __str__(self) -> str:
        return f"{self.lineage.hex()}.{self.number}"

    @classmethod
    def parse(cls, text: str) -> _Place:
        lineage, _, number = text.partition(".")
        try:
            return cls(bytes.fromhex(lineage), int(number))
        except ValueError:
            raise ValueError(f"listen(after={text!r}): expected the .place of an earlier notice") from None


@contextmanager
def _reader(using: str) -> Iterator[SQLiteConnection]:
    """Lend one snapshot of this node's file, outside of the caller's transaction."""
    with connections[using].wrap_database_errors, gateway(using).reading() as connection:
        yield connection


def _newest(using: str) -> _Place:
    with _reader(using) as connection:
        return _read_newest(connection)


def _read_newest(connection: SQLiteConnection) -> _Place:
    """Return the place of the newest notice on this node, whose number is 0 before the first one."""
    lineage = Gateway.lineage(connection)  # which also makes SQLite read the snapshot's schema
    exists = connection.table_exists("main", _TABLE.name)
    return _Place(lineage, connection.execute(f"SELECT ifnull(max(id), 0) FROM {_TABLE.name}").get if exists else 0)


def _read_channels(connection: SQLiteConnection, last: _Place | None, newest: _Place) -> set[str] | None:
    """Return the channels of the notices after ``last``, or None if some of those notices may be gone."""
    if last is None or last.lineage != newest.lineage or last.number > newest.number or _has_gap(connection, last):
        return None
    rows: Any = connection.execute("SELECT DISTINCT channel FROM raftsqlite_notices WHERE id > ?", (last.number,))
    return {channel for (channel,) in rows}


def _has_gap(connection: SQLiteConnection, last: _Place) -> bool:
    return bool(connection.execute("SELECT min(id) FROM raftsqlite_notices").get > last.number + 1)


class _Subscription:
    """One wait for a notice on some channels, or on any if there are none. The notifier's thread ends it.

    From the subscription's beginning up to the place ``passed``, all notices were for other channels.
    """

    def __init__(self, channels: tuple[str, ...], need_thread: Callable[[], None]) -> None:
        self._channels = channels
        self._need_thread = need_thread
        self._woken = Event()
        self._wake_task: Callable[[], object] = lambda: None
        self.passed: _Place | None = None

    def offer(self, channels: set[str] | None, newest: _Place) -> None:
        """Wake the waiter if the new notices up to ``newest``, which are on ``channels``, may concern it."""
        if self._woken.is_set():
            return
        if channels is not None and self._channels and channels.isdisjoint(self._channels):
            self.passed = newest
            return
        self._woken.set()
        with suppress(RuntimeError):  # the loop is closed, and its task with it
            self._wake_task()

    def wait(self, deadline: float) -> bool:
        """Wait to be woken. Return False when the time is up."""
        while not self._woken.is_set():
            self._need_thread()
            if (left := deadline - monotonic()) <= 0:
                return False
            self._woken.wait(min(left, PATIENCE))
        return True

    async def wait_async(self) -> None:
        event = asyncio.Event()
        self._wake_task = partial(asyncio.get_running_loop().call_soon_threadsafe, event.set)
        while not self._woken.is_set():
            self._need_thread()
            with suppress(TimeoutError):
                async with asyncio.timeout(PATIENCE):
                    await event.wait()


class Notifier:
    """Wakes those of this process's listeners whose channels may have a new notice.

    Its thread waits for log entries, checks for a newer notice at most every :data:`PAUSE` seconds, and ends after a
    while without listeners. ``wakeups`` counts the checks that found one, and ``_mutex`` guards the shared state.
    """

    def __init__(self, using: str) -> None:
        self._using = using
        self._mutex = threading.RLock()  # the garbage collector may end a task's subscription in any thread
        self._subscriptions: set[_Subscription] = set()
        self._waited = 0.0
        self._running = False
        self.wakeups = 0

    def wait(self, wakeups: int, deadline: float) -> bool:
        """Wait until the count of wake-ups is no longer ``wakeups``. Return False when the time is up."""
        with self._subscribe(()) as subscription:
            return self.wakeups != wakeups or subscription.wait(deadline)

    async def wait_async(self, wakeups: int) -> None:
        """Wait as :meth:`wait` does, but in a task and without a deadline."""
        with self._subscribe(()) as subscription:
            if self.wakeups == wakeups:
                await subscription.wait_async()

    @contextmanager
    def _subscribe(self, channels: tuple[str, ...]) -> Iterator[_Subscription]:
        subscription = _Subscription(channels, self._need_thread)
        try:
            with self._mutex:
                self._subscriptions.add(subscription)
            yield subscription
        finally:
            with self._mutex:
                self._subscriptions.discard(subscription)

    def _need_thread(self) -> None:
        with self._mutex:
            self._waited = monotonic()
            if not self._running:
                start_thread(threading.Thread(target=self._watch, name="raftsqlite-notices", daemon=True))
                self._running = True

    @outlives_shortages
    def _watch(self) -> None:
        seen: _Place | None = None
        index = 0
        while True:
            try:
                with _reader(self._using) as connection:
                    if (newest := _read_newest(connection)) != seen:
                        self._wake(_read_channels(connection, seen, newest), newest)
                        seen = newest
                time.sleep(PAUSE)
                index = gateway(self._using).wait_for_entry(index, timeout=PATIENCE)
            except Exception as error:  # without this thread, listeners would never wake up
                logger.warning("cannot read notices from the database %r, retrying: %s", self._using, error)
                time.sleep(1.0)
            with self._mutex:
                if monotonic() - self._waited > 3 * PATIENCE:
                    self._running = False
                    return

    def _wake(self, channels: set[str] | None, newest: _Place) -> None:
        with self._mutex:
            self.wakeups += 1
            subscriptions = tuple(self._subscriptions)
        for subscription in subscriptions:
            subscription.offer(channels, newest)


_notifiers: dict[str, Notifier] = {}


def _notifier(using: str) -> Notifier:
    return _notifiers.get(using) or _notifiers.setdefault(using, Notifier(using))


os.register_at_fork(after_in_child=_notifiers.clear)
