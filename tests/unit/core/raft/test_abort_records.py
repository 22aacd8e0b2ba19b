"""Abort records stay with their entries in the log, and hold back the entry that they are about."""

from __future__ import annotations

from contextlib import closing

import apsw

from django_raftsqlite.core.raft.storage import log as raft_log
from django_raftsqlite.core.raft.storage.abort_records import (
    AbortPhase,
    AbortRecord,
    Verdict,
    commit_index_for_follower,
    encode_abort_record,
    verdicts,
)
from django_raftsqlite.core.raft.storage.log import RaftLog

PROPOSED, CARRIED = AbortRecord(7, AbortPhase.PROPOSED, 5, b"x"), AbortRecord(9, AbortPhase.CARRIED, 5, b"x")


def test_an_entry_is_held_until_the_end_of_its_proposal_is_committed():
    assert verdicts([PROPOSED], 6) == {5: Verdict(True, 0, ())}
    assert verdicts([PROPOSED], 7) == {5: Verdict(True, 7, ())}
    assert verdicts([PROPOSED, CARRIED], 8)[5].held
    assert verdicts([PROPOSED, CARRIED], 9) == {5: Verdict(False, 0, (CARRIED,))}
    assert verdicts([PROPOSED, CARRIED._replace(step=AbortPhase.WITHDRAWN)], 9) == {}
    assert verdicts([PROPOSED, CARRIED, PROPOSED._replace(index=10)], 10) == {5: Verdict(True, 10, (CARRIED,))}


def test_a_follower_hears_of_the_commit_only_with_all_abort_records():
    assert [commit_index_for_follower([PROPOSED, CARRIED], 12, held) for held in (5, 8, 9)] == [4, 4, 12]


def test_abort_records_outlive_a_restart_and_go_with_their_entries(tmp_path):
    path = tmp_path / "log"
    with closing(RaftLog(path)) as log:
        log.use_flat_file()
        for index in range(1, 7):
            log.add(b"\0entry", index, 1)
        log.sync()
        log.add(encode_abort_record(AbortPhase.PROPOSED, 5, b"x"), 7, 1)
        log.add(encode_abort_record(AbortPhase.CARRIED, 5, b"x"), 8, 1)
        log.sync()
    with closing(RaftLog(path)) as log:
        assert log.abort_records == [PROPOSED, CARRIED._replace(index=8)]
        log.add(b"\1", 8, 2)
        assert log.abort_records == [PROPOSED]
        log.sync()
        log.setRaftCommitIndex(8)
        log.compact(8)
        log.sync()
        assert log.abort_records == []
    with closing(RaftLog(path)) as log:
        assert log.had_abort_records
    with closing(apsw.Connection(str(path))) as connection:
        assert connection.pragma("application_id") != raft_log._APPLICATION_ID, "older releases refuse it"
