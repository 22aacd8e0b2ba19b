"""COMMITs of a run share a log entry, and none waits for another for longer than a few milliseconds."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from django_raftsqlite.core.node.cluster.groupcommit import LINGER_SECONDS, MAX_COMMITS, MAX_HOLD_SECONDS, GroupCommit
from django_raftsqlite.core.node.exactly_once import Origin
from django_raftsqlite.core.node.requests import PendingRequest
from django_raftsqlite.core.sqlite.entry import Outcome, Status
from django_raftsqlite.core.sqlite.replay.parts import Encoded
from tests.support.clocks import set_time


class Node:
    """A node with transactions that wait for the write lock, a clock, and what it sent."""

    def __init__(self) -> None:
        self.now = 100.0
        self.waiting = 0
        self.sent: list[list[PendingRequest]] = []
        self._origin = Origin()
        set_time(GroupCommit, monotonic=lambda: self.now)
        driver = SimpleNamespace(leave=lambda function, *arguments: function(*arguments))
        core = SimpleNamespace(submit=lambda *attempts: self.sent.append(list(attempts)))
        self.commits = GroupCommit(driver, core, self)

    def __len__(self) -> int:
        return self.waiting

    def attempt(self) -> PendingRequest:
        request = self._origin.create(lambda *_: Encoded([b"tx"], 2, b""), solo=False, lease=b"l" * 16)
        return PendingRequest(request, self.now + 5)


@pytest.fixture
def node() -> Node:
    return Node()


def test_with_nobody_waiting_for_the_write_lock_a_commit_leaves_at_once(node: Node) -> None:
    attempt = node.attempt()
    assert not node.commits.add(attempt)
    assert node.sent == [[attempt]]


def test_while_others_wait_commits_collect_until_the_last_of_them(node: Node) -> None:
    attempts = [node.attempt() for _ in range(3)]
    node.waiting = 2
    assert node.commits.add(attempts[0]), "the first is to see to it that they leave in time"
    assert not node.commits.add(attempts[1])
    assert node.sent == []
    node.waiting = 0
    assert not node.commits.add(attempts[2])
    assert node.sent == [attempts]


def test_the_first_sends_them_when_its_time_is_over(node: Node) -> None:
    attempts = [node.attempt() for _ in range(2)]
    node.waiting = 5
    for attempt in attempts:
        node.commits.add(attempt)
    node.commits.end(attempts[0])
    assert node.sent == [attempts]
    node.commits.end(attempts[0])
    assert node.sent == [attempts], "nothing is sent twice"


def test_who_began_a_group_that_has_left_does_not_send_the_next_one_before_its_time(node: Node) -> None:
    attempts = [node.attempt() for _ in range(3)]
    node.waiting = 1
    node.commits.send(attempts[0], lambda: _leave_and_settle(node, attempts))
    assert node.sent == [attempts[:2]], "the third waits for company yet"
    node.commits.end(attempts[2])
    assert node.sent == [attempts[:2], attempts[2:]]


def _leave_and_settle(node: Node, attempts: list[PendingRequest]) -> None:
    """While the author of the first waits: its group leaves, is settled, and the next one begins."""
    node.waiting = 0
    node.commits.add(attempts[1])
    attempts[0].set(Outcome(Status.DONE))
    node.waiting = 1
    assert node.commits.add(attempts[2])


def test_what_follows_the_commits_is_preceded_by_all_of_them(node: Node) -> None:
    attempts = [node.attempt() for _ in range(2)]
    node.waiting = 5
    for attempt in attempts:
        node.commits.add(attempt)
    node.commits.flush()
    assert node.sent == [attempts]


def test_a_group_waits_for_as_long_as_commits_keep_coming_but_not_for_ever(node: Node) -> None:
    attempts = [node.attempt() for _ in range(4)]
    node.waiting = 1
    for attempt in attempts[:3]:
        node.commits.add(attempt)
        node.now += 0.35 * MAX_HOLD_SECONDS
    assert node.sent == []
    assert not node.commits.add(attempts[3])
    assert node.sent == [attempts]


@pytest.mark.parametrize(
    ("arrivals", "leaves"),
    [([], LINGER_SECONDS), ([0.005], 0.005 + LINGER_SECONDS), ([0.007, 0.014], MAX_HOLD_SECONDS)],
)
def test_the_first_waits_until_no_other_has_come_for_a_moment(
    node: Node, monkeypatch: pytest.MonkeyPatch, arrivals: list[float], leaves: float
) -> None:
    began, coming = node.now, list(arrivals)

    def wait(_attempt: PendingRequest, seconds: float) -> bool:
        end = node.now + seconds
        while coming and began + coming[0] < end:
            node.now = began + coming.pop(0)
            node.commits.add(node.attempt())
        node.now = end
        return False

    monkeypatch.setattr(PendingRequest, "comes_within", wait)
    node.waiting = 1
    node.commits.send(node.attempt(), lambda: None)
    assert list(map(len, node.sent)) == [1 + len(arrivals)]
    assert node.now - began == pytest.approx(leaves)


def test_there_are_never_more_than_the_speculative_connection_holds(node: Node) -> None:
    attempts = [node.attempt() for _ in range(MAX_COMMITS + 1)]
    node.waiting = 100
    first = [node.commits.add(attempt) for attempt in attempts]
    assert node.sent == [attempts[:MAX_COMMITS]]
    assert first == [True, *[False] * (MAX_COMMITS - 1), True], "the next group has a first as well"
