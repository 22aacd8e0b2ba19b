"""The timers that depend on each other. A docstring names the relations that must hold if its value changes."""

SURVIVED_STALL_SECONDS = 3.0
"""A transaction keeps its row locks if its process or its node stalls for up to this many seconds.

No timer uses this value. It is the promise that ROW_LOCK_EXPIRY_SECONDS and LOCKING_GRACE_SECONDS must keep.
"""
ROW_LOCK_RENEW_SECONDS = 0.5
"""The seconds between two renewals, by which a process tells the lock manager that it still needs its row locks."""
ROW_LOCK_EXPIRY_SECONDS = 3.75
"""The seconds without a renewal after which the lock manager revokes a transaction's row locks, or drops its hint.

1. A stall may begin just before a renewal is due. So this must exceed SURVIVED_STALL_SECONDS plus
   ROW_LOCK_RENEW_SECONDS: 3 + 0.5 = 3.5 s.
2. A dead process's rows must be free within 5 s, even under a new leader. So this plus RECLAIM_SECONDS must stay
   below 5 s.
"""
UNWANTED_LOCK_EXPIRY_SECONDS = 60.0
"""Replaces ROW_LOCK_EXPIRY_SECONDS for a process under gevent, as long as nobody wants its rows.

Such a process cannot renew its row locks while one of its statements runs.
"""
MAX_STEP_SECONDS = 0.25
"""The most seconds by which the lock manager's clock advances at once, so that a stall of the leader expires no lock.

This must exceed TICK_SECONDS, or the clock would lose time at ordinary ticks.
"""
GRACE_SECONDS = 1.0
"""The seconds that a transaction gets to yield once that is due. The host may then revoke its write lock."""
LOCKING_GRACE_SECONDS = 3.5
"""Replaces GRACE_SECONDS for a transaction that must report row locks before it yields.

This must exceed SURVIVED_STALL_SECONDS, so that a stalled transaction keeps its locks. It must stay below the default
of the option ``timeout`` (5 s), so that the waiting writers do not fail.
"""
PINNED_SHARE = 0.2
"""The estimated time to replay a statement in its rewritten form, as a share of the time of its first run.

The same share is counted for a statement that a replay leaves out.
"""
PINNING_FACTOR = 20
"""A transaction that has begun to yield gets extra grace: this many times the estimated time of its replay.

It needs that time to pin its INSERTs, that is, to write their ids into their SQL. For example, a transaction with row
locks whose replay would take 0.1 s gets LOCKING_GRACE_SECONDS + 20 * 0.1 = 5.5 s.
"""

OUTLIVES_HOST_SECONDS = 0.5
"""The age, in seconds, from which a transaction's row locks should survive the end of its node's host.

The followers must have a hint of the locks by then, so this must exceed HINT_AGE_SECONDS plus twice
HINT_INTERVAL_SECONDS. A holder of the write lock that has idled for this long may be asked to report its row locks,
even if no writer waits.
"""
HINT_AGE_SECONDS = 0.25
"""The age, in seconds, from which the leader includes a transaction's row locks in the hint that it sends out."""
HINT_INTERVAL_SECONDS = 0.1
"""The seconds between two of the leader's periodic checks for a changed hint. Must exceed TICK_SECONDS."""

RECLAIM_SECONDS = 0.5
"""The time, in seconds, that a new leader waits for the members to resend requests, lease claims and row locks."""
SILENCE_MARGIN_SECONDS = 0.3
"""The time, in seconds, that a lease holder may be silent beyond the election timeout before losing the lease.

The value is chosen so that a silent holder stops writes for less time than a lost leader does. That takes an
election timeout, plus the new leader's wait for the members to resend their claims.
"""

TICK_SECONDS = 0.05
"""The seconds between two ticks while a caller waits, and for a while after the Raft state has changed.

A *tick* is one round of the node's periodic work, on the loop thread.
"""
IDLE_TICK_SECONDS = 0.5
"""The seconds between two ticks at all other times."""
LATE_TICK_SECONDS = 0.2
"""The longest normal gap between two ticks, in seconds.

If a gap is longer, the leader's process was suspended and could not receive messages. The extra time is therefore not
counted as silence of the lease holder.
"""
REPORT_INTERVAL_SECONDS = 0.5
"""The seconds between two of the regular reports in which a member tells the others its state."""
RECENT_SECONDS = 2.0
"""The age, in seconds, up to which the status treats a member's report as recent.

An idle member must stay recent although two of its reports are lost. So this must exceed three times
REPORT_INTERVAL_SECONDS, and three times IDLE_TICK_SECONDS.
"""

DIAL_BACK_SECONDS = 1.0
"""The seconds that a node waits for a peer whose turn it is to dial, before the node dials that peer itself."""
MAX_DIAL_DELAY_SECONDS = 1.0
"""The most seconds between two attempts to reach a peer."""
BOOTSTRAP_DELAY_SECONDS = 2.5
"""The most seconds that a sole founder with an empty log waits before it starts a cluster.

The node may be a member that has lost its disk, and its former peers need time to dial it. So this must exceed
DIAL_BACK_SECONDS plus MAX_DIAL_DELAY_SECONDS.
"""
