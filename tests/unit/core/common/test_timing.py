"""The relations between the timers, on which the manual's promises rest."""

from django_raftsqlite.core.common import timing
from django_raftsqlite.core.node.api import NodeConfig


def test_row_locks_survive_a_stall_that_begins_just_before_a_renewal():
    assert timing.ROW_LOCK_EXPIRY_SECONDS > timing.SURVIVED_STALL_SECONDS + timing.ROW_LOCK_RENEW_SECONDS


def test_a_stalled_holder_of_the_write_lock_survives_and_fails_no_waiter():
    assert (
        timing.SURVIVED_STALL_SECONDS
        < timing.LOCKING_GRACE_SECONDS
        < NodeConfig.__dataclass_fields__["timeout"].default
    )


def test_a_dead_holders_rows_are_free_within_five_seconds_even_under_a_new_leader():
    assert timing.ROW_LOCK_EXPIRY_SECONDS + timing.RECLAIM_SECONDS < 5


def test_the_followers_have_a_hint_of_each_lock_that_must_outlive_its_host():
    assert timing.HINT_AGE_SECONDS + 2 * timing.HINT_INTERVAL_SECONDS < timing.OUTLIVES_HOST_SECONDS


def test_a_stall_of_the_leader_expires_no_row_lock():
    assert timing.ROW_LOCK_RENEW_SECONDS + timing.MAX_STEP_SECONDS < timing.ROW_LOCK_EXPIRY_SECONDS


def test_a_transaction_with_row_locks_gets_longer_to_yield_than_one_without():
    assert timing.GRACE_SECONDS < timing.LOCKING_GRACE_SECONDS


def test_a_silent_holder_of_the_write_lease_stops_writes_for_less_time_than_a_lost_leader():
    assert timing.SILENCE_MARGIN_SECONDS < timing.RECLAIM_SECONDS


def test_a_node_with_a_lost_disk_is_dialled_before_it_starts_a_cluster_of_its_own():
    assert timing.DIAL_BACK_SECONDS + timing.MAX_DIAL_DELAY_SECONDS < timing.BOOTSTRAP_DELAY_SECONDS


def test_an_idle_member_stays_recent_although_two_reports_are_lost():
    assert 3 * max(timing.IDLE_TICK_SECONDS, timing.REPORT_INTERVAL_SECONDS) < timing.RECENT_SECONDS


def test_an_ordinary_tick_is_no_stall_and_delays_no_hint():
    assert min(timing.LATE_TICK_SECONDS, timing.MAX_STEP_SECONDS, timing.HINT_INTERVAL_SECONDS) > timing.TICK_SECONDS
