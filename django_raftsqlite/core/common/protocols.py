"""The versions of the protocol between members, and what each version brought.

Each ``*_SINCE`` constant is the first version with a feature. No member uses a feature before the cluster uses that
version, which ``core/node/protocol.py`` decides.

No release before 0.9.0 can connect, but a constant that decides what a log or a database holds, or how an entry is
replayed, stays forever. Old logs and archives must give the same rows as before, and every new cluster begins at
version 1. A constant that only guards what all connectable releases can do is removed.
"""

OLDEST = 1
NEWEST = 11
"""The oldest and newest protocol versions that this release supports."""

# Version 2

ARCHIVE_SINCE = 2
"""The log can be archived. A log entry marks the start of each archive."""
CLOCK_SINCE = 2
"""An entry may carry the leader's wall clock."""
RESTORE_SINCE = 2
"""A file can replace the whole cluster's content, and a log entry can begin a new lineage."""
VERIFY_SINCE = 2
"""A log entry can make all members hash and compare their databases."""

# Version 3

BOUNDED_SINCE = 3
"""Only a limited number of a transaction's changed rows are hashed to compare nodes."""
CLAIM_BACKUP_SINCE = 3
"""A database records which backups belong to it."""
COUNTS_SINCE = 3
"""A statement may carry values for `changes()` and the related functions."""
DEFINITIONS_SINCE = 3
"""Schema changes are counted, and a transaction may carry that count."""
FLAT_SINCE = 3
"""The log may keep its newest entries in a flat file, which older releases would ignore."""
GROUPS_SINCE = 3
"""One request may carry several writes that succeed or fail independently."""
LEAVE_ARCHIVE_SINCE = 3
"""A cluster starts a new archive if another database writes to its current one."""
LOCKS_SINCE = 3
"""There are cluster-wide locks, and transactions that apply only while a lock is held."""
SEEN_SINCE = 3
"""A transaction may carry a digest of the changes that its author saw."""
STATISTICS_SINCE = 3
"""All members use new statistics at once, so that their query plans cannot differ."""
TRIED_SINCE = 3
"""A write that may fail is tested on the sending node before it enters the log."""

# Version 4

CLOCK_TOKENS_SINCE = 4
"""Fencing tokens continue from the wall clock after a restore."""
ABORT_RECORDS_SINCE = 4
"""The cluster can abort a request."""
ORPHANS_SINCE = 4
"""A transaction can commit after it has inserted the missing parent of orphaned rows."""
REPEATED_SINCE = 4
"""A node may undo and rerun a transaction, to measure its changed rows or to detect rowids picked at random."""

# Version 5

TABLE_DIGESTS_SINCE = 5
"""A transaction whose changed rows cannot be recorded may carry a digest of whole tables."""
ROW_LOCKS_SINCE = 5
"""A transaction can publish row locks, and a direct write that could meet one is not executed."""

# Version 6

LONGER_ROW_LOCKS_SINCE = 6
"""Newly published row locks last long enough to survive a stall of three seconds."""
KEPT_COUNTERS_SINCE = 6
"""A restore may keep each table's AUTOINCREMENT counter, if that is higher than the restored one."""
READ_LEASES_SINCE = 6
"""A read barrier may ask for a read lease, and the configuration of the members holds the length of such leases."""

# Versions 7 and 8 brought only what every member now has: inverted indexes, collations and SQL functions.

# Version 9

CHANGE_FEED_SINCE = 9
"""Tables may be watched. The change feed's triggers and table take no part in row locks and access sets."""
ENCRYPTED_ARCHIVE_SINCE = 9
"""Segments of the archive may be encrypted. A leader of an older release would delete such a segment as damaged."""
LOCK_MANAGER_SINCE = 9
"""The leader manages row locks and ids in memory. The log may hold write sets, refusals and revocations of locks."""

# Version 10

KEYED_DIGESTS_SINCE = 10
"""Changed rows are hashed by their keys, and not in the way in which a version of SQLite lists them."""
COMPARING_WATCHES_SINCE = 10
"""A watch's triggers name all columns of their table. The `migrate` of an older release could then drop none.
A REPLACE that may have deleted a watched row unseen makes the consumers reload."""
SET_CHANGES_SINCE = 10
"""A statement may set SQLite's own count of changes, so that `changes()` is exact in each step of a trigger."""
REFERENCE_SINCE = 10
"""A log entry names the cluster's reference SQLite. A member with another one commits only confirmed results."""

# Version 11

REBUILT_INDEXES_SINCE = 11
"""All members rebuild their computed indexes at this entry. From then on, each keeps its own right for its SQLite."""
