"""The protections in the shell around pysyncobj, each with a switch. Without any one protection, a test must fail.

Only tests switch protections off. Each entry names the fault from the audit that the protection prevents, and the
evidence that the protection is needed: random seeds of the simulation, or a directed test. ``README.md`` has
the table.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from unittest import mock

from . import switches


@dataclass(frozen=True)
class Protection:
    """One protection, with the patches that disable the protection and the tests that must then fail.

    ``seeds`` is the number of seeds, counted from 0, within which the simulation must find a violation; None if a
    random search takes too long. If ``needs`` is given, only seeds with a fault of that kind are tried. With
    ``leases``, the seeds read under read leases. ``directed`` names the tests that must fail, as "module::name"
    within ``tests``.
    """

    name: str
    item: str
    what: str
    fault: str
    patches: Callable[[], list[switches.Patch]]
    seeds: int | None = None
    directed: tuple[str, ...] = ()
    needs: str | None = None
    leases: bool = False

    @contextmanager
    def off(self) -> Iterator[None]:
        """Switch the protection off for the duration of the block."""
        with ExitStack() as stack:
            for owner, name, value in self.patches():
                stack.enter_context(mock.patch.object(owner, name, value))
            yield

    @property
    def row(self) -> str:
        """The protection's row in the documentation's table."""
        shown = [f"`{name.split('::')[1]}`" for name in self.directed]
        if self.seeds is not None:
            shown.insert(0, f"the simulation, within {self.seeds} seeds")
        return f"| {self.item} | {self.what} | {self.fault} | {'; '.join(shown)} |"


R, D, E, A, S, T, N = (
    f"cluster.test_audit_{name}"
    for name in ("replication", "durability", "elections", "apply", "reads", "sessions", "snapshots")
)

M, ROWS, IDS = "cluster.test_members", "simulation.test_row_locks", "simulation.test_ids"
LEASES, VISIBLE = "simulation.test_read_leases", "simulation.test_visible_index"

PROTECTIONS = (
    Protection(
        "conflict-only truncation",
        "R2",
        "the log truncates on a conflict only",
        "what a follower acknowledged is lost",
        switches.truncate_overlaps,
        seeds=30,
        directed=(f"{R}::test_r2_entries_sent_again_are_left_alone",),
    ),
    Protection(
        "what is committed stays",
        "R2",
        "a conflict with a committed entry stops the member",
        "a committed entry is replaced",
        switches.committed_replaced,
        directed=(f"{R}::test_r2_a_conflict_with_a_committed_entry_stops_the_member",),
    ),
    Protection(
        "commit clamp",
        "R3",
        "the commit index is bounded by what the message compared",
        "another leader's tail is applied",
        switches.commit_unclamped,
        directed=(f"{R}::test_r3_the_commit_index_covers_only_entries_that_match_the_leaders",),
    ),
    Protection(
        "terms of answers",
        "R7",
        "an answer counts in its own term alone",
        "a commit on a minority of disks",
        switches.any_term_answers,
        directed=(f"{R}::test_r7_a_reply_to_an_earlier_leadership_is_dropped",),
    ),
    Protection(
        "resets",
        "R8",
        "a reset never goes behind what is on the peer's disk",
        "entries are sent again and again",
        switches.resets_go_back,
        directed=(f"{R}::test_r8_a_reset_never_goes_behind_the_match_index",),
    ),
    Protection(
        "next index",
        "R9",
        "it is bounded by the own log",
        "a follower is never sent anything again",
        switches.next_index_unbounded,
        directed=(f"{R}::test_r9_the_next_index_is_at_most_one_beyond_the_own_log",),
    ),
    Protection(
        "held promises",
        "R10",
        "replies and votes wait for the fsync",
        "acknowledged, and lost with the power",
        switches.promises_at_once,
        seeds=5,
        directed=(f"{D}::test_r10_a_reply_leaves_only_after_the_entries_are_synced",),
    ),
    Protection(
        "leader's own disk",
        "R10",
        "a leader counts itself after its fsync",
        "committed on a minority of disks",
        switches.leader_counts_first,
        directed=(f"{D}::test_r10_the_leader_does_not_count_itself_while_its_disk_fails",),
    ),
    Protection(
        "commit index after a start",
        "R11",
        "only what was applied counts as committed",
        "an uncommitted tail is applied",
        switches.stored_commit_index,
        seeds=12,
        directed=(f"{D}::test_r11_a_restarted_member_knows_as_committed_only_what_was_applied",),
    ),
    Protection(
        "one vote per member",
        "R12",
        "a member's second vote in a term is dropped",
        "two leaders in one term",
        switches.votes_uncounted,
        directed=(f"{R}::test_r12_a_member_has_one_vote_per_term",),
    ),
    Protection(
        "stickiness",
        "R14",
        "no votes while the leader is heard",
        "a healthy leader is deposed",
        switches.no_stickiness,
        directed=(f"{E}::test_r14_votes_are_not_given_while_the_leader_is_heard_of",),
    ),
    Protection(
        "PreVote",
        "R14",
        "a member that cannot win does not begin an election",
        "a member that comes back deposes the leader",
        switches.no_prevote,
        seeds=10,
        directed=(f"{E}::test_r14_a_member_that_was_isolated_comes_back_with_its_term",),
    ),
    Protection(
        "step-down",
        "R14",
        "a leader without a quorum steps down",
        "it leads for another half minute, and its readers and writers wait",
        switches.leads_without_quorum,
        directed=(f"{E}::test_r14_a_leader_without_a_quorum_steps_down",),
    ),
    Protection(
        "grace after a stall",
        "R15",
        "a late loop reads first",
        "an election with the heartbeat unread",
        switches.no_grace,
        directed=(f"{E}::test_r15_a_loop_that_was_late_reads_before_it_holds_an_election",),
    ),
    Protection(
        "bounded hand-over",
        "R15",
        "a tick hands over a bounded number of entries",
        "a backlog costs heartbeats",
        switches.everything_at_once,
        directed=(f"{E}::test_r15_a_tick_hands_over_a_bounded_number_of_entries",),
    ),
    Protection(
        "ReadIndex: a quorum",
        "R16",
        "a quorum confirms the leader",
        "a deposed leader answers with old data",
        switches.reads_unconfirmed,
        seeds=30,
        directed=(f"{S}::test_r16_a_deposed_leader_confirms_no_read",),
    ),
    Protection(
        "ReadIndex: own term",
        "R16",
        "an entry of the term is committed first",
        "a new leader's commit index is old",
        switches.reads_before_established,
        directed=(f"{S}::test_r16_a_read_waits_until_an_entry_of_the_term_is_committed",),
    ),
    Protection(
        "ReadIndex: new questions",
        "R16",
        "answers to older questions prove nothing",
        "a deposed leader confirms a read",
        switches.reads_by_old_answers,
        directed=(f"{S}::test_r16_replies_to_earlier_probes_confirm_no_read",),
    ),
    Protection(
        "whole entries",
        "R1, R17, A6, T2",
        "unknown types and fields are refused",
        "pieces that do not fit together",
        switches.anything_valid,
        directed=(
            f"{R}::test_r17_pieces_of_entries_and_snapshots_are_refused",
            f"{N}::test_r1_no_snapshot_of_pysyncobj_is_accepted",
        ),
    ),
    Protection(
        "window",
        "R20",
        "what is under way is bounded",
        "a lagging follower is flooded",
        switches.no_window,
        directed=(f"{R}::test_r20_a_lagging_follower_gets_no_more_than_the_window_at_once",),
    ),
    Protection(
        "group of one",
        "R22",
        "synced between write and commit",
        "committed before it is on the disk",
        switches.no_sync_before_leading,
        directed=(f"{D}::test_r22_a_sole_voter_commits_its_synced_entries",),
    ),
    Protection(
        "errors while handing over",
        "A1",
        "they stop the hand-over, not the heartbeats",
        "one entry ends all members",
        switches.apply_raises,
        directed=(f"{A}::test_a1_heartbeats_go_on_when_an_entry_cannot_be_handed_over",),
    ),
    Protection(
        "handed over once",
        "A2",
        "counted before it is handed over",
        "an entry is applied twice",
        switches.applied_after,
        directed=(f"{A}::test_a2_an_entry_is_handed_over_once_even_if_that_raises",),
    ),
    Protection(
        "commands of ours alone",
        "A3",
        "commands other than ours are no-ops",
        "the library's own reach the state machine",
        switches.every_command_handed_over,
        directed=(f"{A}::test_a3_version_and_membership_commands_are_no_ops",),
    ),
    Protection(
        "applied index",
        "A4",
        "apply continues from the index in the file",
        "the whole log is applied again",
        switches.applied_again,
        seeds=3,
    ),
    Protection(
        "outcomes by request id",
        "A5 to A8",
        "a request that was decided is not executed again",
        "doubled writes",
        switches.requests_forgotten,
        seeds=20,
    ),
    Protection(
        "base",
        "(design)",
        "a transaction whose base is gone is refused",
        "lost updates",
        switches.base_unchecked,
        directed=("unit.sqlite.test_machine::test_a_transaction_applies_only_to_the_state_it_was_based_on",),
    ),
    Protection(
        "fsync of the log",
        "S-1",
        "synchronous=FULL",
        "acknowledged, and lost with the power",
        switches.unsynced_log,
        seeds=2,
    ),
    Protection(
        "fsync of the flat file",
        "S-1",
        "each record of the flat file is synced",
        "acknowledged, and lost with the power",
        switches.unsynced_flat_file,
        seeds=2,
    ),
    Protection(
        "a salt for each round",
        "S-1",
        "records of the flat file's earlier rounds do not count",
        "entries that were replaced come back",
        switches.one_salt,
        directed=("unit.raft.test_flat_file::test_entries_that_a_conflict_removed_do_not_come_back",),
    ),
    Protection(
        "fsync at the start",
        "S-1",
        "what a killed process wrote and did not sync is synced before it counts",
        "acknowledged, and lost with the power",
        switches.found_unsynced,
        directed=("simulation.test_simulator::test_the_log_of_a_killed_process_is_synced_before_it_counts",),
    ),
    Protection(
        "stored vote",
        "S-1",
        "the vote is stored with the term",
        "a member votes twice in a term",
        switches.votes_forgotten,
        directed=(f"{D}::test_s1_entries_term_and_vote_survive_and_unsynced_changes_are_lost_together",),
    ),
    Protection(
        "sync before the cut",
        "R6, S-2",
        "the file is synced up to where the log is cut",
        "neither log nor file has an entry",
        switches.cut_unsynced,
        seeds=12,
    ),
    Protection(
        "newer copies only",
        "R4",
        "a copy that is not newer is not taken",
        "the state goes back",
        switches.old_copies_taken,
        directed=("cluster.test_compaction::test_a_snapshot_that_is_not_newer_is_refused",),
    ),
    Protection(
        "verified copies",
        "R5",
        "a copy is installed if its SHA-256 is right",
        "a torn copy becomes the state",
        switches.copies_unverified,
        directed=("unit.node.test_snapshot_transfer::test_a_damaged_copy_is_never_installed_but_taken_again",),
    ),
    Protection(
        "sessions",
        "T1",
        "answers of an earlier session are dropped",
        "what was lost with it counts as held",
        switches.sessions_mixed,
        directed=(f"{T}::test_t1_a_reply_to_a_question_of_an_earlier_session_is_dropped",),
    ),
    Protection(
        "the log is for members",
        "X1",
        "only members in the configuration are sent the log",
        "anyone who connects can read along",
        switches.sent_to_anybody,
        directed=(f"{T}::test_x1_a_node_outside_the_configuration_is_sent_no_entries",),
    ),
    Protection(
        "digests",
        "(design)",
        "the leader compares the members' digests",
        "a member differs, and nobody knows",
        switches.digests_uncompared,
        directed=("unit.node.test_divergence::test_a_member_that_lags_is_compared_at_the_entry_where_it_is",),
    ),
    Protection(
        "foreign writes",
        "(design)",
        "another program's write is found before the next entry, or within a second",
        "a member differs, and nobody knows",
        switches.foreign_writes_unnoticed,
        seeds=5,
    ),
    Protection(
        "suspect files",
        "(design)",
        "nobody reads a suspect file, nor one that was replaced",
        "stale `leader` reads",
        switches.read_while_suspect,
        seeds=40,
        needs="foreign",
    ),
    Protection(
        "reads after a power failure",
        "(design)",
        "nobody reads a file that is older than what was read from it",
        "a `local` read goes back",
        switches.read_at_once,
        directed=("simulation.test_starts::test_the_wait_after_a_power_failure_does_not_end_for_want_of_a_leader",),
    ),
    Protection(
        "content",
        "(design)",
        "`raft verify` compares what the members hold, row by row",
        "a damaged page stays",
        switches.contents_uncompared,
        seeds=10,
    ),
    Protection(
        "note of an install",
        "R6",
        "what is installed is noted in the log first",
        "after a crash, nobody knows where the file comes from",
        switches.installs_unnoted,
        directed=(f"{N}::test_r6_the_log_durably_records_a_snapshot_before_its_installation",),
    ),
    Protection(
        "heartbeats alone",
        "R18",
        "a member that needs a copy is sent heartbeats only",
        "a message for each of its answers",
        switches.everything_to_the_lagging,
        directed=(f"{N}::test_r18_a_member_that_needs_a_snapshot_is_sent_heartbeats_and_nothing_else",),
    ),
    Protection(
        "who lags is heard",
        "R19",
        "a member that needs a copy answers heartbeats, and counts as heard",
        "the leader steps down while it sends a copy",
        switches.lagging_unheard,
        directed=(f"{N}::test_r19_a_member_that_needs_a_snapshot_counts_as_heard",),
    ),
    Protection(
        "place of a conflict",
        "R20",
        "a follower in conflict asks for what follows its commit index",
        "one entry per round trip",
        switches.one_index_a_round_trip,
        directed=("cluster.test_compaction::test_the_place_of_a_lagging_member_is_found_in_a_few_round_trips",),
    ),
    Protection(
        "bounded tail",
        "R20",
        "only the newest entries are in memory",
        "the whole log is",
        switches.whole_log_in_memory,
        directed=(f"{D}::test_only_the_newest_entries_are_in_memory_and_all_are_there",),
    ),
    Protection(
        "sound copies",
        "(design)",
        "a copy is offered only once it cannot contain another program's write",
        "a foreign write reaches a sound member",
        switches.copies_unconfirmed,
        directed=("cluster.test_snapshots::test_a_foreign_write_to_the_leaders_file_never_enters_a_snapshot",),
    ),
    Protection(
        "disks of members",
        "(design)",
        "a member with another disk than it was admitted with does not count",
        "committed data is lost: an empty voter elects a member that lacks it",
        switches.disks_unknown,
        directed=(
            f"{M}::test_a_member_that_lost_its_disk_elects_no_leader",
            f"{M}::test_an_answer_of_a_member_with_another_disk_counts_for_nothing",
        ),
    ),
    Protection(
        "one change at a time",
        "M1",
        "a change of the members waits until the one before is committed",
        "two majorities without a common member",
        switches.changes_together,
        directed=(f"{M}::test_m1_a_second_change_is_refused_until_the_first_is_committed",),
    ),
    Protection(
        "configurations in the log",
        "M2",
        "a configuration goes with its entry",
        "a member votes by a configuration that never was",
        switches.configurations_outlive_their_entries,
        directed=(f"{M}::test_m2_a_configuration_that_is_not_committed_goes_with_its_entry",),
    ),
    Protection(
        "learners",
        "M2",
        "only voters count",
        "committed on a minority of the voters' disks",
        switches.learners_count,
        directed=(f"{M}::test_a_learner_gets_all_entries_and_counts_for_no_majority",),
    ),
    Protection(
        "a leader that goes",
        "M2",
        "a leader that removes itself does not count itself",
        "committed on half of the disks",
        switches.removed_counts_itself,
        directed=(f"{M}::test_a_leader_that_removes_itself_needs_a_majority_of_those_that_stay",),
    ),
    Protection(
        "no change before the term's entry",
        "M3",
        "a new leader changes nothing before it has committed something",
        "two majorities without a common member",
        switches.changes_at_once,
        directed=(f"{M}::test_m3_no_change_before_an_entry_of_the_leaders_own_term_is_committed",),
    ),
    Protection(
        "a quorum is left",
        "(design)",
        "a change that would leave too few members in reach is refused",
        "nothing can be committed any more",
        switches.changes_without_quorum,
        directed=(f"{M}::test_a_change_after_which_nothing_could_be_committed_is_refused",),
    ),
    Protection(
        "stuck, not failed",
        "(design)",
        "a member that cannot apply an entry still stores and votes",
        "a cluster whose machines all lack room has no leader any more",
        switches.failed_where_stuck,
        seeds=5,
    ),
    Protection(
        "nothing behind what cannot be applied",
        "(design)",
        "what follows an entry that cannot be applied waits",
        "a member lacks what the others have",
        switches.stuck_entries_passed_over,
        seeds=5,
    ),
    Protection(
        "promise before an abort",
        "(design)",
        "a request is aborted only when every member has promised not to apply it",
        "a member applies what the cluster has aborted",
        switches.aborts_unpromised,
        seeds=50,
        needs="poison",
    ),
    Protection(
        "no promise after a power failure",
        "(design)",
        "a member whose file may have lost an entry does not promise that it never applied it",
        "an acknowledged write is aborted",
        switches.promises_after_power_failures,
        directed=("cluster.test_aborts::test_after_a_power_failure_an_acknowledged_write_is_not_aborted",),
    ),
    Protection(
        "stuck leaders give way",
        "(design)",
        "a leader that cannot apply an entry hands over",
        "it stays stuck, since nobody gives a leader a copy",
        switches.stuck_leaders_stay,
        directed=("cluster.test_stuck::test_a_leader_that_is_stuck_gives_way",),
    ),
    Protection(
        "disks that went back",
        "(design)",
        "in each session, a member says anew what is on its disk",
        "a disk that was put back to an image counts for what it lacks",
        switches.disks_trusted,
        directed=("cluster.test_old_disks::test_a_leader_checks_a_members_disk_in_each_session",),
    ),
    Protection(
        "majorities that forgot",
        "(design)",
        "nobody leads who lacks what another member has committed",
        "two old disks win over the one that has everything",
        switches.lacking_leaders,
        directed=("cluster.test_old_disks::test_a_member_that_lacks_committed_entries_never_leads",),
    ),
    Protection(
        "one past",
        "(design)",
        "logs that part have no session",
        "rows of two histories in one database",
        switches.histories_uncompared,
        directed=("simulation.test_operators::test_an_old_disk_image_erases_nothing_on_a_member_with_newer_data",),
    ),
    Protection(
        "terms of what was cut",
        "(design)",
        "a log remembers the first entries of each term",
        "who has a short log takes rows from who has a long one",
        switches.terms_forgotten,
        directed=(
            "simulation.test_operators::test_an_old_disk_image_erases_nothing_on_a_member_whose_log_starts_later",
        ),
    ),
    Protection(
        "what was committed",
        "(design)",
        "a log notes what is committed",
        "after a power failure, the last copy makes way for another history",
        switches.commits_unnoted,
        directed=("unit.raft.test_history::test_the_commit_index_survives_a_power_failure",),
    ),
    Protection(
        "row locks",
        "(design)",
        "a write waits for the rows of a transaction that has stepped aside",
        "transactions at read committed conflict",
        switches.no_row_locks,
        directed=(f"{ROWS}::test_writers_of_a_locked_row_are_served_in_order_and_others_pass",),
    ),
    Protection(
        "locks at apply",
        "(design)",
        "a direct write that may meet a row lock is not executed",
        "it changes a locked row",
        switches.direct_writes_pass_locks,
        directed=(f"{ROWS}::test_a_live_holder_is_awaited_for_timeout_plus_apply_timeout",),
    ),
    Protection(
        "lost row locks",
        "(design)",
        "a rebase checks the locks, and which rows change from what",
        "two invoices get one number",
        switches.row_locks_trusted,
        directed=(f"{ROWS}::test_a_holder_that_has_lost_its_row_never_commits_a_number_that_another_got",),
    ),
    Protection(
        "reserved ids",
        "(design)",
        "a turn ends by reserving the ids of new rows",
        "another row gets an open transaction's id",
        switches.ids_unreserved,
        directed=(f"{IDS}::test_a_pause_beyond_lease_timeout_costs_no_id",),
    ),
    Protection(
        "the last turn",
        "(design)",
        "a host lets a transaction step aside before it exits",
        "a recycled worker costs an id",
        switches.hosts_exit_at_once,
        directed=(f"{IDS}::test_a_host_that_exits_in_good_order_costs_no_id",),
    ),
    Protection(
        "pending commits",
        "(design)",
        "a connection waits for the COMMITs that it saw on scratch",
        "`get_or_create()` raises `IntegrityError`",
        switches.pending_commits_unawaited,
        directed=(
            f"{IDS}::test_a_read_finds_the_row_that_made_an_insert_fail",
            f"{IDS}::test_a_read_finds_the_row_that_a_transaction_saw_before_its_rollback",
        ),
    ),
    Protection(
        "read lease: commits wait",
        "(design)",
        "a commit waits for every holder of a read lease",
        "a `current` read misses a write",
        switches.commits_pass_holders,
        directed=(f"{LEASES}::test_a_holder_that_is_cut_off_misses_no_write_and_delays_one",),
        leases=True,
    ),
    Protection(
        "read lease: new leader",
        "(design)",
        "a new leader waits for the leases of earlier terms",
        "a `current` read misses a write",
        switches.earlier_leases_forgotten,
        directed=(f"{LEASES}::test_a_new_leader_waits_for_a_holder_that_it_cannot_reach",),
        leases=True,
    ),
    Protection(
        "read lease: late grant",
        "(design)",
        "a read lease counts from its request",
        "a late grant revives a lease",
        switches.late_grants_accepted,
        directed=(f"{LEASES}::test_a_grant_that_arrives_late_gives_no_lease",),
        leases=True,
    ),
    Protection(
        "read lease: old page",
        "(design)",
        "a new host ends the read lease of the old one",
        "a worker reads under a dead host's lease",
        switches.old_page_stays_valid,
        directed=(f"{LEASES}::test_a_new_host_ends_the_lease_of_the_dead_one",),
        leases=True,
    ),
    Protection(
        "read lease: clock rates",
        "(design)",
        "the leader allows for the rates of clocks",
        "a slow clock prolongs a lease",
        switches.clocks_trusted,
        directed=(f"{LEASES}::test_a_holder_with_the_slowest_clock_misses_no_write",),
        leases=True,
    ),
    Protection(
        "read lease: new term",
        "(design)",
        "a read lease ends with its term",
        "a new leader commits past a holder",
        switches.leases_outlive_terms,
        directed=(f"{LEASES}::test_a_holder_that_has_answered_a_new_leader_has_no_lease",),
        leases=True,
    ),
    Protection(
        "read lease: removed leader",
        "(design)",
        "a leader that removes itself ends its read lease",
        "its successor does not wait for it",
        switches.removed_leader_keeps_lease,
        directed=(f"{LEASES}::test_a_leader_that_removes_itself_ends_its_lease_before_the_removal_is_committed",),
        leases=True,
    ),
    Protection(
        "visible index: before COMMIT",
        "(design)",
        "a node raises its visible index before the COMMIT",
        "a `current` read misses a write",
        switches.visible_after_commit,
        directed=(f"{VISIBLE}::test_a_read_waits_for_a_write_whose_commit_has_not_returned",),
        leases=True,
    ),
    Protection(
        "visible index: all members",
        "(design)",
        "a read asks all members for their visible index",
        "a `current` read misses a write",
        switches.majority_asked,
        directed=(f"{VISIBLE}::test_a_read_waits_for_a_write_that_one_distant_member_has_shown",),
        leases=True,
    ),
    Protection(
        "visible index: power failure",
        "(design)",
        "the visible index covers what a power failure took from the file",
        "a `current` read misses a write",
        switches.visible_index_forgotten,
        directed=(f"{VISIBLE}::test_a_read_waits_for_a_write_that_a_member_showed_before_it_lost_power",),
        leases=True,
    ),
    Protection(
        "visible index: second member",
        "(design)",
        "the only member's endless lease ends when another is added",
        "a `current` read misses a write",
        switches.alone_for_ever,
        directed=(f"{VISIBLE}::test_the_only_member_reads_without_its_host_until_it_gains_another",),
        leases=True,
    ),
)
