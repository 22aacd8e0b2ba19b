"""The states of a transaction, and the transitions that each isolation allows.

A serializable transaction::

              a write or a locking read                  idles while others wait
    READING ───────────────────────────► HAS_WRITE_LOCK ─────────────────────────► YIELDED
       ▲                                       ▲ │ its session is invalid,            │ its next statement
       │ the first write finds that            │ ▼ or it meets a row lock             │
       └────── others have committed ────► REVALIDATING ◄─────────────────────────────┘
                                               ▲ │
                                               │ ▼
                                          WAITS_FOR_ROW

A read committed transaction::

               a write or a lock            a statement that needs the lease, or a long job
    READING ─────────────────────► ON_VIEW ─────────────────────────────────────► UNDER_LEASE
                                      ▲                                                │ yields, or loses the lease
                                      └──────────────────── REPORTING ◄────────────────┘
                                        the lock manager has all its locks

Both return to READING if the wait of their first write fails, and both end alike::

    any state ── a conflict, a deadlock, an interruption ──► LOST ── ROLLBACK ──► OVER
    any state ── COMMIT, ROLLBACK, or a rollback by SQLite ─────────────────────► OVER

An interruption can come between a step and its transition. Three rules make that harmless:

1. Only a transaction that is READING survives an interruption. So it takes nothing that others wait for in that state
   without :func:`~..common.interruptions.on_interruption`.
2. Every state leads to OVER, and staying in a state is no transition. So a rollback can always run, and run again.
3. The rollback gives back whatever the transaction holds, without asking its state.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from enum import StrEnum, auto


class TransactionState(StrEnum):
    """Where a transaction is between BEGIN and its end.

    A plain Enum computes its hash in Python, where a signal handler could run between a transition's check and store.
    """

    READING = auto()
    """It has neither written nor locked anything, and may have a snapshot of this node's file."""

    HAS_WRITE_LOCK = auto()
    """Its statements run on the speculative connection. If the write lock was revoked, the next one finds out."""
    YIELDED = auto()
    """It has yielded the write lock, and its next statement revalidates it."""
    REVALIDATING = auto()
    """Its script runs again on the newest state, or waits for the write lock to do so."""
    WAITS_FOR_ROW = auto()
    """A statement or COMMIT has met a row lock, and runs again when the row is free."""

    ON_VIEW = auto()
    """It holds nothing but its row locks, and the lock manager has granted all of those."""
    UNDER_LEASE = auto()
    """It has the write lease, unless the host has revoked that. The lock manager may not know all of its locks."""
    REPORTING = auto()
    """It is yielding the lease, or has lost it. It must tell the lock manager of all its locks before it goes on."""

    LOST = auto()
    """A failure has rolled it back, and only ROLLBACK is accepted."""
    OVER = auto()
    """It has ended, and the connection is in autocommit mode again."""


Transitions = Mapping[TransactionState, Set[TransactionState]]
"""For each state, those that may follow it."""

_State = TransactionState

ENDED = frozenset({_State.LOST, _State.OVER})
"""The states in which a transaction runs no more statements."""

SERIALIZABLE: Transitions = {
    _State.READING: {_State.HAS_WRITE_LOCK, _State.REVALIDATING, *ENDED},
    _State.HAS_WRITE_LOCK: {_State.YIELDED, _State.REVALIDATING, *ENDED},
    _State.YIELDED: {_State.REVALIDATING, *ENDED},
    _State.REVALIDATING: {_State.HAS_WRITE_LOCK, _State.WAITS_FOR_ROW, _State.READING, *ENDED},
    _State.WAITS_FOR_ROW: {_State.REVALIDATING, _State.READING, *ENDED},
    _State.LOST: {_State.OVER},
    _State.OVER: set(),
}

READ_COMMITTED: Transitions = {
    _State.READING: {_State.ON_VIEW, *ENDED},
    _State.ON_VIEW: {_State.UNDER_LEASE, _State.READING, *ENDED},
    _State.UNDER_LEASE: {_State.REPORTING, *ENDED},
    _State.REPORTING: {_State.ON_VIEW, _State.READING, *ENDED},
    _State.LOST: {_State.OVER},
    _State.OVER: set(),
}
