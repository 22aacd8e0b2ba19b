"""The log and its readers refuse entries and files that Raft rules out."""

from contextlib import closing
from types import SimpleNamespace

import apsw
import msgpack
import pytest

from django_raftsqlite.core.raft.engine.filter import ProtocolViolation, _without_what_is_held
from django_raftsqlite.core.raft.member.bootstrap import readdress
from django_raftsqlite.core.raft.member.elections import Elections
from django_raftsqlite.core.raft.members import ChangeRefused, Members
from django_raftsqlite.core.raft.storage.log import CONFIGURATION, LogFault, RaftLog
from django_raftsqlite.core.raft.storage.milestones import Milestones

ENTRIES = [(b"\0%d" % index, index, 1) for index in range(1, 7)]


@pytest.fixture
def log(tmp_path):
    with closing(RaftLog(tmp_path / "log", durable=False, tail_entries=1)) as made:
        for entry in ENTRIES:
            made.add(*entry)
        made.sync()
        made.setRaftCommitIndex(4)
        yield made


def reopened_after(log, sql):
    log.close()
    with closing(apsw.Connection(str(log.path))) as file:
        file.execute(sql)
    return closing(RaftLog(log.path))


def test_entries_that_arrive_again_change_nothing_even_after_truncation(log):
    log.compact(3)
    log.compact(2)
    for entry in ENTRIES[:5]:
        log.add(*entry)
    assert list(log[:]) == ENTRIES[2:]


@pytest.mark.parametrize(
    ("entry", "reason"),
    [
        ((b"\0other", 5, 1), "two different entries 5 of term 1"),
        ((b"\0later", 8, 1), "entry 8 cannot follow entry 6"),
        ((CONFIGURATION + b"\xc1", 7, 1), "invalid entries"),
    ],
)
def test_an_impossible_entry_stops_the_log_and_is_not_stored(log, entry, reason):
    with pytest.raises(LogFault, match=reason):
        log.add(*entry)
    with pytest.raises(LogFault, match=reason):
        log.add(b"\0next", 7, 1)
    with reopened_after(log, "") as again:
        assert list(again[:]) == ENTRIES


@pytest.mark.parametrize(
    ("damage", "reason"), [("DELETE FROM entry WHERE idx > 1", "is missing"), ("DROP TABLE entry", "cannot be read")]
)
def test_an_entry_that_vanishes_from_an_open_log_is_a_fault(log, damage, reason):
    log._execute(damage)
    with pytest.raises(LogFault, match=reason):
        log.entry(2)


def test_a_log_with_damaged_members_does_not_open(log):
    with pytest.raises(LogFault, match="is damaged"):
        reopened_after(log, "INSERT INTO members VALUES (1, x'c1')")


def test_a_log_from_before_the_table_of_members_opens(log):
    with reopened_after(log, "DROP TABLE members; PRAGMA user_version = 1") as again:
        assert list(again[:]) == ENTRIES and not again.members.all


def test_pysyncobj_cannot_drop_entries_by_itself(log):
    for drop in (log.clear, lambda: log.deleteEntriesTo(3)):
        with pytest.raises(NotImplementedError):
            drop()
    assert list(log[:]) == ENTRIES


def test_a_message_that_spans_the_truncation_keeps_its_new_entries_unless_it_contradicts_the_log(log):
    log.compact(3)
    state, new = SimpleNamespace(first_index=3, last_index=6, commit_index=4, term_at=log.term_at), (b"\0new", 7, 1)
    message = _without_what_is_held({"prevLogIdx": 1, "prevLogTerm": 1, "entries": [*ENTRIES[1:], new]}, state)
    assert message == {"prevLogIdx": 6, "prevLogTerm": 1, "entries": [new]}
    with pytest.raises(ProtocolViolation, match="entry 3 differs"):
        _without_what_is_held({"prevLogIdx": 2, "prevLogTerm": 1, "entries": [(b"\0other", 3, 2)]}, state)


@pytest.mark.parametrize("known", [7, [[1, 1]], [[2, 1, 0], [1, 1, 0]], [[1, 2, 0], [2, 1, 0]]])
def test_malformed_milestones_of_a_snapshot_are_refused(known):
    with pytest.raises(ValueError, match="the first entries of the terms"):
        Milestones.read(msgpack.packb(known), 10)


@pytest.mark.parametrize(("moved", "reason"), [({"c:1": "x:1"}, "never been seen"), ({"b:1": "a:1"}, "same address")])
def test_new_addresses_must_identify_each_member(log, moved, reason):
    members = Members.initial_members(["a:1", "b:1", "c:1"]).bind({"a:1": log.member_id, "b:1": b"b" * 16})
    log.add(CONFIGURATION + members.encode(), 7, 1)
    with pytest.raises(ChangeRefused, match=reason):
        readdress(log, moved, "a:1")


def test_new_addresses_leave_the_members_alone_that_were_never_seen(log):
    founders = Members.initial_members(["a:1", "b:1"])
    log.found(founders)
    members = founders.bind({"a:1": log.member_id, "b:1": b"b" * 16}).add("c:1", learner=False)
    log.add(CONFIGURATION + members.encode(), 7, 1)
    members = readdress(log, {"a:1": "x:1", "b:1": "y:1"}, "x:1")
    log.add(CONFIGURATION + members.add("d:1", learner=False).encode(), 8, 1)
    log.sync()
    log.close()
    with closing(RaftLog(log.path, durable=False)) as reopened:
        assert [*reopened.members.by_address] == ["c:1", "d:1", "x:1", "y:1"]


@pytest.mark.parametrize("was_moved", [False, True])
def test_a_member_may_get_the_address_of_one_that_was_removed(log, was_moved):
    members = Members.initial_members(["a:1", "b:1"]).bind({"a:1": log.member_id, "b:1": b"b" * 16})
    log.add(CONFIGURATION + members.encode(), 7, 1)
    former = "x:1" if was_moved else "b:1"
    if was_moved:
        members = readdress(log, {"b:1": former}, "a:1")
    log.add(CONFIGURATION + members.remove(former).encode(), 8, 1)
    readdress(log, {"a:1": former}, former)
    log.close()
    with closing(RaftLog(log.path, durable=False)) as reopened:
        assert reopened.members.voters == {former}
        before = reopened.members_at(7)
        assert (len(before.voters), before.by_address[former].id) == (2, reopened.member_id)


@pytest.mark.parametrize(("term", "diverged"), [(2, True), (4, False), (0, False)], ids=["older", "newer", "unknown"])
@pytest.mark.parametrize("leads", [True, False])
def test_a_longer_committed_log_has_diverged_only_if_its_term_is_known_to_be_older(term, diverged, leads):
    elections = object.__new__(Elections)
    elections.raft = SimpleNamespace(is_leader=leads, last_index=6, commit_index=5, term=3, term_at=lambda _: 3)
    elections._committed = elections._committed_term = 0
    assert elections.note_peer_commit("b:1", 9, term) == ((5, 6) if diverged and leads else None)
    assert [elections.forgot(), elections.forgot()] == [diverged and not leads, False]
