"""The description of a log entry that this node cannot apply, and the timing of the retries."""

from __future__ import annotations

from dataclasses import dataclass

from ...common.clock import monotonic
from ...sqlite.replay.aborts import Cause, Work

FIRST_PAUSE_SECONDS = 0.5
MAX_PAUSE_SECONDS = 30.0
"""The longest pause between two attempts to apply the entry. The pause grows with each failure."""


@dataclass(frozen=True, slots=True)
class Stuck:
    """The ``reason`` why the entry at ``index`` cannot be applied on this machine.

    ``statement`` is the text of the failed statement, if a statement failed. The entry has been tried ``tries`` times
    since ``since`` (monotonic seconds). ``work`` is the request that is to blame, if any, and ``cause`` says why.
    ``held`` means that the entry was not tried, because the cluster is deciding on an abort.
    """

    index: int
    statement: str
    reason: str
    since: float
    tries: int = 1
    work: Work | None = None
    cause: Cause = Cause.ERROR
    held: bool = False

    def __str__(self) -> str:
        what = f" ({self.statement})" if self.statement else ""
        return f"log entry {self.index}{what} cannot be applied on this node: {self.reason}"


class Backoff:
    """The growing delays between attempts to apply an entry.

    A delay is never shorter than the last attempt took. Otherwise a slow entry that always fails, such as a table
    rebuild without enough disk space, would keep the machine busy.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Cancel the current delay, and use the shortest delay after the next failure."""
        self._pause = FIRST_PAUSE_SECONDS
        self._next = float("-inf")

    def failed(self, took: float) -> None:
        """Start the delay before the next attempt, after a failed attempt that lasted ``took`` seconds."""
        self._next = monotonic() + max(self._pause, took)
        self._pause = min(2 * self._pause, MAX_PAUSE_SECONDS)

    def end(self) -> None:
        """End the current delay, so that the next attempt is due now."""
        self._next = float("-inf")

    def left(self) -> float:
        """Return the seconds until the next attempt."""
        return max(self._next - monotonic(), 0.0)
