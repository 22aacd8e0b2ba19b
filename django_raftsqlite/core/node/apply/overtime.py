"""Time limits for a statement on the speculative connection. While such a statement runs, all other writers wait."""

from __future__ import annotations

import re

from ...common.clock import monotonic
from ...sqlite.text import masked
from ..cluster.lease import WriteLockRequest

_CHECK_AFTER_SECONDS = 1.0
"""The running time after which a statement is stopped if the process that sent the statement has ended."""
_ABANDON_AFTER_SECONDS = 1.0
"""The time after which an interrupted statement is assumed to be inside a call that cannot be interrupted."""
_HANDOVER_SECONDS = 0.5
"""The time in which an interrupted statement is rolled back, and the next writer gets the write lock."""
_ENDLESS = re.compile(r"\b(?:SELECT|REGEXP|UPDATE\b.*\bFROM)\b", re.IGNORECASE | re.DOTALL)
"""The keywords of statements that may run forever. Any other statement makes at most one pass through a table."""


class Running:
    """A statement that is running on the speculative connection.

    ``meant`` is true if the transaction has changed the schema or checked the data. Slow statements are then
    expected, so no time limit applies. ``stopped`` is the reason why the statement was interrupted, or None. The
    applier interrupts without setting a reason, and the statement is then run again.
    """

    __slots__ = ("_endless", "_interrupted", "_since", "_sql", "meant", "stopped")

    def __init__(self, sql: str, *, meant: bool) -> None:
        self._sql = sql
        self._endless: bool | None = None
        self._since = monotonic()
        self.meant = meant
        self.stopped: str | None = None
        self._interrupted: float | None = None

    def ignores_interrupt(self) -> bool:
        """Return whether the statement has kept running for more than a second after being interrupted.

        The first call starts the timer. So call after each interrupt, and always from the same thread.
        """
        self._interrupted = self._interrupted or monotonic()
        return monotonic() - self._interrupted > _ABANDON_AFTER_SECONDS

    def overtime(self, write_lock: WriteLockRequest, *, wanted: bool) -> str | None:
        """Return the reason to stop the statement now, or None. Any thread.

        ``wanted`` means that other writers are waiting for the write lease.
        """
        seconds = monotonic() - self._since
        if seconds > _CHECK_AFTER_SECONDS and write_lock.gone():
            return "the process that ran it has ended"
        timeouts = write_lock.timer.timeouts
        if self.meant:
            return None
        if seconds > timeouts.at_most:
            return _describe_interrupt(
                seconds, 'it exceeded the sum of OPTIONS["timeout"] and OPTIONS["apply_timeout"]'
            )
        if wanted and seconds > timeouts.wanted and (timeouts.autocommit or self._may_be_endless()):
            if not timeouts.patience:
                return _describe_interrupt(seconds, 'it exceeded OPTIONS["timeout"] while other writers were waiting')
            if monotonic() - write_lock.timer.oldest_waiter > timeouts.patience - _HANDOVER_SECONDS:
                return _describe_interrupt(seconds, 'other writers have waited for OPTIONS["apply_timeout"]')
        return None

    def _may_be_endless(self) -> bool:
        if self._endless is None:
            self._endless = _ENDLESS.search(masked(self._sql)) is not None
        return self._endless


def _describe_interrupt(seconds: float, why: str) -> str:
    return (
        f"the statement was interrupted after {seconds:.1f} s: {why}. Split it into smaller ones, or raise the limit"
    )
