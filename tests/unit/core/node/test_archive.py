"""The archive of the log: which segments there are, and where the next leader goes on."""

from __future__ import annotations

import gzip
import hashlib
import io
import itertools
import random
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import IO, Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from django_raftsqlite.core.common.encryption import NO_KEY, KeyFile, new_key
from django_raftsqlite.core.node.api import ArchiveConfig
from django_raftsqlite.core.node.integrity.divergence import Digests
from django_raftsqlite.core.node.interfaces import Tick
from django_raftsqlite.core.node.log import archive as archiving
from django_raftsqlite.core.node.log.archive import Archiver
from django_raftsqlite.core.node.log.archive_fetch import (
    ANSWER_TIMEOUT_SECONDS,
    FETCH_TIMEOUT_SECONDS,
    EntryFetcher,
)
from django_raftsqlite.core.node.log.archive_keys import TURNED_OFF
from django_raftsqlite.core.node.log.archive_segments import (
    LARGEST,
    BadSegment,
    LogEntry,
    SegmentName,
    decode_digests,
    decode_segment,
    encode_segment,
    folder_of,
    parse_name,
)
from django_raftsqlite.core.node.log.compaction import Hold
from django_raftsqlite.core.node.messages.members import Message
from django_raftsqlite.core.node.threads import Applied
from django_raftsqlite.core.raft.config import RaftView
from django_raftsqlite.core.raft.members import Members
from django_raftsqlite.core.sqlite.tables import Archive
from tests.support.clocks import Clock
from tests.support.seeds import choose_seed

NAME = b"a" * 16
BEGUN = 2


class MemoryStore:
    """Files in memory. ``fail`` raises at the next so many calls; ``cut`` writes half of a file, and then fails."""

    def __init__(self) -> None:
        self.files: dict[str, bytes] = {}
        self.fail = 0
        self.cut = False
        self.most_listed = 0
        self.unreadable: set[str] = set()

    def _may_fail(self) -> None:
        if self.fail:
            self.fail -= 1
            raise ConnectionError("the storage is down")

    def names(self, folder: str = "", behind: str = "") -> list[str]:
        self._may_fail()
        names = sorted(name.rpartition("/")[2] for name in self.files if name.rpartition("/")[0] == folder)
        found = [name for name in names if name > behind]
        self.most_listed = max(self.most_listed, len(found))
        return found

    def folders(self, folder: str = "") -> list[str]:
        self._may_fail()
        inside = [name.removeprefix(f"{folder}/") for name in self.files if name.startswith(f"{folder}/")]
        return sorted({name.split("/")[0] for name in inside if "/" in name})

    def siblings(self) -> list[MemoryStore]:
        return []

    def open(self, name: str) -> IO[bytes]:
        self._may_fail()
        if name in self.unreadable:
            raise PermissionError("403 Forbidden")
        return io.BytesIO(self.files[name])

    def write(self, name: str, source: IO[bytes], on_progress: Callable[[int], object]) -> None:
        self._may_fail()
        assert name not in self.files
        data = source.read()
        self.files[name] = data[: len(data) // 2] if self.cut else data
        if self.cut:
            raise ConnectionError("the link broke")

    def delete(self, name: str) -> None:
        self._may_fail()
        self.files.pop(name, None)
        self.unreadable.discard(name)

    def segments(self) -> list[SegmentName]:
        found = [parse_name(name.rpartition("/")[2]) for name in self.files]
        return sorted(name for name in found if name is not None)

    def entries(self) -> list[LogEntry]:
        """All that is archived, in the order of the segments."""
        return [
            entry for name in self.segments() for entry in decode_segment(name, NAME, self.files[name.path(NAME)])
        ]


class FakeLog:
    """A committed log; of what was cut only ``first`` and what follows is there."""

    def __init__(self) -> None:
        self.has_quorum_contact = True
        self.first = 1
        self.size = 0
        self.parted = 10**9  # what follows is not what others have there

    def add(self, count: int) -> None:
        self.size += count

    def entry(self, index: int) -> LogEntry:
        if index > self.parted:
            return index, 2, b"" if index == self.parted + 1 else b"of %d: %d" % (id(self), index)
        return index, 1, b"" if index % 7 == 0 else b"payload %d" % index

    def copy(self) -> FakeLog:
        """That of a copy of the node's folder, which goes on by itself."""
        copy = FakeLog()
        copy.size = copy.parted = self.size
        return copy

    def entries(self, first: int, last: int, size: int) -> Sequence[LogEntry]:
        assert first > self.first
        return [self.entry(index) for index in range(first, min(last, first + size // 100_000, self.size) + 1)]


class Member:
    """An archiver whose jobs run when they are asked for. This stands in for its driver and its applier."""

    abort_records = ()
    edits = ()
    config = SimpleNamespace(address="me", log=Path("/nonexistent/log"))

    def __init__(self, store: MemoryStore, log: FakeLog, key: KeyFile = NO_KEY) -> None:
        self.log = log
        self.jobs: list[Callable[[], None]] = []
        self.archive: Archive | None = Archive(NAME, BEGUN)
        self.asked: list[bytes] = []
        self.left: list[tuple[bytes, bytes, int]] = []
        self.said: Any = None
        self.digests = Digests()
        self.applied_up_to: int | None = None
        self.role, self.term = "leader", 1
        self.group: tuple[str, ...] = ()
        self.heard: dict[str, Message] = {}
        self.sent: list[tuple[str, Message]] = []
        leader = SimpleNamespace(
            begin_archive=self.asked.append, leave_archive=lambda *asked: self.left.append(asked)
        )
        reports = SimpleNamespace(
            latest=self.heard, recent=lambda: self.heard, of_leader=lambda: {"archive": self.said}
        )
        self.missing = EntryFetcher("me", self, reports)
        self.archiver = Archiver(
            ArchiveConfig(lambda: store, 10.0, 1000),
            self,
            reports,
            self,
            self.missing,
            leader=leader,
            name="test",
            key=key,
        )
        self.archiver._worker.run = self._later  # type: ignore[method-assign]

    @property
    def applied(self) -> Applied:
        return Applied(self.log.size if self.applied_up_to is None else self.applied_up_to)

    @property
    def has_quorum_contact(self) -> bool:
        return self.log.has_quorum_contact

    def entries(self, first: int, last: int, size: int) -> Sequence[LogEntry]:
        return self.log.entries(first, last, size)

    def call(self, function: Callable[[], object]) -> None:
        function()

    def send(self, peer: str, message: Message) -> bool:
        self.sent.append((peer, message))
        return True

    def hear(self, peer: str, has: Any, at: float, **said: Any) -> None:
        """What a member says of the entries that it has."""
        self.heard[peer] = {"archive": {"has": has}, "failed": None, "heard": at, **said}

    def _later(self, job: Callable[[], Any], done: Callable[[Any], object]) -> None:
        def run() -> None:
            try:
                result = job()
            except Exception as error:
                result = error
            done(result)

        self.jobs.append(run)

    @property
    def view(self) -> RaftView:
        return RaftView(
            self.role,
            self.term,
            None,
            self.log.size,
            self.log.size,
            frozenset(),
            {},
            first_index=self.log.first,
            members=Members.initial_members(self.group) if self.group else Members.none(),
            established=self.role == "leader",
        )

    def tick(self, *, times: int = 1) -> None:
        """Let time pass, and what is asked for be done."""
        for _ in range(times):
            self.archiver.tick(Tick(self.view, {}))
            while self.jobs:
                self.jobs.pop(0)()


@pytest.fixture
def clock() -> Clock:
    return Clock(Archiver, EntryFetcher, now=0.0)


@pytest.fixture
def store() -> MemoryStore:
    return MemoryStore()


@pytest.fixture
def member(store: MemoryStore, clock: Clock) -> Member:
    return Member(store, FakeLog())


def covers(store: MemoryStore, last: int) -> bool:
    """Whether the archive holds what follows its begin, each entry once."""
    log = FakeLog()
    return store.entries() == [log.entry(index) for index in range(BEGUN, last + 1)]


def test_what_is_committed_is_shipped_once_every_interval(member: Member, store: MemoryStore, clock: Clock) -> None:
    """Not before it is due, and nothing while nothing was written."""
    member.log.add(10)
    member.tick(times=3)
    assert covers(store, 10)
    member.log.add(5)
    member.tick(times=3)
    assert covers(store, 10)
    clock.now += 11
    member.tick(times=3)
    assert covers(store, 15)
    clock.now += 11
    store.fail = 1
    member.tick(times=3)
    assert store.fail == 1, "nothing is asked of the storage"
    assert [(name.first, name.last) for name in store.segments()] == [(2, 10), (11, 15)]
    assert member.archiver.status(member.view)["behind"] == 0


def test_a_segment_has_the_digests_that_were_known_at_its_first_upload(
    member: Member, store: MemoryStore, clock: Clock
) -> None:
    """No upload waits for a digest, and a repeated upload replaces the half-written file of the same name."""
    member.log.add(5)
    member.digests.add(3, b"\3" * 32)
    store.cut = True
    member.tick(times=3)
    store.cut = False
    member.digests.add(5, b"\5" * 32)
    clock.now += 100
    member.tick(times=3)
    assert covers(store, 5)
    (name,) = store.segments()
    assert decode_digests(name, store.files[name.path(NAME)]) == {3: "03030303"}


def test_much_is_shipped_in_several_segments_without_a_pause(member: Member, store: MemoryStore) -> None:
    """A segment is small enough to be sent, read again, and held in memory."""
    member.log.add(100)
    member.tick(times=10)
    assert covers(store, 100)
    assert len(store.segments()) > 3


def test_a_full_folder_is_not_listed_again_for_each_segment(
    member: Member, store: MemoryStore, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only its end, where what others write would be."""
    monkeypatch.setattr(archiving, "RECENT", 5)
    for _ in range(30):
        member.log.add(1)
        member.tick(times=2)
        clock.now += 11
    assert covers(store, 30)
    assert store.most_listed < 6


def test_a_cluster_without_an_archive_asks_for_one(member: Member, store: MemoryStore, clock: Clock) -> None:
    """Again after an interval, since the entry may be lost; nothing is shipped before it is applied."""
    member.archive = None
    member.log.add(3)
    member.tick(times=3)
    clock.now += 11
    member.tick()
    assert len({*member.asked}) == 2
    assert all(len(name) == 16 for name in member.asked)
    assert store.files == {}


def test_a_follower_ships_nothing_and_knows_what_the_leader_says(member: Member, store: MemoryStore) -> None:
    """It holds its log for what it may have to ship as the next leader."""
    member.role = "follower"
    member.log.add(10)
    member.tick(times=3)
    assert store.files == {}
    assert member.archiver.hold(member.view) == Hold(1, 1000)
    member.said = {"index": 8, "gap": None, "problem": None, "sure": False}
    member.tick()
    assert member.archiver.archived is None
    member.said = {"index": 8, "gap": None, "problem": None, "sure": True}
    member.tick()
    assert member.archiver.hold(member.view) == Hold(8, 1000)


def test_a_leader_that_was_not_heard_of_by_a_quorum_ships_nothing(member: Member, store: MemoryStore) -> None:
    """Another may lead by now."""
    member.log.add(10)
    member.log.has_quorum_contact = False
    member.tick(times=3)
    assert store.files == {}


def test_the_next_leader_goes_on_where_the_one_before_ended(member: Member, store: MemoryStore, clock: Clock) -> None:
    """It looks into the storage, not at what it was told."""
    member.log.add(10)
    member.tick(times=2)
    other = Member(store, member.log)
    other.term = 2
    other.said = {"index": 4, "gap": None, "problem": None, "sure": True}
    member.log.add(10)
    other.tick(times=3)
    assert covers(store, 20)


def test_a_segment_that_was_half_written_is_written_again(member: Member, store: MemoryStore, clock: Clock) -> None:
    """By the same leader, or by the next one, which reads the newest one again."""
    member.log.add(10)
    store.cut = True
    member.tick(times=2)
    assert "the link broke" in str(member.archiver.problem)
    assert len(store.files) == 1
    store.cut = False
    other = Member(store, member.log)
    other.term = 2
    other.tick(times=2)
    assert covers(store, 10)
    member.log.add(10)
    other.log = member.log
    store.cut = True
    clock.now += 11
    other.tick()
    store.cut = False
    clock.now += 60
    other.tick(times=2)
    assert covers(store, 20)
    assert other.archiver.problem is None


def test_a_storage_that_is_down_is_asked_less_and_less_often(
    member: Member, store: MemoryStore, clock: Clock
) -> None:
    """And at least once a minute; the log is held meanwhile, and nothing is lost."""
    member.log.add(10)
    store.fail = 1000
    asked = []
    for _ in range(400):
        before = store.fail
        member.tick()
        if store.fail < before:
            asked.append(clock.now)
        clock.now += 1
    waits = [later - earlier for earlier, later in itertools.pairwise(asked)]
    assert waits[:3] == sorted(waits[:3])
    assert max(waits) <= 61
    assert len(asked) < 12
    assert member.archiver.hold(member.view) == Hold(1, 1000)
    store.fail = 0
    clock.now += 61
    member.tick(times=2)
    assert covers(store, 10)


def test_what_was_cut_before_it_was_shipped_is_a_gap_that_is_told(member: Member, store: MemoryStore) -> None:
    """What follows is archived all the same: a backup taken now has a way to it."""
    member.log.add(10)
    member.tick(times=2)
    member.log.add(20)
    member.log.first = 18
    other = Member(store, member.log)
    other.tick(times=3)
    assert [(name.first, name.last) for name in store.segments()] == [(2, 10), (19, 30)]
    assert other.archiver.status(other.view)["gap"] == 19
    assert other.archiver.hold(other.view).index == 30


def test_every_later_leader_reports_a_gap_until_a_backup_follows_it(member: Member, store: MemoryStore) -> None:
    member.log.add(10)
    member.tick(times=2)
    member.log.add(20)
    member.log.first = 18
    Member(store, member.log).tick(times=3)
    later = Member(store, member.log)
    later.heard["other"] = {"backup": {"time": 1.0, "index": 9}}
    later.tick(times=3)
    assert later.archiver.status(later.view)["gap"] == 19
    later.heard["other"] = {"backup": {"time": 2.0, "index": 30}}
    assert later.archiver.status(later.view)["gap"] is None


def test_a_storage_that_does_not_answer_is_reported(member: Member, clock: Clock) -> None:
    member.log.add(10)
    member.archiver.tick(Tick(member.view, {}))
    clock.now += 59
    member.archiver.tick(Tick(member.view, {}))
    assert member.archiver.problem is None
    clock.now += 2
    member.archiver.tick(Tick(member.view, {}))
    assert "has not answered" in str(member.archiver.problem)
    member.tick(times=2)
    assert member.archiver.problem is None


def test_a_segment_that_seems_damaged_stays_unless_the_log_can_replace_it(
    member: Member, store: MemoryStore, clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A mount or a proxy may give wrong content for a while."""
    for _ in range(3):
        member.log.add(10)
        clock.now += 11
        member.tick(times=2)
    member.log.first = 20
    with monkeypatch.context() as patch:
        patch.setattr(store, "open", lambda _: io.BytesIO())
        Member(store, member.log).tick()
    Member(store, member.log).tick(times=2)
    assert covers(store, 30)


def keep_trying(member: Member, clock: Clock, times: int = 8) -> None:
    for _ in range(times):
        clock.now += 61
        member.tick(times=2)


def ranges(store: MemoryStore) -> list[tuple[int, int]]:
    return [name[:2] for name in store.segments()]


def ship_tens(member: Member, clock: Clock, times: int) -> None:
    for _ in range(times):
        member.log.add(10)
        keep_trying(member, clock, 1)


@pytest.mark.parametrize(("first", "again", "gap"), [(1, (11, 25), None), (15, (16, 25), 16)])
def test_an_unreadable_newest_segment_stays_and_stops_no_upload(
    member: Member, store: MemoryStore, clock: Clock, first: int, again: tuple[int, int], gap: int | None
) -> None:
    ship_tens(member, clock, 2)
    store.unreadable.add(store.segments()[-1].path(NAME))
    member.log.first = first
    member.log.add(5)
    other = Member(store, member.log)
    keep_trying(other, clock)
    assert ranges(store) == [(2, 10), (11, 20), again]
    assert (other.archiver.problem, other.archiver.gap, other.left) == (None, gap, [])


def test_a_read_that_fails_once_uploads_nothing_twice(member: Member, store: MemoryStore, clock: Clock) -> None:
    ship_tens(member, clock, 2)
    store.unreadable.update(store.files)
    other = Member(store, member.log)
    keep_trying(other, clock, 1)
    store.unreadable.clear()
    ship_tens(other, clock, 1)
    assert covers(store, 30)


def test_a_storage_that_gives_out_nothing_counts_as_down(member: Member, store: MemoryStore, clock: Clock) -> None:
    ship_tens(member, clock, 20)
    store.unreadable.update(store.files)
    member.log.first = 195
    other = Member(store, member.log)
    keep_trying(other, clock, 30)
    assert "403 Forbidden" in str(other.archiver.problem)
    store.unreadable.clear()
    ship_tens(other, clock, 1)
    assert covers(store, 210)
    assert other.archiver.gap is None


def test_an_upload_that_cannot_be_read_back_is_replaced(member: Member, store: MemoryStore, clock: Clock) -> None:
    member.log.add(10)
    store.unreadable.add(encode_segment(NAME, member.log.entries(BEGUN, 10, LARGEST))[0].path(NAME))
    member.tick(times=2)
    assert "403 Forbidden" in str(member.archiver.problem)
    keep_trying(member, clock)
    assert (member.archiver.archived, member.archiver.problem, store.unreadable) == (10, None, set())


@pytest.mark.parametrize("own", [5, 15])
def test_an_unreadable_segment_of_a_copy_is_noticed_by_its_name_or_once_it_can_be_read(
    member: Member, store: MemoryStore, clock: Clock, own: int
) -> None:
    ship_tens(member, clock, 1)
    ship_tens(Member(store, member.log.copy()), clock, 1)
    store.unreadable.add(store.segments()[-1].path(NAME))
    member.log.add(own)
    keep_trying(member, clock)
    if own > 10:
        ship_tens(member, clock, 2)
        assert not member.left
        store.unreadable.clear()
        ship_tens(member, clock, 1)
        keep_trying(member, clock)
    assert {last for _, _, last in member.left} == {10}


def test_a_log_that_is_begun_anew_has_an_archive_of_its_own(member: Member, store: MemoryStore, clock: Clock) -> None:
    """Of the former one, which may hold what was lost, nothing is changed: not even before the entry that says so is
    applied."""
    member.log.add(20)
    member.tick(times=2)
    before = dict(store.files)
    log = FakeLog()
    log.add(12)
    other = Member(store, log)
    other.applied_up_to = 11
    other.tick(times=3)
    assert store.files == before
    other.applied_up_to, other.archive = 12, Archive(b"b" * 16, 12)
    other.tick(times=3)
    log.add(3)
    other.applied_up_to = 15
    clock.now += 11
    other.tick(times=3)
    assert {name: data for name, data in store.files.items() if name in before} == before
    added = sorted(name for name in store.files if name not in before)
    assert [parse_name(name.rpartition("/")[2])[:2] for name in added] == [(12, 12), (13, 15)]  # type: ignore[index]
    assert all(name.startswith(folder_of(b"b" * 16)) for name in added)


def test_two_leaders_at_once_do_no_harm(member: Member, store: MemoryStore, clock: Clock) -> None:
    """One that was deposed, and does not know, does not take what the next one wrote for another cluster's."""
    member.log.add(10)
    member.archiver.tick(Tick(member.view, {}))
    member.jobs.pop(0)()
    member.archiver.tick(Tick(member.view, {}))
    late = member.jobs.pop(0)
    member.log.add(2)
    other = Member(store, member.log)
    other.term = 2
    other.tick(times=2)
    late()
    member.tick()
    assert [(name.first, name.last) for name in store.segments()] == [(2, 12)]
    assert (member.left, member.archiver.problem) == ([], None)


@pytest.mark.slow
def test_leaders_that_die_anywhere_leave_no_gap_and_nothing_twice(clock: Clock) -> None:
    """Random deaths, half-written segments and storages that are down; always one leader at a time."""
    rng = random.Random(choose_seed())
    for _ in range(50):
        store, log = MemoryStore(), FakeLog()
        member = Member(store, log)
        for term in range(2, 40):
            log.add(rng.randrange(30))
            store.cut = rng.random() < 0.2
            store.fail = rng.choice([0, 0, 0, 1, 2])
            member.tick(times=rng.randrange(4))
            clock.now += rng.choice([1, 11, 61])
            if rng.random() < 0.5:
                member = Member(store, log)
                member.term = term
        store.cut, store.fail = False, 0
        member = Member(store, log)
        member.term = 100
        member.tick(times=100)
        assert covers(store, log.size), store.segments()


class TestEntriesThatOnlyOthersHave:
    """A leader whose log begins behind what is archived: entries 11 to 18 are not in it any more, 19 to 30 are."""

    @pytest.fixture
    def leader(self, member: Member, store: MemoryStore, clock: Clock) -> Member:
        member.log.add(10)
        member.tick(times=2)
        assert covers(store, 10)
        log = FakeLog()
        log.add(30)
        log.first = 18
        leader = Member(store, log)
        leader.group = ("me", "one", "other")
        leader.term = 2
        leader.tick(times=2)
        return leader

    def answer(self, leader: Member, other: Member) -> None:
        """What was asked last is answered by a member's real other half."""
        peer, question = leader.sent[-1]
        assert question["type"] == "node.archive_want"
        other.missing.on_message("me", question)
        leader.missing.on_message(peer, other.sent.pop()[1])

    def holder(self, store: MemoryStore, clock: Clock, *, first: int = 5) -> Member:
        log = FakeLog()
        log.add(30)
        log.first = first
        return Member(store, log)

    def test_are_got_from_a_member_that_says_it_has_them(
        self, leader: Member, store: MemoryStore, clock: Clock
    ) -> None:
        """In pieces, and shipped in their order; the archive has no gap."""
        other = self.holder(store, clock)
        leader.hear("one", [19, 30], 1.0)
        leader.hear("other", other.archiver.report(other.view)["has"], 1.0)
        leader.tick()
        for _ in range(2):
            assert leader.sent[-1][0] == "other"
            self.answer(leader, other)
            leader.tick(times=2)
        leader.tick(times=5)
        assert covers(store, 30)
        assert len(leader.sent) == 2
        assert leader.archiver.gap is None

    def test_are_a_gap_at_once_when_all_others_have_said_that_they_lack_them(
        self, leader: Member, store: MemoryStore, clock: Clock
    ) -> None:
        """What they said before they were needed does not count, nor what says nothing of it, or nonsense."""
        leader.hear("one", [19, 30], 0.0)
        leader.hear("other", None, 0.0)
        leader.tick(times=3)
        assert leader.archiver.gap is None
        leader.hear("one", [19, 30], 0.5)
        leader.tick(times=3)
        assert leader.archiver.gap is None
        leader.hear("other", ["5", True], 0.5)
        leader.tick(times=3)
        assert leader.archiver.gap == 19
        assert leader.sent == []
        assert store.segments()[-1].last == 30

    def test_are_waited_for_while_a_member_is_away(self, leader: Member, store: MemoryStore, clock: Clock) -> None:
        """For as long as it takes to be started again, and no longer; nothing behind them is shipped meanwhile."""
        leader.hear("one", [19, 30], 1.0)
        clock.now += FETCH_TIMEOUT_SECONDS
        leader.tick(times=3)
        assert leader.archiver.gap is None
        assert covers(store, 10)
        clock.now += 0.1
        leader.tick(times=3)
        assert leader.archiver.gap == 19
        assert store.segments()[-1].last == 30

    def test_are_asked_of_another_when_one_does_not_answer(
        self, leader: Member, store: MemoryStore, clock: Clock
    ) -> None:
        """Each in turn, and not for ever. A member that failed is not asked."""
        leader.hear("failed", [6, 30], 1.0, failed="the disk is full")
        leader.hear("one", [6, 30], 1.0)
        leader.hear("other", [6, 30], 1.0)
        for _ in range(4):
            leader.tick(times=3)
            clock.now += ANSWER_TIMEOUT_SECONDS
        assert [peer for peer, _ in leader.sent] == ["one", "other", "one", "other"]
        other = self.holder(store, clock)
        other.missing.on_message("me", leader.sent[0][1])
        leader.missing.on_message("failed", other.sent.pop()[1])  # never requested
        leader.tick()
        assert covers(store, 10)
        clock.now += FETCH_TIMEOUT_SECONDS
        leader.tick(times=3)
        assert leader.archiver.gap == 19

    def test_are_taken_from_a_slow_member_after_another_was_asked(
        self, leader: Member, store: MemoryStore, clock: Clock
    ) -> None:
        """On slow links every answer is late, and rejecting late answers would leave a gap in the archive."""
        leader.hear("one", [6, 30], 1.0)
        leader.hear("other", [6, 30], 1.0)
        for _ in range(2):
            leader.tick(times=3)
            clock.now += ANSWER_TIMEOUT_SECONDS
        assert [peer for peer, _ in leader.sent] == ["one", "other"]
        one = self.holder(store, clock)
        one.missing.on_message("me", leader.sent[0][1])
        leader.missing.on_message("one", one.sent.pop()[1])
        leader.tick(times=3)
        assert store.segments()[-1].last > 10
        assert covers(store, store.segments()[-1].last)
        assert leader.archiver.gap is None

    def test_are_given_away_when_they_are_committed_and_whole(self, store: MemoryStore, clock: Clock) -> None:
        """Of the first entry of a log there may be no more than its place."""
        other = self.holder(store, clock, first=12)
        asked: list[list[int]] = []
        for first, last in ((12, 30), (13, 14), (30, 99), (31, 99)):
            question = {"type": "node.archive_want", "first": first, "last": last}
            other.missing.on_message("me", question)
            asked.append([entry[0] for entry in other.sent.pop()[1]["entries"]])
        assert asked == [[], [13, 14], [30], []]

    @pytest.mark.parametrize(
        "entries",
        [
            [(12, 1, b"")],
            [(11, 1, b""), (13, 1, b"")],
            [(11, None, b"")],
            [(11, 1, 5)],
            [(index, 1, b"") for index in range(11, 20)],
        ],
    )
    def test_are_refused_when_they_are_not_what_was_asked_for(
        self, leader: Member, store: MemoryStore, entries: list[Any]
    ) -> None:
        """What cannot be the cluster's log does not get into the archive."""
        leader.hear("one", [6, 30], 1.0)
        leader.tick()
        with pytest.raises(ValueError, match="entries"):
            leader.missing.on_message("one", {"type": "node.archive_part", "first": 11, "entries": entries})
        leader.tick()
        assert covers(store, 10)

    def test_are_forgotten_by_who_does_not_lead_any_more(
        self, leader: Member, store: MemoryStore, clock: Clock
    ) -> None:
        """The next leader may have them, and its word on the gap is not the last one: none is told that is none."""
        leader.hear("one", [6, 30], 1.0)
        leader.tick()
        leader.role = "follower"
        leader.tick()
        other = self.holder(store, clock)
        self.answer(leader, other)
        other.archiver.gap = 19
        other.term = 3
        other.tick(times=5)
        leader.tick(times=3)
        assert covers(store, 30)
        assert other.archiver.gap is None


class TestSegments:
    def encoded(self) -> tuple[SegmentName, bytes]:
        return encode_segment(NAME, [(5, 1, b""), (6, 2, b"x" * 1000)])

    def test_a_name_tells_what_is_in_it(self) -> None:
        name, data = self.encoded()
        assert (name.first, name.last) == (5, 6)
        assert parse_name(str(name)) == name
        assert decode_segment(name, NAME, data) == [(5, 1, b""), (6, 2, b"x" * 1000)]
        assert name.path(NAME).startswith(f"{folder_of(NAME)}/000000000000/")

    @pytest.mark.parametrize("name", ["", "x", "1-2-a.entries.gz", f"{6:020d}-{5:020d}-{'a' * 32}.entries.gz"])
    def test_other_names_are_not_taken_for_segments(self, name: str) -> None:
        assert parse_name(name) is None

    def test_digests_that_do_not_fit_the_entries_are_refused(self) -> None:
        name, data = encode_segment(NAME, [(5, 1, b""), (6, 2, b"x")], {6: bytes(32)})
        with pytest.raises(BadSegment, match="its digests cannot be read"):
            decode_digests(name._replace(last=7), data)

    def damaged(self) -> Iterable[tuple[SegmentName, bytes, bytes]]:
        name, data = self.encoded()
        yield name, NAME, data[:-1]
        yield name, NAME, b""
        yield name, b"b" * 16, data
        yield name._replace(last=7), NAME, data
        yield name._replace(first=4), NAME, data

        for other in (
            b"no gzip",
            gzip.compress(b"\xc1"),
            gzip.compress(b"\x93\x01\x02\x03"),
            gzip.compress(data)[:-9],
        ):
            yield name._replace(sha256=hashlib.sha256(other).hexdigest()[:32]), NAME, other

    @pytest.mark.slow
    @given(st.binary(max_size=200), st.booleans())
    def test_no_bytes_are_decoded_to_anything_else(self, data: bytes, packed: bool) -> None:
        """Whoever can write to the storage gets a segment refused, and nothing else."""
        data = gzip.compress(data) if packed else data
        name = SegmentName(1, 2, hashlib.sha256(data).hexdigest()[:32])
        with pytest.raises(BadSegment):
            decode_segment(name, NAME, data)

    @pytest.mark.slow
    def test_a_segment_that_unpacks_to_far_more_is_refused(self) -> None:
        """Before all of it is in memory."""
        data = gzip.compress(bytes(LARGEST + 2), 1)
        with pytest.raises(BadSegment, match="too large"):
            decode_segment(SegmentName(1, 1, hashlib.sha256(data).hexdigest()[:32]), NAME, data)

    def test_what_is_not_whole_is_refused(self) -> None:
        """Cut off, of another archive, or with other entries than its name says."""
        for name, archive, data in self.damaged():
            with pytest.raises(BadSegment):
                decode_segment(name, archive, data)


class TestCopiesOfTheDatabase:
    """Somebody copied the node's folder, and the copy archives into the same storage under the same name."""

    @pytest.fixture
    def copy(self, member: Member, store: MemoryStore, clock: Clock) -> Member:
        member.log.add(10)
        member.tick(times=2)
        assert covers(store, 10)
        return Member(store, member.log.copy())

    def goes_on_beside(self, member: Member, store: MemoryStore, clock: Clock, last: int) -> None:
        """It asks for another archive until it has one, and writes into that alone."""
        before = dict(store.files)
        for _ in range(4):
            clock.now += 11
            member.tick(times=2)
        assert len(member.left) >= 2
        assert {(former, known) for former, _, known in member.left} == {(NAME, last)}
        assert "a copy of this database" in str(member.archiver.status(member.view)["problem"])
        assert store.files == before
        member.archive = Archive(b"b" * 16, member.log.size, NAME)
        clock.now += 11
        member.tick(times=3)
        assert {name: store.files[name] for name in before} == before
        added = [parse_name(name.rpartition("/")[2]) for name in store.files if folder_of(b"b" * 16) in name]
        assert [name and name.last for name in added] == [member.log.size]
        told = member.archiver.status(member.view)
        assert (told["problem"], told["left"]) == (None, NAME.hex())

    def test_what_a_copy_archived_is_found_at_the_next_start(
        self, member: Member, copy: Member, store: MemoryStore, clock: Clock
    ) -> None:
        """In several segments, and more of it than this log has."""
        for _ in range(3):
            copy.log.add(9)
            clock.now += 11
            copy.tick(times=3)
        assert not copy.left
        member.log.add(12)
        again = Member(store, member.log)
        again.term = 2
        again.tick()
        self.goes_on_beside(again, store, clock, 10)

    def test_what_a_copy_archives_meanwhile_is_found_before_the_next_upload(
        self, member: Member, copy: Member, store: MemoryStore, clock: Clock
    ) -> None:
        """Both run, and neither begins anew."""
        copy.log.add(9)
        copy.tick(times=3)
        member.log.add(12)
        self.goes_on_beside(member, store, clock, 10)
        copy.log.add(5)
        for _ in range(3):
            clock.now += 11
            copy.tick()
        assert not copy.left, "the archive is the copy's alone now"

    def test_what_both_archived_at_once_is_found(
        self, member: Member, copy: Member, store: MemoryStore, clock: Clock
    ) -> None:
        """Each had looked before the other wrote."""
        copy.tick()
        clock.now += 11
        for each, more in ((member, 4), (copy, 9)):
            each.log.add(more)
            each.archiver.tick(Tick(each.view, {}))
        names = store.names
        seen = {folder: names(folder) for folder in {name.rpartition("/")[0] for name in store.files}}
        store.names = lambda folder="", behind="": seen.get(folder, [])  # type: ignore[method-assign]
        for each in (member, copy):
            each.jobs.pop(0)()
        store.names = names  # type: ignore[method-assign]
        assert len(store.segments()) == 3
        member.log.add(1)
        self.goes_on_beside(member, store, clock, 10)

    def test_a_log_that_went_back_does_not_write_over_what_it_has_lost(
        self, member: Member, store: MemoryStore, clock: Clock
    ) -> None:
        """An old image of the machine: what was archived since may be all that is left of it."""
        image = FakeLog()
        image.add(6)
        again = Member(store, image)
        member.log.add(10)
        member.tick(times=2)
        again.tick()
        self.goes_on_beside(again, store, clock, 6)

    def test_a_follower_forgets_what_it_thought_as_a_leader(self, copy: Member, clock: Clock) -> None:
        """It may have been deposed without knowing it, and lacked what the next one had committed."""
        copy.log.size = 5
        copy.log.parted = 10**9
        for _ in range(3):
            copy.tick()
            clock.now += 11
        assert copy.left
        copy.log.size, copy.role, asked = 10, "follower", len(copy.left)
        copy.tick()
        copy.role, copy.term = "leader", 3
        copy.tick(times=3)
        assert (len(copy.left), copy.archiver.archived) == (asked, 10)


def key_at(path: Path) -> KeyFile:
    path.write_text(new_key())
    return KeyFile(path)


@pytest.mark.parametrize("fault", ["none", "other", "missing"])
def test_a_leader_without_the_archives_key_deletes_nothing_and_uploads_nothing(fault, store, clock, tmp_path) -> None:
    first = Member(store, FakeLog(), key_at(tmp_path / "right"))
    first.log.add(10)
    first.tick(times=3)
    before = dict(store.files)
    key = {"none": NO_KEY, "other": key_at(tmp_path / "other"), "missing": KeyFile(tmp_path / "missing")}[fault]
    second = Member(store, first.log, key)
    second.log.add(5)
    second.tick(times=3)
    assert store.files == before != {}
    assert str(key.path or '["archive"]["key"]') in second.archiver.problem
    first.role, first.said = "follower", second.archiver.report(second.view)
    first.tick()
    assert first.archiver.problem == second.archiver.problem
    if fault == "none":
        store.files[TURNED_OFF] = b""  # as the message advises
    else:
        key.path.write_text(new_key() + (tmp_path / "right").read_text())
    clock.now += 100
    second.tick(times=3)
    assert (second.archiver.problem, second.archiver.archived) == (None, 15)


def test_a_half_written_encrypted_segment_is_written_again_wherever_it_ends(store, clock, tmp_path) -> None:
    key, log = key_at(tmp_path / "key"), FakeLog()
    log.add(10)
    Member(store, log, key).tick(times=3)
    (path,) = (name.path(NAME) for name in store.segments())
    whole = store.files[path]
    for size in range(len(whole)):
        store.files[path] = whole[:size]
        Member(store, log, key).tick(times=3)
        assert key.decrypted(store.files[path], path) == key.decrypted(whole, path) != b""


def test_a_leader_uploads_nothing_plain_while_another_member_has_a_key(member, store) -> None:
    member.heard["other"] = {"archive": {"keys": ["age1other"]}}
    member.log.add(10)
    member.tick(times=3)
    assert not store.files and "set it on me too" in member.archiver.problem
