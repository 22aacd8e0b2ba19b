"""The log with its flat file holds exactly what was synced, however the process ends."""

import errno
import os
import shutil
from contextlib import closing
from unittest import mock

import apsw
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from django_raftsqlite.core.raft.members import Member, Members, Role
from django_raftsqlite.core.raft.storage import flatfile
from django_raftsqlite.core.raft.storage.log import CONFIGURATION, LogFault, RaftLog
from tests.support.scratch import scratch_folder


def opened(folder):
    folder.mkdir(exist_ok=True)
    log = RaftLog(folder / "log", tail_entries=2)
    log.use_flat_file()
    log.sync()
    return log


def append(log, *commands, term=1):
    for command in commands:
        log.add(b"\0" + command, log.last_index + 1, term)
        log.sync()


def killed(log):
    """A folder with the files that `kill -9` would leave now."""
    return shutil.copytree(log.path.parent, log.path.parent.with_name(os.urandom(4).hex()))


def held(folder):
    """The commands behind the three that began the term."""
    with closing(RaftLog(folder / "log")) as log:
        return [command[1:] for command, _, _ in log[3:]]


def spoil(folder, text):
    data = (folder / "log-flat").read_bytes()
    assert text in data
    (folder / "log-flat").write_bytes(data.replace(text, bytes(len(text))))


@pytest.fixture
def log(tmp_path):
    with closing(opened(tmp_path / "node")) as made:
        append(made, b"", b"", b"")
        yield made


def test_a_group_of_entries_is_one_write_and_no_commit(log):
    wal = log.path.with_name("log-wal").read_bytes()
    with mock.patch("os.pwrite", wraps=os.pwrite) as write:
        log.add(b"\0first", 4, 1)
        log.add(b"\0second", 5, 1)
        assert log.durable_index == 3
        log.sync()
    assert (write.call_count, log.durable_index) == (1, 5)
    assert log.path.with_name("log-wal").read_bytes() == wal
    assert held(killed(log)) == [b"first", b"second"]


def test_entries_that_a_conflict_removed_do_not_come_back(log):
    append(log, b"old 4", b"old 5", b"old 6", b"old 7", b"old 8")
    log.add(b"\0new 4", 4, 2)
    append(log, b"new 5", b"new 6", b"new 7", term=2)
    assert held(killed(log)) == [b"new 4", b"new 5", b"new 6", b"new 7"]


@pytest.mark.parametrize("asked", [False, True])
def test_a_configuration_is_durable_together_with_its_entry(log, asked):
    append(log, b"first")
    if asked:  # which leaves a SQLite transaction open
        assert log.used_bytes
    members = Members(5, (Member("a:1", Role.VOTER, bytes(16)),))
    log.add(CONFIGURATION + members.encode(), 5, 1)
    with closing(RaftLog(killed(log) / "log")) as before:
        assert (before.last_index, before.members) == (4, Members.none())
    log.sync()
    with closing(RaftLog(killed(log) / "log")) as after:
        assert (after.last_index, after.members) == (5, members)


def test_more_entries_than_the_file_has_room_for_are_all_kept(log):
    commands = [bytes([n]) * (flatfile.SIZE // 5) for n in range(12)]
    append(log, *commands)
    assert held(killed(log)) == commands


def test_a_torn_last_record_is_the_end_of_the_log(log):
    append(log, b"first", b"second")
    spoil(folder := killed(log), b"second")
    assert held(folder) == [b"first"]


@pytest.mark.parametrize(
    ("harm", "said"),
    [
        (lambda folder: spoil(folder, b"first"), "the record at byte 0 is damaged"),
        (lambda folder: (folder / "log-flat").unlink(), "it is missing"),
        (lambda folder: os.truncate(folder / "log-flat", 10), "it has 10 bytes"),
    ],
)
def test_a_log_that_lost_synced_records_does_not_open_until_they_are_back(log, harm, said):
    append(log, b"first", b"second")
    harm(folder := killed(log))
    with pytest.raises(LogFault, match=f"log-flat, but {said}"):
        held(folder)
    shutil.copy(log.path.with_name("log-flat"), folder)
    assert held(folder) == [b"first", b"second"]


@pytest.mark.parametrize(
    ("failure", "said"),
    [
        (mock.patch("os.pwrite", return_value=3), "is full"),
        (mock.patch.object(flatfile.FlatFile, "_sync", side_effect=OSError(errno.EIO, "I/O")), "cannot be written"),
        (mock.patch("os.pwrite", side_effect=OSError(errno.EDQUOT, "quota")), "is full"),
        (mock.patch.object(flatfile.FlatFile, "_sync", side_effect=OSError(errno.ENOSPC, "no")), "a sync failed"),
    ],
)
def test_the_first_failure_is_final_and_loses_nothing_that_was_synced(log, failure, said):
    append(log, b"first")
    with failure, pytest.raises(LogFault, match=said):
        append(log, b"second")
    with pytest.raises(LogFault, match=said):
        log.sync()
    assert log.durable_index == 4
    assert log.full == (said == "is full"), "no node continues by itself after a failed sync"
    log.close()
    assert held(log.path.parent)[0] == b"first"


def test_without_room_for_the_flat_file_the_log_works_as_before(tmp_path):
    (tmp_path / "node").mkdir()
    with closing(RaftLog(tmp_path / "node" / "log")) as log:
        with mock.patch("os.pwrite", return_value=3), pytest.raises(OSError, match="No space"):
            log.use_flat_file()
        append(log, b"", b"", b"", b"first")
        assert held(killed(log)) == [b"first"]
        assert not log.path.with_name("log-flat").exists()


def test_a_closed_log_is_one_file_in_the_old_format_and_an_open_one_is_not(log):
    def format_of(folder):
        with closing(apsw.Connection(str(folder / "log"))) as connection:
            return connection.pragma("user_version")

    append(log, b"first")
    assert format_of(killed(log)) == 3
    log.close()
    assert list(log.path.parent.iterdir()) == [log.path]
    assert (format_of(log.path.parent), held(log.path.parent)) == (2, [b"first"])


STEPS = st.sampled_from(["add"] * 6 + ["sync"] * 4 + ["conflict", "vote", "cut", "read", "kill", "close"])


@pytest.mark.slow
@settings(max_examples=30, print_blob=True)
@given(st.lists(st.tuples(STEPS, st.sampled_from([5, 5, 60_000, 300_000])), min_size=30, max_size=80))
def test_any_history_leaves_what_a_list_in_memory_holds(steps):
    with scratch_folder() as folder:
        log = opened(folder / "node")
        append(log, b"", b"", b"")
        entries, term, voted = list(log[:]), 1, 0
        synced = (list(entries), voted)
        for number, (step, size) in enumerate([*steps, ("kill", 0)]):
            if step == "conflict" and len(entries) > 3:
                del entries[-2:]
                term += 1
            if step in {"add", "conflict"}:
                entries.append((b"\0" + bytes([number]) * size, entries[-1][1] + 1, term))
                log.add(*entries[-1])
            elif step == "vote":
                log.setCurrentTerm(voted := number, "a")
            elif step == "cut" and len(entries) > 1:
                del entries[0]
                log.setRaftCommitIndex(entries[0][1])
                log.compact(entries[0][1])
            elif step == "sync":
                log.sync()
                synced = (list(entries), voted)
            elif step in {"kill", "close"}:
                left = killed(log) if step == "kill" else log.path.parent
                log.close()
                log, entries, voted = opened(left), list(synced[0]), synced[1]
            if step in {"read", "kill", "close"}:
                assert (list(log[:]), log.getCurrentTerm()) == (entries, voted)
        log.close()
