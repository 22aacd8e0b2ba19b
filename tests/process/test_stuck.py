"""Members that cannot apply what the group has committed: for lack of room, or since it ends their processes."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from django_raftsqlite.core.exceptions import HostLost
from django_raftsqlite.core.node.registry import attach_node

from .cluster import Cluster, ClusterNode, RemoteError, check_files, wait_until
from .conftest import NewCluster
from .small_disks import SmallDisk

LONGEST = 90.0
"""Seconds: a member may take half a minute until it tries again."""
INDEX = "CREATE INDEX large_x ON large (x)"
ROWS = """
    INSERT INTO large (x) WITH RECURSIVE n (i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 8000)
    SELECT printf('%01000d', i * 7919 % 8000) FROM n
"""


class Disks:
    """The small disks of some members; unmounted after the test."""

    def __init__(self) -> None:
        self._mounted: list[SmallDisk] = []

    def mount(self, folder: Path) -> SmallDisk:
        disk = SmallDisk(folder)
        self._mounted.append(disk)
        return disk

    def unmount(self) -> None:
        for disk in reversed(self._mounted):
            disk.unmount()


@pytest.fixture
def disks() -> Iterator[Disks]:
    made = Disks()
    yield made
    made.unmount()


@pytest.fixture
def small(new_cluster: NewCluster, disks: Disks) -> Callable[[int], tuple[Cluster, list[SmallDisk]]]:
    """A running cluster with a large table; the databases of its first members are on disks that are full then, as
    are their temporary files. Their logs are elsewhere."""

    def make(count: int) -> tuple[Cluster, list[SmallDisk]]:
        cluster, full = new_cluster(), []
        for node in cluster.nodes[:count]:
            disk = disks.mount(node.folder / "small")
            disk.make_room()
            node.keep_in(disk.folder)
            node.environment["SQLITE_TMPDIR"] = str(disk.folder)
            disks.mount(disk.folder / "db.sqlite3.raft").make_room()
            full.append(disk)
        start_with_rows(cluster)
        for disk in full:
            # A later checkpoint would take the room that is left for small entries.
            wait_until("the file has the rows", lambda disk=disk: (disk.folder / "db.sqlite3").stat().st_size > 8e6)
            disk.fill()
            os.truncate(disk.filler, disk.filler.stat().st_size - 256 * 1024)  # enough for small entries
        return cluster, full

    return make


def start_with_rows(cluster: Cluster) -> None:
    cluster.start()
    cluster[0].call("sql", query="CREATE TABLE large (x)")
    cluster[0].call("sql", query=ROWS, wait=60)
    cluster.converge()


@pytest.mark.soak
def test_full_folders_for_temporary_files_cost_nothing_where_the_database_has_room(
    new_cluster: NewCluster, disks: Disks
) -> None:
    """Whether they are full when a node starts, or fill up while it runs."""
    cluster, temporary = new_cluster(), []
    for node in cluster.nodes:
        temporary.append(disks.mount(node.folder / "temporary"))
        node.environment["SQLITE_TMPDIR"] = str(temporary[-1].folder)
    for disk in temporary[1:]:
        disk.make_room()
    start_with_rows(cluster)
    for disk in temporary:
        disk.fill()
    cluster[0].call("sql", query=INDEX, wait=60)
    cluster[1].call("sql", query="UPDATE large SET x = x || 'x'", wait=60)
    cluster[2].call("sql", query="VACUUM", wait=60)
    cluster.converge()
    assert not any(map(stuck, cluster.nodes))
    check_files(cluster.nodes)


def stuck(node: ClusterNode) -> str | None:
    told = node.status()
    return None if told is None else told["stuck"]


def refused(node: ClusterNode, disk: SmallDisk) -> None:
    """Also the processes that are attached to it."""
    for worker in (node.worker, node.attach()):
        assert worker is not None
        with pytest.raises(RemoteError, match=INDEX[:12]) as caught:
            worker.call("create", text="refused")
        assert (caught.value.kind, caught.value.reason) == ("Unavailable", "stuck")
        assert f" MiB are free in {disk.folder}" in str(caught.value)


def create_once_admitted(node: ClusterNode, text: str) -> None:
    """Write a row. The leader refuses writes until the members have reported the space that was freed."""

    def created() -> bool:
        try:
            node.call("create", text=text)
        except RemoteError as error:
            if error.reason != "full":
                raise
            return False
        return True

    wait_until("the leader admits a write", created)


def test_one_member_without_room_costs_the_others_nothing(
    small: Callable[[int], tuple[Cluster, list[SmallDisk]]],
) -> None:
    """It says which folder is full, and goes on when there is room; nobody starts it again."""
    cluster, (disk,) = small(1)
    victim, *others = cluster.nodes
    others[0].call("sql", query=INDEX, wait=60)
    wait_until("it says that it is stuck", lambda: stuck(victim))
    refused(victim, disk)
    assert victim.call("count", text="0", level="local") == 0, "local reads go on"
    for number in range(10):
        others[number % 2].call("create", text=f"{number}")
    disk.make_room("256m")
    cluster.converge(LONGEST)
    assert stuck(victim) is None
    victim.call("create", text="it writes again")
    cluster.converge()
    check_files(cluster.nodes)


def test_a_write_for_which_nobody_has_room_fails_for_its_author_and_the_group_goes_on(
    small: Callable[[int], tuple[Cluster, list[SmallDisk]]],
) -> None:
    """The disks have enough space for the leader to admit the short statement, but not for its index."""
    cluster, disks = small(3)
    for disk in disks:
        os.truncate(disk.filler, disk.filler.stat().st_size - 3 * 2**20)
    create_once_admitted(cluster[0], "before")
    author = cluster[0].attach()

    def failure_once_admitted() -> RemoteError | None:
        """A report from the moment when the disks were quite full may still arrive, and make the leader refuse."""
        with pytest.raises(RemoteError) as caught:
            author.call("sql", query=INDEX, wait=60)
        return None if (caught.value.kind, caught.value.reason) == ("Unavailable", "full") else caught.value

    failure = wait_until("the leader admits the statement", failure_once_admitted)
    assert failure.kind == "WriteAborted"
    assert re.search(r"no room.* MiB are free", str(failure))
    cluster.converge()
    for node in cluster.nodes:
        create_once_admitted(node, f"{node}")
    for disk in disks:
        disk.make_room("256m")
    cluster[0].call("sql", query=INDEX, wait=60)
    cluster.converge()
    check_files(cluster.nodes)


def test_a_large_update_that_also_fills_the_log_disks_makes_no_member_suspect(
    new_cluster: NewCluster, disks: Disks
) -> None:
    cluster = new_cluster()
    for node in cluster.nodes:
        disk = disks.mount(node.folder / "small")
        disk.make_room("24m")
        node.keep_in(disk.folder)
    cluster.start()
    cluster[0].call("sql", query="CREATE TABLE page (id INTEGER PRIMARY KEY, text)")
    cluster[0].call("sql", query="INSERT INTO page (id) VALUES " + ", ".join(f"({row})" for row in range(300)))
    with pytest.raises(RemoteError, match="no room") as caught:
        cluster[0].call("sql", query=f"UPDATE page SET text = '{'x' * 200_000}'", wait=60)
    assert caught.value.kind == "WriteAborted"
    cluster.converge()
    for node in cluster.nodes:
        create_once_admitted(node, f"{node}")
    cluster.converge()
    check_files(cluster.nodes)


def test_an_entry_that_kills_the_applying_process_causes_no_crash_loop(cluster: Cluster) -> None:
    """After the second time the member waits, and votes, and says so; an operator can have it tried at once."""
    victim, *others = cluster.nodes
    victim.stop()
    victim.environment["TEST_DIE_AT"] = json.dumps(["while applying", "deadly"])
    victim.start()
    others[0].call("create", text="deadly")
    for _ in range(2):
        wait_for_its_end(victim)
        victim.start(wait=False)
    reason = wait_until("it says that it is stuck", lambda: stuck(victim))
    assert "2 processes in a row died while applying it" in reason and "INSERT INTO" in reason
    assert victim.running
    others[1].kill()
    others[0].call("create", text="with the vote of the one that is stuck")
    others[1].start()

    assert raft_retry(victim) is None
    wait_for_its_end(victim)
    del victim.environment["TEST_DIE_AT"]
    victim.start()
    reason = wait_until("it says that it is stuck", lambda: stuck(victim))
    assert "3 processes in a row" in reason
    assert "continues" in (raft_retry(victim) or "")
    cluster.converge()
    assert "is not stuck" in (raft_retry(victim) or "")
    check_files(cluster.nodes)


def wait_for_its_end(node: ClusterNode) -> None:
    """Of its process, which kills itself."""
    wait_until("its process has ended", lambda: not node.running)
    node.kill()  # its pipes are closed


def raft_retry(node: ClusterNode) -> str | None:
    """What ``raft retry`` says; None when the process ended before it did."""
    attached = attach_node(node.config)
    assert attached is not None
    try:
        return attached.retry(timeout=20)
    except HostLost:
        return None
    finally:
        attached.close()
