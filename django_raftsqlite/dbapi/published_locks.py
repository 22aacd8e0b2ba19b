"""The row locks that one transaction has published, and its claim on them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from ..common.interruptions import raise_if_interruption
from ..common.shortages import log_shortage
from ..node.api import Node
from ..sqlite.entry import RowClaimChange, RowLock
from ..sqlite.replay.row_locks import CHANGED, LOCKED, UNIQUE_VALUE, WHOLE, Held, Holder, grouped
from .script import Step
from .settling import parts
from .settling.frozen_locks import FrozenLocks


class PublishedLocks:
    """A transaction's row locks as of its last pause. The thread that holds the Connection's lock owns the object.

    ``record`` is what other transactions see. A read committed transaction also keeps the locks of its script's
    steps in ``frozen`` and ``unfrozen``, and in ``check`` the step by which the script would notice their loss.
    """

    def __init__(self, node: Node, transaction: str) -> None:
        self._node = node
        self._transaction = transaction
        self.is_claimed = False  # whether a record may exist, and is being renewed
        self.record: Holder | None = None
        self.frozen = FrozenLocks()
        self.unfrozen: Held = {}
        self.check: Step | None = None
        self._held: Held = {}  # all locks of the record, apart from frozen parts
        self._parts = 0  # the number of frozen parts
        self._steps = 0  # the number of the transaction's steps that may have locks in the record

    def claim(self) -> bool:
        """Begin to renew the record. Return False if no thread is available."""
        try:
            self._node.row_claims.add(self._transaction)
        except RuntimeError as error:
            raise_if_interruption(error)
            log_shortage("a row lock", error)
            return False
        self.is_claimed = True
        return True

    def claim_change(self, *, keep: bool) -> RowClaimChange | None:
        """Return what a COMMIT must carry to keep or to release the record."""
        return RowClaimChange(self._transaction, keep) if self.is_claimed else None

    def close(self, *, released: bool) -> None:
        """Release the locks, unless the transaction's COMMIT has ``released`` them."""
        claims = self._node.row_claims
        (claims.forget if released else claims.release)(self._transaction)
        self.is_claimed = False

    def published(self, record: Holder | None, held: Held, steps: Sequence[Step]) -> None:
        """Note that a pause has published ``record`` for some steps, with the locks ``held`` outside frozen parts."""
        self.record, self._held, self._parts = record, held, len(parts.frozen(steps))
        self._steps = len(steps) + (record is not None and record.wanted is not None)

    def truncate(self, steps: int) -> bool:
        """Note that ROLLBACK TO has left so many steps. Return whether an undone one may have published locks."""
        before, self._steps = self._steps, min(self._steps, steps)
        return steps < before

    def exceed(self, steps: Sequence[Step]) -> bool:
        """Return whether others may be waiting for a lock that none of the steps needs."""
        if self.record is None:
            return False
        published = [(table, key) for table, keys in self._held.items() for key in keys]
        if self.record.wanted is not None and self.record.wanted.mode == LOCKED:
            published.append(self.record.wanted[:2])
        needed = grouped(locks_of(steps))
        lacks_parts = len(parts.frozen(steps)) < self._parts
        return lacks_parts or any(key not in needed.get(table, ()) for table, key in published)

    def cover(self, locks: Iterable[RowLock]) -> bool:
        """Return whether the script's published locks already exclude all whom these locks exclude."""
        for table, key, mode in locks:
            unfrozen = self.unfrozen.get(table, {})
            published = unfrozen.get(key, 0) | unfrozen.get(WHOLE, 0) | self.frozen.mode_of(table, key)
            if mode & ~(published | CHANGED | UNIQUE_VALUE):
                return False
        return True


def locks_of(steps: Iterable[Step]) -> list[RowLock]:
    """Return the row locks of some steps, except those of frozen parts."""
    return [lock for step in steps for lock in step.footprint.locks]
