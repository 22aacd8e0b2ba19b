"""Nodes that join, are removed and come back without their disks, with real threads, sockets and files.

They have the credentials that `raft init` sets up, certificates and no secret, unless a test says otherwise.
"""

from __future__ import annotations

import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.exceptions import OperationalError, Unavailable
from django_raftsqlite.core.node.api import NodeConfig, TLSFiles
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.node.start import members_file as roster
from django_raftsqlite.core.node.start.adoption import open_log
from django_raftsqlite.core.node.start.recovery import plan_recovery, readdress
from django_raftsqlite.core.node.start.startup import raft_config
from django_raftsqlite.core.raft.member.bootstrap import record_settings
from django_raftsqlite.management.init.certificates import init_authority, issue_certificate
from django_raftsqlite.management.text import render
from django_raftsqlite.ops.verdict import findings_of
from tests.support.nodes import InProcessNodes, cluster, eventually, read, statement
from tests.support.ports import free_ports

both_credentials = pytest.mark.parametrize("trio", ["certificates", "secret"], indirect=True)


@contextmanager
def secured_cluster(
    folder: Path, count: int, credentials: str = "certificates", **settings: Any
) -> Iterator[InProcessNodes]:
    made = InProcessNodes(folder, count, **settings)
    if credentials == "certificates":
        init_authority(folder, "tests", 1)
        issue_certificate(folder, ["127.0.0.1"], 1, folder)
        tls = TLSFiles(folder / "127.0.0.1.pem", folder / "127.0.0.1.key", (folder / "authority.pem",))
        made.configs = [replace(config, secret=None, tls=tls) for config in made.configs]
        made.nodes = [ProcessNode(config) for config in made.configs]
    with closing(made):
        made.start()
        yield made


def change(trio: InProcessNodes, verb: str, address: str, *, learner: bool = False) -> str:
    return trio.open_nodes()[0].backend().change_members(verb, address, learner=learner, timeout=20)


def wipe(trio: InProcessNodes, number: int, **settings: Any) -> None:
    """Stop a node, delete its files, and change its settings."""
    config = trio.configs[number]
    trio.nodes[number].close()
    shutil.rmtree(config.folder)
    for path in config.name.parent.glob(f"{config.name.name}*"):
        path.unlink()
    trio.configs[number] = replace(config, **settings)


def newcomer(trio: InProcessNodes, **settings: Any) -> int:
    """Start a node that asks the last member to be admitted; its number. Without a secret, it is announced first."""
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    if trio.configs[0].secret is None:
        change(trio, "add", address, learner=settings.get("learner", False))
    name = trio.configs[0].name.with_name(f"n{len(trio.nodes)}.sqlite3")
    config = replace(trio.configs[0], name=name, address=address, peers=(), **{"join": trio.peers[-1:], **settings})
    trio.peers += (address,)
    trio.configs.append(config)
    trio.nodes.append(ProcessNode(config))
    trio.nodes[-1].backend()
    return len(trio.nodes) - 1


def write(trio: InProcessNodes, number: int, value: int) -> None:
    trio.nodes[number].submit(statement("INSERT INTO t VALUES (?)", value), {}, solo=False, timeout=10)


def roles(trio: InProcessNodes, number: int = 0) -> dict[str, str]:
    return {member["address"]: member["role"] for member in trio.nodes[number].status()["members"]}


def count(trio: InProcessNodes, number: int) -> int:
    trio.nodes[number].read_barrier(timeout=10)
    readers = trio.nodes[number].readers
    reader = readers.acquire()
    try:
        return int(reader.execute("SELECT count(*) FROM t").fetchall()[0][0])
    finally:
        readers.release(reader)


@pytest.fixture
def trio(tmp_path: Path, request: pytest.FixtureRequest) -> Any:
    with secured_cluster(tmp_path, 3, getattr(request, "param", "certificates")) as trio:
        trio.leader()
        trio.nodes[0].submit(statement("CREATE TABLE t (n)"), {}, solo=False, timeout=10)
        yield trio


def is_voter(trio: InProcessNodes, number: int) -> bool:
    return roles(trio).get(trio.peers[number]) in {"leader", "follower"}


def refuses_reads(node: ProcessNode) -> None:
    """What it has is of the day on which it left, and would be so for ever; its other processes read it, too."""

    def refused(guest: ProcessNode) -> bool:
        try:
            read(guest, "SELECT count(*) FROM t")
        except Unavailable as error:
            return "it is not a member of a cluster" in str(error) and error.reason == "failed"
        return False

    with closing(ProcessNode(replace(node.config, host=False))) as guest:
        eventually(lambda: refused(node) and refused(guest), "it refuses reads")


@both_credentials
def test_a_node_joins_becomes_a_voter_and_is_removed(trio: InProcessNodes) -> None:
    for value in range(20):
        write(trio, 0, value)
    joined = newcomer(trio)
    eventually(lambda: is_voter(trio, joined), "the newcomer votes")
    write(trio, joined, 20)
    assert count(trio, joined) == 21

    def noted() -> bool:
        known = roster.read(trio.configs[joined].folder)
        return known is not None and known.voters == set(trio.peers)

    eventually(noted, "the members are noted for who may not open the log")
    said = trio.nodes[0].backend().change_members("remove", trio.peers[joined], learner=False, timeout=10)
    assert said == f"{trio.peers[joined]} is no longer a member"
    gone = eventually(lambda: trio.nodes[joined].status()["reason"], "the removed node says why it stopped")
    assert "was removed from the cluster" in gone or "no longer a member" in gone
    with pytest.raises(Unavailable, match="stopped itself"):
        write(trio, joined, 21)
    refuses_reads(trio.nodes[joined])
    trio.nodes[joined].close()
    again = trio.restart(joined)
    assert "member" in eventually(lambda: again.status()["reason"], "it remembers")
    refuses_reads(again)


@both_credentials
def test_a_node_that_was_removed_while_it_was_away_learns_of_it_when_it_comes_back(trio: InProcessNodes) -> None:
    """It has the lowest address, so it is not the one that dials."""
    trio.quiet()
    away = trio.peers.index(min(trio.peers))
    stop(trio, away)
    change(trio, "remove", trio.peers[away])
    back = trio.restart(away)
    eventually(lambda: back.status()["removed"], "it learns of its removal")
    assert "it was removed from the cluster" in str(back.status()["reason"])
    refuses_reads(back)
    assert trio.peers[away] not in roles(trio, (away + 1) % 3)


def test_a_certificate_alone_admits_nobody_and_raft_add_does(trio: InProcessNodes) -> None:
    trio.quiet()
    stop(trio, 2)
    change(trio, "remove", trio.peers[2])
    wipe(trio, 2, peers=(), join=trio.peers[:2])
    node = trio.restart(2)
    eventually(lambda: "raft add" in str(node.status()["problem"]), "it says what is missing")
    assert set(roles(trio)) == set(trio.peers[:2])
    change(trio, "add", trio.peers[2])
    eventually(lambda: is_voter(trio, 2), "it votes")


def test_a_member_that_was_away_follows_a_leader_that_joined_meanwhile(trio: InProcessNodes) -> None:
    """Its log does not know the leader, whose certificate alone gets no session."""
    trio.quiet()
    stop(trio, 2)
    joined = newcomer(trio, join=trio.peers[:1])
    eventually(lambda: is_voter(trio, joined), "the newcomer votes")
    change(trio, "transfer", trio.peers[joined])
    write(trio, joined, 1)
    back = trio.restart(2)
    eventually(lambda: back.status()["leader"] == trio.peers[joined], "it follows the new leader")
    assert count(trio, 2) == 1


def test_a_newcomer_is_not_promoted_while_a_command_hosts_it(tmp_path: Path) -> None:
    """The command ends, and one of two voters could not write."""
    with secured_cluster(tmp_path, 1) as one:
        one.nodes[0].submit(statement("CREATE TABLE t (n)"), {}, solo=False, timeout=10)
        joined = newcomer(one, reluctant=True)
        waits = f"of {one.peers[joined]} waits, because a management command hosts that node"
        eventually(lambda: waits in render("default", one.nodes[0].status()), "the status shows it")
        for value in range(20):
            write(one, joined, value)
        stop(one, joined)
        write(one, 0, 20)
        assert roles(one)[one.peers[joined]] == "newcomer"
        one.configs[joined] = replace(one.configs[joined], reluctant=False, priority=0)
        one.restart(joined)
        eventually(lambda: is_voter(one, joined), "a lasting process makes it a voter, whatever its priority")
        assert "promotion" not in render("default", one.nodes[0].status())


@both_credentials
def test_an_empty_node_is_admitted_with_the_present_voters_as_its_peers(trio: InProcessNodes) -> None:
    """The check W005 advises these peers, although they are not the initial members: on a new machine or disk."""
    trio.quiet()
    stop(trio, 2)
    change(trio, "remove", trio.peers[2])
    write(trio, 0, 1)
    (port,) = free_ports(1)
    trio.peers = (*trio.peers[:2], f"127.0.0.1:{port}")
    change(trio, "add", trio.peers[2])
    for number in (2, 0):
        wipe(trio, number, address=trio.peers[number], peers=trio.peers)
        node = trio.restart(number)
        eventually(lambda node=node: node.status()["ready"], "it is admitted")
        assert count(trio, number) == 1
        eventually(lambda number=number: is_voter(trio, number), "it votes")
        trio.quiet()


def test_a_newcomer_gets_a_copy_of_what_the_log_no_longer_has(tmp_path: Path) -> None:
    with secured_cluster(tmp_path, 1, log_entries=10) as one:
        one.leader()
        one.nodes[0].submit(statement("CREATE TABLE t (n)"), {}, solo=False, timeout=10)
        for value in range(100):
            write(one, 0, value)
        eventually(lambda: one.nodes[0].status()["log"]["first_index"] > 50, "the log is cut")
        joined = newcomer(one)
        eventually(lambda: is_voter(one, joined), "the newcomer votes")
        assert count(one, joined) == 100
        assert one.settle()["digest"]


def test_a_cluster_that_took_a_database_over_gives_all_of_it_to_who_joins(tmp_path: Path) -> None:
    """The log alone does not have it."""
    plain = NodeConfig(name=tmp_path / "n0.sqlite3", address="localhost", peers=("localhost",))
    with sqlite3.connect(plain.name) as connection:
        connection.execute("CREATE TABLE t (n)")
        connection.executemany("INSERT INTO t VALUES (?)", [(n,) for n in range(50)])
    connection.close()
    alone = ProcessNode(plain)
    alone.backend()
    alone.submit(statement("INSERT INTO t VALUES (50)"), {}, solo=False, timeout=10)
    alone.close()
    # Later it gets an address that others can reach.
    with secured_cluster(tmp_path, 1) as one:
        write(one, 0, 51)
        joined = newcomer(one)
        eventually(lambda: is_voter(one, joined), "the newcomer votes")
        assert count(one, joined) == 52
        one.settle()


def test_a_learner_reads_forwards_writes_and_does_not_vote(trio: InProcessNodes) -> None:
    joined = newcomer(trio, learner=True)
    eventually(lambda: roles(trio).get(trio.peers[joined]) == "learner", "it is a learner")
    write(trio, joined, 1)
    assert count(trio, joined) == 1
    assert trio.nodes[joined].status()["role"] == "learner"
    with pytest.raises(OperationalError, match="is not a voter, and cannot lead"):
        trio.nodes[0].backend().change_members("transfer", trio.peers[joined], learner=False, timeout=5)


def test_leadership_is_transferred_to_the_named_member_under_writes(trio: InProcessNodes) -> None:
    for value in range(4):
        to = trio.follower()
        write(trio, to, value)
        said = trio.nodes[0].backend().change_members("transfer", trio.peers[to], learner=False, timeout=10)
        assert said == f"{trio.peers[to]} leads the cluster"
        assert trio.leader() == to
    before = trio.leader()
    trio.nodes[before].backend().change_members("transfer", "", learner=False, timeout=10)
    assert trio.leader() != before


@pytest.mark.parametrize("file_is_left", [False, True])
def test_a_member_whose_folder_is_lost_is_admitted_again_by_itself(trio: InProcessNodes, file_is_left: bool) -> None:
    """Without its log the database file is of no use, whatever it holds."""
    for value in range(10):
        write(trio, 0, value)
    trio.settle()
    eventually(lambda: "unknown" not in roles(trio).values() and len(roles(trio)) == 3, "all are known")
    lost = trio.follower()
    trio.nodes[lost].close()
    shutil.rmtree(trio.configs[lost].folder)
    for path in trio.configs[lost].name.parent.glob(trio.configs[lost].name.name + "*"):
        if not file_is_left:
            path.unlink()
    trio.restart(lost)
    eventually(lambda: roles(trio, lost).get(trio.peers[lost]) in {"leader", "follower"}, "it votes again")
    eventually(lambda: trio.nodes[lost].status()["suspect"] is None, "its file is a sound member's")
    write(trio, lost, 10)
    assert count(trio, lost) == 11
    trio.settle()


def test_what_is_not_possible_is_refused_with_its_reason(trio: InProcessNodes) -> None:
    with pytest.raises(OperationalError, match=r"127\.0\.0\.1:1 is not a member; the members are"):
        trio.nodes[0].backend().change_members("remove", "127.0.0.1:1", learner=False, timeout=5)
    with pytest.raises(OperationalError, match="is a voter already"):
        trio.nodes[0].backend().change_members("add", trio.peers[1], learner=True, timeout=5)
    said = trio.nodes[trio.follower()].backend().change_members("add", "127.0.0.1:1", learner=True, timeout=5)
    assert said == "127.0.0.1:1 is a learner"
    assert trio.nodes[0].backend().change_members("add", "127.0.0.1:1", learner=True, timeout=5) == said


def stop(trio: InProcessNodes, number: int) -> None:
    trio.nodes[number].close()


def test_a_new_cluster_may_begin_at_a_new_address(trio: InProcessNodes) -> None:
    write(trio, 0, 1)
    trio.settle()
    for number in range(3):
        stop(trio, number)
    (port,) = free_ports(1)
    address = f"127.0.0.1:{port}"
    trio.configs[0] = replace(trio.configs[0], address=address, peers=(address,))
    plan_recovery(trio.configs[0], [address]).carry_out()
    trio.restart(0)
    write(trio, 0, 2)
    assert count(trio, 0) == 2


def test_a_log_that_is_not_the_databases_begins_no_new_cluster(trio: InProcessNodes) -> None:
    """A folder was copied from another member, or the file was: what only one of them has would be lost."""
    write(trio, 0, 1)
    trio.settle()
    stop(trio, 1)
    write(trio, 0, 2)
    for number in (0, 2):
        stop(trio, number)
    name = trio.configs[1].name
    name.with_name(f"{name.name}-wal").unlink(missing_ok=True)
    name.write_bytes(trio.configs[0].name.read_bytes())
    with pytest.raises(OperationalError, match=r"do not belong together.*recover on another node"):
        plan_recovery(trio.configs[1], [trio.peers[1]])


def test_a_sole_surviving_node_founds_a_new_cluster_with_its_data(trio: InProcessNodes) -> None:
    """Those of the old cluster are strangers to it; with empty folders they join, and everybody has the same."""
    for value in range(10):
        write(trio, 0, value)
    trio.settle()
    lineage = trio.nodes[0].status()["lineage"]
    config = trio.configs[0]
    with pytest.raises(OperationalError, match="stop it first"):
        plan_recovery(config, trio.peers)
    stop(trio, 0)
    with pytest.raises(OperationalError, match="a majority of the voters") as alive:
        plan_recovery(config, trio.peers)
    assert all(f"{peer} (log entries up to" in str(alive.value) for peer in trio.peers[1:])
    stop(trio, 1)
    assert f"These still run: {trio.peers[2]} (log entries up to" in plan_recovery(config, trio.peers).text
    stop(trio, 2)
    with pytest.raises(OperationalError, match="not among the members"):
        plan_recovery(config, trio.peers[1:])
    plan = plan_recovery(config, trio.peers[:2])
    assert "LOST" in plan.text and trio.peers[2] in plan.text
    plan.carry_out()
    trio.restart(0)
    write(trio, 0, 10)
    status = trio.nodes[0].status()
    assert status["role"] == "leader" and status["lineage"] != lineage
    assert roles(trio) == {trio.peers[0]: "leader", trio.peers[1]: "newcomer"}
    # One comes back as it was, by itself: nothing passes between the two clusters.
    trio.restart(2)
    old = trio.nodes[2]
    with pytest.raises(Unavailable, match="no quorum"):
        old.submit(statement("INSERT INTO t VALUES (99)"), {}, solo=False, timeout=2)
    stop(trio, 2)
    for number in (1, 2):
        wipe(trio, number, peers=(), join=(trio.peers[0],))
        change(trio, "add", trio.peers[number])
        trio.restart(number)
        eventually(lambda number=number: is_voter(trio, number), "it votes in the new group")
    write(trio, 2, 11)
    assert [count(trio, number) for number in range(3)] == [12, 12, 12]
    trio.settle()


def test_all_members_may_have_new_addresses_at_once(trio: InProcessNodes) -> None:
    """Also one that was behind: what it gets first names the old ones."""
    trio.quiet()
    away = trio.follower()
    stop(trio, away)
    there = [number for number in range(3) if number != away]
    backend = trio.nodes[there[0]].backend()
    for verb in ("add", "remove"):
        backend.change_members(verb, "127.0.0.1:1", learner=True, timeout=5)
    write(trio, there[0], 1)
    with pytest.raises(OperationalError, match="Stop all members first"):
        readdress(replace(trio.configs[away], address=trio.peers[away]), dict.fromkeys(trio.peers, "127.0.0.1:1"))
    for number in there:
        stop(trio, number)

    new = tuple(f"127.0.0.1:{port}" for port in free_ports(3))
    moved = dict(zip(trio.peers, new, strict=True))
    with pytest.raises(OperationalError, match="which is not its new address"):
        readdress(trio.configs[0], moved)
    trio.configs = [
        replace(config, address=address, peers=new) for config, address in zip(trio.configs, new, strict=True)
    ]
    with pytest.raises(OperationalError, match="raft readdress"):
        trio.restart(0)
    with pytest.raises(OperationalError, match="is not a member; the members are"):
        readdress(trio.configs[0], {"127.0.0.1:1": new[0]})
    trio.peers = new
    for config in trio.configs:
        readdress(config, moved)
    for number in range(3):
        trio.restart(number)
    write(trio, away, 2)
    trio.settle()
    assert [count(trio, number) for number in range(3)] == [2, 2, 2]
    for number in range(3):
        eventually(lambda number=number: set(roles(trio, number)) == set(new), "the new addresses are written down")
        stop(trio, number)
        trio.restart(number)
        trio.settle()


def test_a_node_with_copied_settings_and_another_clusters_name_stays_outside(tmp_path: Path) -> None:
    """It has the secret and knows the members, so that nothing else keeps it out."""
    with cluster(tmp_path, 3, group="shop") as trio:
        trio.quiet()
        initial_members = trio.peers
        for name in ("staging", ""):
            outside = newcomer(trio, group=name)
            trio.peers = initial_members  # whom the next one asks
            status = trio.nodes[outside].status
            eventually(lambda status=status: 'OPTIONS["group"] is' in str(status()["problem"]), "it says why")
        inside = newcomer(trio, group="shop")
        eventually(lambda: trio.configs[inside].address in roles(trio), "a node with the name is admitted")
        assert len(roles(trio)) == 4


def alone(trio: InProcessNodes) -> InProcessNodes:
    trio.leader()
    trio.nodes[0].submit(statement("CREATE TABLE t (n)"), {}, solo=False, timeout=10)
    trio.quiet()
    return trio


def findings(node: ProcessNode) -> str:
    return " ".join(each.text for each in findings_of(node.status(), 0, needs_backup=False))


def test_a_newcomer_that_restarts_with_the_start_of_the_log_does_not_take_the_first_members_place(
    tmp_path: Path,
) -> None:
    with secured_cluster(tmp_path, 1, "secret") as trio:
        first = alone(trio).host(0)._driver.view.members
        number = newcomer(trio)
        eventually(lambda: is_voter(trio, number), "it has joined")
        config = trio.configs[number]
        trio.close()
        with open_log(config) as log:
            log.forget_members()
            log.found(first)
            record_settings(raft_config(config, 1, unlogged=0), log)
            assert log.members.voters == first.voters


def test_a_newcomer_that_replays_the_log_differently_never_votes_with_that_result(tmp_path: Path) -> None:
    """Two such members would outvote the only one that has the data, as after a function has changed."""
    meaning = [1]

    def register(registry: Any) -> None:
        registry.create_function("f", 0, lambda: meaning[0], deterministic=True)

    with secured_cluster(tmp_path, 1, "secret", registrars=(register,), on_divergence="stop") as trio:
        alone(trio).nodes[0].submit(statement("INSERT INTO t VALUES (f())"), {}, solo=False, timeout=10)
        meaning[0] = 2
        numbers = [newcomer(trio, join=trio.peers[:1]) for _ in range(2)]
        eventually(lambda: any(node.status()["suspect"] for node in trio.nodes), "the difference is found")
        eventually(lambda: all(trio.nodes[each].status()["suspect"] for each in numbers), "both are suspect", 5)
        assert [roles(trio)[trio.peers[each]] for each in numbers] == ["newcomer"] * 2
        assert read(trio.nodes[0], "SELECT n FROM t") == [(1,)]


@both_credentials
def test_members_that_run_without_their_data_do_not_prevent_a_recovery(trio: InProcessNodes) -> None:
    trio.quiet()
    trio.close()
    wipe(trio, 1)
    wipe(trio, 2, peers=(), join=trio.peers[1:2])
    for number in (1, 2):
        trio.restart(number)
    assert "still run" not in plan_recovery(trio.configs[0], trio.peers).text


def test_a_file_that_was_edited_since_the_stop_begins_no_new_cluster(trio: InProcessNodes) -> None:
    """Its node would be suspect, with nobody to copy from."""
    trio.quiet()
    trio.close()
    with closing(sqlite3.connect(trio.configs[0].name)) as connection, connection:
        connection.execute("INSERT INTO t VALUES (1)")
    with pytest.raises(OperationalError, match=r"changed since this node was stopped.*No member is healthy"):
        plan_recovery(trio.configs[0], trio.peers)


@pytest.mark.parametrize("recovers", [False, True])
def test_an_earlier_readdress_does_not_undo_a_later_address(tmp_path: Path, recovers: bool) -> None:
    with secured_cluster(tmp_path, 1, "secret") as trio:
        alone(trio).close()
        second, third = (f"127.0.0.1:{port}" for port in free_ports(2))
        readdress(replace(trio.configs[0], address=second, peers=(second,)), {trio.peers[0]: second})
        config = trio.configs[0] = replace(trio.configs[0], address=third, peers=(third,))
        if recovers:
            plan_recovery(config, [third]).carry_out()
        assert [member["address"] for member in trio.restart(0).status()["members"]] == [third]
        write(trio, 0, 1)


@both_credentials
def test_a_follower_that_asks_for_its_own_removal_hears_that_it_is_done(trio: InProcessNodes) -> None:
    trio.quiet()
    number = trio.follower()
    address = trio.peers[number]
    assert "no longer" in trio.nodes[number].backend().change_members("remove", address, learner=False, timeout=5)


def test_a_difference_that_a_verification_has_found_stays_in_the_status(tmp_path: Path) -> None:
    """Two members have no majority that could repair one of them."""
    with secured_cluster(tmp_path, 2, "secret") as trio:
        alone(trio).nodes[0].submit(statement("INSERT INTO t VALUES ('unspoilt')"), {}, solo=False, timeout=10)
        trio.settle()
        stop(trio, 1)
        name = trio.configs[1].name
        name.write_bytes(name.read_bytes().replace(b"unspoilt", b"unspoiLt"))
        trio.restart(1).backend().verify(timeout=10)
        eventually(lambda: "different content" in findings(trio.nodes[0]), "the status says so", 5)
