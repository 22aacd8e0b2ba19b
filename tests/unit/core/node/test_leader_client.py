"""Requests, claims and barriers on their way to the leader, on a network that the test moves by hand."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from math import inf
from types import SimpleNamespace
from unittest.mock import Mock

from django_raftsqlite.core.common.protocols import NEWEST, OLDEST
from django_raftsqlite.core.common.timing import RECLAIM_SECONDS
from django_raftsqlite.core.node.cluster.health import Health, RequestRefused
from django_raftsqlite.core.node.cluster.leader import Leader
from django_raftsqlite.core.node.cluster.leader_client import LeaderClient, PendingItem
from django_raftsqlite.core.node.cluster.lease import LeaseQueue, WriteLockRequest
from django_raftsqlite.core.node.cluster.member_reports import MemberReports
from django_raftsqlite.core.node.cluster.read_lease import ReadLeaseClient
from django_raftsqlite.core.node.cluster.staleness import Staleness
from django_raftsqlite.core.node.exactly_once import Origin
from django_raftsqlite.core.node.messages.members import Message
from django_raftsqlite.core.node.requests import PendingRequest, Request, Requests
from django_raftsqlite.core.node.telemetry.clocks import Clocks, DeadlineClock, LogTime
from django_raftsqlite.core.node.threads import Applied
from django_raftsqlite.core.raft.config import RaftView
from django_raftsqlite.core.sqlite.entry import ItemKind, decode_entry
from django_raftsqlite.core.sqlite.replay.parts import Encoded, decode_part
from tests.support.clocks import set_time

MEMBERS = ("n1", "n2", "n3")


WALL = 1_700_000_000_000
"""What the clock on the leader's wall shows, in milliseconds."""


class Port:
    """One member's host and consensus layer, reduced to what the core and the lease queue ask of them."""

    term = payload_term = 0

    def __init__(self, cluster: ScriptedCores, address: str) -> None:
        self.cluster = cluster
        self.address = address
        self.view = cluster.view_of(address)
        self.reads: list[Callable[[int | None], None]] = []
        self.has_quorum_contact = True
        self.awaited: dict[str, int] = {}

    @property
    def last_index(self) -> int:
        return self.view.last_index

    def progress(self) -> Message:
        return {}

    def claim_lease(self, claim: bytes, who: str, nowait: bool) -> None:
        self.cluster.calls.append(partial(self.cluster.cores[self.address].claim, claim, who, nowait=nowait))

    def release_lease(self, claim: bytes) -> None:
        self.cluster.calls.append(partial(self.cluster.cores[self.address].release, claim))

    def defer_lease(self, claim: bytes, index: int) -> None:
        self.cluster.calls.append(partial(self.cluster.cores[self.address].defer, claim, index))

    def interrupt(self, write_lock: WriteLockRequest) -> None:
        pass

    def awaited_by(self, peer: str) -> None:
        self.awaited[peer] = len(self.cluster.log)

    def receiving(self, peer: str) -> float:
        return inf

    def propose(self, payload: bytes) -> tuple[int, int] | None:
        if self.cluster.leader != self.address:
            return None
        self.cluster.log.append(payload)
        self.view = self.cluster.view_of(self.address)
        return len(self.cluster.log), self.cluster.term

    def send(self, peer: str, message: Message) -> bool:
        if frozenset((self.address, peer)) in self.cluster.cut:
            return False
        self.cluster.wire.append((self.address, peer, message))
        return True

    def index_confirmed_by(self, peer: str, term: int) -> None:
        return None

    def read_index(self, done: Callable[[int | None], None]) -> None:
        self.reads.append(done)


class ScriptedCores:
    """Three cores, a log that is one list, and messages that move when the test says so."""

    def __init__(self, lease_timeout: float | None = 1.0, now: float = 100.0) -> None:
        self.leader: str | None = None
        self.term = 0
        self.now = now
        self.log: list[bytes] = []
        self.protocol = NEWEST
        self.wire: deque[tuple[str, str, Message]] = deque()
        self.cut: set[frozenset[str]] = set()
        self.applied = {a: Applied(0) for a in MEMBERS}
        self.ports = {a: Port(self, a) for a in MEMBERS}
        self.requests = {a: Requests() for a in MEMBERS}
        self.origins = {a: Origin() for a in MEMBERS}
        self.calls: deque[Callable[[], object]] = deque()
        self.turns = {a: LeaseQueue(self.ports[a]) for a in MEMBERS}
        set_time(
            LeaderClient,
            Leader,
            MemberReports,
            DeadlineClock,
            monotonic=lambda: self.now,
            time_ns=lambda: WALL * 1_000_000,
        )
        set_time(Staleness, boottime=lambda: self.now)
        self.health = {a: Health() for a in MEMBERS}
        self.reports = {
            a: MemberReports(a, port.progress, port, self.health[a], Clocks()) for a, port in self.ports.items()
        }
        self.cores = {
            a: LeaderClient(
                a,
                self.ports[a],
                self.requests[a],
                self.turns[a],
                lease_timeout=lease_timeout,
                applied=self.applied[a],
                log_time=LogTime(lambda: int(self.now * 1000)),
                deadline_clock=DeadlineClock(0.0),
                health=self.health[a],
                read_lease=ReadLeaseClient(Mock(), Mock()),
                hint_file=Mock(data=b"", load=lambda: (0, [])),
                release_lease=self.ports[a].release_lease,
                may_propose=lambda: True,
                applied_lineage=lambda: b"",
                protocol_used=lambda: self.protocol,
            )
            for a in MEMBERS
        }

    def take(self, address: str, what: str, *, nowait: bool = False) -> WriteLockRequest:
        """A transaction of a member queues for the write lock."""
        write_lock = WriteLockRequest(f"node {address}", what, nowait=nowait)
        self.turns[address].take(write_lock)
        self.call()
        return write_lock

    def take_granted(self, address: str, what: str) -> WriteLockRequest:
        write_lock = self.take(address, what)
        self.deliver()
        assert isinstance(write_lock.wait(0), int)
        return write_lock

    def call(self) -> None:
        while self.calls:
            self.calls.popleft()()
            self.settle()

    def receive(self, target: str, source: str, message: Message) -> None:
        self.cores[target]._handle(source, message)
        self.settle()

    def submit(self, address: str, *attempts: PendingRequest) -> None:
        self.cores[address].submit(*attempts)
        self.settle()

    def settle(self) -> None:
        for core in self.cores.values():
            core.leader.on_events()

    def view_of(self, address: str) -> RaftView:
        others = frozenset(a for a in MEMBERS if a != address and frozenset((a, address)) not in self.cut)
        role = "leader" if self.leader == address else "follower"
        view = RaftView(role, self.term, self.leader, 0, len(self.log), others, {}, established=role == "leader")
        return replace(view, election_timeout=0.4)

    def let_pass(self, seconds: float, *touching: str) -> None:
        """Time passes in ticks of the leader, and these members report their transactions."""
        for _ in range(round(seconds / 0.05)):
            self.now += 0.05
            for address in touching:
                self.cores[address].touch()
            self.deliver()
            self.cores[self.leader].tick()
            self.deliver()

    def elect(self, leader: str | None, *, told: bool = True) -> None:
        """``told``: the new leader hears at once that it has been told everything, and does not wait for that."""
        self.leader = leader
        self.term += 1
        self.refresh()
        if told:
            said = [sent for sent in self.wire if sent[2]["type"] == "node.told"]
            self.wire = deque(sent for sent in self.wire if sent not in said)
            for source, target, message in said:
                self.receive(target, source, message)

    def refresh(self) -> None:
        for address in MEMBERS:
            self.ports[address].view = self.view_of(address)
            self.reports[address].on_view(self.ports[address].view)
            self.cores[address].on_view(self.ports[address].view)

    def deliver(self) -> None:
        self.call()
        while self.wire:
            source, target, message = self.wire.popleft()
            self.receive(target, source, message)
            self.call()

    def request(
        self, address: str, payload: bytes = b"tx", lease: bytes | None = None, *, sent: bool = False
    ) -> PendingRequest:
        """A request of ``address``, under way there; ``sent`` by an earlier host already."""
        request = self.origins[address].create(
            lambda *_: Encoded([payload], len(payload), b""), solo=False, lease=lease
        )
        request.sent = sent
        return self.attempt(address, request)

    def attempt(self, address: str, request: Request) -> PendingRequest:
        attempt = PendingRequest(request, self.now + 5)
        self.requests[address].add(attempt)
        return attempt

    def payloads(self) -> list[list[bytes]]:
        return [[item.payload for item in decode_entry(entry).items] for entry in self.log]

    def commit_all(self) -> None:
        assert self.leader is not None
        for index in range(1, len(self.log) + 1):
            self.cores[self.leader].leader.on_committed(index)


def test_a_followers_request_enters_the_log_through_the_leader() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.submit("n2", cluster.request("n2", b"from n2"))
    cluster.deliver()
    assert cluster.payloads() == [[b"from n2"]]


def test_an_entry_tells_its_leaders_clock() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.submit("n1", cluster.request("n1", b"x"))
    assert decode_entry(cluster.log[-1]).clock == WALL


def test_under_an_older_protocol_each_leader_proposes_a_newer_one_before_all_that_is_queued() -> None:
    cluster = ScriptedCores()
    cluster.protocol = OLDEST - 1
    cluster.elect("n1")
    cluster.submit("n2", cluster.request("n2", b"x"))
    cluster.deliver()
    assert cluster.log == []
    assert cluster.cores["n1"].leader.begin_protocol(OLDEST)
    cluster.commit_all()
    assert [decode_entry(entry).items[0].kind for entry in cluster.log] == [ItemKind.PROTOCOL, ItemKind.TRANSACTION]
    assert not cluster.cores["n1"].leader.needs_protocol
    cluster.elect("n1")
    assert cluster.cores["n1"].leader.needs_protocol, "the entry of the last term may be lost"


def test_a_protocol_enters_the_log_only_if_all_members_speak_it_when_it_is_proposed() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.submit("n1", cluster.request("n1", b"a"))
    leader = cluster.cores["n1"].leader
    leader.use_protocol(3, lambda: False)
    cluster.commit_all()
    assert len(cluster.log) == 1
    leader.use_protocol(3, lambda: True)
    assert len(cluster.log) == 2


def test_while_one_batch_is_in_flight_the_next_one_collects() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    for payload in (b"a", b"b", b"c"):
        cluster.submit("n1", cluster.request("n1", payload))
    assert cluster.payloads() == [[b"a"]]
    cluster.commit_all()
    assert cluster.payloads() == [[b"a"], [b"b", b"c"]]


def test_what_comes_at_once_shares_an_entry() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.submit("n1", *(cluster.request("n1", payload) for payload in (b"a", b"b")))
    cluster.submit("n2", *(cluster.request("n2", payload) for payload in (b"c", b"d")))
    assert cluster.payloads() == [[b"a", b"b"]]
    for source, target, message in [*cluster.wire]:
        cluster.cores[target]._handle(source, message)
    cluster.commit_all()
    assert cluster.payloads() == [[b"a", b"b"], [b"c", b"d"]]


def test_a_request_is_sent_again_to_the_next_leader_under_the_same_id() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    request = cluster.request("n2", b"x")
    cluster.submit("n2", request)
    cluster.wire.clear()  # the old leader died with it
    cluster.elect("n3")
    cluster.deliver()
    assert cluster.payloads() == [[b"x"]]
    assert request.sent == 2


def test_ticks_are_wanted_while_somebody_waits_at_this_node_or_at_the_leader() -> None:
    cluster = ScriptedCores()

    def waits() -> str:
        return " ".join(address for address in MEMBERS if cluster.cores[address].waits)

    cluster.elect("n1")
    assert waits() == ""
    write_lock = cluster.take("n2", "first")
    assert waits() == "n2"
    cluster.deliver()
    assert waits() == "", "a lease that is held is nothing to wait for"
    cluster.take("n3", "second")
    cluster.deliver()
    assert waits() == "n1 n3"
    cluster.turns["n2"].finish(write_lock)
    cluster.deliver()
    cluster.now += 1
    cluster.cores["n2"].release(write_lock.claim)
    cluster.deliver()
    assert waits() == ""
    request = cluster.request("n2")
    assert waits() == "n2"
    cluster.requests["n2"].forget(request)
    cluster.cores["n3"].barrier(lambda _index: None)
    assert waits() == "n3"


def test_a_request_waits_unsent_while_there_is_no_leader() -> None:
    cluster = ScriptedCores()
    request = cluster.request("n2")
    cluster.submit("n2", request)
    assert request.sent == 0
    cluster.elect("n1")
    cluster.deliver()
    assert request.sent == 1 and cluster.payloads() == [[b"tx"]]


def test_a_request_whose_author_gave_up_is_never_sent() -> None:
    """So that "surely not executed" can be told apart from "unknown"."""
    cluster = ScriptedCores()
    request = cluster.request("n2")
    cluster.submit("n2", request)
    assert request.wait(0) is None
    cluster.elect("n1")
    cluster.deliver()
    assert request.sent == 0 and cluster.log == []


def test_a_session_to_the_leader_that_broke_sends_the_request_again_when_it_is_back() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    request = cluster.request("n2")
    cluster.submit("n2", request)
    cluster.wire.clear()
    cluster.cut.add(frozenset(("n1", "n2")))
    cluster.refresh()
    cluster.cut.clear()
    cluster.refresh()
    cluster.deliver()
    assert cluster.payloads() == [[b"tx"]] and request.sent == 2


def test_a_refusal_is_definite_only_for_a_request_that_was_sent_once() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    once, twice = cluster.request("n2", b"1"), cluster.request("n2", b"2")
    for request in (once, twice):
        cluster.submit("n2", request)
    twice.sent = 2
    for request in (once, twice):
        cluster.receive(
            "n2",
            "n1",
            {"type": "node.refused", "subject": request.id.to_bytes(), "reason": "locked", "text": "locked"},
        )
    assert isinstance(once.wait(0), RequestRefused)
    assert not twice.decided


def test_the_lease_is_granted_from_the_last_index_of_the_log_on() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.submit("n1", cluster.request("n1", b"before"))
    write_lock = cluster.take("n2", "first")
    cluster.deliver()
    assert write_lock.wait(0) == 1


def test_a_grant_that_comes_too_late_is_given_back() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take("n2", "first")
    source, target, message = cluster.wire.popleft()
    cluster.receive(target, source, message)  # granted, on its way
    cluster.turns["n2"].leave(write_lock)
    cluster.deliver()
    assert cluster.cores["n1"].leader.sequencer.holder is None


def test_a_node_is_told_that_others_wait_and_gives_the_lease_back_when_its_transaction_is_over() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take("n2", "first")
    cluster.deliver()
    cluster.submit("n3", cluster.request("n3", b"waits"))
    cluster.deliver()
    assert cluster.log == []
    cluster.turns["n2"].finish(write_lock)
    cluster.deliver()
    assert cluster.payloads() == [[b"waits"]]


def test_a_lease_that_is_held_for_nothing_is_given_back_at_once() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.turns["n2"].finish(cluster.take_granted("n2", "first"))
    cluster.deliver()
    assert cluster.cores["n1"].leader.sequencer.holder is not None, (
        "it stays with the node while nobody else wants it"
    )
    second = cluster.take("n3", "second")
    cluster.deliver()
    assert second.wait(0) == 0


def test_a_nodes_own_autocommit_write_does_not_wait_for_a_lease_that_is_held_for_nothing() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.turns["n2"].finish(cluster.take_granted("n2", "first"))
    cluster.submit("n2", cluster.request("n2", b"write"))
    cluster.deliver()
    assert cluster.payloads() == [[b"write"]]


def test_the_holder_says_at_once_who_is_at_work_only_where_somebody_would_not_wait() -> None:
    for nowait in (False, True):
        cluster = ScriptedCores()
        cluster.elect("n1")
        cluster.take_granted("n2", "first")
        cluster.take("n3", "second", nowait=nowait)
        said: list[str] = []
        while cluster.wire:
            source, target, message = cluster.wire.popleft()
            said.append(message["type"])
            cluster.receive(target, source, message)
            cluster.call()
        assert "node.wanted" in said
        assert ("node.touch" in said) == nowait
        assert ("node.refused" in said) == nowait


def send_commit(cluster: ScriptedCores, address: str, write_lock: WriteLockRequest) -> None:
    """The author's thread has sent a COMMIT and released the write lock; the loop has not come to it yet."""
    attempt = cluster.request(address, b"commit", lease=write_lock.claim)
    cluster.calls.append(lambda: cluster.submit(address, attempt))
    cluster.turns[address].finish(write_lock)


def test_a_lease_that_others_want_does_not_leave_before_the_commit_that_was_sent_under_it() -> None:
    """Else another node's transaction would come in between what was locked and its COMMIT."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take_granted("n2", "first")
    cluster.take("n3", "second")
    source, target, message = cluster.wire.popleft()
    cluster.receive(target, source, message)  # the leader asks n2
    send_commit(cluster, "n2", write_lock)
    while cluster.wire:
        source, target, message = cluster.wire.popleft()
        cluster.receive(target, source, message)
    cluster.deliver()
    assert cluster.payloads() == [[b"commit"]]


def test_a_lease_does_not_make_way_for_an_autocommit_write_before_the_commit_that_was_sent_under_it() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take_granted("n2", "first")
    write = cluster.request("n2", b"write")
    cluster.calls.append(lambda: cluster.submit("n2", write))
    send_commit(cluster, "n2", write_lock)
    cluster.deliver()
    cluster.commit_all()
    assert cluster.payloads() == [[b"commit"], [b"write"]]


def test_nowait_gets_a_lease_that_is_held_for_nothing_elsewhere_and_no_other() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    first = cluster.take_granted("n2", "UPDATE the_first")
    refused = cluster.take("n3", "second", nowait=True)
    cluster.deliver()
    answer = refused.wait(0)
    assert isinstance(answer, RequestRefused) and answer.reason == "locked" and "UPDATE the_first" in str(answer)
    cluster.turns["n2"].finish(first)
    third = cluster.take("n3", "third", nowait=True)
    cluster.deliver()
    assert third.wait(0) == 0


def test_who_waits_knows_who_is_at_work() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.take_granted("n2", "UPDATE the_first")
    second = cluster.take("n3", "second")
    cluster.deliver()
    assert "UPDATE the_first" in (cluster.turns["n3"].leave(second) or "")


def test_a_node_that_does_not_answer_loses_the_lease_while_others_wait() -> None:
    cluster = ScriptedCores(lease_timeout=1.0)
    cluster.elect("n1")
    write_lock = cluster.take_granted("n2", "first")
    cluster.submit("n3", cluster.request("n3", b"waits"))
    cluster.deliver()
    assert cluster.log == []
    cluster.let_pass(0.7)
    assert write_lock.lost is None
    cluster.let_pass(0.15)
    assert write_lock.lost is not None and "its holder was silent" in write_lock.lost
    assert cluster.payloads() == [[b"waits"]]


def test_a_leader_that_stood_still_does_not_take_that_for_the_silence_of_the_holder() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take_granted("n2", "first")
    cluster.submit("n3", cluster.request("n3", b"waits"))
    cluster.let_pass(0.1)
    cluster.now += 2.0
    cluster.let_pass(0.1)
    assert write_lock.lost is None


def test_the_lease_of_a_test_database_stays_with_a_silent_node() -> None:
    cluster = ScriptedCores(lease_timeout=None)
    cluster.elect("n1")
    write_lock = cluster.take_granted("n2", "first")
    cluster.submit("n3", cluster.request("n3", b"waits"))
    cluster.let_pass(3.0)
    assert write_lock.lost is None and cluster.log == []


def test_a_node_that_answers_keeps_the_lease_for_a_transaction_at_work() -> None:
    cluster = ScriptedCores(lease_timeout=1.0)
    cluster.elect("n1")
    write_lock = cluster.take_granted("n2", "first")
    cluster.submit("n3", cluster.request("n3", b"waits"))
    cluster.deliver()
    cluster.let_pass(4.0, "n2")
    assert write_lock.lost is None and cluster.log == []


def test_commits_go_into_the_log_at_once_and_the_writes_behind_when_the_lease_is_back() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take_granted("n2", "first")
    cluster.submit("n3", cluster.request("n3", b"waits"))
    cluster.submit("n2", cluster.request("n2", b"commit", lease=write_lock.claim))
    cluster.deliver()
    cluster.commit_all()
    assert cluster.payloads() == [[b"commit"]]
    cluster.turns["n2"].finish(write_lock)
    cluster.deliver()
    assert cluster.payloads() == [[b"commit"], [b"waits"]]


def test_a_commit_that_outlived_its_leader_enters_the_log_again_although_the_lease_went_on() -> None:
    """The first leader may have replicated it. Only apply knows, and its author gets apply's answer."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take_granted("n2", "first")
    commit = cluster.request("n2", b"commit", lease=write_lock.claim)
    cluster.submit("n2", commit)
    cluster.wire.clear()  # the leader died with it, or after it was in the log
    cluster.leader, cluster.term = "n3", cluster.term + 1
    for address in ("n1", "n3"):  # n2 hears of the new leader later
        cluster.ports[address].view = cluster.view_of(address)
        cluster.cores[address].on_view(cluster.ports[address].view)
    other = cluster.take("n3", "other")
    assert not other.decided, "it waits for a word of n2"
    cluster.now += RECLAIM_SECONDS
    cluster.cores["n3"].tick()
    assert other.wait(0) == 0, "the lease is another's"
    cluster.refresh()
    cluster.deliver()
    assert cluster.payloads() == [[b"commit"]]
    assert not commit.decided


def test_a_transaction_that_outlived_its_leader_asks_the_next_one_for_the_lease() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.take_granted("n2", "first")
    cluster.elect("n3")
    cluster.deliver()
    holder = cluster.cores["n3"].leader.sequencer.holder
    assert holder is not None and holder.source == "n2"


def test_a_transaction_at_work_keeps_the_lease_when_the_leader_is_another_one() -> None:
    """Whoever speaks first to the new leader, an autocommit write too: it would change what is locked."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    at_work = cluster.take_granted("n2", "at work")
    other = cluster.take("n3", "other")
    cluster.deliver()
    cluster.elect("n3", told=False)
    cluster.submit("n3", cluster.request("n3", b"autocommit"))
    cluster.cores["n3"].tick()
    cluster.deliver()
    holder = cluster.cores["n3"].leader.sequencer.holder
    assert holder is not None and holder.source == "n2" and "at work" in holder.who
    commit = cluster.request("n2", b"commit", lease=at_work.claim)
    cluster.submit("n2", commit)
    cluster.turns["n2"].finish(at_work)
    cluster.deliver()
    assert cluster.payloads() == [[b"commit"]]
    cluster.commit_all()
    cluster.deliver()
    assert other.decided, "and the others go on"
    cluster.turns["n3"].finish(other)
    cluster.deliver()
    assert cluster.payloads()[1:] == [[b"autocommit"]]


def test_a_transaction_at_work_keeps_the_lease_when_the_session_to_the_leader_breaks_for_a_moment() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.take_granted("n2", "at work")
    other = cluster.take("n3", "other")
    cluster.deliver()
    cluster.cut = {frozenset(("n1", "n2"))}
    cluster.refresh()
    cluster.deliver()
    cluster.cut.clear()
    cluster.refresh()
    cluster.deliver()
    holder = cluster.cores["n1"].leader.sequencer.holder
    assert holder is not None and holder.source == "n2" and not other.decided


def test_a_leader_that_may_have_been_deposed_grants_nothing() -> None:
    """It stood still, and what it would read next is that another one leads."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.ports["n1"].has_quorum_contact = False
    write_lock = cluster.take("n2", "first")
    cluster.deliver()
    assert not write_lock.decided
    cluster.ports["n1"].has_quorum_contact = True
    cluster.cores["n1"].tick()
    cluster.deliver()
    assert write_lock.decided


def test_a_leader_that_may_have_been_deposed_repeats_no_grant() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    first, second = cluster.take("n2", "first"), cluster.take("n2", "second")
    cluster.deliver()
    cluster.ports["n1"].has_quorum_contact = False
    for leader in (None, "n1"):
        cluster.cores["n2"].on_view(replace(cluster.view_of("n2"), leader=leader))
    cluster.turns["n2"].finish(first)
    cluster.deliver()
    assert first.decided and not second.decided
    cluster.ports["n1"].has_quorum_contact = True
    cluster.cores["n1"].tick()
    cluster.deliver()
    assert second.decided


def test_a_leader_does_not_wait_long_for_a_member_that_says_nothing() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1", told=False)
    cluster.wire = deque(sent for sent in cluster.wire if sent[0] != "n2")
    cluster.deliver()
    cluster.submit("n3", cluster.request("n3", b"write"))
    other = cluster.take("n3", "other")
    cluster.deliver()
    assert cluster.log == [] and not other.decided
    cluster.now += RECLAIM_SECONDS
    cluster.cores["n1"].tick()
    assert cluster.payloads() == [[b"write"]]
    cluster.commit_all()
    cluster.deliver()
    assert other.decided


def test_a_leader_does_not_wait_for_a_member_whose_session_has_ended() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1", told=False)
    cluster.wire = deque(sent for sent in cluster.wire if sent[0] != "n2")
    cluster.cut = {frozenset(("n1", "n2"))}
    cluster.refresh()
    cluster.submit("n3", cluster.request("n3", b"write"))
    cluster.deliver()
    assert cluster.payloads() == [[b"write"]]


def test_a_lease_that_a_former_leader_granted_is_none() -> None:
    """Its word was on the way when the present one was asked, which may grant it to another."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take("n2", "first")
    (claim,) = cluster.wire
    cluster.wire.clear()
    cluster.receive("n1", "n2", claim[2])
    (granted,) = cluster.wire
    assert granted[2]["type"] == "node.granted"
    cluster.wire.clear()
    cluster.elect("n3")
    cluster.receive("n2", "n1", granted[2])
    assert not write_lock.decided
    cluster.deliver()
    assert write_lock.wait(0) == 0, "the present one has granted it"


def test_a_leader_that_lost_its_office_forgets_the_queue_and_everybody_sends_again() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take("n1", "first")
    cluster.submit("n2", cluster.request("n2", b"queued"))
    cluster.deliver()
    assert cluster.log == []
    cluster.elect("n3")
    cluster.deliver()
    assert len(cluster.cores["n1"].leader.sequencer) == 0
    cluster.turns["n1"].finish(write_lock)
    cluster.deliver()
    assert cluster.payloads() == [[b"queued"]]


def test_readers_that_wait_share_one_confirmation_and_later_ones_wait_for_the_next() -> None:
    """A read that came after a round began must not be served by it: the leader may have been deposed between."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    seen: list[tuple[str, int | None]] = []
    core = cluster.cores["n2"]
    core.barrier(lambda index: seen.append(("first", index)))
    core.barrier(lambda index: seen.append(("second", index)))
    cluster.deliver()
    (confirm,) = cluster.ports["n1"].reads
    confirm(7)
    cluster.deliver()
    assert seen == [("first", 7)]
    confirm = cluster.ports["n1"].reads[-1]
    confirm(9)
    cluster.deliver()
    assert seen == [("first", 7), ("second", 9)]


def test_an_answer_to_the_previous_hosts_barrier_confirms_no_read_of_the_next_host() -> None:
    before = ScriptedCores()
    before.elect("n1")
    before.cores["n2"].barrier(lambda _index: None)
    before.deliver()
    before.ports["n1"].reads.pop()(4)
    after = ScriptedCores(now=before.now + 1)
    after.elect("n1")
    seen: list[int | None] = []
    after.cores["n2"].barrier(seen.append)
    after.wire += before.wire
    after.deliver()
    after.ports["n1"].reads.pop()(5)
    after.deliver()
    assert seen == [5]


def test_a_barrier_survives_a_leader_that_could_not_confirm() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    seen: list[int | None] = []
    cluster.cores["n2"].barrier(seen.append)
    cluster.deliver()
    cluster.ports["n1"].reads.pop()(None)
    cluster.deliver()
    cluster.elect("n3")
    cluster.deliver()
    cluster.ports["n3"].reads.pop()(4)
    cluster.deliver()
    assert seen == [4]


def test_a_read_that_the_leader_confirmed_tells_how_old_the_state_is() -> None:
    """Also a "leader" read: "bounded" ones then need no question of their own."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    core = cluster.cores["n2"]
    core.barrier(lambda _index: None)
    cluster.now += 2
    cluster.deliver()
    cluster.ports["n1"].reads.pop()(7)
    cluster.deliver()
    assert core.staleness.age() == inf
    cluster.applied["n2"].advance(7)
    assert core.staleness.age() == 2


def test_a_leader_that_cannot_confirm_itself_says_nothing_about_the_age() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    core = cluster.cores["n2"]
    core.barrier(lambda _index: None)
    cluster.deliver()
    cluster.ports["n1"].reads.pop()(None)
    cluster.deliver()
    assert core.staleness.age() == inf


def test_one_question_at_a_time_serves_all_who_want_to_know_the_age() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    core = cluster.cores["n2"]
    for _ in range(10):
        core.refresh()
    cluster.deliver()
    (confirm,) = cluster.ports["n1"].reads
    core.refresh()
    confirm(0)
    cluster.deliver()
    assert len(cluster.ports["n1"].reads) == 1
    assert core.staleness.age() == 0


def test_without_a_leader_one_question_waits_for_the_next_one() -> None:
    cluster = ScriptedCores()
    core = cluster.cores["n2"]
    for _ in range(10):
        core.refresh()
    cluster.elect("n1")
    cluster.deliver()
    core.tick()
    cluster.deliver()
    assert len(cluster.ports["n1"].reads) == 1


def test_a_failed_node_refuses_what_was_surely_not_sent() -> None:
    cluster = ScriptedCores()
    unsent = cluster.request("n2")
    cluster.submit("n2", unsent)
    cluster.health["n2"].fail("disk full")
    later = cluster.request("n2")
    cluster.submit("n2", later)
    for request in (unsent, later):
        refused = request.wait(0)
        assert isinstance(refused, RequestRefused) and refused.reason == "failed" and "disk full" in str(refused)


def refuse(cluster: ScriptedCores, address: str, subject: bytes) -> None:
    """The leader's refusal arrives at ``address``."""
    message = {"type": "node.refused", "subject": subject, "reason": "locked", "text": "locked"}
    cluster.receive(address, cluster.leader or "", message)


def test_a_request_that_an_earlier_host_sent_is_never_refused_for_sure() -> None:
    """The dead host's copy may be in the log, whatever this leader says."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    request = cluster.request("n2", sent=True)
    cluster.submit("n2", request)
    refuse(cluster, "n2", request.id.to_bytes())
    assert not request.decided


def test_a_request_is_told_to_the_leader_as_sent_before_when_an_earlier_host_may_have_sent_it() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.submit("n2", cluster.request("n2", b"new"))
    cluster.submit("n2", cluster.request("n2", b"old", sent=True))
    assert [(message["data"], message["again"]) for _, _, message in cluster.wire] == [
        (b"new", False),
        (b"old", True),
    ]


def test_a_commit_that_outlived_its_host_enters_the_log_although_another_holds_the_lease() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.take_granted("n3", "at work")
    cluster.submit("n2", cluster.request("n2", b"commit", lease=b"dead host's", sent=True))
    cluster.deliver()
    assert cluster.payloads() == [[b"commit"]]


def test_the_same_request_from_two_connections_is_queued_once() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take_granted("n1", "at work")
    first = cluster.request("n2", b"x")
    again = cluster.attempt("n2", first.request)
    cluster.submit("n2", first)
    cluster.submit("n2", again)
    cluster.deliver()
    assert cluster.log == []
    cluster.turns["n1"].finish(write_lock)
    cluster.deliver()
    assert cluster.payloads() == [[b"x"]]


def test_a_failed_node_tells_those_whose_requests_it_sent_at_once() -> None:
    """It will never apply them, so there is nothing to wait for; whether they were executed it cannot say."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    request = cluster.request("n2")
    cluster.submit("n2", request)
    cluster.health["n2"].fail("disk full")
    refused = request.wait(0)
    assert isinstance(refused, RequestRefused) and refused.reason == "failed" and request.sent == 1


def test_a_host_that_stops_tells_all_who_wait_and_takes_nothing_new() -> None:
    cluster = ScriptedCores()
    core = cluster.cores["n2"]
    request, opening = cluster.request("n2"), PendingItem(b"o" * 16, cluster.now + 5)
    barriers: list[int | None] = []
    core.submit(request)
    core.open_origin(opening)
    write_lock = cluster.take("n2", "waits")
    core.barrier(barriers.append)
    cluster.health["n2"].stop("bye")
    later = cluster.request("n2")
    core.submit(later)
    for latch in (request, opening, later):
        refused = latch.wait(0)
        assert isinstance(refused, RequestRefused) and refused.reason == "stopped"
    lost = write_lock.wait(0)
    assert isinstance(lost, RequestRefused) and lost.reason == "stopped" and barriers == [None]


def test_an_origin_is_asked_for_until_it_is_open() -> None:
    cluster = ScriptedCores()
    opening = PendingItem(b"o" * 16, cluster.now + 5)
    cluster.cores["n2"].open_origin(opening)
    cluster.elect("n1")
    cluster.wire.clear()  # lost with the leader
    cluster.elect("n3")
    cluster.deliver()
    assert cluster.payloads() == [[b"o" * 16]]
    assert not opening.decided
    cluster.cores["n2"].origin_opened(b"o" * 16)
    assert opening.wait(0) is True
    cluster.commit_all()
    cluster.now += 2
    cluster.cores["n2"].tick()
    cluster.deliver()
    assert len(cluster.log) == 1


def test_nobody_asks_for_an_origin_after_its_deadline() -> None:
    cluster = ScriptedCores()
    cluster.cores["n2"].open_origin(PendingItem(b"o" * 16, cluster.now + 5))
    cluster.now += 6
    cluster.cores["n2"].tick()
    cluster.elect("n1")
    cluster.deliver()
    assert cluster.log == []


def opening_behind_the_lease() -> tuple[ScriptedCores, PendingItem]:
    """n1 leads and holds the lease; what n2 asked for has just missed its deadline."""
    cluster = ScriptedCores(lease_timeout=None)
    cluster.elect("n1")
    cluster.take_granted("n1", "INSERT of the holder")
    opening = PendingItem(b"o" * 16, cluster.now + 1)
    cluster.cores["n2"].open_origin(opening)
    cluster.deliver()
    cluster.now += 1.1
    return cluster, opening


def test_who_waits_for_an_origin_behind_the_write_lease_is_told_so() -> None:
    cluster, opening = opening_behind_the_lease()
    cluster.cores["n1"].tick()
    cluster.deliver()
    refused = opening.wait(0)
    assert (
        isinstance(refused, RequestRefused) and refused.reason == "locked" and "INSERT of the holder" in str(refused)
    )
    assert cluster.log == []


def test_a_refusal_is_heard_also_when_it_comes_a_moment_after_the_deadline() -> None:
    """The leader gives it at the deadline, and everything is repeated once a second, also in that moment."""
    cluster, opening = opening_behind_the_lease()
    cluster.cores["n2"].tick()
    cluster.cores["n1"].tick()
    cluster.deliver()
    refused = opening.wait(0)
    assert isinstance(refused, RequestRefused) and refused.reason == "locked"


def test_what_was_sent_to_a_leaders_former_office_is_dropped() -> None:
    """An old message that arrives late could open a closed origin again, and be taken for new under it."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.cores["n2"].open_origin(PendingItem(b"o" * 16, cluster.now + 5))
    cluster.submit("n2", cluster.request("n2", b"late"))
    late = list(cluster.wire)
    cluster.wire.clear()
    cluster.elect("n3")
    cluster.elect("n1")
    cluster.wire.clear()
    cluster.wire.extend(late)
    cluster.deliver()
    assert cluster.log == [] and len(cluster.cores["n1"].leader.sequencer) == 0


def test_a_member_is_willing_to_lead_when_it_said_so_in_this_session_and_lately() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.deliver()
    reports = cluster.reports["n1"]
    assert reports.willing() == frozenset(), "nobody has said anything"
    for peer, told in (("n2", {"reluctant": False, "failed": None}), ("n3", {"reluctant": True, "failed": None})):
        reports.on_message(peer, told)
    assert reports.willing() == {"n2"}
    reports.on_message("n2", {"reluctant": False, "failed": "its disk is full"})
    assert reports.willing() == frozenset()
    reports.on_message("n2", {"reluctant": False, "failed": None})
    cluster.cut = {frozenset(("n1", "n2"))}
    cluster.refresh()
    cluster.cut.clear()
    cluster.refresh()
    assert reports.willing() == frozenset(), "another process may host it now"
    reports.on_message("n2", {"reluctant": False, "failed": None})
    cluster.now += 10
    assert reports.willing() == frozenset(), "it has not been heard of for long"


def test_who_cannot_apply_an_entry_leaves_leading_to_whoever_has_got_past_it() -> None:
    """Also to one that is reluctant, or stuck itself further on: else neither would ever get a copy of the other."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.deliver()
    reports = cluster.reports["n1"]
    reports.on_message("n2", {"reluctant": False, "applied": 9, "stuck": "no room"})
    reports.on_message("n3", {"reluctant": True, "applied": 3})
    assert reports.willing() == frozenset()
    cluster.health["n1"].set_stuck("no room", 10)
    assert reports.willing() == {"n3"}
    reports.on_message("n2", {"reluctant": False, "applied": 10, "stuck": "no room"})
    assert reports.willing() == {"n2", "n3"}
    cluster.health["n1"].set_stuck(None)
    assert reports.willing() == frozenset()
    cluster.health["n1"].distrust("its file was changed")
    assert reports.willing() == {"n2", "n3"}


def test_the_parts_of_a_transaction_go_ahead_of_those_who_wait_and_its_lease_goes_on() -> None:
    """And the leader knows that this is what they wait for, until the transaction itself has come."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    write_lock = cluster.take_granted("n2", "UPDATE large")
    leader = cluster.cores["n1"].leader
    cluster.submit("n3", cluster.request("n3", b"waits"))
    whole = cluster.origins["n2"].create(
        lambda *_: Encoded([b"one", b"two"], 6, bytes(32)), solo=False, lease=write_lock.claim
    )
    assert whole.kind is ItemKind.PARTED_TRANSACTION
    for number in range(2):
        part = cluster.origins["n2"].part(whole, number)
        decoded = decode_part(part.payload)
        assert (decoded.sequence, decoded.number) == (whole.id.sequence, number)
        assert decoded.low_water <= whole.id.sequence, (
            "the mark must not pass the transaction while its parts are sent"
        )
        cluster.submit("n2", cluster.attempt("n2", part))
        cluster.origins["n2"].forget(part)
        cluster.deliver()
        cluster.commit_all()
        cluster.now += 0.5
    long = leader.long_commit()
    assert long is not None and long[0] == 1.0 and "UPDATE large" in long[1]
    cluster.submit("n2", cluster.attempt("n2", whole))
    cluster.turns["n2"].finish(write_lock)
    cluster.deliver()
    cluster.commit_all()
    cluster.deliver()
    cluster.commit_all()
    kinds = [item.kind for entry in cluster.log for item in decode_entry(entry).items]
    assert kinds == [ItemKind.PART, ItemKind.PART, ItemKind.PARTED_TRANSACTION, ItemKind.TRANSACTION]
    cluster.now += 2
    assert leader.long_commit() is None


def test_what_waits_at_the_leader_is_not_refused_while_its_patience_stands_still() -> None:
    """The budget of a request is spent by the clock of deadlines, on both sides."""
    cluster = ScriptedCores()
    stood = 0.0
    for core in cluster.cores.values():
        core.leader._deadline_clock = SimpleNamespace(now=lambda: cluster.now - stood)
    cluster.elect("n1")
    cluster.take_granted("n2", "UPDATE for ever")
    waits = cluster.request("n1", b"waits")
    cluster.submit("n1", waits)
    stood = 20.0
    cluster.now += 24.0
    cluster.turns["n2"].who = lambda: "still at work"  # type: ignore[method-assign]
    cluster.cores["n2"].touch()
    cluster.deliver()
    cluster.cores["n1"].tick()
    assert not waits.decided
    cluster.now += 1.0
    cluster.cores["n1"].tick()
    refused = waits.wait(0)
    assert isinstance(refused, RequestRefused) and refused.reason == "locked"


def test_what_a_leader_says_of_itself_counts_for_a_moment() -> None:
    """A leader that is silent, or another node, keeps nobody waiting."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    for source in ("n1", "n3"):
        cluster.reports["n2"].on_message(source, {"applying": {"statement": source}})
    assert cluster.reports["n2"].of_leader().get("applying") == {"statement": "n1"}
    cluster.now += 2
    assert cluster.reports["n2"].of_leader().get("applying") is None


def test_the_leader_alone_has_forgotten_parts_removed() -> None:
    """Once, however often it is asked for while that waits."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    for address in MEMBERS:
        cluster.cores[address].leader.expire_parts()
        cluster.cores[address].leader.expire_parts()
    assert [item.kind for entry in cluster.log for item in decode_entry(entry).items] == [ItemKind.EXPIRE_PARTS]


def test_a_lease_that_a_node_cannot_use_yet_goes_to_the_next_and_comes_back_when_it_can() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.log += [b"", b""]
    cluster.refresh()
    slow = cluster.take_granted("n2", "slow")
    fast = cluster.take("n3", "fast")
    cluster.deliver()
    assert cluster.turns["n2"].contested and not fast.decided
    cluster.turns["n2"].defer(slow)
    cluster.deliver()
    assert fast.wait(0) == 2
    cluster.turns["n3"].finish(fast)
    cluster.cores["n2"].tick()
    cluster.deliver()
    assert not slow.decided and cluster.turns["n2"].holder is None, "it has not applied it yet"
    cluster.applied["n2"].advance(2)
    cluster.cores["n2"].tick()
    cluster.deliver()
    assert slow.wait(0) == 2 and cluster.turns["n2"].holder is slow


def test_a_node_that_defers_does_not_ask_for_the_lease_twice() -> None:
    """Another transaction of its own waits behind the one that was deferred."""
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.log.append(b"")
    cluster.refresh()
    slow = cluster.take_granted("n2", "slow")
    cluster.turns["n2"].defer(slow)
    second = cluster.take("n2", "second")
    cluster.deliver()
    assert len(cluster.cores["n1"].leader.sequencer) == 1
    cluster.applied["n2"].advance(1)
    cluster.cores["n2"].tick()
    cluster.deliver()
    assert slow.wait(0) == 1 and not second.decided
    cluster.turns["n2"].finish(slow)
    assert second.wait(0) == 1, "it is applied: the run goes on"


def test_who_gives_up_while_it_is_deferred_leaves_the_queue() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.log.append(b"")
    cluster.refresh()
    slow = cluster.take_granted("n2", "slow")
    cluster.turns["n2"].defer(slow)
    cluster.deliver()
    assert slow.wait(0) is None
    cluster.turns["n2"].leave(slow)
    cluster.deliver()
    assert len(cluster.cores["n1"].leader.sequencer) == 0
    cluster.applied["n2"].advance(1)
    cluster.cores["n2"].tick()
    assert not cluster.wire


def test_a_deferred_claim_is_made_anew_with_the_next_leader() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.log.append(b"")
    cluster.refresh()
    slow = cluster.take_granted("n2", "slow")
    cluster.turns["n2"].defer(slow)
    cluster.deliver()
    cluster.elect("n3")
    cluster.deliver()
    assert slow.wait(0) == 1 and cluster.turns["n2"].holder is slow
    assert len(cluster.cores["n1"].leader.sequencer) == 0


def test_full_disks_refuse_a_new_request_but_none_that_may_be_committed_already() -> None:
    cluster = ScriptedCores()
    cluster.elect("n1")
    cluster.cores["n1"].leader.disk_space_refusal = lambda *_: "database or disk is full"
    new, resent = cluster.request("n2", b"new"), cluster.request("n2", b"resent", sent=True)
    cluster.submit("n2", new, resent)
    cluster.deliver()
    assert new.wait(0).reason == "full"
    assert [(b"new" in entry, b"resent" in entry) for entry in cluster.log] == [(False, True)]


def test_a_claim_that_arrives_before_the_new_leader_is_told_of_its_election_is_served() -> None:
    cluster = ScriptedCores()
    write_lock = cluster.take("n2", "INSERT")
    cluster.leader, cluster.term = "n1", 1
    cluster.ports["n1"].view = cluster.view_of("n1")
    cluster.cores["n2"].on_view(cluster.view_of("n2"))
    cluster.deliver()
    cluster.refresh()
    cluster.let_pass(1.0)
    assert isinstance(write_lock.wait(0), int)
