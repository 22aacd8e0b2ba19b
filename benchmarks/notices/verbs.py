"""A process of :mod:`benchmarks.notices`. With a ``port``, a verb uses that Redis server instead of the group."""

from __future__ import annotations

import functools
import time
from collections.abc import Iterator
from typing import Any

from django.db import connection

from django_raftsqlite.notices import listen, notify
from tests.process.worker import main

_sent_at: dict[str, Iterator[float]] = {}


@functools.cache
def client(port: int) -> Any:
    import redis

    return redis.Redis("127.0.0.1", port)


def subscribe(channel: str, port: int | None) -> None:
    if port is None:
        _sent_at[channel] = (notice.payload for notice in listen(channel))
    else:
        subscription = client(port).pubsub()
        subscription.subscribe(channel)
        messages = subscription.listen()
        next(messages)  # the confirmation
        _sent_at[channel] = (float(message["data"]) for message in messages)


def send(channel: str, port: int | None) -> None:
    (notify if port is None else client(port).publish)(channel, time.monotonic())


def hear(channel: str) -> float:
    """The seconds that the next message took."""
    sent = next(_sent_at[channel])
    return time.monotonic() - sent


def open_node() -> None:
    connection.ensure_connection()


VERBS = {"open": open_node, "subscribe": subscribe, "send": send, "hear": hear}
finish = _sent_at.clear

if __name__ == "__main__":
    main("benchmarks.notices.verbs")
