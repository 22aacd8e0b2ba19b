"""The transaction modes, and the one table that says how each shares the write lock."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from ...node.api import Yields


class Mode(Enum):
    """A transaction's mode. All modes but READ_COMMITTED are serializable."""

    DEFERRED = auto()
    IMMEDIATE = auto()
    """BEGIN IMMEDIATE or EXCLUSIVE."""
    RELAXED_IMMEDIATE = auto()
    """The same words from a library, on a connection at read committed."""
    READ_COMMITTED = auto()


class Policy(NamedTuple):
    """How a transaction shares the write lock.

    - ``reads_take_lock``: the first statement takes the write lock, even if it is a read. Otherwise the first write
      does.
    - ``yields``: when the transaction lets waiting writers pass.
    - ``locks_rows``: other writers then wait for the transaction's rows.
    - ``checks_reads``: the transaction conflicts if those writers change what it has read.
    - ``exclusive``: the transaction waits for all row locks before it begins.
    """

    reads_take_lock: bool
    yields: Yields
    locks_rows: bool
    checks_reads: bool
    exclusive: bool

    def staying(self) -> Policy:
        """Return the policy of a transaction that no longer yields."""
        return self._replace(yields=Yields.NEVER)

    def keeping_write_lock(self, *, has_begun: bool) -> Policy:
        """Return the policy after ``keep_turn()``. A transaction that ``has_begun`` to lock rows goes on doing so."""
        immediate = POLICIES[Mode.IMMEDIATE]
        if has_begun:
            return immediate._replace(locks_rows=self.locks_rows, checks_reads=self.checks_reads)
        return immediate


# fmt: off
POLICIES = {
    #                              reads take   yields        locks   checks  exclusive
    #                              write lock                 rows    reads
    Mode.DEFERRED:          Policy(False,       Yields.LATE,  False,  True,   False),
    Mode.IMMEDIATE:         Policy(True,        Yields.NEVER, False,  True,   True),
    Mode.RELAXED_IMMEDIATE: Policy(True,        Yields.LATE,  True,   True,   False),
    Mode.READ_COMMITTED:    Policy(False,       Yields.BUSY,  True,   False,  False),
}
# fmt: on

UNDER_WRITE_LOCK = Policy(
    reads_take_lock=False, yields=Yields.NEVER, locks_rows=True, checks_reads=True, exclusive=False
)
"""The policy of a read committed transaction that keeps the write lock from its first write on."""
