"""What a member promised is of its disk, and people put disks back to older images."""

from __future__ import annotations

import pytest

from tests.support.audit import Clock, Shell, acknowledge, member_id, reset

pytestmark = pytest.mark.quick


def test_a_leader_checks_a_members_disk_in_each_session(clock: Clock, shell: Shell) -> None:
    """Else a disk that went back is counted for entries that it lacks, and never gets them."""
    shell.elect(clock)
    for number in range(5):
        shell.replica.propose(b"%d" % number)
    shell.receive("b", acknowledge(7))
    assert shell.commit_index == 7
    shell.replica.disconnected("b")
    shell.replica.connected("b", member_id("b"))
    assert shell.replica.match("b") == 0
    shell.sent.clear()
    shell.receive("b", reset(3))
    sent = [index for message in shell.sent_of("append_entries") for _, index, _ in message["entries"]]
    assert sent == [3, 4, 5, 6, 7]


def test_a_member_that_lacks_committed_entries_never_leads(clock: Clock, shell: Shell) -> None:
    """b has entries up to 9, and this disk and c's went back: together they are a majority, and forgot."""
    question = {"type": "pre_vote", "term": 5, "last_log_index": 8, "last_log_term": 1}
    shell.replica.note_peer_commit("b", 9, 1)
    shell.receive("c", question)
    assert not shell.sent_of("pre_vote_reply")
    shell.wake(clock)
    assert not shell.sent_of("pre_vote")
    shell.receive("b", {**question, "last_log_index": 9})
    assert shell.sent_of("pre_vote_reply")


def test_recover_is_suggested_only_if_a_majority_is_out_of_reach(clock: Clock, shell: Shell) -> None:
    shell.elect(clock)
    shell.receive("b", acknowledge(2))
    shell.receive("c", {"type": "higher_term", "term": 5})
    shell.replica.note_peer_commit("b", 9, 1)
    assert shell.replica.view.problem is None
    shell.replica.disconnected("b")
    problem = str(shell.replica.view.problem)
    assert problem.startswith("b has committed log entries up to 9, this node only has them up to 2")
    assert "raft recover" not in problem
    shell.replica.disconnected("c")
    assert "raft recover" in str(shell.replica.view.problem)
