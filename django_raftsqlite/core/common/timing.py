"""The timers that depend on each other. ``tests/unit/core/common/test_timing.py`` checks their relations."""

SURVIVED_STALL_SECONDS = 3.0
"""The longest stall of its process or node through which a transaction keeps its row locks."""
ROW_LOCK_RENEW_SECONDS = 0.5
"""The time between two renewals of a process's row locks."""
ROW_LOCK_EXPIRY_SECONDS = 3.75
"""The time without a renewal after which the lock manager revokes row locks, or drops a hint."""
UNWANTED_LOCK_EXPIRY_SECONDS = 60.0
"""The same under gevent, where a slow statement stalls the process, as long as nobody wants the rows."""
MAX_STEP_SECONDS = 0.25
"""The most by which the lock manager's clock advances at once. So no lock expires while the leader itself stalls."""
GRACE_SECONDS = 1.0
"""The time that a transaction's process gets to yield, after which the write lock is revoked."""
LOCKING_GRACE_SECONDS = 3.5
"""The time that a transaction with unreported row locks gets to yield the write lock."""
PINNED_SHARE = 0.2
"""About the share of its first run's time that a statement takes again, once it is pinned or dropped."""
PINNING_FACTOR = 20
"""How many times as long as its statements ran a transaction may take to write its ids into them."""

OUTLIVES_HOST_SECONDS = 0.5
"""The age from which row locks outlive the process that hosts their node."""
HINT_AGE_SECONDS = 0.25
"""The age from which the leader tells the followers about a transaction's row locks."""
HINT_INTERVAL_SECONDS = 0.1
"""The shortest time between two such hints."""

RECLAIM_SECONDS = 0.5
"""The time, in seconds, that a new leader waits for the members to resend requests, lease claims and row locks."""
SILENCE_MARGIN_SECONDS = 0.3
"""The time, in seconds, that a lease holder may be silent beyond the election timeout before losing the lease.

The value is chosen so that a silent holder stops writes for less time than a lost leader does. That takes an
election timeout, plus the new leader's wait for the members to resend their claims.
"""

TICK_SECONDS = 0.05
"""The seconds between two ticks while a caller waits, and for a while after the Raft state has changed."""
IDLE_TICK_SECONDS = 0.5
"""The seconds between two ticks at all other times."""
LATE_TICK_SECONDS = 0.2
"""The longest normal gap between two ticks, in seconds.

If a gap is longer, the leader's process was suspended and could not receive messages. The extra time is therefore not
counted as silence of the lease holder.
"""
REPORT_INTERVAL_SECONDS = 0.5
"""The time between two reports of a member to the others."""
RECENT_SECONDS = 2.0
"""The age up to which the status treats a report as recent."""

DIAL_BACK_SECONDS = 1.0
"""How long this node waits for a peer to dial, as that peer normally does, before dialling the peer itself."""
MAX_DIAL_DELAY_SECONDS = 1.0
"""The longest time between two attempts to reach a peer."""
BOOTSTRAP_DELAY_SECONDS = 2.5
"""How long a lone new node waits before it starts a cluster. It may have lost its disk, and have peers."""
