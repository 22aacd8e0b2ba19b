"""Why a node cannot apply the next log entry, and when it tries again."""

from __future__ import annotations

from dataclasses import dataclass

from ...common.clock import monotonic
from ...sqlite.replay.aborts import Cause, Work

FIRST_PAUSE_SECONDS = 0.5
MAX_PAUSE_SECONDS = 30.0


@dataclass(frozen=True, slots=True)
class Stuck:
    """The entry at ``index`` cannot be applied on this machine, for ``reason``; ``statement`` is the text of the one
    that failed, if it was one. It has been tried ``tries`` times since ``since`` (monotonic seconds). ``work``
    is the request that is to blame, if one is, and ``cause`` says why. ``held`` means that the entry was not tried,
    because the group is deciding about it."""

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
    """The growing pauses between attempts to apply an entry.

    They are never shorter than the last attempt, so that a table rebuild without enough disk space does not keep the
    machine busy.
    """

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """An entry was applied."""
        self._pause = FIRST_PAUSE_SECONDS
        self._next = float("-inf")

    def failed(self, took: float) -> None:
        """A try is over that took so many seconds."""
        self._next = monotonic() + max(self._pause, took)
        self._pause = min(2 * self._pause, MAX_PAUSE_SECONDS)

    def end(self) -> None:
        """The next try is due now."""
        self._next = float("-inf")

    def left(self) -> float:
        """Seconds until the next try."""
        return max(self._next - monotonic(), 0.0)
