"""The protocols by which members coordinate writes, the write lease and membership, without disk or socket I/O.

The path of a write:

- ``lease`` queues this node's transactions for the write lease.
- ``write_lock_timer`` decides when a transaction should let the others pass.
- ``groupcommit`` delays COMMITs briefly, so that several share a log entry.
- ``leader_client`` sends requests, lease claims and read barriers to the leader.
- ``health`` records whether this node refuses requests, and why.
- ``leader`` proposes log entries and grants the lease while this node leads.
- ``sequencer`` decides, for the leader, the order of writes and of lease claims.
- ``responsiveness`` decides, for the leader, whether a member is too slow to get or keep the lease.
- ``receipts`` lets the author of a cache write wait until the nearby members have applied the write.
- ``aborts`` lets the members agree to abort a request that no member can apply.

Reads, locks and transactions:

- ``staleness`` computes an upper bound on the age of this node's state.
- ``read_lease`` asks for this node's read lease, and renews it.
- ``leader_locks`` connects the lock manager to the leader's messages and log.
- ``overdue_locks`` decides when the leader writes an entry only so that locks can expire.
- ``transactions`` lists the open transactions, and ends one on any member at an operator's request.

Membership and leadership:

- ``member_changes`` sends requests to add or remove a member, or to transfer the leadership, to the leader.
- ``member_reports`` sends this node's report, and keeps the other members' reports.
- ``member_lookup`` discovers the members when the settings name none.
- ``preference`` hands the leadership to the preferred voter, and finds the zones that the majority depends on.
"""
