"""A disk that refuses the Raft log stops that node's acknowledgements until it has room again."""

from __future__ import annotations

import random
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from django_raftsqlite.core.common.encryption import new_key
from tests.support.history import check_lists, report
from tests.support.marks import soak
from tests.support.nodes import eventually

from .backed_up_site import ALONE, RunningStore, directory, readable
from .chaos import Chaos
from .cluster import Cluster, ClusterNode, RemoteError, check_files, until_accepted, wait_until
from .conftest import NewCluster
from .history_checks import ACCOUNTS, check_money, looked, print_figures
from .keys import keys_until
from .small_disks import SmallDisk


@pytest.fixture
def prepared(new_cluster: NewCluster) -> Iterator[tuple[Cluster, ClusterNode, SmallDisk]]:
    """A running cluster, one node of it with its log on a small disk, and that disk."""
    cluster = new_cluster()
    victim = cluster[1]
    disk = SmallDisk(victim.name.with_name(victim.name.name + ".raft"))
    try:
        cluster.start()
        yield cluster, victim, disk
        cluster.destroy()
    finally:
        disk.unmount()


@pytest.mark.parametrize("place", [soak("follower"), "leader"])
def test_a_node_whose_log_is_full_stops_and_says_why_while_the_others_go_on(
    prepared: tuple[Cluster, ClusterNode, SmallDisk], place: str
) -> None:
    """What is not on its disk it does not acknowledge; when space is back, it catches up by itself."""
    cluster, victim, disk = prepared
    make(cluster, victim, place)
    others = [node for node in cluster if node is not victim]
    (disk.folder / "reserve").unlink()  # else the node would go on with that for a moment
    disk.fill()
    texts = [f"{number} " + "x" * 5000 for number in range(400)]

    def failed() -> str | None:
        # The group writes on all the while; a leader that stops is replaced, which takes its moment.
        text = texts.pop()
        try:
            others[0].call("create", text=text)
        except RemoteError as error:
            assert error.kind in ("Unavailable", "CommitOutcomeUnknown"), error
        else:
            acknowledged.append(text)
        status = victim.status()
        disk.fill()  # also what the log gives back when it fails
        return status["reason"] if status and status["role"] == "failed" else None

    acknowledged: list[str] = []
    reason = wait_until("the node says that it stopped", failed, 30)
    assert "full" in reason.lower() or "space" in reason.lower(), reason
    assert reason in victim.log.read_text(), "its log says why"
    with pytest.raises(RemoteError, match="is full") as refused:
        victim.call("create", text="on the full node")
    assert refused.value.kind == "Unavailable"
    assert victim.call("count", text="on the full node", level="local") == 0, "local reads go on"

    for number, node in enumerate(others * 5):
        text = f"after the fault {number}"
        wait_until(f"{node} writes", partial(written, node, text, acknowledged), 15)
    assert not {"on the full node"} & set(others[0].call("texts"))

    disk.filler.unlink()
    disk.make_room()
    wait_until("it takes part again", lambda: (found := victim.status()) and found["leader"], 60)
    cluster.converge()
    texts_there = victim.call("texts")
    assert sorted(set(acknowledged)) == sorted(text for text in texts_there if text in set(acknowledged))
    victim.call("create", text="it writes again")
    cluster.converge()
    check_files(cluster.nodes)


def test_a_node_whose_whole_disk_is_full_stops_and_ends_cleanly(new_cluster: NewCluster) -> None:
    """The file and its WAL too: nothing is acknowledged any more, and its process ends without a traceback."""
    node = new_cluster(1)[0]
    disk = SmallDisk(node.folder / "small", "8m")
    node.keep_in(disk.folder)
    acknowledged = 0
    try:
        node.start()
        node.call("migrate", wait=60)
        with pytest.raises(RemoteError) as refused:
            for number in range(10_000):
                node.call("create", text=f"{number} " + "x" * 1000)
                acknowledged += 1
        assert refused.value.kind in ("WriteAborted", "Unavailable", "CommitOutcomeUnknown"), refused.value
        assert node.stop() == 0
        assert "atexit" not in node.log.read_text()
        disk.make_room()
        node.start()
        assert acknowledged <= len(node.call("texts")) <= acknowledged + 1
        node.call("create", text="it writes again")
        assert node.stop() == 0
    finally:
        node.destroy()
        disk.unmount()


@pytest.fixture
def alone(new_cluster: NewCluster) -> Iterator[tuple[ClusterNode, SmallDisk, SmallDisk]]:
    """A running node with one row, the small disk that has its files, and the one for its temporary files."""
    node = new_cluster(1)[0]
    with ExitStack() as stack:
        disk = SmallDisk(node.folder / "small", "16m")
        stack.callback(disk.unmount)
        temporary = SmallDisk(node.folder / "temporary", "80m")
        stack.callback(temporary.unmount)
        stack.callback(node.destroy)
        node.keep_in(disk.folder)
        node.environment["SQLITE_TMPDIR"] = str(temporary.folder)
        node.start()
        node.call("sql", query="CREATE TABLE t AS SELECT 'first' AS a")
        yield node, disk, temporary


def test_a_failed_transaction_names_the_full_disk_and_gives_its_room_back(
    alone: tuple[ClusterNode, SmallDisk, SmallDisk],
) -> None:
    node, disk, temporary = alone
    rows = "/* sqlite */ WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 30000) "
    for full, other, query in [
        (disk, temporary, rows + "INSERT INTO t SELECT zeroblob(1000) FROM n"),
        (temporary, disk, rows + "INSERT INTO t SELECT zeroblob(4000) || i FROM n ORDER BY 1"),
    ]:
        before = disk.free, temporary.free
        node.call("begin")
        with pytest.raises(RemoteError, match=f"disk is full .* in {full.folder}") as refused:
            node.call("sql", query=query)
        node.call("undo")
        assert str(other.folder) not in str(refused.value)
        assert disk.free > before[0] - 2**19 and temporary.free == before[1]
    until_accepted("it writes again", partial(node.call, "sql", query="UPDATE t SET a = 'second'"), "Unavailable")


def test_a_node_starts_again_and_again_on_a_disk_that_another_program_keeps_full(
    alone: tuple[ClusterNode, SmallDisk, SmallDisk],
) -> None:
    """Also after it has used its reserve up. It serves reads, and writes as soon as there is room."""
    node, disk, _ = alone
    (disk.folder / "db.sqlite3.raft" / "reserve").unlink()
    for end in (node.kill, node.stop, node.kill):
        disk.fill()
        end()
        disk.fill()
        node.start()
        assert node.call("sql", query="SELECT a FROM t") == [["first"]]
    disk.filler.unlink()
    insert = partial(node.call, "sql", query="INSERT INTO t VALUES ('second')")
    until_accepted("it writes again", insert, "Unavailable", "OperationalError")


def make(cluster: Cluster, victim: ClusterNode, place: str) -> None:
    """Have ``victim`` lead, or not."""
    cluster.make_leader(victim if place == "leader" else next(node for node in cluster if node is not victim))


def written(node: ClusterNode, text: str, acknowledged: list[str]) -> bool:
    """Write ``text`` unless the node is in between two leaders; a text whose outcome is unknown is not repeated."""
    if node.call("count", text=text, level="local"):
        return True
    try:
        node.call("create", text=text)
    except RemoteError as error:
        assert error.kind in ("Unavailable", "CommitOutcomeUnknown"), error
        return error.kind == "CommitOutcomeUnknown"
    acknowledged.append(text)
    return True


@pytest.mark.timeout(600)
@pytest.mark.setups("sqlite")
def test_transactions_fit_one_order_while_a_disk_fills_up_and_is_emptied(
    prepared: tuple[Cluster, ClusterNode, SmallDisk], rng: random.Random, soak_seconds: float
) -> None:
    """What each thread of each node was told, also on the node that stops in the midst of it, again and again."""
    cluster, victim, disk = prepared
    keys = keys_until(soak_seconds * 2 + 120)
    cluster[0].call("open_accounts", number=ACCOUNTS)
    cluster[0].call("open_lists", keys=keys)
    cluster.converge()
    chaos = Chaos(cluster, rng, {"recorded": (2, 2, 2)})
    chaos.start()
    end, fills = time.monotonic() + soak_seconds / 3, 0
    while fills == 0 or time.monotonic() < end:
        disk.fill()
        wait_until("the node stops", lambda: (found := victim.status()) and found["role"] == "failed", 60)
        fills += 1
        disk.filler.unlink()
        disk.make_room()
        wait_until("it takes part again", lambda: (found := victim.status()) and found["leader"], 60)
        time.sleep(rng.uniform(0.5, 2.0))
    chaos.stop()
    state = cluster.converge()
    history = chaos.history()
    final = [looked(f"final of {worker.pid}", worker, keys) for worker in chaos.processes()]
    print_figures(chaos, history, state)
    print(f"the disk was full {fills} times")
    assert not chaos.record().wrong
    anomalies = check_lists([*history, *final]) + check_money(cluster, history)
    assert not anomalies, report(anomalies)
    check_files(cluster.nodes)


def test_a_full_storage_gets_no_plain_rows_and_its_cut_files_do_not_count_as_lost(tmp_path: Path) -> None:
    (tmp_path / "key").write_text(new_key())
    disk, settings = SmallDisk(tmp_path / "kept"), f"{ALONE}OPTIONS['archive']['key'] = '{tmp_path}/key'"
    try:
        with RunningStore(tmp_path / "site", directory(disk.folder), settings) as site:
            site("migrate()")
            site.raft("backup")
            disk.fill()
            (tmp_path / "key").write_text(new_key() + (tmp_path / "key").read_text())
            site("Customer.objects.create(name='MARKER')")
            assert "No space left" in site.raft("backup", status=1)
            eventually(lambda: "No space left" in site.raft("status"), "the status names the cause")
            assert "cannot open" not in site.raft("backups")
            disk.make_room()
            eventually(lambda: site("node_status()['archive']['behind']") == 0, "the archive catches up")
            site.raft("drill")
        assert not readable(disk.folder, b"MARKER")
    finally:
        disk.unmount()
