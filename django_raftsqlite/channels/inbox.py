"""The receiving side of a process: its consumers' queues and groups, and the thread that fills the queues."""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf

from ..backend.gateway import Gateway
from ..core.common.clock import monotonic
from ..core.common.shortages import outlives_shortages, start_thread
from .outbox import Outbox
from .table import AFTER, MEMBERS, NEWEST, TABLE, Kind, Row

logger = logging.getLogger("django_raftsqlite.channels")

PAUSE_SECONDS = 0.002
"""The least seconds between two reads of the table."""
SWEEP_INTERVAL_SECONDS = 1.0
"""The seconds between two sweeps. A queue also counts as being read for this long after its last read."""
BURST = 10
"""A queue that is being read takes this many times its capacity, as one log entry can bring hundreds of messages."""


@dataclass(slots=True)
class _Queue:
    """A channel's messages with their deadlines, and the tasks that wait for one. Times are monotonic."""

    capacity: int
    messages: deque[tuple[float, bytes]] = field(default_factory=deque)
    waiters: list[asyncio.Future[None]] = field(default_factory=list)
    read: float = -inf

    def expire(self, now: float) -> None:
        while self.messages and self.messages[0][0] <= now:
            self.messages.popleft()

    def is_full(self, now: float, under_way: int = 0) -> bool:
        self.expire(now)
        being_read = self.waiters or now - self.read < SWEEP_INTERVAL_SECONDS
        return len(self.messages) + under_way >= self.capacity * (BURST if being_read else 1)


@dataclass(slots=True)
class _Membership:
    """A channel's membership of a group, until the monotonic time ``expires``.

    A send may return before its row is written, so the rows do not show whether this process sent a message before or
    after a join. Instead, the process numbers its sends, joins and leaves in the order of the calls. Of the process's
    own messages, the member gets those whose numbers lie between ``joined`` and ``left``.
    """

    expires: float
    joined: int
    left: float = inf


class Inbox:
    """Follows the table from the moment of its creation, and delivers each row once, in the order of the ids.

    Any thread may call it. ``_mutex`` guards all state, and is never held during a read of the table; ``_reading``
    lets one thread read at a time. The thread ends when there are no queues and no groups, or the node is closed.
    """

    def __init__(self, node: Gateway, outbox: Outbox, capacity: Callable[[str], int]) -> None:
        self._node = node
        self._outbox = outbox
        self._capacity = capacity
        self._mutex = threading.Lock()
        self._reading = threading.Lock()
        self._queues: dict[str, _Queue] = {}
        self._groups: dict[str, dict[str, _Membership]] = {}
        self._named: dict[str, object] = {}  # the marks of the named channels
        self._due: set[str] = set()
        self._lineage: bytes | None = None
        self._running = False
        self._position = 0  # the id of the newest row that was delivered

    @property
    def has_consumers(self) -> bool:
        """Whether any channel of this process is in use."""
        return self._running

    def owns(self, channel: str) -> bool:
        """Return whether this is the channel of a consumer in this process."""
        return f"{self._outbox.prefix}!" in channel

    def open(self, channel: str) -> None:
        """Start receiving the messages of a new channel."""
        self.catch_up(start=True)
        with self._mutex:
            self._queue(channel)

    def is_full(self, channel: str, under_way: int) -> bool:
        """Return whether a channel of this process has no room behind the messages that are ``under_way``."""
        with self._mutex:
            return channel in self._queues and self._queues[channel].is_full(monotonic(), under_way)

    def put(self, channel: str, seconds: float, body: bytes) -> None:
        """Keep a message that was taken from a named channel until a task asks for it."""
        with self._mutex:
            self._queue(channel).messages.append((monotonic() + seconds, body))
            self._due.add(channel)
        self._wake()

    def pop(self, channel: str) -> bytes | None:
        """Remove and return a channel's next message, if it has one."""
        with self._mutex:
            queue = self._queue(channel)
            queue.read = monotonic()
            queue.expire(queue.read)
            return queue.messages.popleft()[1] if queue.messages else None

    def mark(self, channel: str) -> object:
        """Follow a named channel. Return an object that is replaced whenever the channel may have a new message."""
        with self._mutex:
            self._queue(channel)
            return self._named.setdefault(channel, object())

    async def wait(self, channel: str, mark: object = None) -> None:
        """Wait until a channel may have a message.

        For a named channel, pass the :meth:`mark` from before the last look at the table. If the mark has changed
        since, the call returns at once.
        """
        waiter: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        with self._mutex:
            queue = self._queue(channel)
            if queue.messages or mark is not self._named.get(channel):
                return
            queue.waiters.append(waiter)
        try:
            await waiter
        finally:
            with self._mutex:
                queue.waiters.remove(waiter)
                queue.read = monotonic()

    def join(self, group: str, channel: str, seconds: float) -> None:
        """Add a channel of this process to a group. The channel gets none of the rows that the node has already."""
        self.catch_up()
        with self._mutex:
            self._join(group, channel, monotonic() + seconds, next(self._outbox.numbers))
            self._queue(channel)

    def leave(self, group: str, channel: str, seconds: float) -> None:
        """Remove a channel of this process from a group. Earlier messages have ``seconds`` to arrive."""
        with self._mutex:
            member = self._groups.get(group, {}).get(channel)
            if member is not None and member.left == inf:
                member.left = next(self._outbox.numbers)
                member.expires = min(member.expires, monotonic() + seconds)

    def catch_up(self, *, start: bool = False) -> None:
        """Deliver the rows that are new in this node's file. Nothing is read before a call with ``start``."""
        if self._lineage is None and not start:
            return
        with self._reading, self._node.reading() as reader:
            lineage = Gateway.lineage(reader)
            exists = TABLE.exists(reader)
            newest = reader.execute(NEWEST).get if exists else 0
            # The ids go back with a restore, and with a dump that empties `sqlite_sequence`.
            if lineage != self._lineage or newest < self._position:
                with self._mutex:
                    self._lineage = lineage
                    self._position = newest
                    self._due.update(self._named)
            elif exists:
                log_time = None
                for row in map(Row._make, reader.execute(AFTER, (self._position,))):
                    log_time = log_time or self._node.log_time()
                    to_named = row.kind == Kind.GROUP and self._named
                    members = reader.execute(MEMBERS, (row.target,)).fetchall() if to_named else []
                    with self._mutex:
                        self._due.update(str(name) for (name,) in members)
                        self._deliver(row, (row.expires - log_time) / 1000)
                        self._position = row.id
        self._wake()

    def _deliver(self, row: Row, seconds: float) -> None:
        now = monotonic()
        if row.kind == Kind.DIRECT and self.owns(row.target):
            if not self._offer(row.target, now, seconds, row.body):
                logger.info("a message was dropped: the channel %s is over capacity", row.target)
        elif row.kind == Kind.DIRECT and row.target in self._named:
            self._due.add(row.target)
        elif row.kind == Kind.GROUP:
            number = self._outbox.own_number(row.detail)
            taken = [
                self._offer(channel, now, seconds, row.body)
                for channel, member in self._groups.get(row.target, {}).items()
                if member.expires > now
                and (member.left == inf if number is None else member.joined < number < member.left)
            ]
            if not all(taken):
                logger.info("%d of %d channels over capacity in group %s", taken.count(False), len(taken), row.target)
        elif row.kind == Kind.JOIN and self.owns(row.detail):
            self._join(row.target, row.detail, now + seconds, 0)
        elif row.kind == Kind.LEAVE:
            self._groups.get(row.target, {}).pop(row.detail, None)
        elif row.kind == Kind.FLUSH:
            self._groups.clear()
            for queue in self._queues.values():
                queue.messages.clear()

    def _offer(self, channel: str, now: float, seconds: float, body: bytes) -> bool:
        queue = self._queue(channel)
        if queue.is_full(now):
            return False
        queue.messages.append((now + seconds, body))
        self._due.add(channel)
        return True

    def _join(self, group: str, channel: str, expires: float, number: int) -> None:
        members = self._groups.setdefault(group, {})
        member = members.get(channel)
        members[channel] = _Membership(expires, member.joined if member and member.left == inf else number)

    def _queue(self, channel: str) -> _Queue:
        if not self._running:
            start_thread(threading.Thread(target=self._follow, name="raftsqlite-channels", daemon=True))
            self._running = True
        if channel not in self._queues:
            self._queues[channel] = _Queue(self._capacity(channel))
        return self._queues[channel]

    def _wake(self) -> None:
        """Wake the tasks whose channels are due, with one call for each event loop."""
        by_loop = defaultdict(list)
        with self._mutex:
            for channel in self._due & self._queues.keys():
                if channel in self._named:
                    self._named[channel] = object()
                for waiter in self._queues[channel].waiters:
                    by_loop[waiter.get_loop()].append(waiter)
            self._due.clear()
        for loop, waiters in by_loop.items():
            with suppress(RuntimeError):  # the loop is closed, and its tasks with it
                loop.call_soon_threadsafe(_resolve, waiters)

    @outlives_shortages
    def _follow(self) -> None:
        index = 0
        swept = monotonic()
        while not self._node.closed:
            try:
                self.catch_up(start=True)
                time.sleep(PAUSE_SECONDS)
                index = self._node.wait_for_entry(index, timeout=SWEEP_INTERVAL_SECONDS)
            except Exception as error:  # without this thread, consumers would never wake up
                if not self._node.closed:
                    logger.warning("cannot read the channel layer's messages, retrying: %s", error)
                    time.sleep(SWEEP_INTERVAL_SECONDS)
            if monotonic() - swept >= SWEEP_INTERVAL_SECONDS:
                swept = monotonic()
                if not self._sweep(swept):
                    return

    def _sweep(self, now: float) -> bool:
        """Remove expired and unused queues and memberships. Return whether the thread is still needed."""
        with self._mutex:
            for channel, queue in list(self._queues.items()):
                queue.expire(now)
                if not queue.messages and not queue.waiters and now - queue.read >= SWEEP_INTERVAL_SECONDS:
                    del self._queues[channel]
                    self._named.pop(channel, None)
            for group, members in list(self._groups.items()):
                for channel in [channel for channel, member in members.items() if member.expires <= now]:
                    del members[channel]
                if not members:
                    del self._groups[group]
            self._running = bool(self._queues or self._groups)
            return self._running


def _resolve(waiters: list[asyncio.Future[None]]) -> None:
    for waiter in waiters:
        if not waiter.done():
            waiter.set_result(None)
