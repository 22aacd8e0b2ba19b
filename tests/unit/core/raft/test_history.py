"""Logs are compared by what both have committed, however far each of them reaches."""

from __future__ import annotations

from pathlib import Path

import pytest

from django_raftsqlite.core.raft.net.handshake import MAX_FACT_LENGTH
from django_raftsqlite.core.raft.net.history import committed, log_end, marks, parting
from django_raftsqlite.core.raft.storage.log import LogFault, RaftLog


def log_of(path: Path, entries: str, *, committed: int | None = None) -> RaftLog:
    """A log with an entry for each letter; capital ones are of term 2, the others of term 1."""
    log = RaftLog(path, durable=False)
    for index, letter in enumerate(entries, 1):
        log.add(b"\x00" + letter.encode(), index, 1 + letter.isupper())
    log.sync()
    log.setRaftCommitIndex(len(entries) if committed is None else committed)
    return log


@pytest.mark.parametrize(
    ("ours", "theirs", "parted"),
    [
        ("abcdef", "abcdef", None),
        ("abcdef", "abc", None),
        ("abc", "abcdef", None),
        ("abcdef", "abcxyz", (3, 4)),
        ("abcdef", "abcx", (3, 4)),
        ("abcx", "abcdefghij", (3, 4)),
        ("abcdef", "", None),
    ],
)
def test_two_logs_are_of_one_history_if_all_that_both_have_committed_is_the_same(
    tmp_path: Path, ours: str, theirs: str, parted: tuple[int, int] | None
) -> None:
    assert parting(log_of(tmp_path / "ours", ours), marks(log_of(tmp_path / "theirs", theirs))) == parted


@pytest.mark.parametrize("behind", ["ours", "theirs"])
def test_what_is_not_committed_may_be_another_leaders(tmp_path: Path, behind: str) -> None:
    ours = log_of(tmp_path / "ours", "abcdef", committed=3 if behind == "ours" else None)
    theirs = log_of(tmp_path / "theirs", "abcXYZ", committed=3 if behind == "theirs" else None)
    assert parting(ours, marks(theirs)) is None


def test_a_term_has_one_leader_so_that_its_entries_are_the_same_committed_or_not(tmp_path: Path) -> None:
    ours = log_of(tmp_path / "ours", "abcdef", committed=3)
    assert parting(ours, marks(log_of(tmp_path / "theirs", "abcxyz", committed=3))) is not None


def test_the_commit_index_survives_a_power_failure(tmp_path: Path) -> None:
    """The file of the state machine may not tell, and another history must not take its place."""
    log = log_of(tmp_path / "ours", "abcdef")
    log.note_commit()
    log.sync()
    log.close()
    again = RaftLog(tmp_path / "ours", durable=False)
    assert parting(again, marks(log_of(tmp_path / "theirs", "abcXYZ"))) == (3, 4)
    with pytest.raises(LogFault, match="forked"):
        again.add(b"\x00X", 4, 2)


def test_a_log_that_was_cut_is_compared_by_what_is_left(tmp_path: Path) -> None:
    ours, theirs = log_of(tmp_path / "ours", "abcdefgh"), log_of(tmp_path / "theirs", "abcdexyz")
    theirs.compact(4)
    theirs.sync()
    assert parting(ours, marks(theirs)) == (5, 6)
    ours.compact(7)
    ours.sync()
    assert parting(ours, marks(theirs)) == (7, 8)


def test_the_marks_of_a_long_log_fit_into_a_hello_and_find_where_it_parted(tmp_path: Path) -> None:
    common = "same" * 500
    ours, theirs = (
        log_of(tmp_path / name, common + letter * 3000) for name, letter in (("ours", "o"), ("theirs", "t"))
    )
    assert len(marks(theirs)) <= MAX_FACT_LENGTH
    parted = parting(ours, marks(theirs))
    assert parted is not None
    assert parted[0] <= len(common) < parted[1]


def test_logs_that_were_cut_behind_the_place_where_they_part_are_compared_by_their_terms(tmp_path: Path) -> None:
    """The longer one has nothing left that the other one has."""
    ours = log_of(tmp_path / "ours", "abcdefghijklmnopqrstuvwxyz")
    ours.compact(20)
    ours.sync()
    for theirs in ("abcXYZ", "abxyz", "abcdE"):
        assert parting(ours, marks(log_of(tmp_path / theirs, theirs))) is not None, theirs
    assert parting(ours, marks(log_of(tmp_path / "behind", "abcdef"))) is None


def test_who_had_the_log_open_meanwhile_and_knows_nothing_of_terms_is_noticed(tmp_path: Path) -> None:
    log = log_of(tmp_path / "ours", "abc")
    log.close()
    again = RaftLog(tmp_path / "ours", durable=False)
    assert again.milestones.term_at(3) == 1
    again.set_meta("opened", b"by an older version")
    again.sync()
    again.close()
    assert RaftLog(tmp_path / "ours", durable=False).milestones.all == []


def test_a_log_that_begins_at_its_commit_index_still_names_its_end_and_term(tmp_path: Path) -> None:
    truncated = log_of(tmp_path / "truncated", "abCDEFGH")
    truncated.restart(8, 2, truncated.members)
    truncated.sync()
    assert (committed(marks(truncated)), log_end(marks(truncated))) == ((8, 2), (2, 8))
    assert parting(log_of(tmp_path / "whole", "abCDEFGH"), marks(truncated)) is None
