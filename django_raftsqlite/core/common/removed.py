"""The step to take instead of each mode that was removed, as its setting and its calls all tell it."""

from __future__ import annotations

from typing import Final

INSTEAD_OF_REQUEST: Final = (
    'The read level "request" was removed in 0.11.0. Use "current", which is the default, or "leader" if reads must '
    "not rely on clocks."
)

_ROW_LOCKS: Final = (
    'To let other writers pass while a transaction waits, set OPTIONS["isolation_level"] = "read committed", and '
    "lock the rows that it changes with select_for_update()."
)


def instead_of_concurrent(removed: str, step: str) -> str:
    """Return the message for ``removed``, one way to ask for a concurrent transaction, with the ``step`` to take."""
    return f"{removed} was removed in 0.11.0. {step}. {_ROW_LOCKS}"
