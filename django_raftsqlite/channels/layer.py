"""The methods that the channel layer specification asks for."""

from __future__ import annotations

import asyncio
import logging
import os
import secrets
import threading
from collections.abc import Callable, Mapping
from typing import Any, NamedTuple, TypeVar

import msgpack
from channels.exceptions import ChannelFull, MessageTooLarge
from channels.layers import BaseChannelLayer
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, OperationalError, connections

from ..batches import count_dropped
from ..exceptions import Unavailable
from ..gateway import Gateway, gateway
from ..gateway.connections import has_node
from . import table
from .inbox import LOOK, Inbox
from .outbox import Outbox
from .table import TABLE, Kind

logger = logging.getLogger("django_raftsqlite.channels")

T = TypeVar("T")
Message = dict[str, Any]

LARGEST = 3 * 1024 * 1024
"""Bytes of an encoded message. The specification asks for 1 MB of JSON, whose floats can more than double here."""


class _Process(NamedTuple):
    """What belongs to one process and one open node."""

    pid: int
    node: Gateway
    outbox: Outbox
    inbox: Inbox


class GroupLayer(BaseChannelLayer):  # type: ignore[misc]
    """A channel layer whose messages are rows of a replicated table; see docs/channels.md.

    Any thread and any event loop may use it. Whatever reads the database runs in the loop's default executor.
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

    async def new_channel(self, prefix: str = "specific") -> str:
        """Return the name of a new channel, which only this process can receive from."""
        process = await self._process()
        channel = f"{prefix}.{process.outbox.prefix}!{secrets.token_hex(8)}"
        await self._run(process.inbox.open, channel)
        return channel

    async def send(self, channel: str, message: Message) -> None:
        """Queue a message for a channel. Raises ChannelFull and MessageTooLarge."""
        self.require_valid_channel_name(channel)
        body, process = _encode(message), await self._process()
        await self._run(self._send, process, channel, body)
        await self._pace(process)

    async def receive(self, channel: str) -> Message:
        """Return the next message of a channel. A call that is cancelled loses no message."""
        self.require_valid_channel_name(channel)
        process, named = await self._process(), "!" not in channel
        if not named and not process.inbox.owns(channel):  # channels_redis raises the same class
            raise AssertionError(f"only the process whose new_channel() returned {channel!r} can receive from it")
        while (body := process.inbox.pop(channel)) is None:
            if not named:
                await process.inbox.wait(channel)
                continue
            position = process.inbox.position
            try:
                if not await self._run(self._take, process, channel):
                    await process.inbox.wait(channel, position)
            except OperationalError as error:  # `runworker` would end
                logger.warning("cannot receive from the channel %s, retrying: %s", channel, error)
                await asyncio.sleep(LOOK)
        message: Message = msgpack.unpackb(body, strict_map_key=False, unicode_errors="surrogatepass")
        return message

    async def group_add(self, group: str, channel: str) -> None:
        """Add a channel to a group. This writes nothing if the channel belongs to this process."""
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        process = await self._process()
        if process.inbox.owns(channel):
            await self._run(process.inbox.join, group, channel, self.group_expiry)
            return
        sql, kind = (table.INSERT, Kind.JOIN) if "!" in channel else (table.ADD_MEMBER, Kind.MEMBER)
        await self._run(process.outbox.write, sql, _row(kind, group, channel, self.group_expiry))
        await process.outbox.drain(0)

    async def group_discard(self, group: str, channel: str) -> None:
        """Remove a channel from a group. This writes nothing if the channel belongs to this process."""
        self.require_valid_group_name(group)
        self.require_valid_channel_name(channel)
        process = await self._process()
        if process.inbox.owns(channel):
            process.inbox.leave(group, channel, self.expiry)
            return
        if "!" in channel:
            await self._run(process.outbox.write, table.INSERT, _row(Kind.LEAVE, group, channel, self.group_expiry))
        else:
            await self._run(process.outbox.write, table.DISCARD_MEMBER, (group, channel))
        await process.outbox.drain(0)

    async def group_send(self, group: str, message: Message) -> None:
        """Queue one row for all members of a group. Raises MessageTooLarge; what finds no room is dropped."""
        self.require_valid_group_name(group)
        body, process = _encode(message), await self._process()
        await self._run(self._group_send, process, group, body)
        await self._pace(process)

    async def flush(self) -> None:
        """Remove all messages and groups, in all processes."""
        await self._run(self._flush, await self._process())

    async def _process(self) -> _Process:
        opened = self._opened
        if opened is None or opened.pid != os.getpid() or opened.node.closed:
            node = await self._run(gateway, self.database)
            outbox = Outbox(node)
            fresh = _Process(os.getpid(), node, outbox, Inbox(node, outbox, self.get_capacity))
            with self._mutex:
                if self._opened is opened:
                    self._opened = fresh
        assert self._opened is not None
        return self._opened

    async def _run(self, work: Callable[..., T], *arguments: Any) -> T:
        def run() -> T:
            with connections[self.database].wrap_database_errors:
                return work(*arguments)

        return await asyncio.get_running_loop().run_in_executor(None, run)

    async def _pace(self, process: _Process) -> None:
        """Slow a loop of sends down to the pace of the log, so that it cannot overrun the queues on its way."""
        if await process.outbox.drain(int(min(self.capacity, 1000)) // 4):
            await self._run(process.inbox.catch_up)

    def _send(self, process: _Process, channel: str, body: bytes) -> None:
        _, node, outbox, inbox = process
        try:
            if "!" in channel:
                full = inbox.is_full(channel)
            else:
                unread = outbox.under_way(Kind.DIRECT, channel)
                if node.rows(TABLE.lookup):
                    unread.update(detail for (detail,) in node.rows(table.UNREAD, (channel, node.log_time())))
                full = len(unread) >= self.get_capacity(channel)
            if full:
                raise ChannelFull(channel)
            outbox.write(table.INSERT, _row(Kind.DIRECT, channel, outbox.new_id(), self.expiry, body))
        except Unavailable as error:
            raise ChannelFull(channel) from error

    def _group_send(self, process: _Process, group: str, body: bytes) -> None:
        try:
            process.outbox.write(table.INSERT, _row(Kind.GROUP, group, process.outbox.new_id(), self.expiry, body))
        except Unavailable as error:
            count_dropped(process.node, error)

    def _take(self, process: _Process, channel: str) -> bool:
        """Try to move the next message of a named channel into this process. Return False if there is none."""
        _, node, _, inbox = process
        inbox.catch_up(start=True)
        now = node.log_time()
        rows = node.rows(table.NEXT, (channel, now)) if node.rows(TABLE.lookup) else []
        for number, member, expires, body in rows:
            take = (table.TAKE_DIRECT, (number,)) if member is None else (table.TAKE_AS_MEMBER, (number, member))
            (answer,) = node.batches.execute([take])
            if isinstance(answer, Exception):
                raise answer
            if answer.rowcount:  # otherwise another process was faster
                inbox.put(channel, (expires - now) / 1000, body)
        return bool(rows)

    def _flush(self, process: _Process) -> None:
        asked = process.outbox.statements((table.CLEAR, ()), (table.INSERT, _row(Kind.FLUSH, "", "", self.expiry)))
        for answer in process.node.batches.execute(asked, atomic=False):
            if isinstance(answer, Exception):
                raise answer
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
