"""The keys of the lists to which the recorded load appends, and the period in which each key is in use.

A ``t`` key names a text in one row, so a write based on an old state loses other values. An ``r`` key names rows in
primary key order, so a phantom row shows in a reader's result. Each key is used for ERA seconds, so that lists stay
short enough to be read whole. The processes of a machine share the clock that selects the current keys.
"""

from __future__ import annotations

ERA = 4.0
TEXTS, ROWS = 3, 3
"""The number of keys of each shape that are in use at a time."""

STORES = ("row", "cache", "session", "upload")
REGISTERS = 2
"""The number of keys with a single value that are in use at a time, in each store."""

NOTE = "moved "
"""The prefix of the text of a transfer's event."""


def keys_at(seconds: float) -> list[str]:
    """Return the keys that are in use ``seconds`` after the start of the load."""
    era = int(seconds / ERA)
    return [f"t{era}.{n}" for n in range(TEXTS)] + [f"r{era}.{n}" for n in range(ROWS)]


def registers_at(seconds: float, store: str) -> list[str]:
    """Return the keys of a store that are written ``seconds`` after the start of the load."""
    return [f"{store}-{int(seconds / ERA)}-{n}" for n in range(REGISTERS)]


def store_of(key: str) -> str:
    """Return the store that has a key of :func:`registers_at`."""
    return key.partition("-")[0]


def keys_until(seconds: float) -> list[str]:
    """Return all keys that are used in the first ``seconds`` of the load."""
    return [key for era in range(int(seconds / ERA) + 1) for key in keys_at(era * ERA)]
