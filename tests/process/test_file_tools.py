"""Tools handle a node's files without changing a row, while writes flow and the node is killed.

`RAFTSQLITE_TOOL_SEEDS=500` runs that many seeds, half of them on three nodes.
"""

from __future__ import annotations

import itertools
import logging
import os
import random
import resource
import shutil
import signal
import sqlite3
import subprocess
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest

from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.sqlite.file import checksums, wal
from tests.support.forks import fork, in_child
from tests.support.nodes import InProcessNodes, eventually, read, write
from tests.support.seeds import choose_seed

SEEDS = int(os.environ.get("RAFTSQLITE_TOOL_SEEDS", "4"))
ALARMS = ("is suspect", "stopped itself", "continues with this file", "Traceback")


class Writer:
    """A process that hosts a node, writes without end, and notes each acknowledged row."""

    def __init__(self, config: NodeConfig) -> None:
        self.config, self.pid = config, 0
        self.log, self.notes = config.name.with_suffix(".log"), config.name.with_suffix(".rows")
        self.log.touch()
        self.notes.touch()

    def start(self) -> None:
        self.pid = fork()
        if not self.pid:
            try:
                logging.basicConfig(filename=self.log, force=True)
                self._write()
            except BaseException:
                logging.getLogger().exception("the writer has ended")
            finally:
                os._exit(1)

    def _write(self) -> None:
        node = ProcessNode(self.config)
        for number in itertools.count():
            row = os.urandom(8).hex()
            try:
                write(node, "INSERT INTO t VALUES (?, randomblob(?))", row, number % 5 * 1500, timeout=60)
            except OperationalError:
                if len(self.config.peers) == 1:
                    raise
            else:
                with self.notes.open("a") as notes:
                    notes.write(f"{row}\n")
            time.sleep(0.005 * len(self.config.peers))

    def await_writes(self) -> None:
        def has_written() -> bool:
            said = self.log.read_text()
            assert not any(alarm in said for alarm in ALARMS), said
            return len(self.rows()) >= wanted

        wanted = len(self.rows()) + 3
        eventually(has_written, "writes go on")

    def rows(self) -> list[str]:
        return self.notes.read_text().split()

    def kill(self) -> None:
        if self.pid:
            os.kill(self.pid, signal.SIGKILL)
            os.waitpid(self.pid, 0)
            self.pid = 0


def checkpoint(path: Path, rng: random.Random) -> None:
    with closing(sqlite3.connect(path, timeout=10)) as tool:
        for mode in rng.choices(["PASSIVE", "FULL", "RESTART", "TRUNCATE"], k=rng.choice([1, 20])):
            tool.execute(f"PRAGMA wal_checkpoint({mode})").fetchall()


def checkpoint_on_a_full_disk(path: Path, rng: random.Random) -> None:
    limit = max(path.stat().st_size, 32768) + rng.randrange(6000)

    def run() -> None:
        resource.setrlimit(resource.RLIMIT_FSIZE, (limit, limit))
        with suppress(sqlite3.OperationalError):
            checkpoint(path, rng)

    in_child(run)


def checkpoint_beside_an_old_reader(path: Path, rng: random.Random) -> None:
    with closing(sqlite3.connect(path, timeout=10)) as reader, closing(sqlite3.connect(path, timeout=0.05)) as tool:
        reader.executescript("BEGIN; SELECT count(*) FROM t")
        time.sleep(rng.uniform(0, 0.05))
        tool.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchall()


def hard_links(path: Path, rng: random.Random) -> None:
    snapshot = path.with_name("snapshot")
    shutil.rmtree(snapshot, ignore_errors=True)
    snapshot.mkdir()
    subprocess.run(["cp", "-al", *path.parent.glob(f"{path.name}*"), snapshot], check=False)  # files may vanish


def touch(path: Path, rng: random.Random) -> None:
    for each in path.parent.glob(f"{path.name}*"):
        os.utime(each, rng.choice([None, (1, 1)]))


def back_up(path: Path, rng: random.Random) -> None:
    with closing(sqlite3.connect(path, timeout=10)) as tool, closing(sqlite3.connect(":memory:")) as copy:
        tool.backup(copy)


def delete_shm(path: Path, rng: random.Random) -> None:
    Path(f"{path}-shm").unlink(missing_ok=True)


def delete_wal(path: Path, rng: random.Random) -> None:
    Path(f"{path}-wal").unlink(missing_ok=True)


TOOLS = [
    checkpoint,
    checkpoint_on_a_full_disk,
    checkpoint_beside_an_old_reader,
    hard_links,
    touch,
    back_up,
    delete_shm,
]


@pytest.mark.parametrize("round_", range(SEEDS // 2))
@pytest.mark.parametrize("count", [1, 3])
def test_tools_that_change_no_row_stop_no_node_and_lose_no_write(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, count: int, round_: int
) -> None:
    rng = random.Random(choose_seed())
    monkeypatch.setattr(wal, "CHECKPOINT_PAGES", rng.choice([40, 4000]))
    monkeypatch.setattr(checksums, "SAMPLE_BYTES", rng.choice([2**16, 2**24]))
    cluster = InProcessNodes(tmp_path, count)
    with closing(cluster):
        cluster.start()
        write(cluster.nodes[0], "CREATE TABLE t(x, filler)", timeout=60)
        cluster.settle()
    writers = [Writer(config) for config in cluster.configs]
    try:
        for writer in writers:
            writer.start()
        for _ in range(6):
            # Only a running node can put back a -wal file, which may hold the only copy of a page.
            killed = rng.choice(["never", "never", "never", "before", "after"])
            tool = rng.choice([*TOOLS, delete_wal] if killed == "never" else TOOLS)
            chosen = rng.choice([writers, [rng.choice(writers)]])
            print(tool.__name__, "killed", killed, [writer.config.name.name for writer in chosen])
            for writer in chosen:
                writer.await_writes()
            for writer in chosen:
                if killed == "before":
                    writer.kill()
                tool(writer.config.name, rng)
                if killed != "never":
                    time.sleep(rng.uniform(0, 0.03))
                    writer.kill()
                    writer.start()
        for writer in writers:
            writer.await_writes()
    finally:
        for writer in writers:
            writer.kill()
    with closing(cluster):
        for node in [cluster.restart(number) for number in range(count)]:
            write(node, "DELETE FROM t WHERE 0", timeout=60)
            rows = [row for (row,) in read(node, "SELECT x FROM t")]
            assert len(rows) == len(set(rows)) and set(rows) >= {row for each in writers for row in each.rows()}
            assert read(node, "PRAGMA integrity_check") == [("ok",)]
