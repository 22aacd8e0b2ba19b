"""Entries that share a SQLite transaction lead to what they lead to one by one, in our own tables too."""

from __future__ import annotations

import random
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from typing import Any

import apsw
import pytest

from django_raftsqlite.core.common.protocols import NEWEST
from django_raftsqlite.core.sqlite.determinism.connections import TimeLimit
from django_raftsqlite.core.sqlite.entry import Item, RequestId
from django_raftsqlite.core.sqlite.errors import NodeFault, NotBatchable
from django_raftsqlite.core.sqlite.replay.locks import LockAction, LockRequest, SentLockRequest
from django_raftsqlite.core.sqlite.replay.machine import StateMachine
from django_raftsqlite.core.sqlite.replay.transactions import TransactionLost
from tests.lockstep.applying import tables

from .replay import CLOCK, ORIGIN, Replica, close_origin, encoded, expire, open_origin, transaction, use_protocol

TABLE = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a UNIQUE, p REFERENCES t DEFERRABLE INITIALLY DEFERRED)"
WRITES = {
    'INSERT INTO "t" ("a") VALUES (?) RETURNING "t"."id"': 20,
    "INSERT INTO t(p) VALUES (?)": 5,
    "INSERT INTO t(a) VALUES (changes() || ' ' || total_changes() || ' ' || raftsqlite_time() || ?)": 5,
    "UPDATE t SET a = random() WHERE id = ?": 5,
    "DELETE FROM t WHERE id = ?": 5,
    "INSERT OR ROLLBACK INTO t(id) VALUES (?)": 2,
}


def random_log(chance: random.Random) -> list[bytes]:
    origins, log, time = [ORIGIN, b"b" * 16, b"c" * 16], [], CLOCK
    items = [use_protocol(NEWEST), *map(open_origin, origins)]
    for sequence in range(2, 300):
        origin, (sql,) = chance.choice(origins), chance.choices(list(WRITES), list(WRITES.values()))
        pragmas = {"defer_foreign_keys": 1} if chance.random() < 0.1 else {}
        low_water = max(sequence - chance.randrange(9), 0)
        write = transaction(
            sequence, (sql, [chance.randrange(40)]), origin=origin, low_water=low_water, pragmas=pragmas
        )
        lock = Item(
            *SentLockRequest(LockRequest(LockAction.TRY, "a", origin, 3000, "who")).named(
                RequestId(origin, sequence), 0
            )
        )
        schema = transaction(sequence, "ANALYZE", origin=origin)
        rare = chance.choice([lock, schema, close_origin(origin), expire(5, 1000), *map(open_origin, origins)])
        items += chance.choices([write, chance.choice(items[-8:]), rare], [8, 2, 1])
    while items:
        size, time = chance.randint(1, 2), time + chance.choice([0, 5, 2500])
        log.append(encoded(*items[:size], time=time))
        del items[:size]
    return log


def step(machine: StateMachine, data: bytes) -> tuple[Any, ...]:
    outcomes = machine.apply(machine.latest.applied_index + 1, 1, data)
    return outcomes, machine.latest.digest, machine.latest.base


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.usefixtures("long_batches")
def test_any_grouping_of_any_log_gives_the_same(make_replica: Callable[..., Replica], seed: int) -> None:
    chance = random.Random(seed)
    single, grouped, log, shared = make_replica(TABLE), make_replica(TABLE), random_log(chance), 0
    while log:
        steps = []
        try:
            with grouped.machine.batch(), suppress(NotBatchable):
                for data in log[: chance.randint(2, 9)]:
                    steps.append(step(grouped.machine, data))
                    assert grouped.machine.applied_index == single.machine.applied_index, "it is not committed yet"
        except TransactionLost:
            steps = []
        shared += len(steps) > 1
        for found in steps or [step(grouped.machine, log[0])]:
            assert found == step(single.machine, log.pop(0))
        assert tables(grouped.path) == tables(single.path)
        if chance.random() < 0.1:
            grouped.restart()
    assert shared > 10


@pytest.mark.usefixtures("long_batches")
def test_a_fault_undoes_the_whole_group_and_its_requests_are_executed_later(
    make_replica: Callable[..., Replica],
) -> None:
    replica = make_replica(TABLE)
    before, entry = tables(replica.path), encoded(replica.next("INSERT INTO t(a) VALUES (1)"))
    with pytest.raises(OSError, match="full"), replica.machine.batch():
        step(replica.machine, entry)
        raise OSError("full")
    assert tables(replica.path) == before
    step(replica.machine, entry)
    assert replica.rows("SELECT a FROM t") == [(1,)]


@pytest.mark.usefixtures("long_batches")
def test_a_database_with_a_search_index_applies_each_entry_alone(make_replica: Callable[..., Replica]) -> None:
    replica = make_replica("CREATE VIRTUAL TABLE ft USING fts5(x)")
    with pytest.raises(NotBatchable), replica.machine.batch():
        step(replica.machine, encoded(replica.next("INSERT INTO ft VALUES ('word')")))


@pytest.mark.usefixtures("long_batches")
def test_a_largest_rowid_that_was_undone_with_its_group_is_forgotten(make_replica: Callable[..., Replica]) -> None:
    replica = make_replica("CREATE TABLE t(id INTEGER PRIMARY KEY)")
    log = [encoded(replica.next(("INSERT INTO t VALUES (?)", [rowid]))) for rowid in (None, 2**63 - 1, 7)]
    with pytest.raises(OSError, match="full"), replica.machine.batch():
        first = [step(replica.machine, data) for data in log]
        raise OSError("full")
    assert [step(replica.machine, data) for data in log] == first


@pytest.mark.slow
def test_a_brief_group_that_is_interrupted_at_any_step_leaves_no_trace(
    make_replica: Callable[..., Replica], monkeypatch: pytest.MonkeyPatch
) -> None:
    table = "CREATE TABLE t(id INTEGER PRIMARY KEY AUTOINCREMENT, a CHECK (a > 0))"
    single, grouped = make_replica(table), make_replica(table)
    for replica in (single, grouped):
        step(replica.machine, encoded(use_protocol(NEWEST)))
    sequences, left = count(10), 0

    def create(value: int, **pragmas: int) -> bytes:
        write = ('INSERT INTO "t" ("a") VALUES (?) RETURNING "id"', [value])
        number, definitions = next(sequences), single.machine.latest.definitions
        return encoded(transaction(number, write, low_water=number - 3, pragmas=pragmas, definitions=definitions))

    def is_over(limit: TimeLimit) -> bool:
        nonlocal left
        left -= 1
        limit._over |= left == 0
        return left == 0

    monkeypatch.setattr("django_raftsqlite.core.sqlite.file.wal.CHECKPOINT_PAGES", 10**6)
    monkeypatch.setattr(TimeLimit, "STEPS", 1)
    monkeypatch.setattr(TimeLimit, "_is_over", is_over)
    for steps in count():  # round 0 is not interrupted: it fills the caches, so all others take the same steps
        left, log = steps, [create(-1), create(1), create(-1, ignore_check_constraints=1), create(2)]
        try:
            with grouped.machine.batch(brief=True):
                found = [step(grouped.machine, data) for data in log]
        except (apsw.InterruptError, NodeFault):
            found = [step(grouped.machine, data) for data in log]
        assert found == [step(single.machine, data) for data in log], steps
        if left > 0:
            break
    assert grouped.rows("SELECT a FROM t") == [(1,), (-1,), (2,)] * (steps + 1)
    assert steps > 50
    assert tables(grouped.path) == tables(single.path)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_any_group_that_runs_out_of_time_leaves_no_trace(make_replica, monkeypatch, seed):
    chance = random.Random(seed)
    single, grouped, log, interrupted = make_replica(TABLE), make_replica(TABLE), random_log(chance), 0

    def is_over(limit):
        limit._over |= chance.random() < 0.01
        return limit._over

    monkeypatch.setattr("django_raftsqlite.core.sqlite.replay.machine._BATCH_STEPS", 1)
    monkeypatch.setattr(TimeLimit, "_is_over", is_over)
    while log:
        try:
            with grouped.machine.batch():
                steps = [step(grouped.machine, data) for data in log[:2]]
        except (apsw.InterruptError, NodeFault, NotBatchable, TransactionLost) as error:
            interrupted += "interrupted" in str(error)
            steps = [step(grouped.machine, log[0])]
        assert steps == [step(single.machine, log.pop(0)) for _ in steps]
    assert tables(grouped.path) == tables(single.path)
    assert interrupted > 20


def test_a_long_entry_does_not_withhold_the_earlier_ones_of_its_group(make_replica):
    replica = make_replica(TABLE)
    endless = "INSERT INTO t(a) WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"
    with pytest.raises(apsw.InterruptError), replica.machine.batch():
        for sql in ("INSERT INTO t(a) VALUES (1)", endless):
            step(replica.machine, encoded(replica.next(sql)))
