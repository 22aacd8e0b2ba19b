"""Who is measured: processes of the test project on plain SQLite, PostgreSQL, one node, and three."""

from __future__ import annotations

import time
from collections.abc import Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import psutil  # type: ignore[import-untyped]

from tests.process.cluster import Cluster, ClusterNode, Worker
from tests.support import setups

from .postgresql import PostgresqlGroup, PostgresqlMissing

READS = ("get", "page")
BUSY_READS = ("busy-get", "busy-page")
WRITES_PER_SECOND = 200
WORKER = "benchmarks.common.worker"


@dataclass
class Contender:
    """``workers`` share the clients: client n works in process n modulo their number. ``servers`` are the other
    processes that do the work, by their ids: those of the other nodes, or of PostgreSQL.

    ``rival`` is the contender on PostgreSQL, if there is one. ``writer`` is the process that creates rows while
    BUSY_READS are measured.
    """

    name: str
    workers: Sequence[Worker]
    servers: Sequence[int] = ()
    ours: bool = False
    replicated: bool = False
    rival: str = ""
    writer: Worker | None = None

    def measure(self, operation: str, clients: int, seconds: float) -> Sample:
        """Run an operation with that many clients at once, for so long."""
        start = time.monotonic() + 0.15
        processes = [*(worker.pid for worker in self.workers), *self.servers]
        waiting: list[Future[Any]] = []
        for place, worker in enumerate(self.workers):
            mine = [client for client in range(clients) if client % len(self.workers) == place]
            if mine:
                waiting.append(worker.send("measure", name=operation, clients=mine, start=start, seconds=seconds))
        writes = None
        if self.writer is not None and operation in BUSY_READS:
            writes = self.writer.send("trickle", "writer", rate=WRITES_PER_SECOND, start=start, seconds=seconds)
        time.sleep(max(start - time.monotonic(), 0))  # until all clients are connected
        before = [processor_seconds(pid) for pid in processes]
        times = [taken for future in waiting for client in future.result(seconds + 120) for taken in client]
        used = [processor_seconds(pid) - earlier for pid, earlier in zip(processes, before, strict=True)]
        return Sample(len(times) / seconds, sorted(times), used, writes.result(120) if writes else 0.0)


def processor_seconds(pid: int) -> float:
    """What a process has used, with its children, of which PostgreSQL has one for each connection."""
    total = 0.0
    process = psutil.Process(pid)
    for each in (process, *process.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):  # it has ended, and counts among its parent's former children
            times = each.cpu_times()
            total += times.user + times.system + times.children_user + times.children_system
    return total


@dataclass
class Sample:
    """One round: operations per second, their sorted times in microseconds, and the seconds of processor time that
    each process used, those with clients first. ``writes`` is the rate that the writer beside readers reached.
    """

    rate: float
    times: list[int]
    processor: Sequence[float] = ()
    writes: float = 0.0

    @property
    def costs(self) -> list[float]:
        """Microseconds of processor time for each operation, by process."""
        return [seconds / max(len(self.times), 1) * 1e6 for seconds in self.processor]

    def quantile(self, share: float) -> float:
        """Milliseconds."""
        return self.times[min(int(len(self.times) * share), len(self.times) - 1)] / 1000 if self.times else 0.0


@dataclass
class Field:
    """All processes of a run, and the contenders they make up."""

    folder: Path
    _workers: list[Worker] = field(default_factory=list)
    _clusters: list[Cluster] = field(default_factory=list)
    _servers: list[PostgresqlGroup] = field(default_factory=list)

    def postgresql(self) -> PostgresqlGroup:
        """A started PostgreSQL of three servers. Raises PostgresqlMissing."""
        group = PostgresqlGroup(self.folder.parent)
        self._servers.append(group)
        try:
            group.start()
        except PostgresqlMissing:
            group.close()
            raise
        return group

    def clients_of(self, group: PostgresqlGroup, processes: int) -> list[Worker]:
        """Client processes of the primary, the first of which has filled it."""
        folder = self.folder / f"postgresql{len(self._workers)}"
        folder.mkdir()
        environment = {**group.environment, "TESTPROJECT_ENGINE": "postgresql"}
        workers: list[Worker] = []
        for _ in range(processes):
            workers.append(Worker({"NAME": str(folder / "unused")}, folder / "log", environment, WORKER))
            self._workers.append(workers[-1])
            workers[-1].wait_ready()
        workers[0].call("prepare", wait=120)
        return workers

    def sqlite3(self) -> Contender:
        """Django's own SQLite backend: WAL, synchronous FULL."""
        folder = self.folder / "sqlite3"
        folder.mkdir()
        worker = self.sqlite3_worker(folder)
        worker.call("prepare", wait=120)
        return Contender("sqlite3", [worker], writer=self.sqlite3_worker(folder))

    def sqlite3_worker(self, folder: Path) -> Worker:
        """One process on the plain database in ``folder``."""
        worker = Worker({"NAME": str(folder / "unused")}, folder / "log", {"TESTPROJECT_ENGINE": "sqlite3"}, WORKER)
        self._workers.append(worker)
        worker.wait_ready()
        worker.call("open")
        return worker

    def group(self, size: int, *, fill: bool = True, **options: Any) -> Cluster:
        """Return a started cluster in the SQLite setup, with data in it."""
        options = setups.BACK_TO_BARE | setups.SQLITE | options
        cluster = Cluster(self.folder / f"group{len(self._clusters)}", size, module=WORKER, **options)
        self._clusters.append(cluster)
        cluster.start(migrate=False)
        cluster[0].call("prepare", wait=120, fill=fill)
        cluster.converge(60)
        return cluster

    def close(self) -> None:
        """End all processes."""
        for cluster in self._clusters:
            cluster.destroy()
        for worker in self._workers:
            worker.kill()
        for group in self._servers:
            group.close()


def others(cluster: Cluster, *nodes: ClusterNode) -> list[int]:
    """The processes that host the other nodes of a group."""
    return [worker_of(node).pid for node in cluster if node not in nodes]


def worker_of(node: ClusterNode) -> Worker:
    """The process that hosts the node."""
    assert node.worker is not None
    return node.worker
