"""When a statement on scratch has had its time: it keeps the write lease from others."""

from __future__ import annotations

import re
from math import isinf

from ...common.clock import monotonic
from ..cluster.lease import Turn

_CHECK_AFTER_SECONDS = 1.0
"""Seconds of a statement after which it is looked whether anybody still waits for it."""
_ABANDON_AFTER_SECONDS = 1.0
"""Seconds after which a statement that was interrupted is taken to be within one call that nothing interrupts."""
_ENDLESS = re.compile(r"\b(?:SELECT|REGEXP|UPDATE\b.*\bFROM)\b", re.IGNORECASE | re.DOTALL)
"""What a statement has that may run forever on its own. Without it, it goes through a table."""


class Running:
    """A statement that runs on scratch.

    ``meant``: the schema was changed before it, as when a table is rebuilt, which takes as long as it takes.
    ``stopped`` says why it was interrupted; where it does not, that was for apply, and it is run again.
    """

    __slots__ = ("_interrupted", "_since", "_sql", "meant", "stopped")

    def __init__(self, sql: str, *, meant: bool) -> None:
        self._sql = sql
        self._since = monotonic()
        self.meant = meant
        self.stopped: str | None = None
        self._interrupted: float | None = None

    def ignores_interrupt(self) -> bool:
        """Return whether it continues in spite of an interrupt. One thread."""
        self._interrupted = self._interrupted or monotonic()
        return monotonic() - self._interrupted > _ABANDON_AFTER_SECONDS

    def overtime(self, turn: Turn, *, wanted: bool) -> str | None:
        """Why it is to be stopped now, if it is; ``wanted``: others wait for the write lease. Any thread."""
        seconds = monotonic() - self._since
        if seconds > _CHECK_AFTER_SECONDS and turn.gone():
            return "the process that ran it has ended"
        allowance = turn.allowance
        if self.meant:
            return None
        if seconds > allowance.at_most:
            return _describe_interrupt(
                seconds, 'OPTIONS["timeout"] and OPTIONS["apply_timeout"] together allow no more'
            )
        tried = not isinf(allowance.at_most)
        if wanted and seconds > allowance.wanted and (tried or _ENDLESS.search(self._sql)):
            return _describe_interrupt(seconds, 'others wait to write, and OPTIONS["timeout"] allows no more then')
        return None


def _describe_interrupt(seconds: float, why: str) -> str:
    return f"the statement was interrupted after {seconds:.1f} s: {why}. Have it do less at once, or raise the limit"
