"""The cluster-wide named locks: who holds each lock and who waits for it, as determined by the log.

Lock requests are log items of their own, not writes to the application's tables, so they cause no conflicts between
transactions. A lock expires unless it is renewed within its lease. Leases are measured on the *lock clock*, which
follows the log time but advances by at most :data:`MAX_STEP_MS` per entry. That clock stops while no entry can be
committed, so an outage or a leader change does not use up a lease.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

import apsw

from ..entry import Fence, ItemKind, Outcome, RequestId, Result, Status, pack, unpack
from ..errors import MalformedEntry
from ..tables import PREFIX, load_number, read_time, save_number

MAX_STEP_MS = 1000
"""The most that the clock by which locks expire advances between two log entries.

The limit keeps locks from expiring during an outage, when their holders cannot renew them.
"""

NEW_LINEAGE = 2**32
"""The number of fencing tokens to skip after a restore or recovery, so that no token of a lost entry is reused."""


EARLIEST_CLOCK = 2**40
LATEST_CLOCK = 2**43
"""The range of plausible wall clocks, in milliseconds since the Unix epoch: the years 2004 to 2248."""

OVERDUE_SHARE = 0.5
"""The fraction of a lock's lease after which a renewal or a grant counts as late, so the lock may soon expire."""

MAX_CLAIMS = 10_000
"""The limit on the number of lock holders plus waiters, over all locks of the cluster."""

MAX_NAME_LENGTH = 200
"""The most characters in a lock's name, and in the text that describes a lock's holder or waiter."""

MAX_LEASE_MS = 86_400_000
"""The longest time for which a lock, or a position in its queue, may last without a renewal."""

INTERNAL = "\x1f"
"""The prefix of the named locks that kept older releases' row locks alive (:mod:`.row_locks`).

It cannot clash with an application's locks, whose names are printable.
"""

_TABLE = f"{PREFIX}lock"
_SCHEMA = f"""
CREATE TABLE IF NOT EXISTS {_TABLE}(
    name TEXT NOT NULL,
    number INTEGER NOT NULL,
    held INTEGER NOT NULL,
    owner BLOB NOT NULL,
    until INTEGER NOT NULL,
    lease INTEGER NOT NULL,
    who TEXT NOT NULL,
    PRIMARY KEY (name, number)
) STRICT, WITHOUT ROWID
"""


class LockAction(enum.IntEnum):
    """The action that a lock request performs."""

    TAKE = 1  # take the lock, or else join the queue; a repeated request renews the claim
    TRY = 2  # take the lock if free, but never join the queue
    RENEW = 3  # extend an existing claim, but never take the lock
    RELEASE = 4  # release the lock, or leave the queue


class LockRequest(NamedTuple):
    """A process's request to take, renew or release a lock.

    ``owner`` is 16 random bytes that identify the holder or waiter, and ``who`` is a readable description of it.
    ``lease`` is the number of milliseconds for which the lock, or the place in its queue, lasts without a renewal.
    """

    act: LockAction
    name: str
    owner: bytes
    lease: int = 0
    who: str = ""


class Claim(NamedTuple):
    """A held lock, or a place in a lock's queue.

    ``number`` is the holder's fencing token, or a waiter's order in the queue. ``until`` is the expiry time, on a
    clock that follows the log time but stops during outages.
    """

    name: str
    number: int
    held: bool
    owner: bytes
    until: int
    lease: int
    who: str


Line = tuple[Claim, ...]
"""The claims to one lock: first the holder, then the waiters in order of arrival."""


class LoggedLockRequest(NamedTuple):
    """A lock request as stored in the log.

    ``low_water`` is the lowest sequence number whose outcome the sending process may still need.
    """

    request: RequestId
    low_water: int
    lock_request: LockRequest


@dataclass(slots=True)
class SentLockRequest:
    """A lock request ready for sending, with the same interface as an encoded transaction."""

    lock_request: LockRequest
    pieces: list[bytes] = field(default_factory=list)

    def named(self, request: RequestId, low_water: int) -> tuple[ItemKind, bytes]:
        """Return the kind and payload of the log item for this request."""
        return ItemKind.LOCK, pack((*request, low_water, *self.lock_request))


def decode_lock_request(data: bytes) -> LoggedLockRequest:
    """Decode a lock request from the payload of a log item. Raises MalformedEntry."""
    try:
        origin, sequence, low_water, act, name, owner, lease, who = unpack(data)
        if [type(each) for each in (origin, owner, name, who)] != [bytes, bytes, str, str]:
            raise ValueError("the origin and owner must be bytes, and the names must be text")
        if (len(origin), len(owner)) != (16, 16) or max(len(name), len(who)) > MAX_NAME_LENGTH or not name:
            raise ValueError("the origin, the owner or a name has an invalid length")
        if any(type(each) is not int or not 0 <= each < 2**63 for each in (sequence, low_water, lease)):
            raise ValueError("a number is out of range")
        if lease > MAX_LEASE_MS:
            raise ValueError("a lease is too long")
        return LoggedLockRequest(
            RequestId(origin, sequence), low_water, LockRequest(LockAction(act), name, owner, lease, who)
        )
    except (TypeError, ValueError) as error:
        raise MalformedEntry(f"a lock request cannot be decoded: {error}") from error


def is_renewal(kind: ItemKind, payload: bytes) -> bool:
    """Return whether an item renews a lock that is held."""
    return kind is ItemKind.LOCK and decode_lock_request(payload).lock_request.act is LockAction.RENEW


@dataclass(slots=True)
class LockState:
    """The committed state of all locks.

    ``last`` is the newest number given to a holder or waiter. Locks expire by a clock that stops during outages, and
    ``stood`` is the number of milliseconds by which that clock has fallen behind the log time. ``count`` is the
    number of claims, and none of them expires before ``earliest``. These two are not stored.
    """

    lines: dict[str, Line] = field(default_factory=dict)
    last: int = 0
    stood: int = 0
    count: int = 0
    earliest: float = -inf


class Locks:
    """The state of all locks while one entry is applied. Nothing is written before :meth:`save`.

    ``now`` is the time on the clock by which locks expire.
    """

    def __init__(self, known: LockState, before: int, time: int) -> None:
        """Start from the committed state ``known``, and advance the clock by which locks expire.

        ``before`` is the previous entry's log time, and ``time`` is this entry's.
        """
        self._known = known
        self._changed: dict[str, Line] = {}
        self._last = known.last
        self._stood = known.stood
        self._count = known.count
        self._earliest = known.earliest
        self._possibly_ended: list[str] | None = []
        self.step(before, time)

    def step(self, before: int, time: int) -> None:
        """Advance the clock by which locks expire from the log time ``before`` to ``time``.

        While any lock is claimed, the step is at most :data:`MAX_STEP_MS`. Call this method before the entry changes
        any lock.
        """
        if self._known.lines:  # without claims, a jump of the clock has no effect
            self._stood += max(time - before - MAX_STEP_MS, 0)
        self.now = time - self._stood
        if self.now >= self._earliest:
            self._possibly_ended = None

    def take_possibly_ended(self) -> list[str] | None:
        """Return the locks that may have lost their last claim since the previous call, or None if any may have."""
        names, self._possibly_ended = self._possibly_ended, []
        return names

    def line(self, name: str) -> Line:
        """Return the holder of a lock, if any, followed by the waiters. Those that have expired are left out."""
        return tuple(claim for claim in self._with_expired(name) if claim.until > self.now)

    def _with_expired(self, name: str) -> Line:
        return self._changed[name] if name in self._changed else self._known.lines.get(name, ())

    def _change(self, name: str, line: Line) -> None:
        self._count += len(line) - len(self._with_expired(name))
        self._changed[name] = line

    def claims(self) -> list[Claim]:
        """Return the holders and waiters of all locks in the committed state, except those that have expired."""
        return [claim for name in self._known.lines for claim in self.line(name)]

    def decide(self, request: LockRequest) -> Outcome:
        """Take, renew or release a lock as requested, and return an outcome with one row.

        The row has the requester's fencing token, or 0 if the requester does not hold the lock. It also has the
        description of the holder, or else of the first waiter.
        """
        if self._possibly_ended is not None:
            self._possibly_ended.append(request.name)
        line = self.line(request.name)
        mine = next((claim for claim in line if claim.owner == request.owner), None)
        others = tuple(claim for claim in line if claim is not mine)
        if request.act is LockAction.RELEASE:
            mine = None
        elif mine is not None:
            mine = mine._replace(until=max(mine.until, self.now + request.lease), lease=request.lease)
        elif request.act is LockAction.TAKE or (request.act is LockAction.TRY and not others):
            if self._free_slots() <= 0:
                return Outcome(Status.ERROR, code=apsw.SQLITE_FULL, message=f"there are {MAX_CLAIMS} locks already")
            mine = Claim(
                request.name, self._next(), False, request.owner, self.now + request.lease, request.lease, request.who
            )
        if mine is not None:
            if not mine.held and request.act is not LockAction.RENEW and _is_first(mine, others):
                # A waiter gets the lock only by a request of its own, which shows that it is still alive.
                mine = mine._replace(number=self._next(), held=True)
            others = tuple(sorted((*others, mine), key=lambda claim: (not claim.held, claim.number)))
            self._earliest = min(self._earliest, mine.until)
        self._change(request.name, others)
        return _outcome(mine, others)

    def to_builtins(self) -> list[dict[str, Any]]:
        """Return a dictionary for each lock that has a holder or waiter. "seconds" is the time until expiry."""
        return [
            {
                "name": name,
                "token": line[0].number if line[0].held else None,
                "holder": line[0].who if line[0].held else None,
                "owner": line[0].owner.hex() if line[0].held else None,
                "seconds": (line[0].until - self.now) / 1000 if line[0].held else None,
                "waiting": [claim.who for claim in line if not claim.held],
            }
            for name in sorted(self._known.lines)
            if not name.startswith(INTERNAL) and (line := self.line(name))
        ]

    def digest_bytes(self, name: str) -> bytes:
        """Encode a lock's holder and waiters as changed by this entry, for the hash that nodes compare."""
        return pack(self._changed.get(name, ()))

    def broken(self, fence: Fence) -> str | None:
        """Return why a write that requires a lock must be refused, or None if the writer still holds the lock."""
        line = self.line(fence.name)
        if any(claim.held and claim.number == fence.token for claim in line):
            return None
        now = f"{line[0].who} has it" if line and line[0].held else "its lease is over"
        return f"the lock {fence.name!r} was lost (token {fence.token}): {now}"

    def begin_lineage(self, other: int = 0, clock: int = 0) -> None:
        """Release all locks after a restore or recovery, and ensure that new fencing tokens exceed all earlier ones.

        ``other`` is the newest token from elsewhere, such as the restored backup. Even higher tokens may exist, from
        an earlier restore of that backup. So the tokens continue from the wall clock ``clock`` (milliseconds since
        the Unix epoch) times 1000: no cluster issues tokens that fast, and JSON represents such numbers exactly. If
        ``clock`` is 0, implausible or too low, the tokens instead jump ahead by :data:`NEW_LINEAGE`.
        """
        self._changed = dict.fromkeys(self._known.lines.keys() | self._changed.keys(), ())
        self._count = 0
        self._possibly_ended = None
        last = max(self._last, other)
        usable = EARLIEST_CLOCK < clock < LATEST_CLOCK and clock * 1000 > last
        self._last = clock * 1000 if usable else last + NEW_LINEAGE

    def save(self, connection: apsw.Connection) -> LockState:
        """Write the changes within the entry's transaction, and return the state that holds after the commit."""
        known = self._known
        if self._last != known.last:
            save_number(connection, "tokens", self._last)
        if self._stood != known.stood:
            save_number(connection, "stood", self._stood)
        if self._changed:
            # The table is created on first use, because older versions lack the table and compare the schema.
            connection.execute(_SCHEMA)
            self._save_claims(connection)
        elif (self._last, self._stood) == (known.last, known.stood):
            return known
        lines = known.lines | self._changed
        earliest = self._earliest
        for name in [name for name, line in self._changed.items() if not line]:
            del lines[name]
        if self.now >= earliest:
            earliest = min((claim.until for line in lines.values() for claim in line), default=inf)
        return LockState(lines, self._last, self._stood, self._count, earliest)

    def _save_claims(self, connection: apsw.Connection) -> None:
        before = {claim for name in self._changed for claim in self._known.lines.get(name, ())}
        after = {claim for line in self._changed.values() for claim in line}
        written = sorted(after - before)
        gone = sorted({claim[:2] for claim in before - after} - {claim[:2] for claim in written})
        connection.executemany(f"DELETE FROM {_TABLE} WHERE name = ? AND number = ?", gone)
        connection.executemany(f"INSERT OR REPLACE INTO {_TABLE} VALUES (?, ?, ?, ?, ?, ?, ?)", written)

    def _next(self) -> int:
        self._last += 1
        return self._last

    def _free_slots(self) -> int:
        """Drop the fully expired locks, and return how many more holders and waiters :data:`MAX_CLAIMS` allows."""
        if self.now < self._earliest:
            return MAX_CLAIMS - self._count
        names = self._known.lines.keys() | self._changed.keys()
        lines = {name: self.line(name) for name in sorted(names)}
        for name in [name for name, line in lines.items() if not line]:
            self._change(name, ())
        return MAX_CLAIMS - sum(map(len, lines.values()))


def load_known(connection: apsw.Connection) -> LockState:
    """Load the committed state of all locks."""
    lines: dict[str, Line] = {}
    for claim in read_claims(connection):
        lines[claim.name] = (*lines.get(claim.name, ()), claim)
    return LockState(
        lines, load_number(connection, "tokens"), load_number(connection, "stood"), sum(map(len, lines.values()))
    )


def read_claims(connection: apsw.Connection, name: str | None = None) -> list[Claim]:
    """Read the holder and then the waiters of the lock ``name``, or of all locks, including those that expired."""
    if not _has_table(connection):
        return []  # the table is created with the first lock
    rows: Any = connection.execute(
        f"SELECT * FROM {_TABLE} WHERE ? IS NULL OR name = ? ORDER BY name, held DESC, number", (name, name)
    )
    return [Claim(name, number, bool(held), *rest) for name, number, held, *rest in rows]


def read_ahead(connection: apsw.Connection, request: LockRequest) -> tuple[int, Claim] | None:
    """Read a waiter's number, and the claim directly ahead of it. Return None if it is first, or does not wait."""
    if not _has_table(connection):
        return None
    rows: Any = connection.execute(
        f"SELECT mine.number, ahead.* FROM {_TABLE} AS mine CROSS JOIN {_TABLE} AS ahead USING (name)"
        " WHERE name = ? AND mine.owner = ? AND NOT mine.held AND (ahead.held OR ahead.number < mine.number)"
        " ORDER BY ahead.held, ahead.number DESC LIMIT 1",
        (request.name, request.owner),
    ).fetchall()
    return next(((mine, Claim(name, number, bool(held), *rest)) for mine, name, number, held, *rest in rows), None)


def _has_table(connection: apsw.Connection) -> bool:
    return bool(connection.execute("SELECT 1 FROM sqlite_schema WHERE name = ?", (_TABLE,)).fetchall())


def read_left(connection: apsw.Connection, fence: Fence) -> int | None:
    """Return for how many more milliseconds the lock named in ``fence`` is certain not to pass to another owner.

    Return None if the lock is not held with the fencing token in ``fence``. The time counts from the state that the
    connection sees, less a margin of twice :data:`MAX_STEP_MS`, so it may be negative. The margin is needed because
    each log entry can bring the expiry that much closer at once, and two entries may be about to commit.
    """
    claims = [claim for claim in read_claims(connection, fence.name) if claim.held and claim.number == fence.token]
    left = sum(claim.until for claim in claims) + load_number(connection, "stood") - read_time(connection)
    return left - 2 * MAX_STEP_MS if claims and left > 0 else None


def _is_first(waiter: Claim, others: Line) -> bool:
    """Return whether nobody holds the lock, and nobody has waited longer."""
    return not any(claim.held or claim.number < waiter.number for claim in others)


def _outcome(mine: Claim | None, line: Line) -> Outcome:
    token = mine.number if mine is not None and mine.held else 0
    return Outcome(Status.DONE, Result(None, [(token, line[0].who if line else "")]))
