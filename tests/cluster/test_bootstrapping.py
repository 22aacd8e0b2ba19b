"""An initial member with an empty folder cannot tell a first start from a lost disk, and does no harm either way."""

from __future__ import annotations

import shutil
import sqlite3
from contextlib import closing
from dataclasses import replace

import pytest

from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.core.common.timing import BOOTSTRAP_DELAY_SECONDS
from django_raftsqlite.core.exceptions import OperationalError, Unavailable
from django_raftsqlite.core.node.api import NodeConfig, TLSFiles
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.core.raft.net.history import log_end, marks
from tests.support.audit import Shell, member_id
from tests.support.endpoints import Authority
from tests.support.lost_disks import grown_group_without_its_first_disk, lose_database
from tests.support.nodes import DEADLINE, cluster, eventually, read, write

both_rounds = pytest.mark.parametrize(
    ("question", "answer"), [("pre_vote", "pre_vote_reply"), ("request_vote", "response_vote")]
)


def candidate(question, last_index):
    return {"type": question, "term": 2, "last_log_index": last_index, "last_log_term": 1}


@both_rounds
def test_an_empty_initial_member_votes_only_after_it_has_met_all_others(tmp_path, clock, question, answer):
    with Shell(tmp_path, connected=False) as shell:
        shell.replica.connected("c", member_id("c"))
        shell.receive("c", candidate(question, 3))
        assert not shell.sent_of(answer)
        assert "waiting for b" in shell.replica.view.problem
        shell.replica.connected("b", member_id("b"))
        shell.replica.disconnected("b")
        shell.receive("c", candidate(question, 3))
        assert shell.sent_of(answer)


@both_rounds
def test_an_empty_initial_member_votes_only_for_the_longest_log(tmp_path, clock, shell, question, answer):
    """Its old disk may have committed entries with b, and b may not know that."""
    with Shell(tmp_path, "ac", address="b") as other:
        other.elect(clock)
        last, _ = other.replica.propose(b"acknowledged")
        assert other.commit_index < last
        shell.replica.bootstrapping.note_peer_log_end("b", *log_end(marks(other.log)))
    shell.receive("c", candidate(question, last - 1))
    assert not shell.sent_of(answer)
    shell.receive("c", candidate(question, last))
    assert shell.sent_of(answer)


@pytest.mark.parametrize("highest", [False, True], ids=["lowest address", "highest address"])
def test_a_sole_initial_member_with_a_new_disk_rejoins_the_cluster_that_grew_from_it(tmp_path, highest):
    with grown_group_without_its_first_disk(tmp_path, 3, highest=highest) as trio:
        trio.configs[0] = replace(trio.configs[0], founding_delay=3 * BOOTSTRAP_DELAY_SECONDS)  # for a busy machine
        write(trio.restart(0), "INSERT INTO t VALUES (2)", timeout=DEADLINE)
        trio.settle()
        assert [read(node, "SELECT n FROM t") for node in trio.nodes] == 3 * [[(1,), (2,)]]


def test_with_certificates_alone_it_waits_and_says_how_to_rejoin(tmp_path):
    authority = Authority(tmp_path, "authority")
    tls = TLSFiles(*authority.issue("127.0.0.1"), (authority.path,))
    with grown_group_without_its_first_disk(tmp_path, 3, secret=None, tls=tls) as trio:
        founder = trio.restart(0)
        advice = f'write OPTIONS["join"] = ["{trio.peers[1]}"]'
        eventually(lambda: advice in str(trio.host(0).view.problem), "it says what to do")
        with pytest.raises(Unavailable, match="does not start a new cluster"):
            write(founder, "CREATE TABLE other (n)", timeout=0.2)
        founder.close()
        shutil.rmtree(trio.configs[0].folder)
        trio.configs[0] = replace(trio.configs[0], peers=(), join=trio.peers[1:2])
        write(trio.restart(0), "INSERT INTO t VALUES (2)", timeout=DEADLINE)
        assert read(trio.nodes[0], "SELECT n FROM t") == [(1,), (2,)]


def test_while_it_waits_to_rejoin_it_takes_no_copied_database_over(tmp_path):
    with grown_group_without_its_first_disk(tmp_path, 2) as pair:
        founder = pair.restart(0)
        eventually(lambda: pair.host(0).view.waiting, "it has heard of its group")
        founder.close()
        lose_database(pair.configs[0])
        with closing(sqlite3.connect(pair.configs[0].name)) as copied:
            copied.execute("CREATE TABLE copied (n)")
        for _start in range(2):
            with pytest.raises(OperationalError, match="raft load"):
                write(pair.restart(0), "INSERT INTO copied VALUES (1)", timeout=1)
            pair.nodes[0].close()


def test_a_sole_initial_member_begins_when_the_delay_is_over_and_nobody_calls(tmp_path, clock):
    with Shell(tmp_path, "", founding_delay=2.5) as shell:
        shell.wake(clock)
        assert not shell.replica.is_leader
        shell.replica.refused("b", "not a member")
        clock.now += 2.5
        shell.wake(clock)
        assert not shell.replica.is_leader
        shell.replica.refused("b", None)
        shell.wake(clock)
        assert shell.replica.is_leader
        shell.replica.close()
    with Shell(tmp_path, "", founding_delay=2.5) as restarted:
        restarted.tick()
        assert restarted.replica.is_leader


def test_a_database_that_is_taken_over_does_not_wait(tmp_path):
    with closing(sqlite3.connect(tmp_path / "n0.sqlite3")) as plain:
        plain.execute("CREATE TABLE t (n)")
    with cluster(tmp_path, 1, founding_delay=3600.0) as one:
        write(one.nodes[0], "INSERT INTO t VALUES (1)")
        assert read(one.nodes[0], "SELECT n FROM t") == [(1,)]


@pytest.mark.parametrize(("timeout", "delay"), [(1, 0.5), (5, 2.5), (60, 2.5)])
def test_the_delay_leaves_time_for_the_first_write(tmp_path, timeout, delay):
    settings = {"ENGINE": "django_raftsqlite", "NAME": tmp_path / "db.sqlite3", "OPTIONS": {"timeout": timeout}}
    assert configure("default", settings).node.founding_delay == delay


def test_a_node_without_a_port_does_not_wait(tmp_path):
    config = NodeConfig(tmp_path / "db.sqlite3", "localhost", ("localhost",), founding_delay=3600.0)
    with closing(ProcessNode(config)) as node:
        write(node, "CREATE TABLE t AS SELECT 1 AS n")
        assert read(node, "SELECT n FROM t") == [(1,)]
