"""When a cluster uses the next version of the protocol: all its members speak it, and the leader hears them."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from django_raftsqlite.core.node.interfaces import Tick
from django_raftsqlite.core.node.protocol import Protocol, describe_blockers
from django_raftsqlite.core.raft.config import RaftView
from django_raftsqlite.core.raft.members import Members

MEMBERS = ("a:1", "b:1", "c:1")


class Leader:
    """The leader's Protocol with what is around it: ``heard``, ``used``, and the versions it has ``raised`` to."""

    def __init__(self, speaks: tuple[int, int] = (11, 12), members: tuple[str, ...] = MEMBERS) -> None:
        self.heard: dict[str, dict[str, Any]] = {}
        self.used = 11
        self.is_new = self.needs_protocol = False
        self.ids = {"a:1": b"i" * 16}
        self.raised: list[int] = []
        self.expected: list[int] = []
        self.members = members
        self.protocol = Protocol(
            "a:1", speaks, lambda: self.used, self, SimpleNamespace(recent=lambda: self.heard), leader=self
        )

    @property
    def view(self) -> SimpleNamespace:
        return SimpleNamespace(members=Members.initial_members(self.members).bind(self.ids))

    def use_protocol(self, version: int, confirm: Callable[[], bool]) -> None:
        self.raised.append(version)
        self.confirm = confirm

    def begin_protocol(self, version: int) -> bool:
        self.raised.append(version)
        self.needs_protocol = False
        return True

    def expect_protocol(self, version: int) -> None:
        self.expected.append(version)

    def tick(self, role: str = "leader", term: int = 1, *, established: bool = True) -> list[int]:
        view = RaftView(role, term, "a:1", 1, 1, frozenset(self.heard), {}, established=established)
        self.protocol.tick(Tick(view, {}))
        return self.raised

    def hear(self, **speaks: int | None) -> None:
        """What members say; None: an older one, which says nothing of it."""
        self.heard = {f"{name}:1": {} if newest is None else {"speaks": newest} for name, newest in speaks.items()}


def test_the_leader_raises_it_once_all_members_speak_it() -> None:
    leader = Leader()
    leader.hear(b=12, c=12)
    assert leader.tick() == [12]
    assert leader.tick() == [12], "once in a term"
    assert leader.tick(term=2) == [12, 12], "the entry of the last leadership may be lost"
    leader.used = 12
    assert leader.tick(term=3) == [12, 12]


def test_it_waits_for_a_node_that_was_admitted_before_the_entry_was_written() -> None:
    leader = Leader()
    leader.hear(b=12, c=12)
    assert leader.tick() == [12]
    assert leader.confirm()
    leader.members = (*MEMBERS, "d:1")
    leader.hear(b=12, c=12, d=11)
    assert not leader.confirm()
    assert leader.expected == [12], "admissions pause only for an entry that is written"
    assert leader.tick() == [12]
    leader.hear(b=12, c=12, d=12)
    assert leader.tick() == [12, 12]


@pytest.mark.parametrize("heard", [{}, {"b": 12}, {"b": 12, "c": 11}, {"b": 12, "c": None}, {"b": 12, "d": 12}])
def test_it_is_not_raised_while_one_does_not_speak_it_or_is_not_heard(heard: dict[str, Any]) -> None:
    """A member that is away may have been upgraded, or not."""
    leader = Leader()
    leader.hear(**heard)
    assert leader.tick() == []


def test_it_is_raised_to_the_newest_that_all_speak() -> None:
    leader = Leader(speaks=(11, 15))
    leader.hear(b=13, c=14)
    assert leader.tick() == [13]
    leader.used = 13
    leader.hear(b=19, c=19)
    assert leader.tick() == [13, 15]


@pytest.mark.parametrize(
    ("role", "established"), [("follower", False), ("candidate", False), ("leader", False), ("failed", False)]
)
def test_only_a_leader_that_is_established_raises_it(role: str, established: bool) -> None:
    leader = Leader()
    leader.hear(b=12, c=12)
    assert leader.tick(role, established=established) == []


def test_a_cluster_of_one_uses_what_it_speaks() -> None:
    assert Leader(members=("a:1",)).tick() == [12]


def test_a_member_that_is_removed_is_not_waited_for() -> None:
    leader = Leader()
    leader.hear(b=12)
    assert leader.tick() == []
    leader.members = ("a:1", "b:1")
    assert leader.tick() == [12]


def test_who_is_waited_for_is_told() -> None:
    leader = Leader()
    leader.hear(b=11)
    assert leader.protocol.status() == {
        "used": 11,
        "speaks": [11, 12],
        "waits_for": ["b:1 speaks 11 at most", "c:1 has not been heard from"],
    }
    assert describe_blockers(leader.protocol.blockers(11)) == []
    leader.used = 12
    assert leader.protocol.status()["waits_for"] == []


@pytest.mark.parametrize("used", [1, 10])
@pytest.mark.parametrize(("heard", "first"), [({"b": 12, "c": 12}, 12), ({"b": 12, "c": 11}, 11), ({"b": 12}, 11)])
def test_an_older_protocol_is_left_even_without_a_member(used: int, heard: dict[str, int], first: int) -> None:
    leader = Leader()
    leader.used, leader.needs_protocol = used, True
    leader.hear(**heard)
    assert leader.tick() == leader.tick() == leader.expected == [first]


def test_the_first_protocol_waits_for_a_members_report_only_while_the_leader_is_new() -> None:
    leader = Leader()
    leader.used, leader.needs_protocol, leader.is_new = 1, True, True
    leader.hear(b=12)
    assert leader.tick() == []
    leader.is_new = False
    assert leader.tick() == [11]


def test_a_new_leader_begins_as_soon_as_all_have_reported_and_the_founders_ids_are_recorded() -> None:
    leader = Leader()
    leader.used, leader.needs_protocol, leader.is_new = 1, True, True
    leader.hear(b=12, c=12)
    ids, leader.ids = leader.ids, {}
    assert leader.tick() == []
    leader.ids = ids
    assert leader.tick() == [12]
