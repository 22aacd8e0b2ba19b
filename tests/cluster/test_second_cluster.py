"""No machine serves its own data beside a cluster that it belongs to, or was told to join. Nothing is erased."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from django_raftsqlite.backend.configuration.following import FirstGroup, shifted
from django_raftsqlite.core.common.protocols import NEWEST, OLDEST
from django_raftsqlite.core.exceptions import OperationalError, Unavailable
from django_raftsqlite.core.node.api import NodeConfig, TLSFiles
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.node.protocol import Protocol
from django_raftsqlite.core.node.start.recovery import plan_recovery
from tests.support.endpoints import Authority
from tests.support.lost_disks import grown_group_without_its_first_disk, lose_disk
from tests.support.nodes import DEADLINE, InProcessNodes, cluster, eventually, read, write

OWN = "SELECT n FROM own"


def run_standalone(name):
    config = NodeConfig(name, "localhost", ("localhost",))
    with closing(ProcessNode(config)) as node:
        write(node, "CREATE TABLE own AS SELECT 7 AS n")
    return config


def rows_in(path):
    with closing(sqlite3.connect(path)) as connection:
        return connection.execute(OWN).fetchall()


def wait_until_it_yields(node):
    eventually(lambda: node.status()["removed"], "it has yielded")


def assert_serves_nothing(node, why):
    with pytest.raises(Unavailable, match=why):
        write(node, "INSERT INTO own VALUES (8)", timeout=0.2)
    with pytest.raises(Unavailable, match=why):
        read(node, OWN)


def test_a_machine_that_ran_alone_and_is_told_to_join_does_not_start_while_the_members_are_silent(tmp_path):
    with closing(InProcessNodes(tmp_path, 2)) as pair:
        standalone = run_standalone(pair.configs[0].name)
        pair.configs[0] = replace(pair.configs[0], peers=(), join=pair.peers[1:])
        with pytest.raises(OperationalError, match=r"a cluster of its own.*mkdir aside && mv n0.sqlite3\* aside"):
            pair.restart(0)
    with closing(ProcessNode(standalone)) as node:
        assert read(node, OWN) == [(7,)]


def test_a_site_that_lists_its_future_peers_serves_once_they_all_ask_to_join_it(tmp_path):
    with closing(InProcessNodes(tmp_path, 3, timeout=0.3)) as trio:
        run_standalone(trio.configs[0].name)
        first = trio.restart(0)
        for number in (1, 2):
            assert_serves_nothing(first, f"asked to join it: .*{trio.peers[number]}")
            trio.configs[number] = replace(trio.configs[number], peers=(), join=trio.peers[:1])
            trio.restart(number)
        eventually(lambda: len(trio.host(2).view.members.voters) == 3, "all vote")
        write(first, "INSERT INTO own VALUES (8)", timeout=DEADLINE)
        trio.settle()
        assert [read(node, OWN) for node in trio.nodes] == 3 * [[(7,), (8,)]]


@pytest.mark.parametrize("began_here", [False, True])
def test_a_follower_keeps_its_own_cluster_only_where_the_followed_one_began(tmp_path, began_here):
    with closing(InProcessNodes(tmp_path, 2)) as pair:
        pair.configs[0] = replace(pair.configs[0], peers=pair.peers[:1])
        pair.configs[1] = replace(pair.configs[1], peers=(), join=pair.peers[:1])
        write(pair.restart(0), "CREATE TABLE t (n)")
        eventually((pair.configs[0].folder / "members.json").exists, "the members are noted")
        pair.restart(1)
        eventually(lambda: len(pair.host(1).view.members.voters) == 2, "both vote")
    first = pair.configs[0 if began_here else 1]
    offset = int(pair.peers[1].rpartition(":")[2]) - int(pair.peers[0].rpartition(":")[2])
    offset = offset if began_here else -offset  # the other node's port, which is free again
    cache = replace(
        run_standalone(tmp_path / "cache.sqlite3"),
        address=shifted(first.address, offset),
        peers=(),
        secret=first.secret,
        discovery=FirstGroup("default", offset, first),
    )
    with closing(ProcessNode(cache)) as node:
        if began_here:
            assert read(node, OWN) == [(7,)]
        else:
            with pytest.raises(OperationalError, match="a cluster of its own"):
                node.backend()


def found_while_the_others_are_away(group):
    for node in group.nodes[1:]:
        node.close()
    group.configs[0] = replace(group.configs[0], founding_delay=0.0)
    write(group.restart(0), "CREATE TABLE own AS SELECT 7 AS n")
    return group.nodes[0]


@pytest.mark.parametrize("credentials", ["secret", "certificates"])
def test_a_founder_with_a_new_disk_yields_when_its_cluster_turns_up(tmp_path, credentials):
    authority = Authority(tmp_path, "authority")
    tls = {"secret": None, "tls": TLSFiles(*authority.issue("127.0.0.1"), (authority.path,))}
    with grown_group_without_its_first_disk(tmp_path, 2, **tls if credentials == "certificates" else {}) as pair:
        founder, config = found_while_the_others_are_away(pair), pair.configs[0]
        why = f"{pair.peers[1]} counts {config.address} as a member.*stays in {config.name}"
        with closing(ProcessNode(replace(config, host=False))) as attached:
            assert read(attached, OWN) == [(7,)]
            pair.restart(1)
            wait_until_it_yields(founder)
            attached.status()
            assert_serves_nothing(attached, why)
        pair.nodes[1].close()
        founder.close()
        assert_serves_nothing(pair.restart(0), why)
        pair.nodes[0].close()
        plan_recovery(config, [config.address]).carry_out()
        pair.restart(1)
        assert read(pair.restart(0), OWN) == [(7,)]


def test_it_yields_too_to_members_that_lack_its_protocol(tmp_path):
    with grown_group_without_its_first_disk(tmp_path, 2, protocols=(OLDEST, NEWEST - 1)) as pair:
        pair.configs[0] = replace(pair.configs[0], protocols=(OLDEST, NEWEST))
        founder = found_while_the_others_are_away(pair)
        eventually(lambda: founder.status()["protocol"]["used"] == NEWEST, "it uses the newest protocol")
        pair.restart(1)
        wait_until_it_yields(founder)


def test_a_cluster_with_another_secret_stops_nobody(tmp_path):
    with grown_group_without_its_first_disk(tmp_path, 2) as pair:
        founder = found_while_the_others_are_away(pair)
        pair.configs[1] = replace(pair.configs[1], secret="another secret, as long as the first")
        other = pair.restart(1)
        eventually(lambda: "its secret is not" in str(other.status()["problem"]), "it has dialled")
        write(founder, "INSERT INTO own VALUES (8)")


def test_it_yields_too_if_another_empty_machine_has_joined_it(tmp_path):
    with grown_group_without_its_first_disk(tmp_path, 3) as trio:
        founder = found_while_the_others_are_away(trio)
        lose_disk(trio.configs[1])
        trio.restart(1)
        eventually(lambda: len(trio.host(0).view.members.voters) == 2, "the empty machine has joined")
        trio.restart(2)
        wait_until_it_yields(founder)
        assert_serves_nothing(founder, "counts .* as a member")


def test_an_image_from_before_the_cluster_grew_yields(tmp_path):
    with closing(InProcessNodes(tmp_path, 2)) as pair:
        config = pair.configs[0] = replace(pair.configs[0], peers=pair.peers[:1])
        pair.configs[1] = replace(pair.configs[1], peers=(), join=pair.peers[:1])
        write(pair.restart(0), "CREATE TABLE own AS SELECT 7 AS n")
        pair.nodes[0].close()
        image = replace(config, name=tmp_path / "image.sqlite3")
        shutil.copy(config.name, image.name)
        shutil.copytree(config.folder, image.folder)
        pair.restart(0), pair.restart(1)
        eventually(lambda: len(pair.host(1).view.members.voters) == 2, "both vote")
        pair.nodes[0].close()
        pair.configs[0] = image
        wait_until_it_yields(pair.restart(0))


def test_former_members_yield_to_the_node_that_has_recovered_their_cluster(tmp_path):
    with cluster(tmp_path, 3) as trio:
        write(trio.nodes[0], "CREATE TABLE own AS SELECT 7 AS n")
        trio.settle()
        for node in trio.nodes:
            node.close()
        plan_recovery(trio.configs[0], trio.peers).carry_out()
        for number in range(3):
            trio.restart(number)
        for node in trio.nodes[1:]:
            wait_until_it_yields(node)
        write(trio.nodes[0], "INSERT INTO own VALUES (8)", timeout=DEADLINE)


def test_a_file_without_its_log_is_kept_aside_before_the_cluster_replaces_it(tmp_path):
    with closing(InProcessNodes(tmp_path, 2)) as pair:
        pair.configs[0] = replace(pair.configs[0], peers=pair.peers[:1])
        config = pair.configs[1] = replace(pair.configs[1], peers=(), join=pair.peers[:1])
        shutil.rmtree(run_standalone(config.name).folder)
        write(pair.restart(0), "CREATE TABLE t AS SELECT 1 AS n")
        node = pair.restart(1)
        eventually(lambda: node.status()["digest"] == pair.nodes[0].status()["digest"], "it has the cluster's data")
        (kept,) = config.folder.glob("replaced-*/*.sqlite3")
        assert rows_in(kept) == [(7,)]


def test_a_member_that_has_caught_up_with_an_empty_cluster_is_not_new_at_its_next_start(tmp_path, monkeypatch):
    monkeypatch.setattr(Protocol, "tick", lambda *_: None)  # so that no entry raises the protocol
    with cluster(tmp_path, 2) as pair:
        eventually(lambda: not pair.host(0)._note.new, "it has caught up")
        for node in pair.nodes:
            node.close()
        assert read(pair.restart(0), "SELECT 1") == [(1,)]
