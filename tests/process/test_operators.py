"""Random histories of what operators do to real processes and their files, while applications write."""

from __future__ import annotations

import random
import shutil
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support.written import TABLE, WRITE, Written, listed, members

from .cluster import Cluster, ClusterNode, ProcessEnded, RemoteError, wait_until
from .conftest import NewCluster

TIMEOUT_SECONDS = 2.0
QUIET, SETTLED = 2.0, 30.0
"""Seconds without any change after which nothing more is expected, and for which that is waited for."""


class Operators:
    """People at work on the machines of a group. ``done`` is what they did."""

    def __init__(self, cluster: Cluster, rng: random.Random) -> None:
        self._cluster = cluster
        self._rng = rng
        self._written = Written()
        self._images: dict[ClusterNode, list[Path]] = {node: [] for node in cluster}
        self._files: list[Path] = []
        self._shelf = cluster.folder / "shelf"
        self._shelf.mkdir()
        self.done: list[str] = []
        self.figures: dict[str, int] = {}

    def begin(self) -> None:
        """The group starts, and has a table."""
        self._cluster.start(migrate=False)
        self._cluster[0].call("sql", query=TABLE)
        self._cluster.converge()

    def work(self) -> None:
        """Somebody writes, and somebody does something."""
        self.write(self._rng.randint(1, 5))
        self._look("before the next step")
        verbs: list[tuple[int, Callable[[], str]]] = [
            (3, self._stop),
            (4, self._start),
            (2, self._wipe),
            (3, self._take_image),
            (4, self._put_back),
            (1, self._copy_out),
            (2, self._copy_in),
            (1, self._copy_folder),
            (1, self._recover),
        ]
        done = ""
        while not done:
            (verb,) = self._rng.choices([verb for _, verb in verbs], [weight for weight, _ in verbs])
            done = verb()
        self.done.append(done)
        self._written.acknowledged -= self._lost()

    def write(self, count: int) -> None:
        """An application on some machine."""
        running = [node for node in self._cluster if node.running]
        if not running:
            return
        node = self._rng.choice(running)
        for _ in range(count):
            name = self._written.name()
            try:
                ((behind,),) = node.call("sql", query=WRITE.replace("?", "%s"), parameters=[name])
            except (RemoteError, ProcessEnded):
                return
            self._written.acknowledge(name, behind, node.address)

    # What people do

    def _some(self) -> ClusterNode:
        return self._rng.choice(self._cluster.nodes)

    def _halt(self, node: ClusterNode) -> str:
        if not node.running:
            return "which was down"
        if self._rng.random() < 0.5:
            node.stop()
            return "cleanly"
        node.kill()
        return "with kill -9"

    def _stop(self) -> str:
        node = self._some()
        return f"stop {node}, {self._halt(node)}"

    def _start(self) -> str:
        down = [node for node in self._cluster if not node.running]
        self._rng.shuffle(down)
        for node in down:
            node.start(wait=False)
        return f"start {down}" if down else ""

    def _wipe(self) -> str:
        node = self._some()
        how = self._halt(node)
        self._clear(node)
        return f"wipe {node}, {how}"

    def _take_image(self) -> str:
        node = self._some()
        image = self._shelf / f"image{len(self.done)}"
        if node.running and self._rng.random() < 0.5:
            how = "as it runs"
            with self._frozen():
                self._copy(node.name.parent, image)
        else:
            how = self._halt(node)
            self._copy(node.name.parent, image)
        self._images[node].append(image)
        return f"take an image of {node}, {how}"

    def _put_back(self) -> str:
        ready = [node for node in self._cluster if self._images[node]]
        if not ready:
            return ""
        node = self._rng.choice(ready)
        how = self._halt(node)
        image = self._rng.choice(self._images[node])
        self._clear(node)
        self._copy(image, node.name.parent)
        return f"put {node} back to {image.name}, {how}"

    def _copy_out(self) -> str:
        node = self._some()
        how = self._halt(node)
        if node.name.exists():
            self._files.append(self._shelf / f"file{len(self.done)}")
            shutil.copy2(node.name, self._files[-1])
        return f"copy the file of {node} out, {how}"

    def _copy_in(self) -> str:
        if not self._files:
            return ""
        node = self._some()
        how = self._halt(node)
        node.name.with_name(f"{node.name.name}-wal").unlink(missing_ok=True)
        shutil.copyfile(self._rng.choice(self._files), node.name)
        return f"copy a file over that of {node}, {how}"

    def _copy_folder(self) -> str:
        node, other = self._rng.sample(self._cluster.nodes, 2)
        how = self._halt(node), self._halt(other)
        self._clear(node)
        self._copy(other.name.parent, node.name.parent)
        return f"copy the folder of {other} to {node}, {how}"

    def _recover(self) -> str:
        """As the runbook has it: the others begin with nothing."""
        node = self._some()
        self._halt(node)
        peers = [each.address for each in self._cluster]
        done = node.manage("raft", "recover", "--members", *peers, "--yes", status=None)
        if done.status:
            return f"recover {node}: {done.stderr.strip().splitlines()[-1:]}"
        for other in self._cluster:
            if other is not node:
                self._halt(other)
                self._clear(other)
                other.settings["OPTIONS"].pop("peers", None)
                other.settings["OPTIONS"]["join"] = [node.address]
        node.start()
        return f"recover {node}, and the others begin anew"

    @staticmethod
    def _clear(node: ClusterNode) -> None:
        for path in node.name.parent.glob(f"{node.name.name}*"):
            shutil.rmtree(path) if path.is_dir() else path.unlink()

    @staticmethod
    def _copy(source: Path, target: Path) -> None:
        """A node's files, but for what only a running process has."""
        target.mkdir(exist_ok=True)
        ignored = shutil.ignore_patterns("socket", "lock", "*-shm")
        for path in source.glob("db.sqlite3*"):
            if path.is_dir():
                shutil.copytree(path, target / path.name, ignore=ignored)
            elif not path.name.endswith("-shm"):
                shutil.copy2(path, target / path.name)

    # What must be

    @contextmanager
    def _frozen(self) -> Iterator[None]:
        """All files are of one moment."""
        running = [node.worker for node in self._cluster if node.running and node.worker is not None]
        for worker in running:
            worker.pause()
        try:
            yield
        finally:
            for worker in running:
                worker.signal(signal.SIGCONT)

    def _lost(self) -> set[str]:
        """What was acknowledged, and is on no disk."""
        with self._frozen():
            return self._written.acknowledged.difference(
                *(self._written.on_disk(node.name) for node in self._cluster)
            )

    def _look(self, when: str) -> None:
        lost = self._lost()
        assert not lost, f"{when}: {listed(lost)} were acknowledged, and are on no disk any more"

    def check(self) -> None:
        """All machines run; what was acknowledged is served, or lies on the disk of one that says what is wrong."""
        self._start()
        said = self._said_when_quiet()
        self._look("in the end")
        served: set[str] = set()
        for node in self._cluster:
            try:
                served.update(name for (name,) in node.call("sql", query="SELECT name FROM written"))
            except (RemoteError, ProcessEnded) as error:
                said[node.address] += str(error)
        missing = self._written.acknowledged - served
        self.figures = {"served": len(self._written.acknowledged & served), "told": len(missing)}
        with self._frozen():
            for name in missing:
                where = [node.address for node in self._cluster if name in self._written.on_disk(node.name)]
                assert any(said[address] or any(address in text for text in said.values()) for address in where), (
                    f"{name} was acknowledged, lies on {where}, and nobody says so: {said}"
                )
            assert all(members(node.name).index or said[node.address] for node in self._cluster)

    def _said_when_quiet(self) -> dict[str, str]:
        """What each node says is wrong, when nothing changes any more."""
        before: Any = None
        since = time.monotonic()

        def quiet() -> dict[str, str] | None:
            nonlocal before, since
            statuses = [(node.address, node.status() or {}) for node in self._cluster]
            now = [
                [status.get(key) for key in ("role", "leader", "commit_index", "applied_index", "problem", "suspect")]
                for _, status in statuses
            ]
            if now != before:
                before, since = now, time.monotonic()
            if time.monotonic() - since < QUIET:
                return None
            keys = ("reason", "suspect", "problem", "differs")
            return {
                address: "; ".join(str(status[key]) for key in keys if status.get(key))
                for address, status in statuses
            }

        return wait_until("nothing changes any more", quiet, SETTLED, every=0.2)


@pytest.mark.timeout(900)
def test_whatever_operators_do_to_the_files_of_real_processes_no_acknowledged_row_is_lost(
    new_cluster: NewCluster, rng: random.Random, soak_seconds: float
) -> None:
    ends = time.monotonic() + soak_seconds
    histories = 0
    while not histories or time.monotonic() < ends:
        cluster = new_cluster(timeout=TIMEOUT_SECONDS)
        people = Operators(cluster, rng)
        people.begin()
        try:
            for _ in range(rng.randint(5, 8)):
                people.work()
            people.check()
        finally:
            print(f"history {histories}: {people.figures}", *people.done, sep="\n  ")
        cluster.destroy()
        histories += 1
    print(f"{histories} histories")
