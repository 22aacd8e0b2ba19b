"""Who is told that it differs: decided by what the members say, without threads or clocks."""

from __future__ import annotations

import random
import threading
import time
from collections import deque
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from django_raftsqlite.core.exceptions import Unavailable
from django_raftsqlite.core.node.integrity import divergence
from django_raftsqlite.core.node.integrity.divergence import Digests, Divergence, majority
from django_raftsqlite.core.node.integrity.suspect import NAME, SuspectMarker
from django_raftsqlite.core.node.interfaces import Tick
from django_raftsqlite.core.raft.config import RaftView
from django_raftsqlite.core.raft.members import Members
from tests.support.clocks import set_time
from tests.support.deadlines import scaled
from tests.support.seeds import choose_seed
from tests.support.syncing import watch_fsync

A, B, C = "abc"


class Member:
    """One member: what it applied, and what became of it."""

    def __init__(self, cluster: FakeMembers, address: str) -> None:
        self.cluster = cluster
        self.address = address
        self.digests = Digests()
        self.applied = 0
        self.undecided: list[str] = []
        self._cluster = cluster
        self.health = SimpleNamespace(suspect=None, undecided=lambda member, *_: self.undecided.append(member))
        self.divergence = Divergence(
            address, self.digests, raft=self, distrust=self.distrust, file_health=self.health
        )

    @property
    def view(self) -> RaftView:
        return self._cluster.view(self.address)

    def send(self, peer: str, message: dict[str, Any]) -> None:
        self._cluster.wire.append((self.address, peer, message))

    def distrust(self, reason: str, _index: int) -> None:
        self.health.suspect = reason

    def apply(self, index: int, digest: bytes) -> None:
        self.applied = index
        self.digests.add(index, digest)

    def progress(self) -> dict[str, Any]:
        return {"state": [self.applied, self.digests.get(self.applied)], "suspect": self.health.suspect}


class FakeMembers:
    """Members in reach of each other, but for those that are ``away``; A leads unless told otherwise."""

    def __init__(self, addresses: str) -> None:
        self.now = 0.0
        set_time(Divergence, monotonic=lambda: self.now)
        self.wire: deque[tuple[str, str, dict[str, Any]]] = deque()
        self.members = {address: Member(self, address) for address in addresses}
        self.leader = addresses[0]
        self.away: set[str] = set()

    def apply(self, index: int, **digests: bytes) -> None:
        """All apply an entry, those that are named with another digest than the others."""
        for address, member in self.members.items():
            if address not in self.away:
                member.apply(index, digests.get(address, b"right %d" % index))

    def view(self, address: str) -> RaftView:
        others = frozenset(self.members) - {address} - self.away
        leads = address == self.leader
        role = "leader" if leads else "follower"
        return RaftView(
            role,
            1,
            self.leader,
            0,
            0,
            others,
            {},
            established=leads,
            members=Members.initial_members(list(self.members)),
        )

    def run(self, seconds: float = 1.0) -> None:
        for _ in range(int(seconds / 0.05)):
            self.now += 0.05
            present = [member for address, member in self.members.items() if address not in self.away]
            told = {member.address: member.progress() for member in present}
            for member in present:
                heard = {peer: said for peer, said in told.items() if peer != member.address}
                member.divergence.tick(Tick(self.view(member.address), heard))
            while self.wire:
                source, target, message = self.wire.popleft()
                if target not in self.away:
                    member = self.members[target]
                    member.divergence.on_message(source, message)

    def suspects(self) -> set[str]:
        return {address for address, member in self.members.items() if member.health.suspect is not None}


def test_members_that_agree_are_left_alone() -> None:
    cluster = FakeMembers("abc")
    for index in range(2, 50):
        cluster.apply(index)
        cluster.run(0.1)
    assert cluster.suspects() == set()
    assert not any(member.undecided or member.divergence.differs for member in cluster.members.values())


@pytest.mark.parametrize("leader", [A, B])
def test_the_majority_decides_also_about_the_leader(leader: str) -> None:
    cluster = FakeMembers("abc")
    cluster.leader = leader
    cluster.apply(2)
    cluster.run()
    cluster.apply(3, b=b"wrong")
    cluster.run()
    assert cluster.suspects() == {B}
    assert cluster.members[B].health.suspect == "its content after log entry 3 differs from that of a and c"


def test_a_member_that_lags_is_compared_at_the_entry_where_it_is() -> None:
    cluster = FakeMembers("abc")
    cluster.apply(2)
    for index in range(3, 200):
        cluster.members[A].apply(index, b"right %d" % index)
        cluster.members[C].apply(index, b"right %d" % index)
    cluster.members[B].apply(3, b"wrong")
    cluster.run()
    assert cluster.suspects() == {B}


def test_a_member_that_is_ahead_of_the_leader_is_compared_when_the_leader_is_there() -> None:
    cluster = FakeMembers("abc")
    cluster.apply(2)
    cluster.members[B].apply(3, b"right 3")
    cluster.members[C].apply(3, b"wrong")
    cluster.run()
    assert cluster.suspects() == set()
    cluster.members[A].apply(3, b"right 3")
    cluster.run()
    assert cluster.suspects() == {C}


def test_of_two_nobody_is_suspect_and_each_says_once_from_whom_it_differs() -> None:
    cluster = FakeMembers("ab")
    cluster.apply(2, b=b"wrong")
    cluster.run(10)
    for index in range(3, 10):
        cluster.apply(index, b=b"wrong as well")
        cluster.run()
    assert cluster.suspects() == set()
    assert cluster.members[A].undecided == [B] and cluster.members[B].undecided == [A]
    assert "no majority to decide" in cluster.members[A].divergence.differs[B]


def test_what_differs_no_more_is_forgotten() -> None:
    cluster = FakeMembers("ab")
    cluster.apply(2, b=b"wrong")
    cluster.run()
    cluster.members[B].digests.clear()
    cluster.apply(3)
    cluster.run()
    assert cluster.members[A].divergence.differs == {} and cluster.members[B].divergence.differs == {}


def test_what_was_told_before_it_differed_makes_nobody_forget() -> None:
    """What a member said of itself last may be older than what it is found by."""
    cluster = FakeMembers("ab")
    cluster.apply(2)
    before = cluster.members[A].progress()
    cluster.apply(3, b=b"wrong")
    cluster.run()
    other = cluster.members[B]
    other.divergence.tick(Tick(cluster.view(B), {A: before}))
    assert list(other.divergence.differs) == [A] and other.undecided == [A]


def test_while_a_third_is_away_nobody_can_tell_and_when_it_is_back_it_decides() -> None:
    cluster = FakeMembers("abc")
    cluster.apply(2)
    cluster.away = {C}
    cluster.apply(3, b=b"wrong")
    cluster.run(5)
    assert cluster.suspects() == set() and cluster.members[A].undecided == [B]
    cluster.away = set()
    cluster.members[C].apply(3, b"right 3")
    cluster.run(5)
    assert cluster.suspects() == {B}


def test_two_of_three_that_differ_in_two_ways_leave_nobody_in_the_right() -> None:
    cluster = FakeMembers("abc")
    cluster.apply(2, b=b"one", c=b"another")
    cluster.run(5)
    assert cluster.suspects() == set()
    assert sorted(cluster.members[A].undecided) == [B, C]


def test_an_accusation_of_before_a_resync_is_not_believed() -> None:
    cluster = FakeMembers("abc")
    cluster.apply(2, b=b"wrong")
    member = cluster.members[B]
    message = {"type": "node.diverged_accuse", "index": 2, "digest": b"right 2", "reason": "it differs"}
    member.digests.clear()
    member.divergence.on_message(A, message)
    assert member.health.suspect is None
    member.apply(2, b"right 2")
    member.divergence.on_message(A, message)
    assert member.health.suspect is None


def test_only_the_leader_is_believed() -> None:
    cluster = FakeMembers("abc")
    cluster.apply(2)
    message = {"type": "node.diverged_accuse", "index": 2, "digest": b"other", "reason": "it differs"}
    cluster.members[B].divergence.on_message(C, message)
    assert cluster.suspects() == set()
    cluster.members[B].divergence.on_message(A, message)
    assert cluster.suspects() == {B}


@pytest.mark.slow
@pytest.mark.parametrize("run", range(30))
def test_whatever_minority_differs_and_whoever_leads_exactly_that_minority_is_suspect(run: int) -> None:
    """Members lag, are away for a while, and the leader changes."""
    seed = choose_seed()
    rng = random.Random(seed)
    print(f"seed {seed}, run {run}")
    cluster = FakeMembers(rng.choice(["abc", "abcde"]))
    everybody = list(cluster.members)
    wrong = set(rng.sample(everybody, rng.randint(0, len(everybody) // 2)))
    since = {address: rng.randrange(2, 60) for address in wrong}
    for index in range(2, 80):
        for address, member in cluster.members.items():
            if address in cluster.away or member.health.suspect is not None or rng.random() < 0.3:
                continue
            while member.applied < index:
                at = max(member.applied + 1, 2)
                differs = address in wrong and at >= since[address]
                member.apply(at, b"wrong %s" % address.encode() if differs else b"right %d" % at)
        if rng.random() < 0.1:
            cluster.away = {rng.choice(everybody)} - {cluster.leader}
        if rng.random() < 0.1:
            cluster.leader = rng.choice([address for address in everybody if address not in cluster.away])
        cluster.run(0.1)
        assert cluster.suspects() <= wrong
    cluster.away = set()
    sound = [address for address in everybody if address not in wrong]
    cluster.leader = rng.choice(sound)
    for address, member in cluster.members.items():
        while member.health.suspect is None and member.applied < 100:
            at = member.applied + 1
            member.apply(at, b"wrong %s" % address.encode() if address in wrong else b"right %d" % at)
    cluster.run(10)
    assert cluster.suspects() == wrong


def test_a_majority_is_of_all_voters() -> None:
    assert majority({}, {A}) is None
    assert majority({A: b"1"}, {A}) == b"1"
    assert majority({A: b"1", B: b"1"}, {A, B, C, "d"}) is None
    assert majority({A: b"1", B: b"1", C: b"2"}, {A, B, C}) == b"1"
    assert majority({A: b"1", B: b"2", "d": b"2", "e": b"2"}, {A, B, C}) is None, "learners have no say"


def test_digests_are_remembered_of_the_latest_entries() -> None:
    digests = Digests()
    for index in range(1, divergence.KEPT + 11):
        digests.add(index, b"%d" % index)
    assert digests.get(10) is None and digests.get(11) == b"11"


# The mark


def test_a_mark_is_seen_by_every_process_of_the_node_at_its_next_read(tmp_path: Path) -> None:
    host, other = SuspectMarker(tmp_path, check_interval=0), SuspectMarker(tmp_path, check_interval=0)
    assert host.permit() == other.permit() == 0
    host.set("a reason")
    for mark in (host, other, SuspectMarker(tmp_path)):
        with pytest.raises(Unavailable, match=r"suspect.*a reason") as raised:
            mark.permit()
        assert raised.value.reason == "suspect"
        assert mark.reason == "a reason"
    host.set(None)
    assert host.permit() == other.permit() == SuspectMarker(tmp_path).permit() == 1
    host.set("again")
    host.set(None)
    assert other.permit() == 2, "what was open before is of an older file, also for who was not told"


def test_a_mark_is_on_the_disk_with_its_name_before_the_node_goes_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = watch_fsync(monkeypatch)
    SuspectMarker(tmp_path).set("a reason")
    assert synced[-1] == str(tmp_path) and str((tmp_path / NAME).with_suffix(".new")) in synced


def test_an_operator_may_take_the_mark_away(tmp_path: Path) -> None:
    mark = SuspectMarker(tmp_path, check_interval=0)
    mark.set("a reason")
    (tmp_path / NAME).unlink()
    mark.permit()
    assert mark.reason is None


def test_a_mark_that_is_written_while_it_is_read_is_seen_whole(tmp_path: Path) -> None:
    mark, other = SuspectMarker(tmp_path), SuspectMarker(tmp_path, check_interval=0)
    stop = threading.Event()

    def write() -> None:
        while not stop.is_set():
            mark.set("a reason")
            mark.set(None)

    thread = threading.Thread(target=write)
    thread.start()
    seen: set[int] = set()
    deadline = time.monotonic() + scaled(20)
    try:
        while len(seen) < 6 or -1 not in seen:
            try:
                seen.add(other.permit())
            except Unavailable:
                seen.add(-1)
            assert time.monotonic() < deadline
    finally:
        stop.set()
        thread.join()
