"""Recognition of the transactions that must still work on a full disk, in order to free space or finish work."""

from __future__ import annotations

import re
from enum import Enum, auto

from .entry import Item, ItemKind, decode_transaction, without_seen
from .service_tables import BOOKKEEPING
from .text import traits

_DELETING = frozenset({"DELETE", "DROP"})
_NEUTRAL = frozenset({"SAVEPOINT", "RELEASE", "ROLLBACK", "SELECT"})
_YIELDING = re.compile(r"(?:UPDATE|INSERT INTO) sqlite_sequence\b|INSERT OR REPLACE INTO _raftsqlite_meta\b")
"""The pattern of the statements with which a transaction reserves ids, or publishes row locks during an upgrade."""


class Cleanup(Enum):
    """How much of a transaction is cleanup, which is the deleting and bookkeeping that a full disk still allows."""

    NONE = auto()
    PARTLY = auto()
    """The transaction deletes and also writes, as Django's admin and ``on_delete=SET_NULL`` do."""
    ONLY = auto()


def cleanup_in(item: Item) -> Cleanup:
    """Return whether a transaction only deletes data, deletes and also writes, or is an ordinary write.

    Bookkeeping statements do not count as writes. A transaction that is too large for one log entry never counts as
    cleanup. Raises MalformedEntry.
    """
    item, _ = without_seen(item)
    if item.kind is not ItemKind.TRANSACTION:
        return Cleanup.NONE
    deletes = writes = False
    for sql in {statement.sql for statement in decode_transaction(item.payload).statements}:
        verb = traits(sql).verb
        if verb in _DELETING:
            deletes = True
        elif verb not in _NEUTRAL and not BOOKKEEPING.match(sql) and not _YIELDING.match(sql):
            writes = True
    if not writes:
        return Cleanup.ONLY
    return Cleanup.PARTLY if deletes else Cleanup.NONE
