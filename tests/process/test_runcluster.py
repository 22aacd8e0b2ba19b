"""``manage.py runcluster`` on a copy of the test project: three real nodes, killed, changed and found again."""

from __future__ import annotations

import json
import os
import re
import signal
from pathlib import Path
from typing import Any

import pytest

from tests.support.processes import alive
from tests.support.sites import Site

from .cluster import wait_until
from .running import NODES, start

__all__ = ["start"]


def test_a_cluster_serves_survives_and_is_found_again(start: Any, tmp_path: Path) -> None:
    """Pages from three nodes, the leader killed, nothing lost, a clean end, a second start."""
    cluster = start("--noreload", "--migrate", "--run", "seed --orders 3")
    cluster.wait_for(r"^node +pages +raft +data$")
    page, member = f"http://127.0.0.1:{cluster.port + 2}/", cluster.raft_address(3)
    cluster.wait_for(rf"^node3 +{page} +{member} +\.raftsqlite/node3$")
    cluster.wait_for(r"^cluster \| node\d is the leader \(term \d+\)")
    cluster.wait_for(r"^seed +\| 42 products and 3 orders added")
    pids = cluster.ready()
    assert cluster.get(1, "/api/events/", {"text": "before"})
    leader = cluster.leader()

    second_terminal = Site(tmp_path / "project", "project.settings")
    second_terminal.environment |= {"TESTPROJECT_DATA": str(tmp_path / "project" / "data"), "RUNCLUSTER_NODE": "2"}
    status = "raft", "status", "--format", "json"
    told = second_terminal.manage(*status, status=None)
    assert "Using node2 of the running cluster" in told.stderr
    assert json.loads(told)["node"] == cluster.raft_address(2)

    since = len(cluster.lines)
    os.kill(pids[leader], signal.SIGKILL)
    other, event = leader % NODES + 1, {"text": "meanwhile"}
    wait_until(lambda: f"no write: {cluster.lines}", lambda: cluster.get(other, "/api/events/", event), 60)
    cluster.wait_for(rf"^cluster \| node{leader} \(pid {pids[leader]}\) was ended by SIGKILL; it is restarted")
    cluster.wait_for(r"^cluster \| node\d is the leader", since=since)
    for node in pids:
        wait_until(cluster.tail, lambda node=node: cluster.events(node) == ["before", "meanwhile"], 60)

    pids = cluster.ready()
    assert cluster.end(signal.SIGINT) == 0
    assert not [pid for pid in pids.values() if alive(pid)]
    assert cluster.lines[-1] == "cluster | stopped"

    told = second_terminal.manage(*status, status=None)
    assert "no process hosts" in told.stderr

    again = start("--noreload")
    pids = again.ready()
    for node in pids:
        wait_until(again.tail, lambda node=node: again.events(node) == ["before", "meanwhile"], 60)
    # kill -9 of the parent leaves no orphan; wait() fails if one holds the output.
    again.end(signal.SIGKILL)
    wait_until("an orphan is left", lambda: not [pid for pid in pids.values() if alive(pid)], 60)


@pytest.mark.soak
def test_changed_code_rolls_through_the_nodes_with_the_leader_last(start: Any, tmp_path: Path) -> None:
    """One after the other, each with a process of its own; all serve the new code in the end."""
    cluster = start("--migrate")
    cluster.wait_for(r"^migrate \| .*shop\.0001_initial\.\.\. OK")
    before = cluster.ready()
    views = tmp_path / "project" / "shop" / "views.py"
    old, new = "described = describe_node()", "described = {**describe_node(), 'new': 1}"
    views.write_text(views.read_text().replace(old, new))
    cluster.wait_for(r"^cluster \| every node runs the new code")
    leader, order = None, []
    for line in cluster.lines:
        if match := re.match(r"cluster \| node(\d) is the leader", line):
            leader = match[1]
        elif match := re.match(r"cluster \| restarting node(\d)", line):
            order.append(match[1])
            assert match[1] != leader or len(order) == NODES, f"the leader was not the last: {cluster.lines}"
    assert sorted(order) == ["1", "2", "3"]
    after = cluster.ready()
    assert not set(before.values()) & set(after.values())
    assert [cluster.get(node, "/node.json")["new"] for node in after] == [1, 1, 1]
    assert cluster.end(signal.SIGTERM) == 0
