"""The methods that the channel layer specification asks for."""

from __future__ import annotations

import asyncio
import json
import logging
import os
import secrets
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Executor, ThreadPoolExecutor
from contextlib import suppress
from typing import Any, NamedTuple, TypeVar
from weakref import WeakValueDictionary

import msgpack
from channels.exceptions import ChannelFull, MessageTooLarge
from channels.layers import BaseChannelLayer
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections

from ..backend.gateway import Gateway, gateway
from ..backend.gateway.batches import STALLED_SECONDS, count_dropped, require_results
from ..backend.gateway.connections import has_node
from ..backend.gateway.relay import Relayed
from ..core.common.clock import monotonic
from ..core.exceptions import Error
from ..errors import Unavailable
from . import table
from .inbox import SWEEP_INTERVAL_SECONDS, Inbox
from .outbox import Outbox
from .table import TABLE, Kind

logger = logging.getLogger("django_raftsqlite.channels")

T = TypeVar("T")
Message = dict[str, Any]

LARGEST = 3 * 1024 * 1024
"""Bytes of an encoded message. The specification asks for 1 MB of JSON, whose floats can more than double here."""


class _Process(NamedTuple):
    """The layer's state for one process and one open node."""

    pid: int
    node: Gateway
    outbox: Outbox
    inbox: Inbox
    threads: Executor


class GroupLayer(BaseChannelLayer):  # type: ignore[misc]
    """A channel layer whose messages are rows of a replicated table; see docs/channels.md.

    Any thread and any event loop may use it, and it blocks no event loop.

    - A consumer that joins or leaves a group writes nothing, because its process keeps the groups in memory. If
      another process makes that change, it is a row in order with the messages. That call waits for half a second at
      most.
    - A send returns when the process that hosts the node has the message. So a job may then end with ``os._exit()``.
    - A sender that hosts the node itself waits for the commit, unless it has consumers or an open transaction. An
      uncommitted message is lost if that process is killed or calls ``os._exit()``.
    - Sends wait while a quarter of ``capacity`` is under way. They wait for a host, or for room in a full queue, up
      to ``OPTIONS["timeout"]``. Then ``send()`` raises ChannelFull, and ``group_send()`` drops the message.
    - For a full channel, ``send()`` raises ChannelFull if the channel is named, or is a consumer's in this process.
      Otherwise the channel misses the message, which is logged at INFO. A consumer that keeps reading may fall behind
      by ten times ``capacity``.
    - If several ``runworker`` processes read a named channel, one of them gets each message. That costs a second
      write. A group's messages do not count towards that channel's capacity, and are dropped when it leaves the
      group.
    - After a restore, consumers keep their groups, and miss the messages around it. The backup's messages are not
      restored.
    - Later sends remove expired rows from ``raftsqlite_channels``, but backups keep them. Layers with the same
      database share their groups and named channels.
    """

    extensions = ["groups", "flush"]
    ChannelFull = ChannelFull
    MessageTooLarge = MessageTooLarge

    def __init__(
        self,
        database: str = DEFAULT_DB_ALIAS,
        expiry: float = 60,
        group_expiry: float = 86400,
        capacity: int = 100,
        channel_capacity: Mapping[Any, int] | None = None,
        **unknown: Any,
    ) -> None:
        if unknown:
            raise ImproperlyConfigured(
                f"CHANNEL_LAYERS: remove {', '.join(map(repr, unknown))} from CONFIG. GroupLayer takes 'database', "
                "'expiry', 'group_expiry', 'capacity' and 'channel_capacity'."
            )
        for name, value in {"expiry": expiry, "group_expiry": group_expiry, "capacity": capacity}.items():
            if not isinstance(value, int | float) or not 0 < value <= 10**9:
                raise ImproperlyConfigured(
                    f"CHANNEL_LAYERS: CONFIG[{name!r}] must be a positive number, not {value!r}."
                )
        if database not in connections or not has_node(connections[database]):
            raise ImproperlyConfigured(
                f"CHANNEL_LAYERS: CONFIG['database'] is {database!r}, but it must name a database whose ENGINE is "
                "'django_raftsqlite'."
            )
        super().__init__(expiry=expiry, capacity=capacity)
        self.channel_capacity = self.compile_capacities(channel_capacity or {})
        self.database = database
        self.group_expiry = group_expiry
        self._opened: _Process | None = None
        self._mutex = threading.Lock()
        self._receiving: WeakValueDictionary[tuple[object, ...], asyncio.Lock] = WeakValueDictionary()

    async def new_channel(self, prefix: str = "specific") -> str:
        """Return the name of a new channel, which only this process can receive from."""
        process = self._process()
        channel = f"{prefix}.{process.outbox.prefix}!{secrets.token_hex(8)}"
        await self._run(process.threads, process.inbox.open, channel)
        return channel

    async def send(self, channel: str, message: Message) -> None:
        """Hand a message for a channel to the hosting process. Raises ChannelFull and MessageTooLarge."""
        self.require_valid_channel_name(channel)
        body = _encode(message)
        process = self._process()
        row = _row(Kind.DIRECT, channel, process.outbox.new_id(), self.expiry, body)
        try:
            await self._write(process, table.INSERT, row, channel=channel)
        except Unavailable as error:
            raise ChannelFull(channel) from error

    async def receive(self, channel: str) -> Message:
        """Return the next message of a channel. A call that is cancelled loses no message."""
        self.require_valid_channel_name(channel)
        process = self._process()
        named = "!" not in channel
        if not named and not process.inbox.owns(channel):  # channels_redis raises the same class
            raise AssertionError(f"only the process whose new_channel() returned {channel!r} can receive from it")
        # One task at a time waits for a channel, or all of them would try to take each message.
        async with self._receiving.setdefault((process, asyncio.get_running_loop(), channel), asyncio.Lock()):
            while (body := process.inbox.pop(channel)) is None:
                if not named:
                    await process.inbox.wait(channel)
                    continue
                mark = process.inbox.mark(channel)
                try:
                    if not await self._run(process.threads, self._take, process, channel):
                        await process.inbox.wait(channel, mark)
                except OperationalError as error:  # `runworker` would end
                    logger.warning("cannot receive from the channel %s, retrying: %s", channel, error)
                    await asyncio.sleep(SWEEP_INTERVAL_SECONDS)
        message: Message = msgpack.unpackb(body, strict_map_key=False, unicode_errors="surrogatepass")
        return message

    async def group_add(self, group: str, channel: str) -> None:
        """Add a channel to a group. This writes nothing if the channel belongs to this process."""
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        process = self._process()
        if process.inbox.owns(channel):
            await self._run(process.threads, process.inbox.join, group, channel, self.group_expiry)
            return
        sql, kind = (table.INSERT, Kind.JOIN) if "!" in channel else (table.ADD_MEMBER, Kind.MEMBER)
        await self._write(process, sql, _row(kind, group, channel, self.group_expiry), wait=True)

    async def group_discard(self, group: str, channel: str) -> None:
        """Remove a channel from a group. This writes nothing if the channel belongs to this process."""
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        process = self._process()
        if process.inbox.owns(channel):
            try:
                with suppress(OperationalError):  # earlier rows count first: a message, or another process's add
                    await self._run(process.threads, process.inbox.catch_up)
            finally:
                process.inbox.leave(group, channel, self.expiry)
        elif "!" in channel:
            await self._write(process, table.INSERT, _row(Kind.LEAVE, group, channel, self.group_expiry), wait=True)
        else:
            await self._write(process, table.DISCARD_MEMBER, (group, channel), wait=True)

    async def group_send(self, group: str, message: Message) -> None:
        """Hand one row for all members of a group to the hosting process. Raises MessageTooLarge."""
        self.require_valid_group_name(group)
        body = _encode(message)
        process = self._process()
        row = _row(Kind.GROUP, group, process.outbox.new_id(), self.expiry, body)
        try:
            await self._write(process, table.INSERT, row)
        except Unavailable as error:
            count_dropped(process.node, error)

    async def flush(self) -> None:
        """Remove all messages and groups, in all processes."""
        process = self._process()
        await self._run(process.outbox.relay.sending, self._flush, process)

    def _process(self) -> _Process:
        """Return the layer's state in this process. Nothing is read or started yet."""
        opened = self._opened
        if opened is None or opened.pid != os.getpid() or opened.node.closed:
            node = gateway(self.database)
            outbox = Outbox(node)
            inbox = Inbox(node, outbox, self.get_capacity)
            fresh = _Process(os.getpid(), node, outbox, inbox, ThreadPoolExecutor(None, "raftsqlite-channels"))
            with self._mutex:
                if self._opened is opened:
                    self._opened = fresh
        assert self._opened is not None
        return self._opened

    async def _run(self, threads: Executor, work: Callable[..., T], *arguments: Any) -> T:
        failure: RuntimeError | None = None

        def run() -> T:
            if failure is not None:
                raise failure
            with connections[self.database].wrap_database_errors:
                return work(*arguments)

        try:
            return await asyncio.get_running_loop().run_in_executor(threads, run)
        except RuntimeError as error:  # An executor that cannot start a thread keeps the work for its next thread.
            failure = error
            raise

    async def _write(
        self, process: _Process, sql: str, values: tuple[Any, ...], *, channel: str = "", wait: bool = False
    ) -> None:
        """Pass a write to the hosting process. Raises ChannelFull if a ``channel`` is given and has no room.

        With ``wait``, the call also waits for the commit, for up to STALLED_SECONDS.
        """
        outbox = process.outbox
        called = monotonic()

        def write() -> Relayed:
            with outbox.failing_since(called):
                if channel and self._is_full(process, channel):
                    raise ChannelFull(channel)
                batch = outbox.write(sql, values)
            # Senders keep to the pace of the log, so that they cannot overrun the queues on the way.
            if outbox.drain(int(min(self.capacity, 1000)) // 4, STALLED_SECONDS):
                with suppress(Error):  # the write must not look as if it had failed
                    process.inbox.catch_up()
            return batch

        batch = await self._run(outbox.relay.sending, write)
        if outbox.relay.is_local and not process.inbox.has_consumers:
            # This process may be short-lived. If it ended before the commit, the write would be lost.
            await self._run(process.threads, outbox.wait, batch, process.node.config.timeout)
        elif wait:
            await self._run(process.threads, outbox.wait, batch, STALLED_SECONDS)

    def _is_full(self, process: _Process, channel: str) -> bool:
        if "!" in channel and not process.inbox.owns(channel):
            return False
        node = process.node
        outbox = process.outbox

        def has_no_room() -> bool:
            in_progress = outbox.in_progress(Kind.DIRECT, channel)
            if "!" in channel:
                with suppress(Error):  # the write reports it
                    process.inbox.catch_up()
                return process.inbox.is_full(channel, len(in_progress))
            values = (channel, node.log_time(), json.dumps(in_progress))
            stored: int = node.rows(table.UNREAD, values)[0][0] if node.rows(TABLE.lookup) else 0
            return bool(stored + len(in_progress) >= self.get_capacity(channel))

        if not has_no_room():
            return False
        outbox.drain(0, STALLED_SECONDS)  # a worker may already have taken what still counts as under way
        return has_no_room()

    def _take(self, process: _Process, channel: str) -> bool:
        """Try to move the next message of a named channel into this process. Return False if there is none."""
        node = process.node
        inbox = process.inbox
        inbox.catch_up(start=True)
        now = node.log_time()
        rows = node.rows(table.NEXT, (channel, now)) if node.rows(TABLE.lookup) else []
        for number, member, expires, body in rows:
            take = (table.TAKE_DIRECT, (number,)) if member is None else (table.TAKE_AS_MEMBER, (number, member))
            (answer,) = require_results(node.batches.execute([take]))
            if answer.rowcount:  # otherwise another process was faster
                inbox.put(channel, (expires - now) / 1000, body)
        return bool(rows)

    def _flush(self, process: _Process) -> None:
        process.outbox.drain(0, process.node.config.timeout)
        asked = [*TABLE.statements, (table.CLEAR, ()), (table.INSERT, _row(Kind.FLUSH, "", "", self.expiry))]
        require_results(process.node.batches.execute(asked, atomic=False))
        process.inbox.catch_up()


def _row(kind: Kind, target: str, detail: str, seconds: float, body: bytes = b"") -> tuple[Any, ...]:
    return int(kind), target, detail, round(seconds * 1000), body


def _encode(message: Message) -> bytes:
    if not isinstance(message, dict):
        raise TypeError(f"a message must be a dict, not {type(message).__name__}")
    body: bytes = msgpack.packb(message, unicode_errors="surrogatepass")
    if len(body) > LARGEST:
        raise MessageTooLarge(
            f"the message has {len(body)} bytes, but the limit is {LARGEST}: store the data, and send its key"
        )
    return body
