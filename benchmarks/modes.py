"""How many requests conflict in each transaction mode: the shop under ATOMIC_REQUESTS, on three nodes that all serve.

``python -m benchmarks.modes [--seconds 20]``

Each visitor logs in, sends about 20 requests, and logs in again. Each request goes to a random machine.
"""

from __future__ import annotations

import argparse
import http.client
import random
import statistics
import tempfile
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.cookies import SimpleCookie
from pathlib import Path

from rich.console import Console
from rich.table import Table

from tests.process.cluster import wait_until
from tests.support.ports import free_ports

from .deployments import Deployment

MODES = ("DEFERRED", "IMMEDIATE", "CONCURRENT")
VISITORS = 12
WEIGHTS = {"page": 70, "enter": 5, "count": 5, "order": 5, "quick_checkout": 10, "edit": 5}

Request = tuple[str, str, float]
"""The view, how the request ended, and its seconds."""


class Everywhere(Deployment):
    """Three machines, each with `raft node` and a web server."""

    def serve(self, mode: str) -> list[int]:
        """Start everything, and return the ports of the web servers."""
        ports = free_ports(3)
        machines = [
            {"default": {**self._machine(number, host=False, transaction_mode=mode), "ATOMIC_REQUESTS": True}}
            for number in range(3)
        ]
        for databases, port in zip(machines, ports, strict=True):
            self._spawn(0, databases, "-m", "django", "raft", "node")
            self._spawn(0, databases, *self._gunicorn(port, workers=1))
        self._run(machines[0], "shell", "-c", "from benchmarks.shop.models import fill; fill(0)")
        wait_until(
            "all machines answer", lambda: all(get(port, "enter/u0", SimpleCookie()) == "ok" for port in ports)
        )
        return ports


def get(port: int, path: str, cookies: SimpleCookie) -> str:
    """Return "ok", or the name of the error, and keep the response's cookies."""
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", f"/{path}", headers={"Cookie": cookies.output([], "", ";")})
        response = connection.getresponse()
        for header in response.headers.get_all("Set-Cookie", ()):
            cookies.load(header)
        return "ok" if response.status == 200 else response.read().decode()[:40]


def visit(number: int, ports: list[int], seconds: float) -> list[Request]:
    """Be one visitor for ``seconds``."""
    chance, cookies, view, requests = random.Random(number), SimpleCookie(), "enter", []
    end = time.monotonic() + seconds
    while (began := time.monotonic()) < end:
        if view == "enter":
            cookies.clear()
        outcome = get(chance.choice(ports), f"enter/u{number}" if view == "enter" else view, cookies)
        requests.append((view, outcome, time.monotonic() - began))
        if outcome == "ok" or view != "enter":
            (view,) = chance.choices(list(WEIGHTS), list(WEIGHTS.values()))
    return requests


def main() -> None:
    """Measure each mode, and print one table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.modes", description=__doc__.partition("\n")[0])
    parser.add_argument("--seconds", type=float, default=20.0, help="of each mode (20)")
    seconds = parser.parse_args().seconds
    table = Table("mode", "requests", "page p50, ms", "failed")
    for mode in MODES:
        with tempfile.TemporaryDirectory() as folder, closing(Everywhere(mode, Path(folder), threads=8)) as site:
            ports = site.serve(mode)
            with ThreadPoolExecutor(VISITORS) as pool:
                visits = [pool.submit(visit, number, ports, seconds) for number in range(VISITORS)]
            requests = [request for each in visits for request in each.result()]
        outcomes: dict[str, Counter[str]] = defaultdict(Counter)
        for view, outcome, _ in requests:
            outcomes[view][outcome] += 1
        failed = [
            f"{count} of {counts.total()} /{view}: {outcome}"
            for view, counts in sorted(outcomes.items())
            for outcome, count in counts.items()
            if outcome != "ok"
        ]
        page = statistics.median(took for view, _, took in requests if view == "page")
        table.add_row(mode, str(len(requests)), f"{page * 1000:.0f}", "\n".join(failed) or "none")
    Console().print(table)


if __name__ == "__main__":
    main()
