"""What tests need to know about a leader's lock manager, and ways to break its rules."""

from __future__ import annotations

from concurrent.futures import Future
from unittest import mock

from django_raftsqlite.core.driver.read_committed.transaction import ReadCommittedTransaction
from django_raftsqlite.core.node.rows.lock_table import LockTable
from tests.support.deadlines import scaled


def manager_of(host):
    """Return a host's lock manager, which is empty unless the host leads."""
    return host._leader_client.leader.row_locks.manager


def ask_manager(host, question):
    """Call a function with a host's lock manager, on the thread that owns it."""
    answer = Future()
    host._driver.call(lambda: answer.set_result(question(manager_of(host))))
    return answer.result(scaled(10))


def held_locks(manager):
    """Return the modes of each transaction's locks, by its id, the table and the key."""
    return {each.id: {table: dict(keys) for table, keys in each.held.items()} for each in manager.table.holders}


def waiters(manager):
    """Return the ids of the transactions that wait for a row."""
    return {wait.waiter for wait in manager.waits() if wait.holder}


def ignored_locks():
    """Return a context in which the lock manager takes every row for free."""
    return mock.patch.object(LockTable, "blockers", lambda *_: [])


def prefer_the_lease(monkeypatch):
    """Make every read committed transaction escalate to the write lease, as a long one does."""
    monkeypatch.setattr(ReadCommittedTransaction, "_wants_lease", lambda _: True)
