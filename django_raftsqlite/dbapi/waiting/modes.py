"""The transaction modes, and the one table that says how each shares the turn to write."""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple

from ...node.api import StepsAside


class Mode(Enum):
    """A transaction's mode. All modes but READ_COMMITTED are serializable."""

    DEFERRED = auto()
    CONCURRENT = auto()
    IMMEDIATE = auto()
    """BEGIN IMMEDIATE or EXCLUSIVE."""
    RELAXED_IMMEDIATE = auto()
    """The same words from a library, on a connection at read committed."""
    READ_COMMITTED = auto()


class Policy(NamedTuple):
    """How a transaction shares the turn to write.

    - ``reads_take_turn``: the first statement takes the turn, even if it is a read. Otherwise the first write does.
    - ``steps_aside``: when the transaction lets waiting writers pass.
    - ``locks_rows``: other writers then wait for the transaction's rows.
    - ``checks_reads``: the transaction conflicts if those writers change what it has read.
    - ``exclusive``: the transaction waits for all row locks before it begins.
    """

    reads_take_turn: bool
    steps_aside: StepsAside
    locks_rows: bool
    checks_reads: bool
    exclusive: bool


# fmt: off
POLICIES = {
    #                              reads take   steps             locks   checks  exclusive
    #                              the turn     aside             rows    reads
    Mode.DEFERRED:          Policy(False,       StepsAside.LATE,  False,  True,   False),
    Mode.CONCURRENT:        Policy(False,       StepsAside.SOON,  False,  True,   False),
    Mode.IMMEDIATE:         Policy(True,        StepsAside.NEVER, False,  True,   True),
    Mode.RELAXED_IMMEDIATE: Policy(True,        StepsAside.LATE,  True,   True,   False),
    Mode.READ_COMMITTED:    Policy(False,       StepsAside.BUSY,  True,   False,  False),
}
# fmt: on
