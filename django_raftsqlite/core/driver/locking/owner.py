"""The row locks of one transaction, and its requests to the lock manager."""

from __future__ import annotations

import logging
import secrets
import threading
import time
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import compress, count
from math import inf
from typing import Any, TypeVar

from ...common.clock import monotonic
from ...common.interruptions import raise_if_interruption
from ...common.shortages import log_shortage
from ...exceptions import Error, LeaseTimeout
from ...node.api import Ended, Node, WriteSession
from ...node.messages.locks import (
    EXPIRED,
    ID_LENGTH,
    MAX_LOCKS,
    Access,
    Action,
    Ids,
    LockAnswer,
    LockCall,
    Owner,
    Reply,
)
from ...sqlite.entry import RowLock
from ...sqlite.lock_modes import CHANGED, EVERYTHING, LOCKED, PROBE, SHARED, UNIQUE_VALUE, WHOLE, describe_key
from ..activity import Activity
from ..errors import rolled_back
from ..waiting.deadline import RETRY_SECONDS, Deadline, wait_for_write_lock

logger = logging.getLogger("django_raftsqlite.statements")

CALL_SECONDS = 2.0
"""The most seconds that one call to the host waits for a lock. A longer wait is made of several calls.

Without this limit, the host's thread that serves the call would go on waiting after the caller's process has ended.
"""
SHORT_WAIT_SECONDS = 0.02
"""The seconds for which a statement waits for a lock before ``on_wait`` is called, which frees its private view."""
RELEASE_SECONDS = 0.5
"""The most seconds that a ROLLBACK waits for the release of its row locks. Locks that are not released expire."""
PARENT_WAITS = 3
"""How often a COMMIT waits for one parent row without holding the others. See :meth:`RowLocks.acquire_parents`."""
MAX_SENT_KEYS = 500
"""The most keys of other transactions' locks in one table that are sent to the host with each write.

If others have more locks in a table, the host is told that they have the whole table.
"""
NEWEST = 2**62
"""A value for ``applied`` above every real log index, so that no row counts as written after the caller's state.

It serves callers for which something else detects a changed row: a serializable transaction's base, or apply.
"""

_Key = tuple[str, int]
_FREE = LockAnswer(Reply.GRANTED)
T = TypeVar("T")


class RowLocked(Exception):
    """Some ``locks`` cannot be granted at once, because the transaction described by ``by`` has one of them."""

    def __init__(self, locks: Sequence[RowLock], by: str) -> None:
        super().__init__(f"a row is locked by {by}")
        self.locks = locks
        self.by = by

    def as_timeout(self) -> LeaseTimeout:
        """Return the error for a statement that does not wait."""
        return LeaseTimeout(f"database is locked (NOWAIT): {self}")


def still_locked(holder: str) -> LeaseTimeout:
    """Return the error for a row lock that was not granted in time."""
    return LeaseTimeout(
        f"database is locked: timed out waiting for a row that is locked by {holder}; "
        "`manage.py raft transactions` shows who waits for whom"
    )


class RowLocks:
    """The locks that one transaction holds. The class implements :class:`~...node.rows.renewals.LockOwner`.

    Normally the transaction asks the leader's lock manager for each lock. While it has the write lease, no other
    transaction gets a new lock, and the rules are different:

    - :meth:`begin_lease` fetches the list of the other transactions' locks.
    - A row that is not on the list is locked without asking. Such a lock is *unreported* until :meth:`flush`.
    - For a row on the list, the transaction asks but never waits. If the row is still locked, RowLocked is raised.
    - A large statement that has met none of the listed rows may hold its table *in passing*. That locks all of the
      table except the rows on the list, which stay with their owners.

    The transaction's thread owns the object. The thread that renews the locks calls only the methods of LockOwner.
    The mutex guards what a report to a new leader reads. Once a report has begun, a late grant from an earlier leader
    is rejected, since the report would lack that lock.
    """

    def __init__(self, node: Node, activity: Activity, deadline: Deadline) -> None:
        self.name = _owner_name(activity.id)
        # The lock manager's answer that said that the locks are lost, or None while they are held.
        self.lost: LockAnswer | None = None
        self.waited = 0.0  # the seconds spent in calls to the lock manager
        # The highest floor that flush() has learned in this session. The floor of a lock is the last log entry that
        # may have written its row.
        self.flushed_floor = 0
        # A *mark* is a length of _journal. This one separates earlier statements' locks from the current one's.
        self.statement_mark = 0
        # Under the lease, the keys that other transactions hold or await, by table. Otherwise empty.
        self.contended: Mapping[str, Sequence[int]] = {}
        # Whether other transactions have got locks between two of this transaction's grants.
        self.has_company = False
        self._node = node
        self._deadline = deadline
        self._activity = activity
        self._mutex = threading.Lock()
        self._numbers = count(1)
        # The mode of each lock that the transaction has, by table and key. No mode is 0.
        self._held: dict[_Key, int] = {}
        # The modes that the lock manager has granted, less those given up since. Unreported locks are missing.
        self._granted: dict[_Key, int] = {}
        # The locks that were taken under the lease, and that flush() has yet to ask for.
        self._unreported: list[_Key] = []
        # The tables that are held in passing. They are unreported too.
        self._passing: list[_Key] = []
        # Each lock that was taken, with the mode that was held before (0 for none), so that it can be undone.
        self._journal: list[tuple[_Key, int]] = []
        # The granted locks that were given up or weakened, with their new modes. The next request sends them.
        self._reduced: list[RowLock] = []
        # For each table, the id after those that the transaction last got or reported. A new leader is told these.
        self._next_ids: dict[str, int] = {}
        # The term of the leader that knows the granted locks, or 0 before the first grant.
        self._term = 0
        # The end of the leader's log at the last grant.
        self._granted_at = 0
        # How many locks the leader had granted to other transactions at the last grant. If the next grant brings
        # another count, has_company becomes true.
        self._grants_to_others = 0
        self._reporting = 0  # the term of the last report that has begun
        self._reported = 0  # the term of the last report that has ended
        # Whether the lock manager may know this owner, so that release() must send a message.
        self._has_asked = False
        # Whether the owner is registered with the thread that renews locks.
        self._is_renewed = False
        # True from the preparation of a COMMIT that releases the locks until the next grant.
        self._is_committing = False
        # The id under which the transaction holds the write lease. Empty without the lease.
        self._lease = b""
        # The lock manager's list of the others' locks, or _FREE if this session has not asked for one.
        self._listed = _FREE
        # The tables and keys on that list.
        self._others: set[_Key] = set()

    def __bool__(self) -> bool:
        return bool(self._held)

    @property
    def are_granted(self) -> bool:
        """Whether the lock manager has granted any of the locks."""
        return bool(self._granted)

    def check(self) -> None:
        """Raise TransactionConflict or Ended if the locks are lost."""
        if (lost := self.lost) is not None:
            raise Ended(lost.text) if lost.reply is Reply.ENDED else rolled_back(lost.text)

    # ---- taking locks

    def missing(self, locks: Iterable[RowLock]) -> list[RowLock]:
        """Return those of ``locks`` that the transaction still needs, in order and without duplicates.

        A table that is held in passing does not cover a row that another transaction may hold.
        """
        distinct = dict.fromkeys(locks)
        if not self._passing:
            return _not_covered(distinct, self._held)
        uncovered = {
            *_not_covered(distinct, self._held),
            *_not_covered(filter(self.may_be_held, distinct), self._granted),
        }
        return [lock for lock in distinct if lock in uncovered]

    def had_before_statement(self, locks: Sequence[RowLock]) -> bool:
        """Return whether an earlier statement may have locked the row, value or table of one of ``locks``.

        The answer errs towards True. It is always True if ``locks`` has a whole table.
        """
        if any(lock.key == WHOLE for lock in locks):
            return True
        keys = {lock[:2] for lock in locks}
        keys.update([(table, WHOLE) for table in {"", *(lock.table for lock in locks)}])
        keys.difference_update(key for key, before in self._journal[self.statement_mark :] if not before)
        return any(map(self._held.__contains__, keys))

    def hold_passing(self, tables: Iterable[RowLock]) -> None:
        """Lock ``tables`` except for the rows that other transactions have locked there. Needs the write lease."""
        self._passing += self._hold(tables)

    def acquire(
        self,
        locks: Iterable[RowLock],
        action: Action = Action.WAIT,
        ids: Sequence[Ids] = (),
        on_wait: Callable[[], object] | None = None,
        applied: int = 0,
    ) -> LockAnswer:
        """Take ``locks`` in their order, and then get ``ids``. Return the lock manager's answer.

        ``on_wait`` is called once a wait has lasted for SHORT_WAIT_SECONDS, and again while it goes on.

        ``applied``, unless it is 0, is the log index of the state that the statement has seen. If the answer's floor
        is higher, a row may have changed since, and the statement must run again. The lock manager may then have
        granted only the first locks, rather than wait for rows that the next run may not need.

        Raises RowLocked, LeaseTimeout, TransactionConflict, Ended, Unavailable and HostLost.
        """
        wanted = self.missing(locks)
        asked = wanted
        if self._lease:
            asked = list(filter(self.may_be_held, wanted)) if self._others else []
            action = Action.NOWAIT
        answer = _FREE
        floor = 0
        for piece, is_last in _pieces(asked) if asked or ids else ():
            answer = self._call(action, piece, on_wait, ids=ids if is_last else (), applied=applied)
            if answer.reply is Reply.LOCKED:
                raise RowLocked(wanted, answer.text)
            floor = max(floor, answer.floor)
            if answer.locks:
                break
        if self._lease:
            self._unreported += self._hold(wanted)
        return answer if floor == answer.floor else answer._replace(floor=floor)

    def acquire_free(
        self, groups: Sequence[Sequence[RowLock]], limit: int, applied: int
    ) -> tuple[list[RowLock | None], int]:
        """Take the first ``limit`` of the ``groups`` whose locks are all free, and skip the others without waiting.

        A row that was written after the log index ``applied`` does not count as free.

        Return a list and the highest floor of the taken locks. The list has one item for each group that was
        examined: None if the group was taken, or else the lock that was in the way.
        """
        first = self.missing(lock for group in groups[:limit] for lock in group)
        if not first or (self._lease and not any(map(self.may_be_held, first))):
            return [None] * len(groups[:limit]), self.acquire(first).floor
        obstacles: list[RowLock | None] = []
        floor = 0
        for piece, _ in _pieces(groups):
            if left := limit - obstacles.count(None):
                locks = [lock for group in piece for lock in group]
                sizes = [*map(len, piece)]
                answer = self._call(Action.SKIP, locks, groups=sizes, limit=left, applied=applied)
                obstacles += (obstacle for _, obstacle in _examined(locks, sizes, left, answer))
                floor = max(floor, answer.floor)
        return obstacles, floor

    def acquire_parents(self, parents: Sequence[RowLock]) -> None:
        """Take a COMMIT's shared locks on the rows to which its new foreign keys refer.

        Other transactions lock those rows in any order, so holding one while waiting for another invites a deadlock.
        With the parents A and B, of which B is locked:

        1. Try both without waiting. A is granted, and B is not.
        2. Give A up, and wait for B.
        3. Try both again. If A is locked by now, give B up, and wait for A.

        That might never end. So after PARENT_WAITS waits, the parents are locked in order and kept.
        """
        mark = self.begin_statement()
        parents = self.missing(parents)
        waits = PARENT_WAITS if len(parents) > 1 else 0
        with suppress(LeaseTimeout):  # a wait for the write lease goes on below
            for _ in range(waits):
                obstacles, _ = self.acquire_free([[each] for each in parents], len(parents), NEWEST)
                if (busy := next(compress(parents, obstacles), None)) is None:
                    return
                self.reduce(mark)
                self.acquire([busy])
        self.reduce(mark)
        self.acquire(parents)

    def verify(self, needed: Iterable[RowLock]) -> None:
        """Raise TransactionConflict unless the transaction holds all ``needed`` locks.

        Without the write lease, only locks that the lock manager has granted count.
        """
        for table, key, mode in _not_covered(needed, self._held if self._lease else self._granted):
            if mode != PROBE:
                raise rolled_back(f"it has lost its lock on {describe_key(table, key)} (please report this bug)")

    def _hold(self, locks: Iterable[RowLock]) -> list[_Key]:
        """Record ``locks`` as held, and return their keys. A probe only waits for a writer, and is never held."""
        keys = []
        for table, number, mode in locks:
            key = table, number
            before = self._held.get(key, 0)
            if mode != PROBE:
                self._journal.append((key, before))
                self._held[key] = before | mode
                keys.append(key)
        return keys

    # ---- freeing locks

    def begin_statement(self) -> int:
        """Let the locks that are taken from now on count as the current statement's. Return the new mark."""
        self.statement_mark = len(self._journal)
        return self.statement_mark

    def reduce(self, mark: int, needed: Iterable[RowLock] = ()) -> None:
        """Give up the locks that were taken since ``mark``, unless they are ``needed``.

        The lock manager learns of this with the next request, or by :meth:`send_reductions`.
        """
        kept = {key for lock in needed if lock.mode != PROBE for key in (lock[:2], (lock.table, WHOLE))}
        with self._mutex:
            for key in self._undo(mark, kept):
                if self._granted.get(key, 0) & ~(mode := self._held.get(key, 0)):
                    _set(self._granted, key, self._granted[key] & mode)
                    self._reduced.append(RowLock(*key, mode))

    def retake(self, mark: int, statements: Iterable[Sequence[RowLock]]) -> list[int]:
        """Replace the locks taken since ``mark`` by new ones, given for each of some ``statements``. Needs the lease.

        This is how large statements exchange their table locks for row locks. Return the mark before each statement's
        locks. A replaced lock that the lock manager has granted stays held, and counts as the current statement's.
        """
        undone = self._undo(mark)
        marks = []
        for locks in statements:
            marks.append(self.begin_statement())
            self._unreported += self._hold(self.missing(locks))
        self.begin_statement()
        self._hold(RowLock(*key, self._granted[key]) for key in undone if key in self._granted)
        return marks

    def _undo(self, mark: int, kept: Container[_Key] = ()) -> dict[_Key, None]:
        """Return to the modes that were held at ``mark``, except for the ``kept`` keys. Return the keys undone."""
        changes = self._journal[mark:]
        undone = dict[_Key, None]()
        self._journal[mark:] = [change for change in changes if change[0] in kept]
        for key, mode in reversed(changes):
            if key not in kept and key in self._held:
                _set(self._held, key, mode & self._held[key])
                undone[key] = None
        return undone

    def send_reductions(self) -> None:
        """Tell the lock manager now which locks were given up."""
        while self._reduced:
            self._call(Action.WAIT, ())

    def release(self) -> None:
        """Release all locks, and wait a moment for that. Never raises."""
        self._node.renewals.forget(self.name)
        if self._has_asked:
            with suppress(Error):  # the locks then expire
                call = LockCall(self.describe(), Action.RELEASE, number=next(self._numbers))
                self._node.lock_rows(call, 0.0, timeout=RELEASE_SECONDS)
            self._has_asked = False

    # ---- the write lease

    def begin_lease(self, session: WriteSession, *, is_new: bool) -> None:
        """Learn which locks other transactions have, for a write session that has just begun.

        ``is_new`` marks a transaction that has no locks yet. If this method fails, it rolls the session back.
        """
        self._lease = session.claim
        self.flushed_floor = 0
        self._listed = _FREE
        try:
            if session.meets_locks or self._granted:
                self._listed = self._call(Action.LIST, (), is_new=is_new)
        except BaseException:
            session.rollback()
            self.end_lease()
            raise
        self._others = {lock[:2] for lock in self._listed.locks}
        keys: dict[str, list[int]] = {}
        for table, key in sorted(self._others):
            keys.setdefault(table, []).append(key)
        self.contended = {table: each if len(each) <= MAX_SENT_KEYS else [WHOLE] for table, each in keys.items()}

    @property
    def is_listed(self) -> bool:
        """Whether the session has fetched the list of the others' locks. A new leader would not know that list."""
        return self._listed is not _FREE

    def may_be_held(self, lock: RowLock) -> bool:
        """Return whether another transaction may hold ``lock``, by the list from the start of the session."""
        others = self._others
        if lock.key == WHOLE and lock.table in self.contended:
            return True
        return lock[:2] in others or (lock.table, WHOLE) in others or EVERYTHING[:2] in others

    def flush(self, *, passing: bool = True) -> None:
        """Ask the lock manager for the unreported locks, without waiting. Raises like :meth:`acquire`.

        Unless ``passing`` is false, that includes the tables that are held in passing.
        """
        if passing:
            self._unreported += self._passing
            self._passing = []
        keys = (key for key in dict.fromkeys(self._unreported) if self._held.get(key) != self._granted.get(key))
        if locks := [RowLock(*key, self._held[key]) for key in keys]:
            for piece, _ in _pieces(locks):
                if (answer := self._call(Action.NOWAIT, piece, is_held=True)).reply is Reply.LOCKED:
                    raise RowLocked(piece, answer.text)
                self.flushed_floor = max(self.flushed_floor, answer.floor)
        self._unreported = []

    def report_ids(self, highest: Mapping[str, int]) -> None:
        """Keep the lock manager from giving out the ids that the transaction has used under the lease."""
        if highest:
            self._call(Action.WAIT, (), ids=[Ids(table, last + 1, 0) for table, last in highest.items()])

    def drop_unreported(self) -> None:
        """Forget the unreported locks of a serializable transaction, whose revalidation takes all locks again."""
        for key in self._unreported:
            _set(self._held, key, self._granted.get(key, 0))
        self._unreported = []

    def end_lease(self) -> None:
        """Note that the session has ended."""
        self._others = set()
        self._lease = b""
        self._listed = _FREE
        self.contended = {}

    # ---- COMMIT

    def access(self, parents: Sequence[RowLock] = (), *, releases: bool = True) -> Access:
        """Return what the lock manager must check when this transaction's write enters the log.

        Under the lease, that names the list of the others' locks that the transaction has respected. Otherwise it has
        those ``parents`` (shared locks on referenced rows) that are not held yet. With ``releases``, the write also
        frees the transaction's locks.
        """
        number = next(self._numbers) if releases and self._granted else 0
        self._is_committing = self._is_committing or bool(number)
        if self._lease:
            return Access((EVERYTHING,), self.name, number, self._listed.term, self._listed.others)
        return Access(self.missing(parents), self.name, number)

    def confirm(self) -> LockAnswer:
        """Make sure that the locks are still held, as after a refused COMMIT. Raises like :meth:`acquire`."""
        return self._call(Action.WAIT, ())

    def committed(self) -> None:
        """Note that a COMMIT has freed the granted locks, so that :meth:`release` need not send a message.

        It still sends one if nothing was granted, or if the locks were reported to a newer leader meanwhile.
        """
        with self._mutex:
            self._has_asked = self._has_asked and (not self._granted or self._reporting > self._term)
            self._granted = {}

    # ---- requests

    def _call(
        self,
        action: Action,
        locks: Sequence[RowLock],
        on_wait: Callable[[], object] | None = None,
        *,
        is_held: bool = False,
        **fields: Any,
    ) -> LockAnswer:
        """Send a request until its final answer, and record what that grants.

        ``is_held`` means that the transaction has taken the ``locks`` already, under the lease.
        """
        self.check()
        if action is not Action.LIST:
            self._start_renewals()
        if locks and len(self._reduced) > MAX_LOCKS:
            # Send them all first. A reduction that followed this request could take away a lock that it gets.
            self.send_reductions()
        reduced = self._reduced[:MAX_LOCKS]
        self._reduced = self._reduced[MAX_LOCKS:]
        fields |= {"number": next(self._numbers), "term": self._term if self._granted else 0, "lease": self._lease}
        fields.setdefault("is_new", not self._held and action is not Action.WAIT_WITH_BACKOFF)
        call = LockCall(self.describe(), action, locks, reduced, **fields)
        began = monotonic()
        try:
            for answer in self._answers(call, on_wait):
                if answer.reply is Reply.UNKNOWN:
                    self._report(answer.term)
                elif answer.reply is Reply.LOCKED or self._accept(call, answer, is_held=is_held):
                    break
        finally:
            self.waited += monotonic() - began
        return answer

    def _start_renewals(self) -> None:
        self._has_asked = True
        if not self._is_renewed:
            try:
                self._node.renewals.add(self.name, self)
                self._is_renewed = True
            except RuntimeError as error:  # each request renews the locks too, and tries again
                raise_if_interruption(error)
                log_shortage("a row lock", error)

    def _answers(self, call: LockCall, on_wait: Callable[[], object] | None) -> Iterator[LockAnswer]:
        """Send a request again and again. Wait while the lock manager says so, and yield its other answers."""
        deadline = self._deadline
        limits = self._deadline.limits
        deferred_until = inf
        patience = SHORT_WAIT_SECONDS if on_wait else min(CALL_SECONDS, limits.cluster)

        def ask(seconds: float) -> LockAnswer:
            return self._node.lock_rows(call, patience, timeout=max(seconds, RETRY_SECONDS))

        while True:
            lease_ends = deadline.for_write_lock()
            rows_end = deadline.for_rows()
            if call.action in {Action.NOWAIT, Action.SKIP} and not self._unreported:
                lease_ends = monotonic() + limits.cluster
            answer = wait_for_write_lock(ask, limits, lease_ends)
            if self._loses_only_its_place(answer):
                self._node.renewals.forget(self.name)
                self.name = _owner_name(self.name)
                self._is_renewed = False
                self._start_renewals()
                call = call._replace(owner=self.describe())
                continue
            if answer.reply in {Reply.LOST, Reply.ENDED}:
                self.lost = answer
            self.check()
            if answer.reply < Reply.WAITING:
                yield answer
            elif on_wait is not None:
                on_wait()
            if answer.reply is Reply.OUTLASTED:
                warn_of_migration(answer.text)
            waits_for_row = answer.reply in {Reply.WAITING, Reply.OUTLASTED}
            deferred_until = inf if waits_for_row else min(deferred_until, lease_ends)
            if (left := (rows_end if waits_for_row else deferred_until) - monotonic()) <= 0:
                raise still_locked(answer.text) if waits_for_row else _deferred(call, answer)
            patience = min(CALL_SECONDS, left)
            if not answer.term:  # the grant was void, and the next leader may be unknown yet
                time.sleep(RETRY_SECONDS)

    def _loses_only_its_place(self, answer: LockAnswer) -> bool:
        """Return whether ``answer`` says that the owner has expired, although it holds no lock yet.

        Only its place in a queue is lost then. So the transaction goes on, and asks again under a new owner name.
        """
        return answer.text == EXPIRED and not self._held

    def _accept(self, call: LockCall, answer: LockAnswer, *, is_held: bool) -> bool:
        """Record the locks and ids of a grant. Return False if it is from an outdated leader, and so is void."""
        locks = list(answer.locks if answer.locks and call.action is Action.WAIT else call.locks)
        if call.action is Action.SKIP:
            examined = _examined(locks, call.groups, call.limit, answer)
            locks = [lock for group, obstacle in examined if obstacle is None for lock in group]
        with self._mutex:
            if answer.term < max(self._reporting, self._term):
                return False
            for table, lowest, size in call.ids if answer.first_id else ():
                first = answer.first_id if size else lowest
                self._next_ids[table] = first + size
                locks += [RowLock(table, key, LOCKED | CHANGED) for key in range(first, first + size)]
            if not is_held:
                self._hold(locks)
            for table, key, mode in locks:
                if mode != PROBE:
                    self._granted[table, key] = self._granted.get((table, key), 0) | mode
            self.has_company |= bool(self._term) and answer.others != self._grants_to_others
            self._grants_to_others = answer.others
            self._term = answer.term
            self._granted_at = answer.last_index
            self._is_committing = False
            return True

    # ---- the thread that renews the locks

    def describe(self) -> Owner:
        """Describe the transaction."""
        return self._activity.describe(self.name)

    def lose(self, answer: LockAnswer) -> None:
        """Note that the locks are lost, and interrupt the running statement."""
        if not self._loses_only_its_place(answer):
            self.lost = answer
            self._node.views.interrupt(self._activity)

    def report(self, term: int) -> None:
        """Report the locks to the leader of ``term``, unless it knows them. Raises OperationalError."""
        if term > max(self._term, self._reported):
            self._report(term)

    def _report(self, term: int) -> None:
        with self._mutex:
            if not self._granted:
                return
            self._reporting = max(self._reporting, term)
            locks = [RowLock(*key, mode) for key, mode in self._granted.items()]
            ids = [Ids(table, first, 0) for table, first in self._next_ids.items()]
            call = LockCall(self.describe(), Action.REPORT, ids=ids, term=self._term, granted_at=self._granted_at)
        for piece, is_last in _pieces(locks):
            action = Action.CONFIRM if is_last else Action.REPORT
            call = call._replace(action=action, locks=piece, number=next(self._numbers), leader=term)
            answer = self._node.lock_rows(call, 0.0, timeout=self._node.config.timeout)
            if answer.reply is not Reply.GRANTED:
                self.lost = self.lost if answer.reply is Reply.UNKNOWN else answer
                return
        with self._mutex:
            self._reported = max(self._reported, term)
            # During a COMMIT, keep the old term. A resent copy of the COMMIT may still free the locks, even if the
            # first was refused.
            if not self._is_committing:
                self._term = max(self._term, term)


def warn_of_migration(holder: str) -> None:
    """Log that a wait for all row locks takes long."""
    logger.warning(
        "a migration or immediate transaction waits for %s, and lets other writers pass meanwhile; "
        "`manage.py raft transactions` lists all, and `manage.py raft end` ends one",
        holder,
    )


def _owner_name(transaction: str) -> str:
    return transaction[:ID_LENGTH] + secrets.token_bytes(6).hex()


def _deferred(call: LockCall, answer: LockAnswer) -> LeaseTimeout:
    why = f"the write lock is held by {answer.text}" if answer.text else "the leader has not granted row locks yet"
    return LeaseTimeout(f"database is locked{' (NOWAIT)' * (call.action is Action.NOWAIT)}: {why}")


def _examined(
    locks: Sequence[RowLock], sizes: Sequence[int], limit: int, answer: LockAnswer
) -> Iterator[tuple[Sequence[RowLock], RowLock | None]]:
    """Yield each group that the lock manager has examined for SKIP, with the lock in its way, or None if taken."""
    obstacles = {lock[:2]: lock for lock in answer.locks}
    start = 0
    for size in sizes[: limit + len(answer.locks)]:
        group = locks[start : start + size]
        start += size
        found = (obstacles.get(lock[:2]) or obstacles.get((lock.table, WHOLE)) for lock in group)
        yield group, next(filter(None, found), None)


def _pieces(items: Sequence[T]) -> Iterator[tuple[Sequence[T], bool]]:
    """Yield at least one piece that fits into a message, each with whether it is the last."""
    for start in range(0, len(items) or 1, MAX_LOCKS):
        yield items[start : start + MAX_LOCKS], start + MAX_LOCKS >= len(items)


def _not_covered(locks: Iterable[RowLock], modes: Mapping[_Key, int]) -> list[RowLock]:
    """Return those locks that the ``modes`` of their rows and tables do not include."""
    found = []
    for lock in () if EVERYTHING[:2] in modes else locks:
        table, key, mode = lock
        has = modes.get((table, key), 0)
        if has != mode:
            has |= modes.get((table, WHOLE), 0)
            if mode & ~(has | UNIQUE_VALUE) and not (has & LOCKED and mode in {PROBE, SHARED}):
                found.append(lock)
    return found


def _set(modes: dict[_Key, int], key: _Key, mode: int) -> None:
    if mode:
        modes[key] = mode
    else:
        modes.pop(key, None)
