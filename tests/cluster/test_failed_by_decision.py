"""A statement without an end is in the log, and no member can get past it: people decide that it failed."""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, OperationalError
from django_raftsqlite.core.node.apply import applier
from django_raftsqlite.core.node.start import recovery
from django_raftsqlite.core.node.start.recovery import plan_recovery
from django_raftsqlite.core.sqlite.replay import machine
from tests.support.nodes import InProcessNodes, cluster, eventually, read, write

ENDLESS = "INSERT INTO t WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"


@contextlib.contextmanager
def at_its_end(folder: Path, count: int) -> Iterator[InProcessNodes]:
    """Members that were stopped while they applied a statement without an end; one write came behind it."""
    with cluster(folder, count, timeout=3600.0, apply_timeout=1.0) as nodes:  # within its time budget
        write(nodes.nodes[0], "CREATE TABLE t (x)")
        write(nodes.nodes[0], "INSERT INTO t VALUES ('before')")
        nodes.quiet()
        with pytest.raises(CommitOutcomeUnknown, match="a long statement is being applied"):
            write(nodes.nodes[0], ENDLESS, timeout=1)
        with pytest.raises(CommitOutcomeUnknown):
            write(nodes.nodes[0], "INSERT INTO t VALUES ('behind')", timeout=1)
        eventually(lambda: all(node.status()["applying"] for node in nodes.nodes), "all of them apply it")
        for node in nodes.nodes:
            node.close()
        yield nodes


@pytest.fixture(autouse=True)
def stops_soon(monkeypatch: pytest.MonkeyPatch) -> None:
    """A node that is stopped ends, whatever it is applying."""
    monkeypatch.setattr(applier, "CLOSE_TIMEOUT_SECONDS", 0.2)


@pytest.mark.slow
def test_a_cluster_goes_on_without_the_request_and_with_all_others(tmp_path: Path) -> None:
    with at_its_end(tmp_path, 3) as nodes:
        config = nodes.configs[0]
        told = plan_recovery(config, nodes.peers)
        assert ENDLESS[:60] in told.text and "--fail-request" in told.text and told.fails is None
        plan = plan_recovery(config, nodes.peers, fail_request=True)
        assert "request will count as FAILED" in plan.text
        plan.carry_out()
        nodes.restart(0)
        eventually(lambda: read(nodes.nodes[0], "SELECT x FROM t") == [("before",), ("behind",)], "it goes on")
        write(nodes.nodes[0], "INSERT INTO t VALUES ('after')")
        for number in (1, 2):
            other = nodes.configs[number]
            shutil.rmtree(other.folder)
            for path in other.name.parent.glob(f"{other.name.name}*"):
                path.unlink()
            nodes.configs[number] = replace(other, peers=(), join=(nodes.peers[0],))
            nodes.restart(number)
        nodes.settle()
        rows = [("before",), ("behind",), ("after",)]
        assert [read(node, "SELECT x FROM t") for node in nodes.nodes] == [rows] * 3
        assert all(node.status()["snapshots"]["received_bytes"] for node in nodes.nodes[1:]), "nobody gets that entry"


def test_a_decision_that_was_interrupted_is_finished_before_the_node_runs_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Else it would go on in a cluster whose other members may apply what it has not."""
    with at_its_end(tmp_path, 1) as one:
        config = one.configs[0]
        plan = plan_recovery(config, one.peers, fail_request=True)

        def interrupted(*_: object, **__: object) -> None:
            raise KeyboardInterrupt

        with monkeypatch.context() as patched:
            patched.setattr(recovery, "reset_to_single_voter", interrupted)
            with pytest.raises(KeyboardInterrupt):
                plan.carry_out()
        with pytest.raises(OperationalError, match=r"raft recover.*run it again"):
            one.restart(0)
        plan_recovery(config, one.peers, fail_request=True).carry_out()
        one.restart(0)
        write(one.nodes[0], "INSERT INTO t VALUES ('after')")
        assert read(one.nodes[0], "SELECT x FROM t") == [("before",), ("behind",), ("after",)]


@pytest.mark.slow
def test_where_the_file_cannot_be_changed_nothing_is_decided(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with at_its_end(tmp_path, 1) as one:
        config = one.configs[0]
        plan = plan_recovery(config, one.peers, fail_request=True)
        with monkeypatch.context() as patched:
            patched.setattr(
                machine.StateMachine, "apply", lambda *_, **__: (_ for _ in ()).throw(OSError("no space"))
            )
            with pytest.raises(OperationalError, match="no space"):
                plan.carry_out()
        one.restart(0)
        eventually(lambda: one.nodes[0].status()["applying"], "it is tried again")


def test_a_node_that_stands_at_nothing_has_nothing_to_decide(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as one:
        write(one.nodes[0], "CREATE TABLE t (x)")
        one.nodes[0].close()
        with pytest.raises(OperationalError, match="is not stopped at a request"):
            plan_recovery(one.configs[0], one.peers, fail_request=True)
        assert "--fail-request" not in plan_recovery(one.configs[0], one.peers).text
