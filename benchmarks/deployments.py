"""The shop under gunicorn, on each database and in each layout.

One machine gets the requests. The other two only replicate, as PostgreSQL's standbys do.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from django_raftsqlite.configuration.following import shifted
from tests.process.cluster import ROOT, wait_until
from tests.support.ports import free_range

from . import visitors
from .contenders import processor_seconds
from .postgresql import PostgresqlGroup

SQLITE3 = "sqlite3"
POSTGRESQL = "PostgreSQL"
LAYOUTS = ("worker, leader", "worker, follower", "serve, leader", "serve, follower")
"""Who hosts the node (one of gunicorn's workers, as in the README, or `raft serve`), and the node's role."""
LARGE = ", large"
"""A name with this ending has ten times the products and customers, and a million orders."""
WORKERS = 3

Databases = Mapping[str, Mapping[str, Any]]


@dataclass
class Round:
    """One measurement.

    ``times`` are the seconds of each request, by view. ``processor`` is the processor time of the machine that gets
    the requests, then that of the others. ``lease`` is the mean time for which a transaction held the write lease.
    """

    seconds: float
    times: Mapping[str, list[float]]
    processor: tuple[float, float]
    lease: float | None

    @property
    def requests(self) -> int:
        """How many requests were answered."""
        return sum(map(len, self.times.values()))


class Deployment:
    """The processes of one contender. Whoever makes one calls :meth:`close`, also when :meth:`start` has failed."""

    def __init__(self, name: str, parent: Path, *, threads: int = 1) -> None:
        self.name = name
        self.threads = threads
        self.folder = parent / f"{name.replace(', ', '-')}-{threads}"
        self.folder.mkdir()
        self.port = free_range(10)  # the web server, and three machines with up to three nodes
        self.machines: tuple[list[int], list[int]] = ([], [])
        self._peers = [f"127.0.0.1:{port}" for port in range(self.port + 1, self.port + 10, 3)]
        self._environment = {
            **os.environ,
            "PYTHONPATH": str(ROOT),
            "DJANGO_SETTINGS_MODULE": "benchmarks.shop.settings",
            "SHOP_SCALE": "10" if name.endswith(LARGE) else "1",
        }
        self._cookies: list[str] = []
        self._stack = ExitStack()
        self._log = self._stack.enter_context((self.folder / "log").open("w"))

    @property
    def replicated(self) -> bool:
        """Whether its database is this project's."""
        return self.name.startswith(LAYOUTS)

    def start(self, followers: Sequence[str] = ()) -> None:
        """Start everything, fill the database and log the visitors in. ``followers`` are aliases of more clusters."""
        gunicorn = self._gunicorn(self.port)
        if self.replicated:
            databases = self._start_nodes(gunicorn, followers)
        else:
            databases = self._sqlite3() if self.name.startswith(SQLITE3) else self._start_postgresql()
            self._spawn(0, databases, *gunicorn)
        orders = 1_000_000 if self.name.endswith(LARGE) else 0
        self._run(databases, "shell", "-c", f"from benchmarks.shop.models import fill; fill({orders})")
        wait_until("the shop answers", self._answers, 60)
        for offset, alias in enumerate(("default", *followers) if self.replicated else ()):
            leader = shifted(self._peers[0 if "leader" in self.name else 1], offset)
            self._run(databases, "raft", "transfer", leader, "--database", alias)
        self._cookies = visitors.log_in(self.port)

    def measure(self, mix: str, seconds: float) -> Round:
        """Let the visitors of a mix ask for ``seconds``."""
        lease, used, began = self._lease(), self.used(), time.monotonic()
        times = visitors.visit(self.port, mix, self._cookies, seconds)
        took = time.monotonic() - began
        here, elsewhere = (now - then for now, then in zip(self.used(), used, strict=True))
        held, turns = (now - then for now, then in zip(self._lease(), lease, strict=True))
        return Round(took, times, (here, elsewhere), held / turns if turns else None)

    def used(self) -> list[float]:
        """Return the processor seconds so far of the machine that gets the requests, and of the two others."""
        return [sum(map(processor_seconds, processes)) for processes in self.machines]

    def close(self) -> None:
        """End all processes."""
        self._stack.close()

    def _gunicorn(self, port: int, workers: int = WORKERS) -> list[str]:
        options = [f"--workers={workers}", f"--threads={self.threads}", f"--bind=127.0.0.1:{port}"]
        return ["-m", "gunicorn", "django.core.wsgi:get_wsgi_application()", *options]

    def _machine(self, number: int, **options: Any) -> dict[str, Any]:
        """Return the settings of a machine's first database."""
        options |= {"node": self._peers[number], "peers": self._peers, "secret": "s" * 32, "timeout": 30}
        name = str(self.folder / f"machine{number}.sqlite3")
        return {"ENGINE": "django_raftsqlite", "NAME": name, "OPTIONS": options}

    def _sqlite3(self) -> Databases:
        pragmas = "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL"
        options = {"transaction_mode": "IMMEDIATE", "timeout": 20, "init_command": pragmas}
        return {
            "default": {"ENGINE": "django.db.backends.sqlite3", "NAME": str(self.folder / "db"), "OPTIONS": options}
        }

    def _start_postgresql(self) -> Databases:
        servers = PostgresqlGroup(self.folder)
        self._stack.callback(servers.close)
        servers.start()
        self._environment |= servers.environment
        self.machines[0].append(servers.processes[0])
        self.machines[1].extend(servers.processes[1:])
        return {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}}

    def _start_nodes(self, gunicorn: list[str], followers: Sequence[str]) -> Databases:
        """Start three machines. Returns the settings of a process that attaches to the second."""
        more = {
            alias: {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default", "port_offset": offset}}
            for offset, alias in enumerate(followers, 1)
        }

        def machine(number: int, **options: Any) -> Databases:
            return {"default": self._machine(number, **options), **more}

        for number in (1, 2):
            self._spawn(1, machine(number), "-m", "django", "raft", "node")
        serve = ["-m", "django", "raft", "serve", "--", sys.executable] if self.name.startswith("serve") else []
        self._spawn(0, machine(0), *serve, *gunicorn)
        return machine(1, host=False)

    def _spawn(self, machine: int, databases: Databases, *words: str) -> None:
        process = subprocess.Popen([sys.executable, *words], **self._arguments(databases))
        self._stack.callback(_end, process)
        self.machines[machine].append(process.pid)

    def _run(self, databases: Databases, *words: str) -> None:
        command = [sys.executable, "-m", "django", *words]
        if subprocess.run(command, **self._arguments(databases), timeout=600, check=False).returncode:
            raise RuntimeError(f"{self.name}: {' '.join(words)} has failed:\n{Path(self._log.name).read_text()}")

    def _arguments(self, databases: Databases) -> dict[str, Any]:
        environment = {**self._environment, "SHOP_DATABASES": json.dumps(databases)}
        return {"env": environment, "cwd": self.folder, "stdout": self._log, "stderr": self._log}

    def _answers(self) -> bool:
        with suppress(OSError, visitors.RequestFailed):
            return bool(visitors.get(self.port, "enter/u0"))
        return False

    def _lease(self) -> list[float]:
        if not self.replicated:
            return [0, 0]
        held: list[float] = json.loads(visitors.get(self.port, "lease").partition(b"\r\n\r\n")[2])
        return held


def _end(process: subprocess.Popen[bytes]) -> None:
    process.terminate()
    try:
        process.wait(40)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
