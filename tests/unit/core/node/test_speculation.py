"""On the speculative connection, a transaction lies on top of those that are being committed, and on nothing else."""

from __future__ import annotations

import math
import threading
from collections.abc import Iterator
from pathlib import Path

import apsw
import pytest

from django_raftsqlite.core.node.api import LeaseLost, LockTimeouts, Moved
from django_raftsqlite.core.node.apply.speculation import MAX_PENDING_COMMITS, WriterArbiter
from django_raftsqlite.core.node.cluster.lease import WriteLockRequest
from django_raftsqlite.core.node.requests import Request
from django_raftsqlite.core.sqlite.dry_run.speculative import SpeculativeConnection
from django_raftsqlite.core.sqlite.entry import (
    Base,
    Item,
    ItemKind,
    LoggedTransaction,
    RequestId,
    Result,
    result_digest,
)
from django_raftsqlite.core.sqlite.errors import StatementError
from tests.support.entries import encode_transaction
from tests.unit.core.sqlite.replay import ORIGIN, Replica, encoded, open_origin, statement

NOBODY_WAITS = lambda: 0.0  # noqa: E731


class Arbiter:
    """An arbiter over a real file, and a log that the test appends to."""

    def __init__(self, path: Path) -> None:
        self.replica = Replica(path)
        self.replica.apply(open_origin())
        self.replica.done("CREATE TABLE t (x)")
        self.replica.done("INSERT INTO t VALUES (1)")
        self.arbiter = WriterArbiter(SpeculativeConnection(path, self.replica.registrars, durable=False))

    def begin(self) -> tuple[WriteLockRequest, Base]:
        write_lock = WriteLockRequest("node", "test")
        return write_lock, self.arbiter.enter(write_lock, {}, NOBODY_WAITS)

    def run(self, write_lock: WriteLockRequest, sql: str) -> Result:
        (ran,), _ = self.arbiter.execute(write_lock, [statement(sql)])
        assert isinstance(ran, Result)
        return ran

    def commit(self, write_lock: WriteLockRequest, base: Base, sql: str) -> Request:
        """Run a statement, and send it as this transaction's COMMIT."""
        sent = statement(sql)._replace(expect=result_digest(0, self.run(write_lock, sql)))
        self.replica.sequence += 1
        request_id = RequestId(ORIGIN, self.replica.sequence)
        payload = encode_transaction(LoggedTransaction(request_id, 1, (sent,), base, {}, False))
        request = Request(request_id, payload, solo=False, lease=b"claim")
        self.arbiter.commits(write_lock, request)
        return request

    def commit_next(self, sql: str) -> Request:
        write_lock, base = self.begin()
        return self.commit(write_lock, base, sql)

    def apply(self, *items: Item) -> None:
        with self.arbiter.apply() as settled:
            machine = self.replica.machine
            settled(machine.apply(machine.applied_index + 1, 1, encoded(*items)))

    def applied(self, request: Request) -> None:
        self.apply(Item(ItemKind.TRANSACTION, request.payload))

    def close(self) -> None:
        self.arbiter.close()
        self.replica.close()


@pytest.fixture
def arbiter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Arbiter]:
    monkeypatch.setattr(
        "django_raftsqlite.core.node.apply.speculation.MAX_WORK_SECONDS", math.inf
    )  # the machine may stand still
    arbiter = Arbiter(tmp_path / "db.sqlite3")
    yield arbiter
    arbiter.close()


def test_a_transaction_sees_what_is_being_committed_and_is_based_on_the_last_of_it(arbiter: Arbiter) -> None:
    arbiter.commit_next("UPDATE t SET x = x + 1")
    second = arbiter.commit_next("UPDATE t SET x = x * 10")
    write_lock, base = arbiter.begin()
    assert arbiter.run(write_lock, "SELECT x FROM t").rows == [(20,)]
    state = arbiter.replica.machine.base
    assert base == Base(state.lineage, state.version + 2, second.id.to_bytes())


def test_when_the_first_is_applied_what_lies_on_it_is_run_again(arbiter: Arbiter) -> None:
    """Rolled back, and run again below the transaction at work, which sees the same as before under the same base."""
    first = arbiter.commit_next("UPDATE t SET x = x + 1")
    second = arbiter.commit_next("UPDATE t SET x = x * 10")
    write_lock, base = arbiter.begin()
    arbiter.applied(first)
    with pytest.raises(Moved):
        arbiter.run(write_lock, "SELECT x FROM t")
    assert arbiter.arbiter.enter(write_lock, {}, NOBODY_WAITS) == base
    assert arbiter.run(write_lock, "SELECT x FROM t").rows == [(20,)]
    third = arbiter.commit(write_lock, base, "UPDATE t SET x = x + 5")
    arbiter.applied(second)
    arbiter.applied(third)
    assert arbiter.replica.rows("SELECT x FROM t") == [(25,)]


def test_nothing_is_based_on_what_gives_another_answer_when_it_is_run_again(arbiter: Arbiter) -> None:
    """Somebody else's write came first: what is being committed will find its base gone."""
    request = arbiter.commit_next("UPDATE t SET x = x + 1 RETURNING x")
    arbiter.apply(arbiter.replica.next("UPDATE t SET x = 50", low_water=1))
    with pytest.raises(LeaseLost, match="still being committed"):
        arbiter.begin()
    arbiter.applied(request)
    write_lock, base = arbiter.begin()
    assert base == arbiter.replica.machine.base
    assert arbiter.run(write_lock, "SELECT x FROM t").rows == [(50,)]


def test_nothing_is_based_on_a_transaction_whose_author_gave_up(arbiter: Arbiter) -> None:
    request = arbiter.commit_next("UPDATE t SET x = x + 1")
    arbiter.arbiter.forget(request.id)
    write_lock, base = arbiter.begin()
    assert base == arbiter.replica.machine.base
    assert arbiter.run(write_lock, "SELECT x FROM t").rows == [(1,)]


def test_what_lies_on_a_transaction_that_failed_is_gone_with_it(arbiter: Arbiter) -> None:
    """Also when it gives the same answers on what is there now: its base names the one that failed."""
    first = arbiter.commit_next("UPDATE t SET x = x + 1")
    arbiter.commit_next("UPDATE t SET x = x * 10")
    arbiter.apply(arbiter.replica.next("UPDATE t SET x = 50", low_water=1))
    arbiter.applied(first)
    write_lock, base = arbiter.begin()
    assert base == arbiter.replica.machine.base
    assert arbiter.run(write_lock, "SELECT x FROM t").rows == [(50,)]


@pytest.mark.parametrize("sql", ["CREATE TABLE u (x)", f"UPDATE t SET x = '{'x' * 70_000}'"], ids=["schema", "large"])
def test_nothing_lies_on_a_change_of_the_schema_or_a_large_transaction(arbiter: Arbiter, sql: str) -> None:
    """To run it again whenever something is applied would take longer than to wait for it."""
    request = arbiter.commit_next(sql)
    with pytest.raises(LeaseLost, match="still being committed"):
        arbiter.begin()
    arbiter.applied(request)
    assert arbiter.begin()[1] == arbiter.replica.machine.base


def test_only_so_many_lie_below(arbiter: Arbiter) -> None:
    requests = [arbiter.commit_next("UPDATE t SET x = x + 1") for _ in range(MAX_PENDING_COMMITS)]
    with pytest.raises(LeaseLost, match="still being committed"):
        arbiter.begin()
    arbiter.applied(requests[0])
    write_lock, _ = arbiter.begin()
    assert arbiter.run(write_lock, "SELECT x FROM t").rows == [(MAX_PENDING_COMMITS + 1,)]


def test_a_statement_that_has_had_its_time_fails_and_is_not_run_again(arbiter: Arbiter) -> None:
    """Unlike one that was interrupted for apply, or for nothing."""
    write_lock, _ = arbiter.begin()
    write_lock.timer.stay(LockTimeouts(wanted=0.0))
    endless = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n) SELECT max(i) FROM n"
    over = threading.Event()

    def limit() -> None:
        while not over.wait(0.01):
            arbiter.arbiter.limit(wanted=True)

    thread = threading.Thread(target=limit)
    thread.start()
    try:
        (error,), goes_on = arbiter.arbiter.execute(write_lock, [statement(endless), statement("SELECT 1")])
    finally:
        over.set()
        thread.join()
    assert isinstance(error, StatementError)
    assert error.code == apsw.SQLITE_INTERRUPT
    assert "other writers" in error.message
    assert not goes_on
    arbiter.arbiter.leave(write_lock)
    write_lock, _ = arbiter.begin()
    assert arbiter.run(write_lock, "SELECT x FROM t").rows == [(1,)]
