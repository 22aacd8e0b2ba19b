"""What comes of a file that another program had open after a kill."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from django_raftsqlite.core.node.integrity.verification import (
    ORDER_INTERVAL_SECONDS,
    RESULT_TIMEOUT_SECONDS,
    StartupComparison,
    Verification,
)
from django_raftsqlite.core.node.interfaces import Tick
from django_raftsqlite.core.raft.config import RaftView
from django_raftsqlite.core.raft.members import Members
from django_raftsqlite.management.text import outcome_of
from tests.support.clocks import set_time


class Node:
    """Member "a" of some members; what it and the others have found is put into ``found``."""

    def __init__(self, members: str) -> None:
        self.touched: str | None = "somebody had it open"
        self.verification = SimpleNamespace(latest=None)
        self.ordered = 0
        self.accused: list[str] = []
        self.undecided: list[str] = []
        self.now = 1.0
        set_time(StartupComparison, monotonic=lambda: self.now)
        note: Any = self
        self.doubt = StartupComparison(
            "a",
            note,
            self.verification,  # type: ignore[arg-type]
            order_verification=self.order_verification,
            distrust=self.distrust,
            file_health=SimpleNamespace(undecided=lambda member, _reason, _index: self.undecided.append(member)),
        )
        self.view = RaftView(
            "follower",
            1,
            "b",
            0,
            0,
            frozenset(),
            {},
            members=Members.initial_members(list(members) if members else ["a"]),
        )

    def distrust(self, reason: str, _index: int) -> None:
        self.accused.append(reason)

    def order_verification(self) -> None:
        self.ordered += 1

    def compared(self) -> None:
        self.touched = None

    def tick(self, *, also_touched: str = "", index: int = 7, **found: str) -> None:
        told: dict[str, Any] = {
            peer: {
                "verified": {"id": b"1", "index": index, "digest": digest.encode()},
                "touched": "so" if peer in also_touched else None,
            }
            for peer, digest in found.items()
        }
        if "a" in told:
            self.verification.latest = {**told.pop("a")["verified"], "index": 7}
        self.doubt.tick(Tick(self.view, told))


def test_a_verification_is_ordered_until_one_begins() -> None:
    node = Node("abc")
    for _ in range(3):
        node.tick()
    assert node.ordered == 1
    node.now += ORDER_INTERVAL_SECONDS
    node.tick()
    assert node.ordered == 2
    node.verification.latest = {"id": b"1", "digest": None}
    node.now += ORDER_INTERVAL_SECONDS
    node.tick()
    assert node.ordered == 2 and node.touched


def test_alone_there_is_nobody_to_compare_with() -> None:
    node = Node("a")
    node.tick()
    assert node.ordered == 0


@pytest.mark.parametrize(
    ("members", "found", "also_touched", "accused"),
    [
        ("abc", {"a": "right"}, "", None),
        ("abc", {"a": "right", "b": "right"}, "", False),
        ("abc", {"a": "wrong", "b": "right"}, "", True),
        ("abc", {"a": "right", "b": "right"}, "abc", False),
        ("abc", {"a": "right", "b": "wrong"}, "abc", None),
        ("abc", {"a": "wrong", "b": "right", "c": "right"}, "abc", True),
        ("ab", {"a": "wrong", "b": "right"}, "", True),
        ("ab", {"a": "one", "b": "another"}, "ab", None),
    ],
)
def test_who_differs_from_an_untouched_member_or_the_majority_is_in_the_wrong(
    members: str, found: dict[str, str], also_touched: str, accused: bool | None
) -> None:
    """None: nobody can tell, or not yet."""
    node = Node(members)
    node.tick(also_touched=also_touched, **found)
    assert bool(node.accused) is (accused is True)
    assert (node.touched is None) is (accused is False)


def test_two_that_were_both_touched_and_differ_say_so_once() -> None:
    node = Node("ab")
    for _ in range(3):
        node.tick(also_touched="ab", a="one", b="another")
    assert node.undecided == ["b"] and not node.accused


@pytest.mark.parametrize("answers", [True, False])
def test_one_members_word_does_not_count_before_the_others_have_had_time_to_answer(answers: bool) -> None:
    node = Node("abc")
    node.tick(a="right", b="damaged", c="")
    assert not node.accused
    node.now += RESULT_TIMEOUT_SECONDS
    node.tick(a="right", b="damaged", c="right" if answers else "")
    assert (node.touched is None, bool(node.accused)) == (answers, not answers)


def test_results_of_one_request_at_different_log_indexes_are_not_compared() -> None:
    node = Node("abc")
    node.tick(index=5, a="later", b="earlier", c="earlier")
    assert (node.accused, node.ordered) == ([], 1) and node.touched


def test_neither_the_leader_nor_raft_verify_compares_results_at_different_log_indexes() -> None:
    node = Node("abc")
    results = {name: {"id": "1", "index": 5, "digest": b"earlier", "problem": None} for name in "abc"}
    results["a"] |= {"index": 7, "digest": b"later"}
    verification = Verification("a", None, None, name="db", distrust=node.distrust)
    verification.latest = results["a"]
    verification.tick(Tick(replace(node.view, role="leader"), {name: {"verified": results[name]} for name in "bc"}))
    assert node.accused == []
    members = [{"address": name, "reachable": True, "verified": each} for name, each in results.items()]
    assert outcome_of("1", members).status == 2
