"""When a leader hands over to a voter with a higher priority, and which zones a cluster cannot lose."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.cluster.preference import (
    PAUSE_SECONDS,
    SHORT_TENURE_SECONDS,
    STEADY_SECONDS,
    TRANSFER_TIMEOUT_SECONDS,
    Preference,
    critical_zones,
    promotable,
)
from tests.support.clocks import set_time


class Member:
    """The member "a" among the voters a, b and c. ``reports`` is what the others say twice a second."""

    def __init__(self, lookup: Any = None, **options: Any) -> None:
        self.now, self.leader, self.term, self.behind = 0.0, "a", 1, 0
        self.asked: list[str] = []
        self.reports: dict[str, dict[str, Any]] = {"b": {"priority": 2}, "c": {}}
        set_time(Preference, monotonic=lambda: self.now)
        config = NodeConfig(Path("db"), "a", ("a",), **options)
        self.preference = Preference(config, self.asked.append, lambda: None, lookup)

    def run(self, seconds: float, *, at_work: bool = False) -> list[str]:
        """Let time pass, with an entry in each report. Return who was asked to lead meanwhile."""
        self.asked.clear()
        members = SimpleNamespace(voters={"a", "b", "c"}, by_address=dict.fromkeys("abcd"))
        role = "leader" if self.leader == "a" else "follower"
        view: Any = SimpleNamespace(role=role, established=True, leader=self.leader, term=self.term, members=members)
        for _ in range(int(2 * seconds)):
            self.now += 0.5
            commit = int(2 * self.now)
            usual = {
                "reluctant": False,
                "reaches": ["a", "b", "c"],
                "heard": self.now,
                "commit": commit,
                "applied": commit - self.behind,
            }
            heard = {peer: {**usual, **report} for peer, report in self.reports.items()}
            self.preference.tick(view, heard, at_work=at_work)
        return self.asked

    def reign(self, leader: str, seconds: float) -> None:
        """Let another member lead for a while, and then this one."""
        self.leader = leader
        self.run(seconds)
        self.leader, self.term = "a", self.term + 2

    def seconds_until_asked(self) -> float:
        began = self.now
        while not self.run(0.5):
            assert self.now - began < 2 * PAUSE_SECONDS
        return self.now - began


@pytest.fixture
def member() -> Member:
    return Member()


def test_the_voter_with_the_highest_priority_is_asked_once_it_has_been_healthy_for_a_while(member: Member) -> None:
    member.reports |= {"c": {"priority": 3}, "d": {"priority": 9}}
    assert member.run(STEADY_SECONDS - 1) == []
    assert member.run(1.5) == ["c"]


@pytest.mark.parametrize(
    "report",
    [{"priority": 1}, {"priority": None}, {"reluctant": True}, {"stuck": "full"}, {"suspect": "x"}, {"failed": "x"}],
)
def test_no_voter_is_asked_that_is_no_better_or_not_healthy(member: Member, report: dict[str, Any]) -> None:
    member.reports["b"] |= report
    assert member.run(5 * STEADY_SECONDS) == []


def test_a_voter_that_has_the_log_must_also_keep_up_in_applying_it(member: Member) -> None:
    member.behind = 10
    assert member.run(5 * STEADY_SECONDS) == []
    member.behind = 1
    assert member.seconds_until_asked() == pytest.approx(STEADY_SECONDS, abs=3)


def test_the_wait_begins_again_when_the_voter_was_away(member: Member) -> None:
    member.run(STEADY_SECONDS - 1)
    report = member.reports.pop("b")
    member.run(0.5)
    member.reports["b"] = report
    assert member.seconds_until_asked() == pytest.approx(STEADY_SECONDS, abs=1)


def test_short_reigns_double_the_wait_up_to_an_hour_and_a_long_one_resets_it(member: Member) -> None:
    for wait in (60, 120, 240, 480, 960, 1920, 3600, 3600):
        member.reign("b", 5)
        assert member.seconds_until_asked() == pytest.approx(wait, abs=1)
    member.reign("b", SHORT_TENURE_SECONDS + 1)
    assert member.seconds_until_asked() <= STEADY_SECONDS


def test_leadership_transfers_that_fail_become_rarer(member: Member) -> None:
    assert [member.seconds_until_asked() for _ in range(4)] == pytest.approx([30, 30, 60, 120], abs=1)


def test_a_transaction_at_work_delays_the_leadership_transfer_for_a_limited_time(member: Member) -> None:
    assert member.run(STEADY_SECONDS + TRANSFER_TIMEOUT_SECONDS - 1, at_work=True) == []
    assert member.run(2, at_work=True) == ["b"]


def test_a_transfer_suspends_priorities_for_an_hour(member: Member) -> None:
    member.preference.pause()
    assert member.seconds_until_asked() == pytest.approx(PAUSE_SECONDS, abs=1)


def test_a_pause_is_taken_over_from_others_and_its_echo_does_not_extend_it(member: Member) -> None:
    member.preference.adopt_pause(100.0)
    for _ in range(100):
        echo = member.preference.paused
        member.run(0.5)
        member.preference.adopt_pause(echo)
    assert member.preference.paused == pytest.approx(50, abs=1)


@pytest.mark.parametrize(
    ("reluctant", "sound", "stays"), [(False, True, True), (True, True, False), (False, False, False)]
)
def test_after_a_transfer_priority_0_stays_unless_its_process_will_end_or_it_is_unwell(
    reluctant: bool, sound: bool, stays: bool
) -> None:
    tiny, willing = Member(priority=0, reluctant=reluctant).preference, frozenset("b")
    assert tiny.successors(willing, sound=sound) == willing
    tiny.pause()
    assert tiny.successors(willing, sound=sound) == (frozenset() if stays else willing)


def test_a_voter_must_have_reached_every_voter_that_the_leader_reaches_for_the_whole_wait(member: Member) -> None:
    """The learner d does not count, and makes up for no voter."""
    member.reports |= {"b": {"priority": 2, "reaches": ["a", "d"]}, "d": {}}
    assert member.run(5 * STEADY_SECONDS) == []
    member.reports["b"]["reaches"] = ["a", "c"]
    assert member.seconds_until_asked() == pytest.approx(STEADY_SECONDS, abs=1)


def test_a_voter_that_nobody_reaches_prevents_no_leadership_transfer(member: Member) -> None:
    member.reports = {"b": {"priority": 2, "reaches": ["a"]}}
    assert member.run(STEADY_SECONDS + 1) == ["b"]


def test_only_an_unsound_leader_gives_way_to_a_voter_that_reaches_less() -> None:
    tiny, willing = Member(priority=0), frozenset("bc")
    tiny.reports = {"b": {"reaches": ["a"]}, "c": {"reaches": ["a"]}}
    assert tiny.run(2 * STEADY_SECONDS) == []
    assert tiny.preference.successors(willing, sound=True) == frozenset()
    assert tiny.preference.successors(willing, sound=False) == willing


def following(site_leader: str | None, **options: Any) -> Member:
    """Return the leader of a following cluster in which all reach each other, and b has the highest priority."""
    member = Member(SimpleNamespace(follows=True, followed_leader=lambda: site_leader), **options)
    member.reports = {"b": {"priority": 2, "reaches": ["a", "c"]}, "c": {"reaches": ["a", "b"]}}
    return member


@pytest.mark.parametrize("report", [{}, {"priority": 0, "reluctant": True, "short_lived": False}])
def test_a_following_cluster_goes_to_the_sites_leader_whatever_the_priorities(report: dict[str, Any]) -> None:
    member = following("c")
    member.reports["c"] |= report
    assert member.run(4) == ["c"]


@pytest.mark.parametrize("site_leader", ["a", None])
def test_a_following_cluster_ignores_its_own_priorities(site_leader: str | None) -> None:
    assert following(site_leader).run(5 * STEADY_SECONDS) == []


def test_priority_0_keeps_a_following_cluster_only_while_it_leads_the_site() -> None:
    for site_leader, heirs in (("a", ""), ("b", "bc")):
        tiny = following(site_leader, priority=0)
        tiny.run(0.5)
        assert tiny.preference.successors(frozenset("bc"), sound=True) == frozenset(heirs)


@pytest.mark.parametrize("report", [{"stuck": "full"}, {"reluctant": True, "short_lived": True}, {"reaches": ["a"]}])
def test_a_following_cluster_skips_a_sites_leader_that_is_unfit(
    report: dict[str, Any],
) -> None:
    member = following("c")
    member.reports["c"] |= report
    assert member.run(5 * STEADY_SECONDS) == []


@pytest.mark.parametrize(("site_leader", "asked"), [(None, ["b"]), ("c", ["b"]), ("a", [])])
def test_a_following_leader_that_is_cut_off_from_the_sites_hands_over_also_after_a_transfer(
    site_leader: str | None, asked: list[str]
) -> None:
    member = following(site_leader)
    member.preference.pause()
    assert member.run(STEADY_SECONDS) == []
    del member.reports["c"]
    assert member.run(2) == []
    assert member.run(2) == asked


def test_only_a_member_that_has_reported_a_lasting_process_may_be_promoted() -> None:
    heard: dict[str, dict[str, Any]] = {
        "server": {"reluctant": False, "short_lived": False, "priority": 1},
        "tie-breaker": {"reluctant": True, "short_lived": False, "priority": 0},
        "command": {"reluctant": True, "short_lived": True, "priority": 0},
        "of an earlier session": {"short_lived": False, "priority": 1},
    }
    assert promotable(heard) == {"server", "tie-breaker"}


@pytest.mark.parametrize(
    ("voters", "critical"),
    [("abc", ""), ("aab", "a"), ("aabb", "ab"), ("aabc", "a"), ("aabbc", ""), ([None, None, "a"], "")],
)
def test_a_zone_is_critical_if_no_majority_is_left_without_it(voters: Any, critical: str) -> None:
    assert critical_zones(voters) == list(critical)
