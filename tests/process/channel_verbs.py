"""A node process with a channel layer, for tests and the benchmark. Verbs that are given a ``port`` use Redis."""

from __future__ import annotations

import asyncio
import functools
import os
import threading
import time
from collections.abc import Coroutine
from contextlib import nullcontext
from typing import Any

from asgiref.sync import async_to_sync
from django.db import connection, transaction

from .worker import main

_loop = asyncio.new_event_loop()
_heard: dict[str, list[asyncio.Task[list[Any]]]] = {}


@functools.cache
def _layer(port: int | None, capacity: int) -> Any:
    if port is None:
        from django_raftsqlite.channels import GroupLayer

        return GroupLayer(capacity=capacity)
    from channels_redis.core import RedisChannelLayer

    # The client's default timeout is no longer than the layer's blocking read.
    host = {"address": f"redis://127.0.0.1:{port}", "max_connections": 10_000, "socket_timeout": 600}
    return RedisChannelLayer(hosts=[host], capacity=capacity)


def _run(work: Coroutine[Any, Any, Any]) -> Any:
    return asyncio.run_coroutine_threadsafe(work, _loop).result()


def listen(group: str, listeners: int, port: int | None = None, capacity: int = 100) -> None:
    """Add ``listeners`` consumers to a Channels group. Each consumer reads until the value "end" arrives."""
    layer = _layer(port, capacity)

    async def read(channel: str) -> list[Any]:
        values = []
        while (value := (await layer.receive(channel))["value"]) != "end":
            values.append(value)
        await layer.group_discard(group, channel)
        return values

    async def join() -> None:
        for _ in range(listeners):
            channel = await layer.new_channel()
            await layer.group_add(group, channel)
            _heard.setdefault(group, []).append(asyncio.create_task(read(channel)))

    _run(join())


def send(group: str, values: list[Any], pause: float = 0, port: int | None = None, capacity: int = 100) -> None:
    async def each() -> None:
        for value in values:
            await _layer(port, capacity).group_send(group, {"type": "chat.message", "value": value})
            await asyncio.sleep(pause)

    _run(each())


def job(group: str, values: list[Any], *, atomic: bool) -> None:
    """Send the values, and then exit without cleanup, as an RQ job does.

    With ``atomic``, the values are sent inside a transaction that has already written.
    """
    with transaction.atomic() if atomic else nullcontext():
        if atomic:
            connection.cursor().execute("CREATE TABLE IF NOT EXISTS job (id)")
        for value in values:
            async_to_sync(_layer(None, 100).group_send)(group, {"type": "chat.message", "value": value})
    os._exit(0)


def heard(group: str) -> dict[str, Any]:
    """Wait until the group's consumers have finished, and return each consumer's values and the monotonic time."""

    async def gather() -> list[list[Any]]:
        return await asyncio.gather(*_heard.pop(group))

    return {"values": _run(gather()), "at": time.monotonic()}


def open_node() -> None:
    connection.cursor().close()


def finish() -> None:
    """Do nothing, because this worker needs no cleanup."""


VERBS = {"open": open_node, "listen": listen, "send": send, "heard": heard, "job": job}
threading.Thread(target=_loop.run_forever, daemon=True).start()

if __name__ == "__main__":
    main("tests.process.channel_verbs")
