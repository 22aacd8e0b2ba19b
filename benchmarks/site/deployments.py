"""The shop under gunicorn on three hosts that all serve, on PostgreSQL, on dqlite or on this backend."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from django_raftsqlite.backend.configuration.following import shifted
from tests.process.cluster import ROOT, wait_until
from tests.support import setups
from tests.support.deadlines import scaled
from tests.support.ports import free_range

from .. import real
from ..common.contenders import processor_seconds
from ..common.network import ENDS_WITH_PARENT, Loopback, Network
from ..common.postgresql import PostgresqlGroup
from . import dqlite, visitors

POSTGRESQL = "PostgreSQL"
DQLITE = "dqlite"
POSTGRESQL_SETUP, SQLITE_SETUP = "postgresql-setup", "sqlite-setup"
OPTIONS: dict[str, dict[str, str]] = {
    POSTGRESQL_SETUP: setups.POSTGRESQL,
    SQLITE_SETUP: setups.SQLITE,
    "local": {"reads": "local"},
    "leader": {"reads": "leader"},
    "immediate": {"transaction_mode": "IMMEDIATE"},
    "read-committed": {"isolation_level": "read committed"},
}
"""The contenders that use this backend, with their options."""
LARGE = ", large"
"""A name with this ending has ten times the products and customers, and a million orders."""
RELEASED = ", released"
"""A name with this ending imports the backend from the folder ``released``, beside the deployments' folders."""
GUNICORN = ("gunicorn", "django.core.wsgi:get_wsgi_application()", "--workers=2", "--threads=8")
HOSTS = range(3)
FILL_REAL = "from benchmarks.real.rows import fill; fill()"

Databases = Mapping[str, Mapping[str, Any]]


@dataclass
class Round:
    """One measurement.

    ``times`` are the seconds of each successful request, by view. ``processor`` is the processor time of all hosts.
    ``lease`` is the mean time for which a transaction of the leader's host held the write lease.
    ``entries`` is the number of new log entries. ``node`` is the processor time of the busiest host's database.
    """

    seconds: float
    times: Mapping[str, list[float]]
    failures: Counter[str]
    processor: float
    lease: float | None
    entries: float = 0
    node: float = 0

    @property
    def requests(self) -> int:
        """How many requests were answered."""
        return sum(map(len, self.times.values()))


class Deployment:
    """The processes of one contender. Whoever makes one calls :meth:`close`, also when :meth:`start` has failed."""

    def __init__(self, name: str, parent: Path, network: Network | Loopback, *, is_real: bool = False) -> None:
        self._is_real = is_real
        self.name = name
        self._network = network
        self._options = OPTIONS.get(name.removesuffix(LARGE).removesuffix(RELEASED))
        self._stack = ExitStack()
        self.folder = Path(tempfile.mkdtemp(dir=parent))
        sockets = self._stack.enter_context(tempfile.TemporaryDirectory())  # A socket's path must be short.
        self._servers = [f"{sockets}/{host}" for host in HOSTS]
        self._processes: list[int] = []
        port = free_range(3)
        self._peers = [f"{host}:{port}" for host in network.hosts]
        self._environment = {
            **os.environ,
            "PYTHONPATH": python_path(name, parent),
            "DJANGO_SETTINGS_MODULE": "benchmarks.real.settings" if is_real else "benchmarks.site.shop.settings",
            "SHOP_SCALE": "10" if name.endswith(LARGE) else "1",
        }
        self._cookies: list[str] = []
        self._log = self._stack.enter_context((self.folder / "log").open("w"))

    def start(self, followers: Sequence[str] = ()) -> None:
        """Start everything, fill the database and log the visitors in. ``followers`` are aliases of more clusters."""
        if self.name.startswith(DQLITE):
            databases = self._start_dqlite()
        else:
            databases = self._start_postgresql() if self._options is None else self._start_nodes(followers)
            self._fill(databases[0])
        for host in HOSTS:
            self._start_web_server(host, databases[host])
        wait_until("the shop answers", self._answers, 60)
        self._cookies = visitors.log_in(self._servers[0])
        for offset, alias in enumerate(() if self._options is None else databases[0]):
            self._run(databases[0], "raft", "transfer", shifted(self._peers[0], offset), "--database", alias)

    def warm_up(self, seconds: float) -> None:
        """Let the workers open their connections and fill their caches."""
        mix = [dict.fromkeys(real.VIEWS, 1)] * 12 if self._is_real else visitors.MIXES["shop"]
        visitors.visit(self._servers, mix, self._cookies, seconds * (3 if self._is_real else 1))

    def measure(self, mix: str, seconds: float) -> Round:
        """Let the visitors of a mix ask for ``seconds``."""
        totals, before, began = self._totals(), self.used(), time.monotonic()
        times, failures = visitors.visit(self._servers, visitors.MIXES[mix], self._cookies, seconds)
        took = time.monotonic() - began
        used = [now - then for now, then in zip(self.used(), before, strict=True)]
        held, turns, entries = (now - then for now, then in zip(self._totals(), totals, strict=True))
        lease = held / turns if turns else None
        return Round(took, times, failures, sum(used), lease, entries, max(used[: len(HOSTS)]))

    def audit(self) -> None:
        """Fail unless the stock of every product matches its orders, on every host."""
        wrong = [self._get_json(host, "audit") for host in HOSTS]
        if any(wrong):
            raise RuntimeError(f"{self.name}: the stock does not match the orders. Wrong products by host: {wrong}")

    def used(self) -> list[float]:
        """Return the processor seconds so far of each host's database, and then of each host's web server."""
        return [processor_seconds(process) for process in self._processes]

    def close(self) -> None:
        """End all processes."""
        self._stack.close()

    def _fill(self, databases: Databases) -> None:
        orders = 1_000_000 if self.name.endswith(LARGE) else 0
        code = FILL_REAL if self._is_real else f"from benchmarks.site.shop.models import fill; fill({orders})"
        self._run(databases, "shell", "-c", code)

    def _start_dqlite(self) -> list[Databases]:
        """Start three voters, of which the first leads, and load a SQLite file that was filled for them."""
        leader, file = self._peers[0], f"{self.folder}/filled.sqlite3"
        for host, peer in enumerate(self._peers):
            words = [f"--db={peer}", f"--api={shifted(peer, 1)}", f"--dir={self.folder}"]
            server = self._execute(host, {}, dqlite.SERVER, *words, *([f"--join={leader}"] if host else []))
            self._processes.append(server.pid)
            wait_until(f"dqlite has admitted {peer}", partial(self._dqlite_has, peer, 1), 60, every=0.5)
        wait_until("dqlite has three voters", partial(self._dqlite_has, "|voter", len(HOSTS)), 60, every=0.5)
        self._fill({"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": file}})
        self._run({}, leader, file, module=dqlite.__name__)
        return [{"default": {"ENGINE": dqlite.__name__, "NAME": dqlite.DATABASE, "HOST": leader}} for _ in HOSTS]

    def _dqlite_has(self, text: str, times: int) -> bool:
        """Return whether dqlite's list of members has a text so many times."""
        command = [*self._network.on(0), dqlite.SHELL, "--servers", self._peers[0], dqlite.DATABASE, ".cluster"]
        return (
            subprocess.run(command, capture_output=True, text=True, timeout=60, check=False).stdout.count(text)
            == times
        )

    def _start_postgresql(self) -> list[Databases]:
        servers = PostgresqlGroup(self.folder, network=self._network)
        self._stack.callback(servers.close)
        servers.start()
        self._environment |= servers.environment
        self._processes += servers.processes
        return [{"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres"}} for _ in HOSTS]

    def _start_nodes(self, followers: Sequence[str]) -> list[Databases]:
        """Start `raft node` on each host, and return each host's settings."""
        ours, folder = {"ENGINE": "django_raftsqlite"}, self.folder
        for words in (["init"], *(["issue", address] for address in self._network.hosts)):
            self._run({"default": {**ours, "NAME": f"{folder}/unused"}}, "raft", "cert", *words, f"--dir={folder}")
        more = {
            alias: {**ours, "OPTIONS": {"follows": "default", "port_offset": offset}}
            for offset, alias in enumerate(followers, 1)
        }
        databases: list[Databases] = []
        for host, address in enumerate(self._network.hosts):
            own = folder / address
            tls = {"certificate": f"{own}.pem", "key": f"{own}.key", "authority": f"{folder}/authority.pem"}
            options = {"node": self._peers[host], "peers": self._peers, "tls": tls, "timeout": 30, "host": False}
            default = {**ours, "NAME": f"{own}.sqlite3", "OPTIONS": options | self._options}
            databases.append({"default": default, **more})
            self._start_node(host, databases[host])
        return databases

    def _start_node(self, host: int, databases: Databases) -> None:
        self._spawn(host, databases, "django", "raft", "node")

    def _start_web_server(self, host: int, databases: Databases) -> None:
        self._spawn(host, databases, *self._gunicorn(host))

    def _gunicorn(self, host: int) -> list[str]:
        return [*GUNICORN, f"--bind=unix:{self._servers[host]}"]

    def _spawn(self, host: int, databases: Databases, *words: str) -> None:
        self._processes.append(self._start(host, databases, *words).pid)

    def _run(self, databases: Databases, *words: str, module: str = "django") -> None:
        if self._start(0, databases, module, *words).wait(scaled(600)):
            raise RuntimeError(f"{self.name}: {' '.join(words)} has failed:\n{Path(self._log.name).read_text()}")

    def _start(self, host: int, databases: Databases, *words: str) -> subprocess.Popen[bytes]:
        return self._execute(host, databases, sys.executable, "-m", *words)

    def _execute(self, host: int, databases: Databases, *words: str) -> subprocess.Popen[bytes]:
        command = [*self._network.on(host), *ENDS_WITH_PARENT, *words]
        environment = {**self._environment, "SHOP_DATABASES": json.dumps(databases)}
        process = subprocess.Popen(command, env=environment, cwd=self.folder, stdout=self._log, stderr=self._log)
        self._stack.callback(end, process)
        return process

    def _answers(self) -> bool:
        with suppress(OSError, visitors.RequestFailed):
            return all(visitors.get(server, "enter/u0") for server in self._servers)
        return False

    def _totals(self) -> list[float]:
        if self._options is None:
            return [0, 0, 0]
        totals: list[float] = self._get_json(0, "totals")
        return totals

    def _get_json(self, host: int, view: str) -> Any:
        return json.loads(visitors.get(self._servers[host], view).partition(b"\r\n\r\n")[2])


def python_path(name: str, parent: Path) -> str:
    """Return a contender's ``PYTHONPATH``."""
    released = f"{parent}/released" if name.endswith(RELEASED) else None
    return os.pathsep.join(filter(None, (released, str(ROOT), os.environ.get("PYTHONPATH"))))


def end(process: subprocess.Popen[Any]) -> None:
    """End a process, and wait for it."""
    process.terminate()
    try:
        process.wait(40)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()
