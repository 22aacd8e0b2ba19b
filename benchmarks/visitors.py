"""Visitors of the shop: each sends one request after another, on a new connection each time."""

from __future__ import annotations

import asyncio
import random
import socket
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence

Weights = Mapping[str, int]
"""How often a visitor asks for each view."""

MIXES: dict[str, Sequence[Weights]] = {
    "browse": [{"page": 1}] * 6,
    "shop": [{"page": 85, "order": 10, "count": 5}] * 6,
    "rush": [{"order": 1}] * 12,
    "alone": [{"order": 1, "count": 1}],
    "report": [{"report": 1}, {"order": 1, "count": 1}],
    "waiting": [{"checkout": 1}] * 8 + [{"count": 1}],
    "waiting-briefly": [{"quick_checkout": 1}] * 8 + [{"count": 1}],
}
THREADED = ("waiting", "waiting-briefly")
"""The mixes whose requests wait for another service, so that gunicorn needs threads."""
TIMEOUT_SECONDS = 60.0


class RequestFailed(Exception):
    """The shop has answered with another status than 200, so the measurement is void."""


def get(port: int, view: str) -> bytes:
    """Return the whole response, with its headers."""
    return asyncio.run(asyncio.wait_for(_get(port, view, ""), TIMEOUT_SECONDS))


def log_in(port: int) -> list[str]:
    """Return a session cookie for each visitor of the largest mix."""
    responses = (get(port, f"enter/u{n}").decode() for n in range(max(map(len, MIXES.values()))))
    return ["sessionid=" + response.split("sessionid=")[1].split(";")[0] for response in responses]


def visit(port: int, mix: str, cookies: Sequence[str], seconds: float) -> dict[str, list[float]]:
    """Let the visitors of a mix loose for ``seconds``. Returns the seconds that each request took, by view."""
    times: dict[str, list[float]] = defaultdict(list)
    end = time.monotonic() + seconds

    async def visitor(weights: Weights, cookie: str) -> None:
        while (began := time.monotonic()) < end:
            (view,) = random.choices(list(weights), list(weights.values()))
            await _get(port, view, cookie)
            times[view].append(time.monotonic() - began)

    async def everybody() -> None:
        await asyncio.wait_for(asyncio.gather(*map(visitor, MIXES[mix], cookies)), seconds + TIMEOUT_SECONDS)

    asyncio.run(everybody())
    return times


async def _get(port: int, view: str, cookie: str) -> bytes:
    loop, response = asyncio.get_running_loop(), b""
    with socket.socket() as sock:
        sock.setblocking(False)
        await loop.sock_connect(sock, ("127.0.0.1", port))
        await loop.sock_sendall(sock, f"GET /{view} HTTP/1.0\r\nHost: 127.0.0.1\r\nCookie: {cookie}\r\n\r\n".encode())
        while piece := await loop.sock_recv(sock, 65536):
            response += piece
    if response[9:12] != b"200":
        raise RequestFailed(f"/{view}: {response[:200]!r}")
    return response
