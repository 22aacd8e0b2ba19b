"""Visitors of the shop: each sends one request after another, each on a new connection to the next host."""

from __future__ import annotations

import asyncio
import itertools
import random
import socket
import time
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence

from tests.support.deadlines import scaled

Weights = Mapping[str, int]
"""How often a visitor asks for each view."""

REAL_MIXES: dict[str, Sequence[Weights]] = {
    "order-1": [{"order": 1}],
    "order-12": [{"order": 1}] * 12,
    "seen-12": [{"seen": 1}] * 12,
    "sale-12": [{"sale": 1}] * 12,
    "mixed-12": [{"page": 70, "count": 10, "basket": 8, "seen": 5, "order": 3, "edit": 2, "publish": 2}] * 12,
}
"""The mixes that visit :mod:`benchmarks.real`. All others visit the small shop."""
MIXES: dict[str, Sequence[Weights]] = {
    "browse": [{"page": 1}],
    "shop": [{"page": 85, "order": 10, "count": 5}] * 6,
    "rush": [{"order": 1}] * 12,
    "alone": [{"order": 1, "count": 1}],
    "cores-12": [{"cores": 1}] * 12,
    "cores-48": [{"cores": 1}] * 48,
    "waiting": [{"checkout": 1}] * 8 + [{"count": 1}],
    "locked": [{"locked": 1}] * 8 + [{"count": 1}],
    **REAL_MIXES,
}
TIMEOUT_SECONDS = scaled(60)


class RequestFailed(Exception):
    """The shop has answered with another status than 200."""


def get(server: str, view: str, cookie: str = "") -> bytes:
    """Return the whole response, with its headers."""
    return asyncio.run(asyncio.wait_for(_get(server, view, cookie), TIMEOUT_SECONDS))


def log_in(server: str) -> list[str]:
    """Return a session cookie for each visitor of the largest mix."""
    responses = (get(server, f"enter/u{n}").decode() for n in range(max(map(len, MIXES.values()))))
    return ["sessionid=" + response.split("sessionid=")[1].split(";")[0] for response in responses]


def visit(
    servers: Sequence[str], mix: Sequence[Weights], cookies: Sequence[str], seconds: float
) -> tuple[dict[str, list[float]], Counter[str]]:
    """Run a mix against the servers' sockets. Return each successful request's seconds by view, and the failures."""
    times: dict[str, list[float]] = defaultdict(list)
    failures: Counter[str] = Counter()
    turns = itertools.cycle(servers)
    end = time.monotonic() + seconds

    async def visitor(weights: Weights, cookie: str) -> None:
        while (began := time.monotonic()) < end:
            (view,) = random.choices(list(weights), list(weights.values()))
            try:
                await _get(next(turns), view, cookie)
                times[view].append(time.monotonic() - began)
            except (RequestFailed, ConnectionError) as error:
                failures[str(error)] += 1

    async def everybody() -> None:
        await asyncio.wait_for(asyncio.gather(*map(visitor, mix, cookies)), seconds + TIMEOUT_SECONDS)

    asyncio.run(everybody())
    return times, failures


async def _get(server: str, view: str, cookie: str) -> bytes:
    loop, response = asyncio.get_running_loop(), b""
    with socket.socket(socket.AF_UNIX) as sock:
        sock.setblocking(False)
        await loop.sock_connect(sock, server)
        await loop.sock_sendall(sock, f"GET /{view} HTTP/1.0\r\nHost: 127.0.0.1\r\nCookie: {cookie}\r\n\r\n".encode())
        while piece := await loop.sock_recv(sock, 65536):
            response += piece
    if response[9:12] != b"200":
        body = response.partition(b"\r\n\r\n")[2]
        raise RequestFailed(f"/{view}: {body[:80].decode(errors='replace')}")
    return response
