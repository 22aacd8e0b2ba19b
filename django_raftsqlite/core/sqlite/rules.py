"""The rules by which each protocol version's log entries are applied, and the items that such entries may hold.

Members speak only the versions in ``core/common/protocols.py``. But stored logs and archives must always give the
rows and digests that they gave when they were written, so no line of these tables ever changes. Every log begins at
version 1, and a PROTOCOL item raises the version.
"""

from __future__ import annotations

from functools import cache
from typing import NamedTuple

from .entry import ItemKind


class Rules(NamedTuple):
    """What the state machine does under one protocol version."""

    bounds_digests: bool
    """Only a limited number of a transaction's changed rows are hashed to compare nodes."""
    counts_definitions: bool
    """Schema changes are counted, and a transaction may carry that count."""
    has_locks: bool
    """There are cluster-wide locks, which a new lineage ends."""
    marks_counters: bool
    """A statement may carry values for `changes()` and the related functions."""
    trusts_dry_runs: bool
    """A write that may fail was tested on the sending node before it entered the log."""
    continues_tokens_from_clock: bool
    """Fencing tokens continue from the wall clock after a restore."""
    mends_orphans: bool
    """A transaction can commit after it has inserted the missing parent of orphaned rows."""
    reruns_transactions: bool
    """A node may undo and rerun a transaction, to measure its changed rows or to detect rowids picked at random."""
    keeps_counters: bool
    """A restore may keep each table's AUTOINCREMENT counter, if that is higher than the restored one."""
    row_lock_ms: int
    """The time for which published row locks outlast their publication or last renewal."""
    hashes_by_key: bool
    """Changed rows are hashed by their keys, and not in the way in which a version of SQLite lists them."""
    detects_replaced_rows: bool
    """The change feed's consumers must reload if a REPLACE may have deleted a watched row without being recorded."""
    rebuilds_indexes: bool
    """All members rebuild their computed indexes when this rule begins.

    From then on, each member keeps those indexes consistent with the results of its own SQLite.
    """
    reads_whole_names: bool
    """A name without quotes may have symbols and combining marks, as in SQLite."""
    hashes_written_rows: bool
    """Members with different SQLites compare the rows of a large write or a migration, and not its whole tables."""
    steadies_counters: bool
    """The values that a statement carries for `changes()` and `total_changes()` hold until it ends."""


@cache
def rules_of(protocol: int) -> Rules:
    """Return the rules of a protocol version."""
    return Rules(
        bounds_digests=protocol >= 3,
        counts_definitions=protocol >= 3,
        has_locks=protocol >= 3,
        marks_counters=protocol >= 3,
        trusts_dry_runs=protocol >= 3,
        continues_tokens_from_clock=protocol >= 4,
        mends_orphans=protocol >= 4,
        reruns_transactions=protocol >= 4,
        keeps_counters=protocol >= 6,
        row_lock_ms=3750 if protocol >= 6 else 3000,
        hashes_by_key=protocol >= 10,
        detects_replaced_rows=protocol >= 10,
        rebuilds_indexes=protocol >= 11,
        reads_whole_names=protocol >= 11,
        hashes_written_rows=protocol >= 11,
        steadies_counters=protocol >= 11,
    )


CLOCK_SINCE = 2
"""The first version whose entries may carry the leader's wall clock."""

ITEMS_SINCE = {
    ItemKind.VERIFY: 2,
    ItemKind.LINEAGE: 2,
    ItemKind.RESTORE: 2,
    ItemKind.BEGIN_ARCHIVE: 2,
    ItemKind.SEEN: 3,
    ItemKind.CLAIM_BACKUP: 3,
    ItemKind.LEAVE_ARCHIVE: 3,
    ItemKind.LOCK: 3,
    ItemKind.ABORT: 4,
    ItemKind.REFUSAL: 9,
    ItemKind.LOCK_STATE: 9,
    ItemKind.REFERENCE: 10,
}
"""The first version that allows each kind of item in the log. Unlisted kinds are allowed in version 1."""
