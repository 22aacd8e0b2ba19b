"""For how long newcomers are held back from a row's queue."""

from types import SimpleNamespace

import pytest

from django_raftsqlite.node.rows import convoys
from django_raftsqlite.sqlite.entry import RowLock
from django_raftsqlite.sqlite.replay.row_locks import LOCKED


def seconds_held_back(monkeypatch, *, seconds_per_waiter, holders):
    now, holding = 0.0, []
    queue = SimpleNamespace(queue_length=lambda _: 40 - int(now / seconds_per_waiter), holding=lambda _: holding)
    monkeypatch.setattr(convoys, "monotonic", lambda: now)
    known = convoys.Convoys(lambda: queue)
    assert known.note_blocked("SELECT", RowLock("product", 1, LOCKED))
    holding += holders
    while not known.drop_ended():
        now += 0.01
    return now


def test_newcomers_wait_for_the_end_of_a_queue_that_is_slow_only_because_the_machines_are_busy(monkeypatch):
    assert seconds_held_back(monkeypatch, seconds_per_waiter=0.2, holders=[]) == pytest.approx(40 * 0.2, abs=0.02)


def test_newcomers_pass_a_queue_whose_members_pause_with_the_row(monkeypatch):
    assert seconds_held_back(monkeypatch, seconds_per_waiter=0.2, holders=["paying"]) < 0.6


def test_newcomers_pass_a_queue_whose_first_member_is_frozen(monkeypatch):
    assert seconds_held_back(monkeypatch, seconds_per_waiter=60, holders=[]) < 1.3
