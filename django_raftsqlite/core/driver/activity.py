"""What a transaction is and has done so far, as operators, the lock manager and warnings see it."""

from __future__ import annotations

import os
import secrets
import threading
import time

from ..common.clock import monotonic
from ..node.api import Author, Node
from ..node.messages.locks import JOB_WORK, WORK_UNIT, Owner
from ..node.start.greenlets import who_replaced_threads
from ..sqlite.text import shortened
from .errors import rolled_back
from .waiting.warning import WARN_AFTER_SECONDS, caller, warn_if_others_waited

_STATEMENT_WORK = 10
_STEP = 0x1E3779B97F4A7C15  # The step is odd, so all 2**63 seeds occur before one repeats.
_LARGEST_SEED = 2**63 - 1
_NOTABLE_SECONDS = 0.25  # A warning names the slowest statement that took this long, or else the first write.


class Activity:
    """One transaction's identity and progress, from BEGIN on, also if ``keep_turn()`` changes its class.

    The thread that runs the transaction owns the object. The thread that renews its locks calls :meth:`describe`.
    """

    def __init__(self) -> None:
        self._seed = secrets.randbits(63)
        self.id = f"{self._seed & 0xFFFFFFFF:08x}"
        self.began = monotonic()
        self.lineage: bytes | None = None
        self.statement = ""  # the latest
        self.work = 0  # of the finished statements
        self.pending_work = 0  # of the statement that asks for locks
        self.waited = 0.0  # the seconds spent in waits for other writers
        self.stays_because = ""  # why the transaction last kept the write lock against its policy
        self.committed = False  # whether its COMMIT has changed the database
        self._thread = "", 0  # the one that last ran a statement
        self._notable: tuple[float, str, str] | None = None  # the seconds, SQL and caller that a warning would name

    @property
    def is_job(self) -> bool:
        """Whether the transaction is so large that it would lose much by a conflict."""
        return self.work >= JOB_WORK

    def time_and_seed(self) -> tuple[int, int]:
        """Return the current time in milliseconds and a random seed, which make the next statement repeatable."""
        self._seed = (self._seed + _STEP) & _LARGEST_SEED
        return time.time_ns() // 1_000_000, self._seed

    def note_lineage(self, lineage: bytes) -> None:
        """Raise TransactionConflict if the database was restored while the transaction was open."""
        if self.lineage not in (None, lineage):
            raise rolled_back("the database was restored while it was open")
        self.lineage = lineage

    def note_thread(self) -> None:
        """Record that the calling thread runs the transaction."""
        if threading.get_ident() != self._thread[1]:
            self._thread = threading.current_thread().name, threading.get_ident()

    def add_work(self, rows: int) -> None:
        """Count a write, even one that has failed, or a statement that has locked some rows."""
        self.work += _STATEMENT_WORK + rows
        self.pending_work = 0

    def note_first_write(self, sql: str) -> None:
        """Record the statement from which others may have to wait."""
        self._notable = _NOTABLE_SECONDS, sql, caller()

    def note_duration(self, sql: str, seconds: float) -> None:
        """Record how long a statement has worked."""
        if self._notable is not None and seconds > self._notable[0]:
            self._notable = seconds, sql, caller()

    def warn_if_others_waited(self, node: Node) -> None:
        """Log a warning, at most once, if the ended transaction has kept other writers waiting for long."""
        notable, self._notable = self._notable, None
        if notable is not None and monotonic() - self.began > WARN_AFTER_SECONDS:
            warn_if_others_waited(
                node, *notable[1:], transaction=self.id, sent=self.committed, why=self.stays_because
            )

    def author(self) -> Author:
        """Describe the transaction for a request for the write lock."""
        return Author(self.id, os.getpid(), threading.current_thread().name, monotonic() - self.began)

    def describe(self, name: str) -> Owner:
        """Describe the transaction as the owner of some row locks."""
        age = monotonic() - self.began
        work = (self.work + self.pending_work) // WORK_UNIT
        statement = shortened(self.statement)
        has_greenlets = who_replaced_threads() is not None
        return Owner(name, os.getpid(), *self._thread, age, work, statement, self.lineage or b"", has_greenlets)
