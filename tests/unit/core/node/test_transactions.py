"""Whether a transaction can be ended depends on what became of it, and one that was ended is never run again."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from django_raftsqlite.core.node.api import Author, Ended, Moved
from django_raftsqlite.core.node.cluster.lease import LeaseHost, LeaseQueue, WriteLockRequest
from django_raftsqlite.core.node.cluster.transactions import COMMITTED, REMEMBERED, ROLLED_BACK, Transactions
from django_raftsqlite.core.node.rows.lock_client import LockClient


@pytest.fixture
def turns() -> LeaseQueue:
    return LeaseQueue(Mock(LeaseHost, term=0))


@pytest.fixture
def transactions(turns: LeaseQueue) -> Transactions:
    return Transactions(turns, LockClient(Mock()), list)


def session(name: str = "a") -> WriteLockRequest:
    return WriteLockRequest("process 1", "UPDATE t SET a = 1", author=Author(name, 1, "main", 2.0))


def test_one_that_is_ended_between_two_sessions_is_not_begun_again(transactions: Transactions) -> None:
    """It lost its place, and its author is about to run it on the newest state."""
    first = session()
    transactions.begin(first)
    transactions.over(first, ROLLED_BACK)
    for says in ("has already been rolled back", "has already been ended"):
        answer = transactions.end("a", "somebody")
        assert answer == (False, f"the transaction a {says}")
    with pytest.raises(Ended, match="somebody"):
        transactions.begin(session())


def test_one_whose_commit_is_on_its_way_is_not_ended_unless_that_was_not_sent(
    transactions: Transactions, turns: LeaseQueue
) -> None:
    write_lock = session()
    transactions.begin(write_lock)

    def end() -> bool:
        answer = transactions.end("a", "somebody")
        assert answer is not None
        return answer.done

    with pytest.raises(Moved), turns.committing(write_lock):
        assert not end()
        raise Moved
    with turns.committing(write_lock):
        pass
    assert not end()
    write_lock.committing = False
    assert end()
    with pytest.raises(Ended), turns.committing(write_lock):
        pass


def test_the_latest_outcomes_are_remembered(transactions: Transactions) -> None:
    for number in range(REMEMBERED + 1):
        write_lock = session(str(number))
        transactions.begin(write_lock)
        transactions.over(write_lock, COMMITTED)
    assert transactions.end("0", "somebody") is None
    answer = transactions.end("1", "somebody")
    assert answer is not None and answer == (False, "the transaction 1 is committed: it cannot be ended")
