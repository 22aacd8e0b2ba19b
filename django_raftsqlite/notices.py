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
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf
from typing import Any, NamedTuple

import apsw
from asgiref.sync import sync_to_async
from django.core.serializers.json import DjangoJSONEncoder
from django.db import DEFAULT_DB_ALIAS, connections, transaction

from .common.clock import monotonic
from .common.shortages import outlives_shortages, start_thread
from .gateway import Gateway, OwnTable, SQLiteConnection, gateway

__all__ = [
    "LARGEST",
    "LONGEST_CHANNEL",
    "MOST_KEPT",
    "PAGE",
    "PATIENCE",
    "PAUSE",
    "Bell",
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

    A notice is a row in the table ``raftsqlite_notices``, which is created on first use.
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
    with connections[using].cursor() as cursor:
        if newest == 0 and not _TABLE.exists(cursor):
            _TABLE.create(cursor)
        # The notice comes last: an error after it would make the caller send it twice.
        if newest > MOST_KEPT and random.random() < 0.01:
            if connections[using].in_atomic_block:  # a long job must not lock rows that other senders delete too
                transaction.on_commit(lambda: _delete_old(using, newest), using, robust=True)
            else:
                _delete_old(using, newest)
        cursor.execute("INSERT INTO raftsqlite_notices (channel, payload) VALUES (%s, %s)", [channel, text])


def _delete_old(using: str, newest: int) -> None:
    with connections[using].cursor() as cursor:
        cursor.execute("DELETE FROM raftsqlite_notices WHERE id <= %s", [newest - MOST_KEPT])


async def anotify(channel: str, payload: Any = None, *, using: str = DEFAULT_DB_ALIAS) -> None:
    """:func:`notify` for asynchronous code."""
    await sync_to_async(notify)(channel, payload, using=using)


class Notice(NamedTuple):
    """A received notice. To resume after it, pass its ``place`` to ``listen(..., after=place)``.

    If ``missed`` is true, the notice has no payload, and earlier notices may be lost: the listener fell more than
    10,000 behind, or the database was restored. Reload your state from the tables.
    """

    channel: str
    payload: Any
    place: str
    missed: bool = False


def listen(*channels: str, after: str | None = None, using: str = DEFAULT_DB_ALIAS) -> Listener:
    """Return a listener for the notices on these channels, from now on or ``after`` an earlier notice's place.

    Each listener gets each notice once, in the order in which they were committed.

    A process that listens has one extra thread. In asynchronous code, wait with ``await
    asyncio.wait_for(anext(listener), 10)``. No notice is lost if that wait times out or is cancelled.
    """
    if not channels:
        raise ValueError('listen(): name a channel, as in listen("orders")')
    return Listener(channels, after, using)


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
        while True:
            notifier = _notifier(self._using)
            wakeups = notifier.wakeups
            if not self._read:
                self._read, self._place = self._read_page()
            if self._read:
                return self._read.popleft()
            if not notifier.wait(wakeups, deadline):
                return None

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
        while True:
            notifier = _notifier(self._using)
            wakeups = notifier.wakeups
            if not self._read:
                self._read, self._place = await asyncio.to_thread(self._read_page)
            if self._read:
                return self._read.popleft()
            await notifier.wait_async(wakeups)

    def _read_page(self) -> tuple[deque[Notice], _Place]:
        """Return the next notices, and the place after them. It changes nothing, so a cancelled task loses none."""
        last = self._place
        with _reader(self._using) as connection:
            newest = _read_newest(connection)
            restored = newest.lineage != last.lineage
            if not restored and newest.number <= last.number:  # the place may be from a node that is ahead
                return deque(), last
            if restored or connection.execute("SELECT min(id) FROM raftsqlite_notices").get > last.number + 1:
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
    lineage = Gateway.lineage(connection)
    try:
        rows: Any = connection.execute("SELECT max(id) FROM raftsqlite_notices").fetchall()
    except apsw.SQLError as error:
        if not _TABLE.is_missing(error):
            raise
        return _Place(lineage, 0)
    return _Place(lineage, rows[0][0] or 0)


class Notifier:
    """Wakes this process's listeners when there may be a new notice.

    Its thread waits for log entries, checks for a newer notice at most every :data:`PAUSE` seconds, and ends after a
    while without listeners. ``wakeups`` counts the wake-ups, and ``_changed`` guards the shared state.
    """

    def __init__(self, using: str) -> None:
        self._using = using
        self._changed = threading.Condition()
        self._tasks: list[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = []
        self._waited = 0.0
        self._running = False
        self.wakeups = 0

    def wait(self, wakeups: int, deadline: float) -> bool:
        """Wait until the count of wake-ups is no longer ``wakeups``. Return False when the time is up."""
        with self._changed:
            while self.wakeups == wakeups:
                self._need_thread()
                left = deadline - monotonic()
                if left <= 0:
                    return False
                self._changed.wait(min(left, PATIENCE))
        return True

    async def wait_async(self, wakeups: int) -> None:
        """Wait as :meth:`wait` does, but in a task and without a deadline."""
        event = asyncio.Event()
        entry = asyncio.get_running_loop(), event
        while True:
            with self._changed:
                if self.wakeups != wakeups:
                    return
                self._need_thread()
                if entry not in self._tasks:
                    self._tasks.append(entry)
            try:
                async with asyncio.timeout(PATIENCE):
                    await event.wait()
            except TimeoutError:
                pass
            finally:
                with self._changed:
                    if entry in self._tasks:
                        self._tasks.remove(entry)

    def _need_thread(self) -> None:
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
                newest = _newest(self._using)
                if newest != seen:
                    self._wake()
                    seen = newest
                time.sleep(PAUSE)
                index = gateway(self._using).wait_for_entry(index, timeout=PATIENCE)
            except Exception as error:  # without this thread, listeners would never wake up
                logger.warning("cannot read notices from the database %r, retrying: %s", self._using, error)
                time.sleep(1.0)
            with self._changed:
                if monotonic() - self._waited > 3 * PATIENCE:
                    self._running = False
                    return

    def _wake(self) -> None:
        with self._changed:
            self.wakeups += 1
            self._changed.notify_all()
            tasks, self._tasks = self._tasks, []
        for loop, event in tasks:
            try:
                loop.call_soon_threadsafe(event.set)
            except RuntimeError:  # the loop is closed, and its task with it
                continue


class Bell(Notifier):
    """A :class:`Notifier` with the names of 0.1.0, in which ``wakeups`` was called ``rung``."""

    @property
    def rung(self) -> int:
        return self.wakeups

    def wait(self, rung: int, deadline: float) -> bool:
        return super().wait(rung, deadline)

    async def wait_async(self, rung: int) -> None:
        await super().wait_async(rung)


_notifiers: dict[str, Notifier] = {}


def _notifier(using: str) -> Notifier:
    return _notifiers.get(using) or _notifiers.setdefault(using, Notifier(using))


os.register_at_fork(after_in_child=_notifiers.clear)
