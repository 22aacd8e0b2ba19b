"""The node's own queue for the write lease: one at a time, in order of arrival, for as long as nobody else waits.

A node that lags lends the lease to others, again and again, but not for ever.
"""

from __future__ import annotations

import threading
from collections.abc import Callable

import pytest

from django_raftsqlite.core.exceptions import LeaseTimeout
from django_raftsqlite.core.node.cluster.health import RequestRefused
from django_raftsqlite.core.node.cluster.lease import (
    UNUSABLE_LEASE_SECONDS,
    Behind,
    LeaseHost,
    LeaseQueue,
    WriteLockRequest,
    take_write_lock,
)
from django_raftsqlite.core.node.threads import Applied
from tests.support.clocks import set_time


class Leader(LeaseHost):
    """What the lease queue says to the leader, and its answers."""

    term = 1

    def __init__(self) -> None:
        self.asked: list[bytes] = []
        self.given_back: list[bytes] = []
        self.nowait: list[bool] = []
        self.turns = LeaseQueue(self)

    def claim_lease(self, claim: bytes, who: str, nowait: bool) -> None:
        self.asked.append(claim)
        self.nowait.append(nowait)

    def release_lease(self, claim: bytes) -> None:
        self.given_back.append(claim)

    def grant(self, index: int = 7) -> bool:
        return self.turns.granted(self.asked[-1], index, self.term)


def write_lock(name: str, *, nowait: bool = False) -> WriteLockRequest:
    return WriteLockRequest("node a, process 1", name, nowait=nowait)


@pytest.fixture
def leader() -> Leader:
    return Leader()


def test_the_first_asks_the_leader_and_has_the_write_lock_from_the_granted_index_on(leader: Leader) -> None:
    first = write_lock("first")
    leader.turns.take(first)
    assert len(leader.asked) == 1 and not first.decided
    assert leader.grant(7)
    assert first.wait(0) == 7
    assert leader.turns.holder is first


def test_turns_are_in_order_of_arrival_without_a_word_to_the_leader(leader: Leader) -> None:
    turns = [write_lock(name) for name in "abc"]
    for each in turns:
        leader.turns.take(each)
    leader.grant()
    for number, each in enumerate(turns):
        assert leader.turns.holder is each
        assert all(not later.decided for later in turns[number + 1 :])
        leader.turns.finish(each)
    assert len(leader.asked) == 1 and leader.given_back == []


def test_the_lease_stays_until_others_want_it(leader: Leader) -> None:
    first, second = write_lock("first"), write_lock("second")
    leader.turns.take(first)
    leader.grant()
    leader.turns.finish(first)
    leader.turns.take(second)
    assert second.wait(0) == 7 and len(leader.asked) == 1
    leader.turns.finish(second)
    assert not leader.turns.wanted_by_others(leader.asked[0], 10.0)
    assert leader.given_back == leader.asked, "nothing is at work: given back at once"
    leader.turns.take(write_lock("third"))
    assert len(leader.asked) == 2


def test_when_others_wait_a_run_ends_after_its_time_and_the_rest_queues_again(leader: Leader) -> None:
    first, second = write_lock("first"), write_lock("second")
    for each in (first, second):
        leader.turns.take(each)
    leader.grant()
    assert leader.turns.wanted_by_others(leader.asked[0], 0.0)
    leader.turns.finish(first)
    assert leader.given_back == leader.asked[:1] and not second.decided
    assert len(leader.asked) == 2, "behind the others, who were there before"
    leader.grant(9)
    assert second.wait(0) == 9


def test_for_locks_a_transaction_goes_on_and_the_lease_leaves_with_the_last_one(leader: Leader) -> None:
    """Nobody counts as waiting, so nobody loses his turn because he is idle."""
    first, second = write_lock("first"), write_lock("second")
    for each in (first, second):
        leader.turns.take(each)
    leader.grant()
    assert leader.turns.wanted_by_others(leader.asked[0], float("inf"))
    leader.turns.finish(first)
    assert leader.turns.holder is second
    assert not leader.turns.wanted and leader.turns.contested
    leader.turns.finish(second)
    assert leader.given_back == leader.asked


def test_within_its_time_a_run_goes_on(leader: Leader) -> None:
    first, second = write_lock("first"), write_lock("second")
    for each in (first, second):
        leader.turns.take(each)
    leader.grant()
    leader.turns.wanted_by_others(leader.asked[0], 3600.0)
    leader.turns.finish(first)
    assert leader.turns.holder is second
    leader.turns.finish(second)
    assert leader.given_back == leader.asked, "nobody here needs the rest of the time"


def test_a_lease_under_which_nothing_is_at_work_makes_way_for_the_nodes_own_autocommit_writes(leader: Leader) -> None:
    first = write_lock("first")
    leader.turns.take(first)
    leader.grant()
    leader.turns.spare()
    assert leader.given_back == []
    leader.turns.finish(first)
    leader.turns.spare()
    leader.turns.spare()
    assert leader.given_back == leader.asked


def test_who_gives_up_waiting_is_told_who_was_in_the_way(leader: Leader) -> None:
    first, second = write_lock("UPDATE the_first"), write_lock("second")
    for each in (first, second):
        leader.turns.take(each)
    leader.grant()
    assert "UPDATE the_first" in leader.turns.leave(second)
    leader.turns.finish(first)
    assert leader.turns.holder is None


def test_a_holder_elsewhere_is_named_too_and_the_claim_of_the_last_who_waits_is_withdrawn(leader: Leader) -> None:
    first = write_lock("first")
    leader.turns.take(first)
    leader.turns.held("node b, process 2: DELETE")
    assert "node b, process 2: DELETE" in leader.turns.leave(first)
    assert leader.given_back == leader.asked
    assert not leader.grant(), "a grant that comes too late is not wanted"


def test_a_request_whose_waiter_has_gone_is_passed_over(leader: Leader) -> None:
    first, second = write_lock("first"), write_lock("second")
    for each in (first, second):
        leader.turns.take(each)
    assert first.wait(0) is None
    leader.grant()
    assert leader.turns.holder is second


def test_nowait_fails_at_once_while_another_is_at_work_or_waits(leader: Leader) -> None:
    leader.turns.take(write_lock("UPDATE the_first"))
    with pytest.raises(LeaseTimeout, match=r"NOWAIT.*UPDATE the_first"):
        leader.turns.take(write_lock("second", nowait=True))


def test_nowait_fails_when_the_leader_says_that_the_lease_is_taken(leader: Leader) -> None:
    first = write_lock("first", nowait=True)
    leader.turns.take(first)
    assert leader.nowait == [True]
    leader.turns.refused(leader.asked[0], "locked", "held by somebody")
    answer = first.wait(0)
    assert isinstance(answer, RequestRefused) and answer.reason == "locked" and "held by somebody" in str(answer)


def test_one_that_waits_is_not_refused_with_the_nowait_before_it(leader: Leader) -> None:
    first, second = write_lock("first", nowait=True), write_lock("second")
    leader.turns.take(first)
    leader.turns.take(second)
    leader.turns.refused(leader.asked[0], "locked", "held by somebody")
    assert first.decided and not second.decided
    assert leader.nowait == [True, False]
    leader.grant()
    assert leader.turns.holder is second


def test_a_lease_that_was_taken_away_is_lost_for_its_holder_and_asked_for_again_for_the_others(
    leader: Leader,
) -> None:
    first, second = write_lock("first"), write_lock("second")
    for each in (first, second):
        leader.turns.take(each)
    leader.grant()
    leader.turns.refused(leader.asked[0], "revoked", "silent for too long")
    assert first.lost == "silent for too long"
    assert len(leader.asked) == 2
    leader.grant()
    assert leader.turns.holder is second
    leader.turns.finish(first)
    assert leader.turns.holder is second, "the end of one who lost his turn is nobody else's"


def test_a_new_leader_is_asked_again_before_the_next_transaction_but_the_running_one_goes_on(leader: Leader) -> None:
    first, second = write_lock("first"), write_lock("second")
    for each in (first, second):
        leader.turns.take(each)
    leader.grant()
    assert leader.turns.unsure()
    assert leader.turns.holder is first and first.lost is None
    leader.turns.finish(first)
    assert not second.decided
    leader.grant(12)
    assert second.wait(0) == 12


def test_with_nothing_at_work_a_new_leader_is_not_asked(leader: Leader) -> None:
    first = write_lock("first")
    leader.turns.take(first)
    leader.grant()
    leader.turns.finish(first)
    assert not leader.turns.unsure()
    leader.turns.take(write_lock("second"))
    assert len(leader.asked) == 2


def test_an_idle_holder_is_passed_over(leader: Leader) -> None:
    first, second = write_lock("first"), write_lock("second")
    for each in (first, second):
        leader.turns.take(each)
    leader.grant()
    leader.turns.revoke(first, "idle")
    assert first.lost == "idle" and leader.turns.holder is second


def test_when_the_node_has_failed_nobody_waits_on(leader: Leader) -> None:
    waiting = [write_lock("first"), write_lock("second")]
    for each in waiting:
        leader.turns.take(each)
    leader.turns.refused(leader.asked[0], "failed", "its disk is full")
    answers = [each.wait(0) for each in waiting]
    assert all(isinstance(answer, RequestRefused) and answer.reason == "failed" for answer in answers)


def granted_by_a_leader_that_was_deposed(leader: Leader) -> tuple[WriteLockRequest, WriteLockRequest]:
    """Of two turns, the first was granted from index 7 on, and has not begun."""
    first, second = write_lock("first"), write_lock("second")
    leader.turns.take(first)
    leader.turns.take(second)
    leader.grant(7)
    assert first.wait(0) == 7
    leader.term = 2
    return first, second


def test_what_a_deposed_leader_granted_is_not_begun_with(leader: Leader) -> None:
    """The entry at that index may have been lost with it."""
    first, second = granted_by_a_leader_that_was_deposed(leader)
    assert not leader.turns.begin(first, 7)
    assert leader.turns.holder is None and first.wait(0) is None
    first = write_lock("first again")
    leader.turns.take(first)
    assert leader.turns.unsure(), "the next leader is asked for it"
    leader.grant(9)
    assert leader.turns.holder is second and second.wait(0) == 9
    assert leader.turns.begin(second, 9)


def test_a_transaction_that_waits_again_keeps_its_place_and_begins_with_what_the_next_leader_grants(
    leader: Leader,
) -> None:
    first, second = granted_by_a_leader_that_was_deposed(leader)
    assert leader.turns.unsure()
    leader.grant(9)
    assert not leader.turns.begin(first, 7), "the index is another one's"
    assert leader.turns.holder is first and first.wait(0) == 9
    assert leader.turns.begin(first, 9)
    leader.turns.finish(first)
    assert second.wait(0) == 9


# A node that lags

FOREVER = 1000.0


class PromptLeader(LeaseHost):
    """Grants the lease from the next index of ``indexes`` on, at once, and says that others wait."""

    term = 0

    def __init__(self, indexes: list[int], *, contested: bool = True) -> None:
        self.indexes = indexes
        self.contested = contested
        self.deferred: list[int] = []
        self.told = threading.Event()
        self.turns = LeaseQueue(self)

    def claim_lease(self, claim: bytes, _who: str, _nowait: bool) -> None:
        self._offer(claim)

    def defer_lease(self, claim: bytes, index: int) -> None:
        self.deferred.append(index)
        self._offer(claim)

    def _offer(self, claim: bytes) -> None:
        index = self.indexes.pop(0)
        self.told.clear()

        def grant() -> None:
            assert self.turns.granted(claim, index, 0)
            if self.contested:
                self.turns.wanted_by_others(claim, FOREVER)
            self.told.set()

        threading.Thread(target=grant).start()


class Waits(Applied):
    """Applied up to ``index``, and never further: notes for how long it was waited for."""

    def __init__(self, index: int, leader: PromptLeader) -> None:
        super().__init__(index)
        self._leader = leader
        self.waits: list[float] = []

    def wait(self, index: int, left: Callable[[], float]) -> bool:
        assert self._leader.told.wait(20), "the leader has said all"
        if self.index < index:
            self.waits.append(left())
        return self.index >= index


def test_a_node_that_has_applied_up_to_the_lease_has_the_write_lock_at_once() -> None:
    leader = PromptLeader([7])
    applied = Waits(7, leader)
    mine = write_lock("first")
    assert take_write_lock(leader.turns, mine, applied, lambda: FOREVER) == 7
    assert leader.turns.holder is mine and leader.deferred == [] and applied.waits == []


def test_each_time_the_lease_is_deferred_the_node_may_take_twice_as_long() -> None:
    """So it has the write lock in the end, however fast the others write."""
    set_time(LeaseQueue, monotonic=lambda: 0.0)
    leader = PromptLeader([8, 9, 10, 7])
    applied = Waits(7, leader)
    mine = write_lock("first")
    assert take_write_lock(leader.turns, mine, applied, lambda: FOREVER) == 7
    assert leader.deferred == [8, 9, 10] and leader.turns.holder is mine
    assert applied.waits == [UNUSABLE_LEASE_SECONDS * 2**n for n in range(3)]


def test_nothing_is_lent_when_nobody_wants_it() -> None:
    leader, applied = PromptLeader([8], contested=False), Applied(7)
    ends = iter([FOREVER] + [UNUSABLE_LEASE_SECONDS / 10] * 20)
    with pytest.raises(Behind):
        take_write_lock(leader.turns, write_lock("first"), applied, lambda: next(ends, 0.0))
    assert leader.deferred == [] and next(ends, None) is None, "it waited for as long as it could"


def test_a_waiter_learns_that_the_write_lock_is_refused_or_not_granted_in_time(leader: Leader) -> None:
    turns = leader.turns
    assert take_write_lock(turns, write_lock("first"), Applied(7), lambda: 0.0) is None
    turns.refused(leader.asked[0], "failed", "its disk is full")

    class Refusing(LeaseHost):
        def claim_lease(self, claim: bytes, who: str, nowait: bool) -> None:
            threading.Thread(target=lambda: refusing.refused(claim, "failed", "its disk is full")).start()

    refusing = LeaseQueue(Refusing())
    lost = take_write_lock(refusing, write_lock("first"), Applied(7), lambda: FOREVER)
    assert isinstance(lost, RequestRefused) and lost.reason == "failed"


def test_who_is_deferred_until_the_time_is_up_is_told_that_its_node_is_behind() -> None:
    leader, applied = PromptLeader([8]), Applied(7)
    over = threading.Event()
    leader.defer_lease = lambda _claim, _index: over.set()
    with pytest.raises(Behind):
        take_write_lock(leader.turns, write_lock("first"), applied, lambda: 0.0 if over.is_set() else FOREVER)


@pytest.mark.parametrize(("run", "oldest"), [(0.05, 10.0), (0.0, 40.0), (float("inf"), float("inf"))])
def test_writers_that_are_announced_with_the_grant_may_be_as_old_as_the_claim(
    leader: Leader, monkeypatch: pytest.MonkeyPatch, run: float, oldest: float
) -> None:
    monkeypatch.setattr("django_raftsqlite.core.node.cluster.lease.monotonic", lambda: now)
    now = 10.0
    leader.turns.take(first := write_lock("first"))
    now = 40.0
    leader.grant()
    leader.turns.wanted_by_others(leader.asked[-1], run)
    assert first.timer.oldest_waiter == oldest
