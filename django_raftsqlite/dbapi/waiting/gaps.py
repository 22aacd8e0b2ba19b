"""The gaps between a transaction's statements, which tell code that computes from code that waits.

Stepping aside pays only while a transaction waits, as for a payment. So each process remembers which code is
*brief*, and lets its transactions keep their turns for longer.
"""

from __future__ import annotations

from math import inf

from ...common.clock import monotonic, thread_time
from ...node.api import BriefCode

BRIEF_SECONDS = 0.025
"""The idle time that a brief transaction may have in all. It steps aside after no shorter gap."""
LONGEST_GAP_SECONDS = 0.1
"""The most to which that gap grows with the code's processor time."""
IDLE_FACTOR = 2
"""How many times its processor time a brief transaction may idle, since it also does so on a busy machine."""
REQUEST_SECONDS = 1.0
"""The time after which no transaction counts as brief."""
_HIGHEST_SCORE = 4
_REMEMBERED = 2000
_NAMED_LENGTH = 100


class Gaps:
    """The gaps of one transaction since its first turn. The thread that holds the Connection's lock owns the object.

    All threads share ``brief``, where a race only loses one observation.
    """

    def __init__(
        self, brief: dict[tuple[str, str], BriefCode], caller: str, statement: str, *, is_measured: bool = True
    ) -> None:
        self._is_measured = is_measured  # which takes two system calls for each statement
        self._brief = brief
        self._code = caller, statement[:_NAMED_LENGTH]
        self._known = brief.get(self._code)
        self._began = inf
        self._processor_began = self._idled = self._computed = 0.0

    @property
    def is_brief(self) -> bool:
        """Whether the same code's recent transactions were brief."""
        return self._known is not None

    @property
    def tolerated(self) -> float:
        """The gap for which the transaction should not step aside."""
        known = self._known
        return 0.0 if known is None else min(max(BRIEF_SECONDS, known.processor_seconds), LONGEST_GAP_SECONDS)

    @property
    def expected_seconds(self) -> float:
        """The time within which the transaction will probably end, or 0 if that is unknown."""
        return 0.0 if self._known is None else min(2 * self._known.seconds, REQUEST_SECONDS)

    @property
    def present(self) -> float:
        """The seconds since the last statement."""
        return monotonic() - self._began

    def begin(self) -> None:
        """Record the end of a statement."""
        self._began, self._processor_began = monotonic(), thread_time() if self._is_measured else 0.0

    def end(self, called: float) -> None:
        """Record the beginning of a statement. It was ``called`` earlier if it had to wait for a pause."""
        if self._is_measured and (gap := called - self._began) > 0:
            computed = min(max(thread_time() - self._processor_began, 0.0), gap)  # the thread may be another
            self._computed += computed
            self._idled += min(gap - computed, LONGEST_GAP_SECONDS)
            self._began = called

    def conclude(self, seconds: float) -> None:
        """Learn from a transaction that has got from its turn to COMMIT in so many seconds of its own."""
        if not self._is_measured:
            return
        known = self._brief.get(self._code)
        if seconds < REQUEST_SECONDS and self._idled < max(BRIEF_SECONDS, IDLE_FACTOR * self._computed):
            if len(self._brief) >= _REMEMBERED:
                self._brief.clear()
            score = min(known.score + 1, _HIGHEST_SCORE) if known else 1
            self._brief[self._code] = BriefCode(score, seconds, self._computed)
        elif known is not None and known.score > 2:
            self._brief[self._code] = known._replace(score=known.score - 2)
        else:
            self._brief.pop(self._code, None)
