"""The author of a cache write waits for the nearby members, and for no others."""

from __future__ import annotations

from django_raftsqlite.core.node.cluster.receipts import Receipts
from django_raftsqlite.core.node.threads import Applied
from django_raftsqlite.core.raft.config import RaftView


class Member:
    def __init__(self, address, members, round_trips):
        self.address, self.members, self.applied, self.sent = address, members, Applied(0), []
        self.view = RaftView("follower", 1, "a", 0, 0, frozenset("abc") - {address}, {}, round_trips=round_trips)
        self.receipts = Receipts(self, self.applied)

    def send(self, peer, message):
        self.sent.append((peer, message))
        return True

    def apply(self, index):
        self.applied.advance(index)
        self.receipts.on_applied()
        self.deliver()

    def write(self, index):
        done = []
        self.receipts.request(index, done.append)
        self.deliver()
        return done

    def deliver(self):
        while self.sent:
            peer, message = self.sent.pop(0)
            self.members[peer].receipts.on_message(self.address, message)
            self.members[peer].deliver()


def three(**round_trips):
    members = {}
    members.update({address: Member(address, members, round_trips) for address in "abc"})
    return members.values()


def test_an_author_waits_until_every_nearby_member_has_applied_its_write():
    a, b, c = three()
    b.apply(2)
    done = a.write(2)
    c.apply(1)
    assert not done
    c.apply(2)
    assert done == [True]
    assert not b.receipts.owed and not c.receipts.owed


def test_a_far_member_is_not_waited_for():
    a, b, _ = three(b=0.001, c=0.08)
    b.apply(1)
    assert a.write(1) == [True]


def test_a_member_that_kept_an_author_waiting_is_left_out_until_it_has_caught_up():
    a, b, c = three()
    b.apply(9)
    first, second = a.write(1), a.write(2)
    a.receipts.cancel(first.append)
    assert second == [True]
    c.apply(1)
    assert a.write(3) == [True]
    c.apply(3)
    assert not a.write(4)
