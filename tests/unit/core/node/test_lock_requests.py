"""Orders of requests that the simulation's clients do not reach."""

import pytest

from django_raftsqlite.core.node.messages.locks import Access, Action, Ids, LockCall, Owner, Reply
from django_raftsqlite.core.node.rows import lock_table
from django_raftsqlite.core.node.rows.lock_manager import LockManager
from django_raftsqlite.core.sqlite.entry import RowLock
from django_raftsqlite.core.sqlite.lock_modes import CHANGED, LOCKED, PROBE


def test_a_commit_enters_the_log_although_it_ends_the_wait_of_its_owners_abandoned_list():
    manager = LockManager(1, 0, 0)
    manager.set_lease(None, is_open=True)
    manager.request("node", LockCall(Owner("other"), Action.WAIT, ids=[Ids("item", 1, 1)], number=1))
    manager.request("node", LockCall(Owner("other"), Action.RELEASE, number=2, term=1))
    manager.set_lease(b"lease", is_open=False)
    manager.request("node", LockCall(Owner("job"), Action.LIST, number=1, lease=b"lease"))
    commit = Access(owner="job", number=2)
    assert manager.admits(commit)
    assert manager.take_counters(commit.locks) == {"item": 1}
    manager.enter(commit)
    assert len(manager) == 0


ROW = RowLock("item", 1, LOCKED)


def report(manager, name, granted_at):
    """Report ROW to the leader of term 2, and return the reply."""
    call = LockCall(Owner(name), Action.CONFIRM, [ROW], number=5, term=1, granted_at=granted_at, leader=2)
    manager.request("node", call)
    return [answer.reply for _, owner, answer in manager.answers if owner == name][-1]


@pytest.mark.parametrize("is_released", [False, True])
@pytest.mark.parametrize("resent", [None, Access([], "first", 4), Access(owner="first", number=4, term=1)])
def test_the_later_grant_wins_against_a_transaction_that_does_not_know_of_its_commit(resent, is_released):
    manager = LockManager(2, 15, 1)
    assert report(manager, "first", 14) is Reply.GRANTED
    if resent:
        (manager.enter if manager.admits(resent) else manager.refuse)(resent)
    if is_released:
        manager.request("node", LockCall(Owner("first"), Action.RELEASE, number=6))
    assert report(manager, "second", 15) is Reply.GRANTED


@pytest.mark.parametrize("end", ["none", "commit", "rollback"])
def test_a_report_loses_against_a_transaction_that_has_gone_on_with_the_row(end):
    manager = LockManager(2, 15, 1)
    report(manager, "first", 14)
    manager.request("node", LockCall(Owner("first"), Action.WAIT, number=6, term=2))
    if end == "commit":
        commit = Access([], "first", 7)
        assert manager.admits(commit)
        manager.last_index += 1
        manager.enter(commit)
    elif end == "rollback":
        manager.request("node", LockCall(Owner("first"), Action.RELEASE, number=7))
    assert report(manager, "second", 15) is Reply.LOST


@pytest.mark.parametrize("remembered", [lock_table.REMEMBERED_KEYS, 0], ids=["remembered", "forgotten"])
@pytest.mark.parametrize(("applied", "reply"), [(10, Reply.GRANTED), (11, Reply.WAITING)])
def test_a_collision_waits_for_a_rows_next_writer_only_if_it_has_seen_the_last_ones_change(
    monkeypatch, remembered, applied, reply
):
    monkeypatch.setattr(lock_table, "REMEMBERED_KEYS", remembered)
    manager = LockManager(1, 10, 0)
    manager.set_lease(None, is_open=True)
    written = ROW._replace(mode=LOCKED | CHANGED)
    manager.request("node", LockCall(Owner("last"), Action.WAIT, [written], number=1))
    manager.last_index += 1
    manager.enter(Access([], "last", 2))
    manager.request("node", LockCall(Owner("next"), Action.WAIT, [written], number=1))
    probe = ROW._replace(mode=PROBE)
    manager.request("node", LockCall(Owner("colliding"), Action.WAIT, [probe], number=1, applied=applied))
    answer = manager.answers[-1][2]
    assert answer.reply is reply and answer.floor == (11 if reply is Reply.GRANTED else 0)
