"""The modes and keys of row locks."""

from .entry import RowLock

LOCKED = 1
CHANGED = 2
KEY = 4
UNIQUE_VALUE = 8
SHARED = 16
"""The bits of a lock's mode.

LOCKED is PostgreSQL's FOR NO KEY UPDATE, and together with KEY its FOR UPDATE. SHARED is its FOR KEY SHARE, which a
COMMIT takes on the parents of its rows. CHANGED marks a row that was written. UNIQUE_VALUE marks a lock that stands
for a value in a unique index, and not for a row.
"""
PROBE = CHANGED
"""The mode of a request that waits for a row's writer, and takes no lock. A write probes its collisions."""

WHOLE = 0
"""The key that stands for all rows of a table."""
HASHED = 2**62
"""A positive rowid below this number is its row's key. All other keys are hashes above it."""
EVERYTHING = RowLock("", WHOLE, LOCKED | KEY)
"""The lock on the whole database."""

MAX_ROWS = 1_000_000
"""The most rows that one statement locks one by one, which takes memory. Above that, it locks their tables."""


def conflicts(mode: int) -> int:
    """Return the bits of the held modes for which a request in this mode must wait."""
    if mode == PROBE:
        return CHANGED
    return mode & LOCKED | (SHARED if mode & KEY else 0) | (KEY if mode & SHARED else 0)


def describe_key(table: str, key: int) -> str:
    """Describe what a lock stands for."""
    if key == WHOLE:
        return f"the table {table}" if table else "all tables"
    return f"row {key} of {table}" if key < HASHED else f"a row of {table}"
