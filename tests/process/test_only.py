"""`raft only` on three machines: the command runs on one of them, whatever happens to that one."""

from __future__ import annotations

import json
import signal
import sys
import time
from contextlib import ExitStack, closing
from itertools import pairwise, permutations
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.support.printing import Printing

from .cluster import ClusterNode, pause, wait_until
from .conftest import NewCluster
from .proxy import Network

DEADLINE = 90.0

BEAT = """
import json, os, sys, time
began = time.monotonic()
token, fence = int(os.environ["RAFT_TOKEN"]), os.environ["RAFT_FENCE"]
path = f"{sys.argv[1]}/{token}"
while True:
    with open(path, "w") as file:
        json.dump([token, int(sys.argv[2]), fence, began, time.monotonic()], file)
    os.replace(path, path + ".run")
    time.sleep(0.01)
"""
"""Keeps a file up to date with its :class:`Run`."""

WRITE = "from django.db import connection; connection.cursor().execute('CREATE TABLE late(a)')"


class Run(NamedTuple):
    token: int
    machine: int
    fence: str
    began: float
    ended: float


def runs(folder: Path) -> list[Run]:
    return sorted(Run(*json.loads(file.read_text())) for file in folder.glob("*.run"))


def running(folder: Path, after: int = 0) -> Run:
    """Wait for a run that is alive now, and whose token is above ``after``."""
    now = time.monotonic()
    return wait_until(
        f"a run after token {after}",
        lambda: [run for run in runs(folder) if run.token > after and run.ended > now],
        DEADLINE,
    )[-1]


def manage(node: ClusterNode, *arguments: str, **environment: str) -> Printing:
    """A command on a node's machine, which never hosts the node."""
    return node.site(options={"host": False}, deadline=DEADLINE).start(*arguments, **environment)


@pytest.mark.timeout(400)
def test_the_command_moves_when_its_machine_is_lost_and_never_runs_twice(
    network: Network, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """A partition, a killed leader, a killed supervisor, and a frozen one whose command can no longer write."""
    cluster = new_cluster(timeout=30)
    network.install(cluster)
    cluster.start(migrate=False)
    only = "raft", "only", "beat", "--lease=2", "--", sys.executable, "-S", "-c", BEAT, str(tmp_path)
    with ExitStack() as stack:
        supervisors = [stack.enter_context(closing(manage(node, *only, str(node.index)))) for node in cluster]

        run = running(tmp_path)
        links = [link for link in permutations(cluster.peers, 2) if cluster[run.machine].address in link]
        for link in links:
            network.hold(*link)
        running(tmp_path, after=run.token)
        for link in links:
            network.release(*link)

        leader = cluster.wait_leader()
        leader.kill()
        leader.start()
        cluster.wait_leader()

        run = running(tmp_path)
        supervisors[run.machine].end(signal.SIGKILL)

        run = running(tmp_path, after=run.token)
        pause(supervisors[run.machine].pid)
        running(tmp_path, after=run.token)
        late = manage(cluster[run.machine], "shell", "--command", WRITE, RAFT_FENCE=run.fence)
        late.wait_for(rf"LockLost.*'beat' was lost \(token {run.token}\)")
        assert cluster[run.machine].call("sql", query="SELECT 1 FROM sqlite_schema WHERE name = 'late'") == []

    every = runs(tmp_path)
    first = every[0].began
    for run in every:
        print(f"token {run.token:3} on machine {run.machine}: {run.began - first:7.3f} to {run.ended - first:7.3f} s")
    gaps = [later.began - earlier.ended for earlier, later in pairwise(every)]
    print(f"the longest gap: {max(gaps):.1f} s")
    assert min(gaps) > 0
