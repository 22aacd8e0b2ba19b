"""The messages between a transaction, its node and the leader's lock manager.

Each ``decode`` takes the built-in types that came over a socket, and raises TypeError or ValueError for wrong ones.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from enum import IntEnum
from typing import Any, NamedTuple

from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import EVERYTHING

MAX_LOCKS = 2000
"""The most locks in one message. The lock manager runs on the thread that sends heartbeats, and must not stall it."""
ID_LENGTH = 8
"""The number of characters in a transaction's id. The ``name`` of an :class:`Owner` begins with that id."""
JOB_WORK = 1000
"""The amount of work from which a transaction counts as large (a *job*). A row counts 1, and a statement 10."""
WORK_UNIT = 100
"""The unit of an :class:`Owner`'s ``work``. It is coarse, so that small transactions rank alike in a deadlock."""
EXPIRED = "its row locks expired while its process was stalled or cut off"

Renewed = tuple[int, Sequence[tuple[str, Sequence[Any]]]]
"""The leader's term, and the name of each owner that has lost its locks, with the lock manager's answer."""


class Owner(NamedTuple):
    """The transaction that owns some row locks. ``name`` is unique, and is never used again after their release.

    ``thread_id`` is unique within the process. ``work`` measures what the transaction would lose in a deadlock.
    A process that ``has_greenlets`` cannot renew its locks during a statement.
    """

    name: str
    process: int = 0
    thread: str = ""
    thread_id: int = 0
    age: float = 0.0
    work: int = 0
    statement: str = ""
    lineage: bytes = b""
    has_greenlets: bool = False

    @property
    def is_job(self) -> bool:
        return self.work * WORK_UNIT >= JOB_WORK

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> Owner:
        return cls._make(_typed(fields, [str, int, str, int, float, int, str, bytes, bool]))


class Action(IntEnum):
    """What a request asks of the lock manager."""

    WAIT = 0
    """Grant the locks in their order, and then the ids, waiting where necessary.

    If the request would have to wait, but a row that it has got was written after ``applied``, answer at once with
    the locks granted so far. The statement must run again, and may then not need the others.
    """
    WAIT_WITH_BACKOFF = 1
    """As WAIT, for a migration. It also gets OUTLASTED whenever its wait for a table lets new transactions pass."""
    NOWAIT = 2
    """Grant all locks at once, or none."""
    SKIP = 3
    """Grant the first ``limit`` groups of locks that are free, and list what was in the way of each skipped group."""
    LIST = 4
    """List the locks of all other transactions, for the holder of the write lease."""
    REPORT = 5
    """Accept some of the locks that an earlier leader has granted to the owner. More messages follow."""
    CONFIRM = 6
    """As REPORT, for the last message. The leader then knows all of the owner's locks."""
    RELEASE = 7
    """Release all locks."""


class Ids(NamedTuple):
    """A request for ``size`` consecutive ids of ``table``, of which none is below ``first``.

    With the size 0, it asks for no id, and only says that the ids below ``first`` are in use.
    """

    table: str
    first: int
    size: int


class LockCall(NamedTuple):
    """A request to the lock manager. It has no further effect if it is sent again with the same ``number``.

    - ``term`` is the term of the leader that knows the owner's locks, or 0 if the owner has no locks.
    - ``granted_at`` is the leader's last log index at the owner's last grant.
    - ``reduced`` has locks that the owner gives up or weakens before the request is served, each with the mode that
      is to remain. The mode 0 releases the lock.
    - ``lease`` is the id under which the owner holds the write lease.
    - ``applied`` is the log index of the state on which the statement has run. With 0, WAIT never answers early.
    - ``groups`` has the number of locks in each group, for SKIP. Rows written after ``applied`` are skipped.
    - ``leader`` is set in a report, to the term of the leader for which it is meant. A report may take several
      messages, and all of them must reach the same leader.
    - ``is_new`` marks a transaction without locks, which queues behind those that wait for whole tables.
    """

    owner: Owner
    action: Action
    locks: Sequence[RowLock] = ()
    reduced: Sequence[RowLock] = ()
    ids: Sequence[Ids] = ()
    groups: Sequence[int] = ()
    number: int = 0
    term: int = 0
    granted_at: int = 0
    lease: bytes = b""
    limit: int = 0
    applied: int = 0
    leader: int = 0
    is_new: bool = False

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> LockCall:
        if isinstance(fields, LockCall):
            return fields
        owner, action, locks, reduced, ids, groups, *rest = fields
        wanted = [Ids(*each) for each in _locks(ids)]
        if any(not 0 <= each.size <= 100 * MAX_LOCKS or each.first + each.size > 2**63 for each in wanted):
            raise ValueError("the ids are out of range")
        lists = _locks(locks), _locks(reduced), wanted, _typed(groups, [int] * len(groups))
        return cls(
            Owner.decode(owner), Action(action), *lists, *_typed(rest, [int, int, int, bytes, int, int, int, bool])
        )


class Reply(IntEnum):
    """How the lock manager answers. Another answer follows WAITING, OUTLASTED and DEFERRED."""

    GRANTED = 0
    LOCKED = 1
    """Another transaction has a lock that NOWAIT asked for."""
    UNKNOWN = 2
    """The leader has changed, and the owner must report its locks first."""
    LOST = 3
    ENDED = 4
    """An operator has ended the transaction."""
    WAITING = 5
    OUTLASTED = 6
    """A migration goes on waiting, and lets others pass."""
    DEFERRED = 7
    """Another transaction has the write lease, or a new leader still awaits reports."""


class LockAnswer(NamedTuple):
    """The lock manager's answer to the request with this ``number``. ``text`` names a blocker or a reason.

    - ``floor`` is the last log entry that may have written the granted rows. It is void outside of ``term``.
    - ``last_index`` is the end of the leader's log.
    - ``others`` counts the locks that other owners have got in this term.
    - ``is_idle`` means that nobody has any lock. ``unused`` keeps the place of a field that protocol 10 has.
    """

    reply: Reply
    number: int = 0
    term: int = 0
    text: str = ""
    floor: int = 0
    last_index: int = 0
    first_id: int = 0
    others: int = 0
    unused: bool = False
    is_idle: bool = False
    locks: Sequence[RowLock] = ()

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> LockAnswer:
        if isinstance(fields, LockAnswer):
            return fields
        reply, *rest, locks = fields
        return cls._make(
            [Reply(reply), *_typed(rest, [int, int, str, int, int, int, int, bool, bool]), _locks(locks)]
        )


class Access(NamedTuple):
    """What a write needs of the lock manager at the moment when it enters the log.

    The write is refused if another transaction has a lock that conflicts with ``locks``. The holder of the write
    lease has already avoided the others' locks, which it got by a LIST request. It sets ``term`` and ``others`` from
    that answer, and is admitted without a comparison if no lock has been granted to others since. A COMMIT has a
    ``number`` if its ``owner`` holds locks, and then releases them.
    """

    locks: Sequence[RowLock] = (EVERYTHING,)
    owner: str = ""
    number: int = 0
    term: int = 0
    others: int = 0

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> Access:
        if isinstance(fields, Access):
            return fields
        return cls(tuple(_locks(fields[0])), *_typed(fields[1:], [str, int, int, int]))


ANY_TABLE = Access()
"""The access of a write that says nothing about its rows."""


class Wait(NamedTuple):
    """An edge of the wait-for graph: the transaction with the id ``waiter`` waits for the one with the id ``holder``.

    ``holder`` is empty if the waiter waits for the write lease to end, or for a new leader to get all reports.
    """

    waiter: str
    holder: str
    table: str
    key: int

    @classmethod
    def decode(cls, fields: Sequence[Any]) -> Wait:
        return cls._make(_typed(fields, [str, str, str, int]))


def _typed(fields: Sequence[Any], types: list[type]) -> Sequence[Any]:
    if [*map(type, fields)] != types:
        raise TypeError("a field of a message about row locks has the wrong type")
    return fields


def _locks(locks: Iterable[Sequence[Any]]) -> list[RowLock]:
    return [RowLock(table + "", key | 0, mode | 0) for table, key, mode in locks]  # the operators check the types
