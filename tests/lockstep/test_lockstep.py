"""What is decided follows from the log alone; and two versions that differ are told apart."""

from __future__ import annotations

import random
from pathlib import Path
from typing import Any

import pytest

from django_raftsqlite.core.raft.member.replica import Replica
from django_raftsqlite.core.sqlite.replay.machine import StateMachine
from tests.simulation import scenario as scenarios
from tests.simulation.simulation import run
from tests.support.simulation import Simulation
from tests.unit.core.sqlite.replay import CLOCK, encoded, open_origin, transaction

from .applying import Difference, Entry, compare, machines
from .checkout import Checkout
from .members import in_lockstep, play


def log_of(*payloads: bytes) -> list[Entry]:
    return [(index, 1, payload) for index, payload in enumerate(payloads, 1)]


def test_a_committed_log_leads_to_the_same_tables_after_each_entry_with_any_restarts(tmp_path: Path) -> None:
    log = next(found for seed in range(5, 25) if len(found := run(scenarios.make(seed)).log) > 60)
    same = machines(Checkout())
    assert compare(log, same, same, tmp_path, random.Random(5)) > 30


def test_a_request_that_one_of_them_executes_twice_is_noticed(tmp_path: Path) -> None:
    class Twice(StateMachine):
        def _settled(self, *arguments: Any) -> None:
            return None

    write = transaction(2, "INSERT INTO t VALUES (1)")
    log = log_of(
        encoded(open_origin(), transaction(1, "CREATE TABLE t(a)")), encoded(write), encoded(write, time=CLOCK + 1)
    )
    same = machines(Checkout())
    assert compare(log, same, same, tmp_path, random.Random(1)) == 3
    (tmp_path / "twice").mkdir()
    with pytest.raises(Difference, match=r"after entry 3 .* t: "):
        compare(log, same, lambda path: Twice(path, (), durable=False), tmp_path / "twice", random.Random(1))


def test_a_replica_that_does_not_count_a_heartbeat_as_its_leaders_word_is_noticed(tmp_path: Path) -> None:
    class Deaf(Replica):
        def _deliver(self, peer: str, kind: str, message: dict[str, Any]) -> None:
            if kind == "append_entries" and not message["entries"]:
                self._raft.deliver(peer, message)
            else:
                super()._deliver(peer, kind, message)

    with (
        in_lockstep(Checkout(), Deaf) as replica,
        Simulation("abc", tmp_path / "g", replica=replica) as group,
        pytest.raises(Difference, match="leader heard is"),
    ):
        play(group, 3.0)
