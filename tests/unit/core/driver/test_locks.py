"""A lock in the hands of a process: no answer is not taken for a no, and nothing is left of what nobody wants."""

from __future__ import annotations

import queue
import threading
from typing import Any

import pytest

from django_raftsqlite import dbapi
from django_raftsqlite.backend.gateway.locks import take
from django_raftsqlite.core.exceptions import CommitOutcomeUnknown, LeaseTimeout, LockTimeout, Unavailable
from django_raftsqlite.core.sqlite.replay import locks
from django_raftsqlite.core.sqlite.replay.locks import LockRequest, read_claims
from tests.support.direct_node import DirectNode
from tests.support.nodes import eventually


def claims(node: DirectNode) -> list[str]:
    reader = node.readers.acquire()
    try:
        return [claim.name for claim in read_claims(reader)]
    finally:
        node.readers.release(reader)


@pytest.mark.parametrize("error", [CommitOutcomeUnknown("no answer"), LeaseTimeout("locked")])
def test_who_does_not_know_whether_he_has_the_lock_asks_again(
    node: DirectNode, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    """By the same id, so that he has it once: the answer was lost, and not the lock."""
    ask, lost = node.request_lock, [error]

    def answer(wish: LockRequest, **options: Any) -> tuple[int, str]:
        found = ask(wish, **options)
        if lost:
            raise lost.pop()
        return found

    monkeypatch.setattr(node, "request_lock", answer)
    held = take(node, "a", lease=30, wait=10)
    assert claims(node) == ["a"]
    held.release()
    assert claims(node) == []


def test_who_gives_up_leaves_the_line(node: DirectNode) -> None:
    held = take(node, "a", lease=30, wait=0)
    with pytest.raises(LockTimeout, match="the lock 'a' is not free"):
        take(node, "a", lease=30, wait=0.05)
    assert claims(node) == ["a"]
    held.release()


def test_an_outage_is_told_as_such(node: DirectNode) -> None:
    node.fail_next = Unavailable("no leader is known", "no leader")
    with pytest.raises(Unavailable):
        take(node, "a", lease=30, wait=10)


def test_a_release_outlasts_an_outage_that_refuses_it_at_once(
    node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    held = take(node, "a", lease=30, wait=0)
    ask, refusals = node.request_lock, [Unavailable("the write was not sent", "no quorum")] * 3

    def answer(wish: LockRequest, **options: Any) -> tuple[int, str]:
        if refusals:
            raise refusals.pop()
        return ask(wish, **options)

    monkeypatch.setattr(node, "request_lock", answer)
    held.release()
    eventually(lambda: claims(node) == [], "the lock is given back")


def test_a_process_that_ends_gives_its_locks_back(node: DirectNode) -> None:
    held = take(node, "a", lease=30, wait=0)
    node.before_close.pop()()
    assert claims(node) == []
    held._thread.join(10)
    assert not held._thread.is_alive()


def test_a_lock_is_given_back_behind_the_transaction_that_is_in_its_way(
    node: DirectNode, connection: dbapi.Connection
) -> None:
    connection.execute("CREATE TABLE t(a)")
    held = take(node, "a", lease=30, wait=0)
    connection.execute("BEGIN IMMEDIATE")
    connection.execute("INSERT INTO t VALUES (1)")
    held.release(wait=False)
    assert claims(node) == ["a"]
    connection.execute("COMMIT")
    held._thread.join(10)
    assert claims(node) == []


def test_a_lock_that_cannot_be_renewed_is_held_while_the_log_stands_still(
    node: DirectNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A transaction has the write lease, so nobody else can take the lock either."""
    monkeypatch.setattr(locks, "MAX_STEP_MS", 10)
    told: queue.Queue[float] = queue.Queue()
    held = take(node, "a", lease=0.2, wait=0)
    held.tell = told.put

    def locked(_request: LockRequest, **_options: Any) -> tuple[int, str]:
        raise LeaseTimeout("database is locked")

    with monkeypatch.context() as patches:
        patches.setattr(node, "request_lock", locked)
        known = [told.get(timeout=10) for _ in range(5)]
    assert known == sorted(known) and known[-1] > known[0]
    assert held.lost is None
    held.release()


def test_renewals_tell_when_they_were_sent(node: DirectNode) -> None:
    told: list[float] = []
    renewed = threading.Event()
    held = take(node, "a", lease=0.03, wait=0)
    held.tell = lambda when: (told.append(when), renewed.set())
    assert renewed.wait(10)
    held.release()
    held._thread.join(10)
    assert told == sorted(told) and told[-1] == held.renewed
