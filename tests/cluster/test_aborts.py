"""A request that no member can apply is aborted: its author gets an error, and the cluster continues by itself."""

from __future__ import annotations

import io
import shutil
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from pathlib import Path

import apsw
import pytest
from django.core.management.base import BaseCommand, CommandError

from django_raftsqlite.backend.gateway.batches import Sender
from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, OperationalError, Unavailable, WriteAborted
from django_raftsqlite.core.node.apply import reserve
from django_raftsqlite.core.node.integrity import note
from django_raftsqlite.core.node.start.recovery import plan_recovery
from django_raftsqlite.core.sqlite.errors import NodeFault
from django_raftsqlite.core.sqlite.replay import transactions
from django_raftsqlite.core.sqlite.replay.parts import PartTable
from django_raftsqlite.core.sqlite.replay.transactions import TransactionRunner
from django_raftsqlite.management.context import Context
from django_raftsqlite.management.verbs import abort
from tests.support.nodes import DEADLINE, InProcessNodes, cluster, eventually, read, statement, write
from tests.support.poison import POISON, Poison

ENDLESS = "INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"
ROWS = "SELECT x FROM t"


@pytest.fixture
def poison(monkeypatch):
    return Poison(monkeypatch)


@contextmanager
def with_table(folder: Path, count: int, poison: Poison | None = None, **options) -> Iterator[InProcessNodes]:
    with cluster(folder, count, **options) as nodes:
        if poison is not None:
            poison.configs = nodes.configs
        write(nodes.nodes[0], "CREATE TABLE t (x)")
        nodes.quiet()
        yield nodes


def all_write(nodes: InProcessNodes, before=()):
    """Every member takes a write, and all have the same rows."""
    for number, node in enumerate(nodes.nodes):
        eventually(lambda node=node: node.status()["stuck"] is None, "it continues")
        write(node, "INSERT INTO t VALUES (?)", number)
    nodes.settle()
    rows = [*before, *((number,) for number in range(len(nodes.nodes)))]
    assert [read(node, ROWS) for node in nodes.nodes] == [rows] * len(nodes.nodes)
    assert len({node.status()["digest"] for node in nodes.nodes}) == 1


def left_stuck(nodes: InProcessNodes, author: int, running) -> None:
    with pytest.raises(CommitOutcomeUnknown):
        write(nodes.nodes[author], POISON, timeout=0.5)
    eventually(lambda: all(nodes.nodes[number].status()["stuck"] for number in running), "they are stuck")


def undecided(node):
    eventually(lambda: node.status()["undecided"], "the status says why nothing is decided")
    return node.status()["undecided"]


def raft_abort(node, *, yes=True, lose_later_writes=False):
    """Run the verb on a node once its status asks for that, and return what it prints."""
    undecided(node)
    printed = io.StringIO()
    options = {"yes": yes, "lose_later_writes": lose_later_writes, "timeout": DEADLINE}
    context = Context(BaseCommand(stdout=printed), "default", options)
    vars(context)["config"] = node.config
    abort.run(context)
    return printed.getvalue()


@pytest.mark.parametrize("count", [1, 3])
def test_a_request_that_no_member_can_apply_fails_for_its_author_alone(tmp_path, poison, count, caplog):
    with with_table(tmp_path, count, poison) as nodes:
        with pytest.raises(WriteAborted, match=r"no memory.*the group aborted it.*poison"):
            write(nodes.nodes[-1], POISON)
        all_write(nodes)
        for node in nodes.nodes:
            assert "no memory" in node.status()["aborted"]["text"]
            assert node.backend().figures()["counters"]["aborted_writes"] == 1
        logged = [each for each in caplog.records if getattr(each, "raft_event", "") == "write_aborted"]
        assert [each.levelname for each in logged] == ["ERROR"] * count


@pytest.mark.parametrize("count", [2, 3])
def test_a_member_that_fails_at_the_same_entry_for_another_reason_does_not_prevent_the_abort(
    tmp_path, poison, monkeypatch, count
):
    with with_table(tmp_path, count, poison) as nodes:
        other = nodes.follower()
        machine = nodes.host(other)._applier._machine
        apply, poisoned = machine.apply, []

        def failing(index, term, payload, **aborts):
            if b"poison" in payload:
                poisoned.append(index)
            if [index] == poisoned[:1] and not aborts:
                raise NodeFault("its disk is broken")
            return apply(index, term, payload, **aborts)

        monkeypatch.setattr(machine, "apply", failing)
        with pytest.raises(WriteAborted, match="no memory"):
            write(nodes.nodes[nodes.leader()], POISON)
        all_write(nodes)


def test_no_statement_of_an_aborted_batch_gets_a_result(tmp_path, poison):
    with with_table(tmp_path, 1, poison) as nodes:
        with closing(Sender(nodes.nodes[0], DEADLINE)) as sender, pytest.raises(WriteAborted):
            sender.execute([("INSERT INTO t SELECT 'tried first'", ()), (POISON, ())])
        all_write(nodes)


def test_an_endless_untried_write_is_aborted_after_its_budget(tmp_path):
    with with_table(tmp_path, 3, timeout=1.0, apply_timeout=0.5) as nodes:
        with pytest.raises(WriteAborted, match=r"too slow.*apply_timeout"):
            write(nodes.nodes[0], ENDLESS)
        all_write(nodes)


def test_without_their_mends_the_known_causes_fail_for_their_authors_too(tmp_path, monkeypatch):
    """The statements are sent untried, and apply does not clear a negative count of foreign keys."""
    rules_of = transactions.rules_of
    monkeypatch.setattr(transactions, "rules_of", lambda protocol: rules_of(protocol)._replace(mends_orphans=False))
    with with_table(tmp_path, 3, timeout=1.0, apply_timeout=1.0) as nodes:
        node = nodes.nodes[0]
        write(node, "CREATE TABLE parent (id INTEGER PRIMARY KEY)")
        write(node, "CREATE TABLE child (parent REFERENCES parent DEFERRABLE INITIALLY DEFERRED)")
        node.submit(
            statement("INSERT INTO child VALUES (7), (7), (7)"), {"foreign_keys": 0}, solo=True, timeout=DEADLINE
        )
        write(node, "CREATE TABLE page (text, wanted, place)")
        write(node, "INSERT INTO page VALUES (?, ?, 0)", "a" * 40_000, "a" * 20_000 + "b")
        numbers = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000000)"
        searches = f"({numbers} SELECT sum(instr(text || i, wanted)) FROM n)"
        for statements, cause in [
            (["CREATE VIRTUAL TABLE v USING vec0(x float[4])"], "no such module"),
            (["UPDATE child SET parent = 7 WHERE rowid = 1", "INSERT INTO parent VALUES (7)"], "FOREIGN KEY"),
            ([f"UPDATE page SET place = {searches}"], "too slow"),
        ]:
            with pytest.raises(WriteAborted, match=cause):
                node.submit_groups(
                    [*map(statement, statements)], [len(statements)], timeout=DEADLINE, definitions=None
                )
            eventually(lambda: not any(each.status()["stuck"] for each in nodes.nodes), "they continue")
        all_write(nodes)


def test_past_its_budget_a_write_is_not_interrupted_while_a_member_is_away(tmp_path, monkeypatch):
    with with_table(tmp_path, 3, timeout=1.0, apply_timeout=0.1) as nodes:
        nodes.nodes[nodes.follower()].close()
        author, finish, attempts = nodes.nodes[nodes.leader()], threading.Event(), []
        run = TransactionRunner._run_statement

        def slowly(runner, position, statement, *arguments):
            attempts.append(runner)
            while not finish.wait(0.01):
                runner._connection.execute("SELECT 1").fetchall()
            return run(runner, position, statement, *arguments)

        monkeypatch.setattr(TransactionRunner, "_run_statement", slowly)
        try:
            with pytest.raises(CommitOutcomeUnknown):
                write(author, "INSERT INTO t VALUES ('slow')", timeout=0.2)
            assert "takes longer than" in undecided(author)["text"]
        finally:
            finish.set()
        eventually(lambda: read(author, ROWS) == [("slow",)], "it is applied")
        assert len(attempts) == 2


def test_a_part_that_finds_no_room_fails_its_transaction_and_leaves_no_parts(tmp_path, monkeypatch):
    store = PartTable.store

    def cramped(table, part, time):
        if part.number == 1:
            raise apsw.FullError("database or disk is full")
        store(table, part, time)

    monkeypatch.setattr(PartTable, "store", cramped)
    with with_table(tmp_path, 3) as nodes:
        with pytest.raises(WriteAborted, match="no room"):
            write(nodes.nodes[0], "INSERT INTO t VALUES (?)", b"x" * 1_500_000)
        all_write(nodes)
        assert [node.status()["parted"] for node in nodes.nodes] == [0] * 3


def test_an_abort_is_decided_only_when_an_absent_member_returns(tmp_path, poison):
    with with_table(tmp_path, 3, poison) as nodes:
        away, leader = nodes.follower(), nodes.leader()
        nodes.nodes[away].close()
        left_stuck(nodes, leader, {0, 1, 2} - {away})
        text = undecided(nodes.nodes[leader])["text"]
        assert nodes.peers[away] in text and "manage.py raft abort" in text and "poison" in text
        nodes.restart(away)
        eventually(lambda: all(node.status()["aborted"] for node in nodes.nodes), "the group decides")
        all_write(nodes)


def test_an_operator_aborts_while_the_nodes_run_and_the_member_that_was_away_follows(tmp_path, poison):
    with with_table(tmp_path, 3, poison) as nodes:
        away, leader = nodes.follower(), nodes.leader()
        (other,) = {0, 1, 2} - {away, leader}
        nodes.nodes[away].close()
        left_stuck(nodes, leader, (leader, other))
        with pytest.raises(CommandError, match="add --yes"):
            raft_abort(nodes.nodes[other], yes=False)
        assert not nodes.host(leader)._driver.abort_records
        printed = raft_abort(nodes.nodes[other])
        assert "poison" in printed and nodes.peers[away] in printed and "is aborted" in printed
        eventually(lambda: nodes.nodes[leader].status()["aborted"], "it continues")
        assert f"`raft abort` on {nodes.peers[other]} aborted it" in nodes.nodes[leader].status()["aborted"]["text"]
        poison.immune = {away}
        nodes.restart(away)
        all_write(nodes)
        assert nodes.nodes[away].status()["snapshots"]["received_bytes"] == 0


def test_a_member_that_returns_having_applied_what_an_operator_aborted_is_suspect(tmp_path, poison, caplog):
    with with_table(tmp_path, 3, poison) as nodes:
        able = nodes.leader()
        stuck = sorted({0, 1, 2} - {able})
        poison.immune = {able}
        write(nodes.nodes[able], POISON)
        eventually(lambda: all(nodes.nodes[number].status()["stuck"] for number in stuck), "they are stuck")
        eventually(lambda: not any(nodes.nodes[number].status()["undecided"] for number in stuck), "one has it")
        nodes.nodes[able].close()
        raft_abort(nodes.nodes[stuck[0]])
        nodes.restart(able)
        eventually(lambda: "that was aborted" in caplog.text, "it finds that out by itself")
        eventually(lambda: "has copied the database from a healthy member" in caplog.text, "it takes a copy")
        all_write(nodes)


@contextmanager
def served_on_by_a_lost_member(folder: Path, poison: Poison) -> Iterator[tuple[InProcessNodes, list[int]]]:
    """Yield a cluster and its two stuck members. The third applied POISON and two transactions, and is down."""
    with with_table(folder, 3, poison) as nodes:
        able = nodes.leader()
        stuck = sorted({0, 1, 2} - {able})
        poison.immune = {able}
        write(nodes.nodes[able], POISON)
        connection = Connection(nodes.nodes[able], timeout=DEADLINE)
        for name in ("first", "second"):
            connection.cursor().execute("BEGIN IMMEDIATE")
            connection.cursor().execute("INSERT INTO t VALUES (?)", (name,))
            connection.commit()
        last = nodes.nodes[able].status()["applied_index"]
        eventually(
            lambda: all(nodes.nodes[each].status()["commit_index"] >= last for each in stuck), "they have them"
        )
        eventually(lambda: all(nodes.nodes[each].status()["stuck"] for each in stuck), "they are stuck")
        nodes.nodes[able].close()
        yield nodes, stuck


def test_an_operator_loses_later_transactions_only_with_a_further_flag(tmp_path, poison):
    with served_on_by_a_lost_member(tmp_path, poison) as (nodes, stuck):
        node = nodes.nodes[stuck[0]]
        with pytest.raises(CommandError, match=r"(?s)2 later transactions, from 20.* UTC.*raft retry.*rsync -a "):
            raft_abort(node)
        assert not any(nodes.host(each)._driver.abort_records for each in stuck)
        assert "2 later transactions" in raft_abort(node, lose_later_writes=True)
        eventually(lambda: node.status()["stuck"] is None, "it continues")
        write(node, "INSERT INTO t VALUES ('after')")
        assert read(node, ROWS) == [("after",)]


def test_a_recovery_refuses_to_lose_later_transactions_and_its_cure_loses_nothing(tmp_path, poison):
    with served_on_by_a_lost_member(tmp_path, poison) as (nodes, stuck):
        for each in stuck:
            nodes.nodes[each].close()
        config = nodes.configs[stuck[0]]
        with pytest.raises(OperationalError, match=r"(?s)poison.*2 later transactions.*without\s--fail-request"):
            plan_recovery(config, [config.address], fail_request=True)
        agreed = plan_recovery(config, [config.address], fail_request=True, lose_later_writes=True)
        assert "2 later transactions" in agreed.text and agreed.fails is not None
        plan_recovery(config, [config.address]).carry_out()
        poison.immune = {stuck[0]}
        node = nodes.restart(stuck[0])
        eventually(lambda: read(node, ROWS) == [("poison",), ("first",), ("second",)], "everything is there")


def test_a_new_disk_does_not_speak_for_the_lost_one(tmp_path, poison):
    with with_table(tmp_path, 3, poison) as nodes:
        able = nodes.leader()
        poison.immune = {able}
        write(nodes.nodes[able], POISON)
        nodes.nodes[able].close()
        poison.immune = set()
        config = nodes.configs[able]
        shutil.rmtree(config.folder)
        for path in config.name.parent.glob(f"{config.name.name}*"):
            path.unlink()
        nodes.configs[able] = replace(config, peers=(), join=(nodes.peers[able - 1],))
        nodes.restart(able)
        eventually(lambda: all(host._aborts.blocked_entry for host in map(nodes.host, range(3))), "all are stuck")
        eventually(lambda: all(m["stuck"] for m in nodes.nodes[able - 1].status()["members"]), "all have said so")
        assert nodes.peers[able] in undecided(nodes.nodes[able - 1])["text"]
        assert not nodes.host(able - 1)._driver.abort_records


def test_after_a_power_failure_an_acknowledged_write_is_not_aborted(tmp_path, poison):
    """The file has lost the write, and the log has it."""
    with with_table(tmp_path, 1, poison) as one:
        config = one.configs[0]
        one.nodes[0].close()
        older, told = config.name.read_bytes(), (config.folder / note.NAME).read_text()
        poison.immune = {0}
        write(one.restart(0), POISON)
        one.nodes[0].close()
        config.name.write_bytes(older)
        (config.folder / note.NAME).write_text(
            told.replace('"synced": true', '"synced": false').replace('"boot": "', '"boot": "x')
        )
        poison.immune = set()
        node = one.restart(0)
        assert "may have lost recent writes" in undecided(node)["text"]
        poison.immune = {0}
        eventually(lambda: node.status()["stuck"] is None, "it continues")
        assert read(node, ROWS) == [("poison",)]


def test_a_newcomer_that_could_apply_an_aborted_request_does_not(tmp_path, poison, monkeypatch):
    monkeypatch.setattr("django_raftsqlite.core.raft.engine.consensus.BATCH_ENTRIES", 1)
    with with_table(tmp_path, 3, poison) as nodes:
        with pytest.raises(WriteAborted):
            write(nodes.nodes[0], POISON)
        new = nodes.follower()
        nodes.nodes[new].close()
        config = nodes.configs[new]
        shutil.rmtree(config.folder)
        for path in config.name.parent.glob(f"{config.name.name}*"):
            path.unlink()
        nodes.configs[new] = replace(config, peers=(), join=(nodes.peers[new - 1],))
        poison.immune = {new}
        nodes.restart(new)
        eventually(lambda: nodes.nodes[new].status()["aborted"], "it follows the decision")
        all_write(nodes)
        assert nodes.nodes[new].status()["snapshots"]["received_bytes"] == 0


def test_without_room_for_its_reserve_a_node_sends_only_deletions(tmp_path, poison, monkeypatch):
    poison.error = apsw.FullError
    with with_table(tmp_path, 1, poison) as one:
        node, path = one.nodes[0], one.configs[0].folder / reserve.NAME
        assert path.stat().st_size == reserve.SIZE
        with monkeypatch.context() as full:
            full.setattr(reserve, "SIZE", 2**60)
            with pytest.raises(WriteAborted, match="no room"):
                write(node, POISON)
            assert not path.exists()
            with pytest.raises(Unavailable, match="only accepts writes that delete"):
                write(node, "INSERT INTO t VALUES (1)")
            write(node, "DELETE FROM t")
        eventually(lambda: not one.host(0)._reserve.lacking, "the reserve is made again")
        all_write(one)


def test_an_operator_aborts_nothing_that_has_been_applied(tmp_path):
    with with_table(tmp_path, 1) as one, pytest.raises(OperationalError, match="was applied in the meantime"):
        one.host(0).abort(one.nodes[0].status()["applied_index"], 0, "an operator", timeout=DEADLINE)
