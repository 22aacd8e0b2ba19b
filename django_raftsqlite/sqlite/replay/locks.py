"""Locks of the group: who has which, and who waits for it, as the log has decided it.

They are items of the log, not rows of anybody's tables: they leave the base of transactions alone. Their time is
that of the log, but counts at most :data:`MAX_STEP_MS` between two entries. So it stands still while nothing can
enter the log, and a lock ends only after the log has lived for a whole lease without a renewal, whoever leads
meanwhile.
"""

from __future__ import annotations

import enum
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import apsw

from ..entry import Fence, ItemKind, Outcome, RequestId, Result, Status, pack, unpack
from ..errors import MalformedEntry
from ..tables import PREFIX

MAX_STEP_MS = 1000
"""Milliseconds that pass for locks between two entries, however far apart they are."""

NEW_LINEAGE = 2**32
"""How many numbers a new lineage leaves out: more than can have been given in entries that it does not have."""

CLOCK_TOKENS_SINCE = 4
"""Since which version of the protocol the numbers of a new lineage begin at the wall clock."""

EARLIEST_CLOCK, LATEST_CLOCK = 2**40, 2**43
"""Milliseconds since the Unix epoch, in 2004 and 2248: a clock outside of them is wrong."""

OVERDUE_SHARE = 0.5
"""Part of a lease after which a renewal counts as late."""

MAX_CLAIMS = 10_000
"""Claims, held and waiting, of the whole group."""

LONGEST_NAME = 200
"""Characters of a name, and of what a claim says of its owner."""

MAX_LEASE_MS = 86_400_000
"""Milliseconds."""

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
    """What is asked for."""

    TAKE = 1  # the lock, or else a place in the line; asked again, it renews what there is
    TRY = 2  # the lock, but no place
    RENEW = 3  # what is held, and nothing else
    RELEASE = 4  # the lock, or the place


class LockRequest(NamedTuple):
    """What a process asks of a lock. ``owner`` are 16 random bytes that name this claim, ``who`` is for people.

    ``lease`` (milliseconds) is for how long the claim lasts without another word.
    """

    act: LockAction
    name: str
    owner: bytes
    lease: int = 0
    who: str = ""


class Claim(NamedTuple):
    """A lock that is held, or a place in its line: ``number`` is the token of the one, and the order of the other.

    ``until`` is in the time of locks.
    """

    name: str
    number: int
    held: bool
    owner: bytes
    until: int
    lease: int
    who: str


Line = tuple[Claim, ...]
"""The claims to one lock: who holds it, and then who waits, in order of arrival."""


class LoggedLockRequest(NamedTuple):
    """A wish as a request in the log."""

    request: RequestId
    low_water: int
    lock_request: LockRequest


@dataclass(slots=True)
class SentLockRequest:
    """A wish as its author sends it; what :class:`~.parts.Encoded` is to a transaction."""

    lock_request: LockRequest
    pieces: list[bytes] = field(default_factory=list)

    def named(self, request: RequestId, low_water: int) -> tuple[ItemKind, bytes]:
        """The item for the log."""
        return ItemKind.LOCK, pack((*request, low_water, *self.lock_request))


def decode_lock_request(data: bytes) -> LoggedLockRequest:
    """The inverse of :meth:`SentLockRequest.named`; raises MalformedEntry."""
    try:
        origin, sequence, low_water, act, name, owner, lease, who = unpack(data)
        if [type(each) for each in (origin, owner, name, who)] != [bytes, bytes, str, str]:
            raise ValueError("a name is text")
        if (len(origin), len(owner)) != (16, 16) or max(len(name), len(who)) > LONGEST_NAME or not name:
            raise ValueError("a name is too long, or too short")
        if any(type(each) is not int or not 0 <= each < 2**63 for each in (sequence, low_water, lease)):
            raise ValueError("a number is out of range")
        if lease > MAX_LEASE_MS:
            raise ValueError("a lease is too long")
        return LoggedLockRequest(
            RequestId(origin, sequence), low_water, LockRequest(LockAction(act), name, owner, lease, who)
        )
    except (TypeError, ValueError) as error:
        raise MalformedEntry(f"what is asked of a lock cannot be decoded: {error}") from error


def is_renewal(kind: ItemKind, payload: bytes) -> bool:
    """Return whether an item renews a lock that is held."""
    return kind is ItemKind.LOCK and decode_lock_request(payload).lock_request.act is LockAction.RENEW


@dataclass(slots=True)
class LockState:
    """What is committed. ``last`` is the newest number that was given, ``stood`` for how long (ms) the time of locks
    has stood still while that of the log went on."""

    lines: dict[str, Line] = field(default_factory=dict)
    last: int = 0
    stood: int = 0


class Locks:
    """The locks while one entry is applied; nothing is written before :meth:`save`. ``now`` is the time of locks."""

    def __init__(self, known: LockState, before: int, time: int) -> None:
        """``before`` is the log time of the previous entry, ``time`` that of this one."""
        self._known = known
        self._changed: dict[str, Line] = {}
        self._last = known.last
        self._stood = known.stood
        self.step(before, time)

    def step(self, before: int, time: int) -> None:
        """Let the time pass from one entry to the next, before any claim is changed."""
        if self._known.lines:  # else nobody can tell
            self._stood += max(time - before - MAX_STEP_MS, 0)
        self.now = time - self._stood

    def line(self, name: str) -> Line:
        """The claims to a lock that are not over."""
        claims = self._changed[name] if name in self._changed else self._known.lines.get(name, ())
        return tuple(claim for claim in claims if claim.until > self.now)

    def claims(self) -> list[Claim]:
        """The committed claims to all locks that are not over."""
        return [claim for name in self._known.lines for claim in self.line(name)]

    def decide(self, request: LockRequest) -> Outcome:
        """Do what is asked. The result is one row: the token (0 unless it is held), and whose turn it is."""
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
        first = not any(claim.held or claim.number < mine.number for claim in others) if mine is not None else False
        if mine is not None and not mine.held and first and request.act is not LockAction.RENEW:
            mine = mine._replace(number=self._next(), held=True)  # now, and not before: who asks is there
        if mine is not None:
            others = tuple(sorted((*others, mine), key=lambda claim: (not claim.held, claim.number)))
        self._changed[request.name] = others
        token = mine.number if mine is not None and mine.held else 0
        return Outcome(Status.DONE, Result(None, [(token, others[0].who if others else "")]))

    def to_builtins(self) -> list[dict[str, Any]]:
        """All locks that are held or waited for, as plain types. ``seconds`` are those left of the lease."""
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
            if (line := self.line(name))
        ]

    def digest_bytes(self, name: str) -> bytes:
        """The claims to a lock as bytes, for the digest."""
        return pack(self._changed.get(name, ()))

    def broken(self, fence: Fence) -> str | None:
        """Why a transaction with this fence must not be applied; None if its lock is held."""
        line = self.line(fence.name)
        if any(claim.held and claim.number == fence.token for claim in line):
            return None
        now = f"{line[0].who} has it" if line and line[0].held else "its lease is over"
        return f"the lock {fence.name!r} was lost (token {fence.token}): {now}"

    def begin_lineage(self, other: int = 0, clock: int = 0) -> None:
        """The content is another: all locks are free, and all numbers above those given before, here or, up to
        ``other``, there.

        Another lineage may have begun from the same content, and neither knows the other's numbers. So the numbers
        continue from ``clock`` (ms since the Unix epoch) in microseconds, which no group outruns, and which JSON
        holds exactly. If there is no clock, or it is behind, they skip :data:`NEW_LINEAGE` instead.
        """
        self._changed = dict.fromkeys(self._known.lines.keys() | self._changed.keys(), ())
        last = max(self._last, other)
        usable = EARLIEST_CLOCK < clock < LATEST_CLOCK and clock * 1000 > last
        self._last = clock * 1000 if usable else last + NEW_LINEAGE

    def save(self, connection: apsw.Connection) -> LockState:
        """Write it, within the entry's transaction, and return what is known once that is committed."""
        known = self._known
        if self._last != known.last:
            save_number(connection, "tokens", self._last)
        if self._stood != known.stood:
            save_number(connection, "stood", self._stood)
        if self._changed:
            # Older versions do not know the table, and compare the schema: it is made when it is needed.
            connection.execute(_SCHEMA)
            for name, line in self._changed.items():
                connection.execute(f"DELETE FROM {_TABLE} WHERE name = ?", (name,))
                connection.executemany(f"INSERT INTO {_TABLE} VALUES (?, ?, ?, ?, ?, ?, ?)", line)
        elif (self._last, self._stood) == (known.last, known.stood):
            return known
        lines = {name: line for name, line in {**known.lines, **self._changed}.items() if line}
        return LockState(lines, self._last, self._stood)

    def _next(self) -> int:
        self._last += 1
        return self._last

    def _free_slots(self) -> int:
        """For how many more claims there is room, now that those that are over are forgotten."""
        names = self._known.lines.keys() | self._changed.keys()
        lines = {name: self.line(name) for name in sorted(names)}
        self._changed |= {name: () for name, line in lines.items() if not line}
        return MAX_CLAIMS - sum(map(len, lines.values()))


def load_known(connection: apsw.Connection) -> LockState:
    """All of it, as it is committed."""
    lines: dict[str, Line] = {}
    for claim in read_claims(connection):
        lines[claim.name] = (*lines.get(claim.name, ()), claim)
    return LockState(lines, load_number(connection, "tokens"), load_number(connection, "stood"))


def read_claims(connection: apsw.Connection, name: str | None = None) -> list[Claim]:
    """The claims to a lock, or to all, in the order of their lines; also those that are over."""
    if not connection.execute("SELECT 1 FROM sqlite_schema WHERE name = ?", (_TABLE,)).fetchall():
        return []  # there was no lock yet
    rows: Any = connection.execute(
        f"SELECT * FROM {_TABLE} WHERE ? IS NULL OR name = ? ORDER BY name, held DESC, number", (name, name)
    )
    return [Claim(name, number, bool(held), *rest) for name, number, held, *rest in rows]


def read_left(connection: apsw.Connection, fence: Fence) -> int | None:
    """For how many milliseconds from the transaction's state on nobody else can have a lock; None if it is not held.

    One entry may be on its way to being committed, and the next may follow it at once: each may count a whole step.
    """
    claims = [claim for claim in read_claims(connection, fence.name) if claim.held and claim.number == fence.token]
    ((time,),) = connection.execute("SELECT time FROM _raftsqlite_state").fetchall()
    left = sum(claim.until for claim in claims) + load_number(connection, "stood") - int(time)  # type: ignore[arg-type]
    return left - 2 * MAX_STEP_MS if claims and left > 0 else None


def load_number(connection: apsw.Connection, key: str) -> int:
    """A number that the group keeps; 0 before there is one."""
    rows: Any = connection.execute("SELECT value FROM _raftsqlite_meta WHERE key = ?", (key,)).fetchall()
    return int.from_bytes(rows[0][0], "big") if rows else 0


def save_number(connection: apsw.Connection, key: str, number: int) -> None:
    """Write it, within the caller's transaction."""
    connection.execute("INSERT OR REPLACE INTO _raftsqlite_meta VALUES (?, ?)", (key, number.to_bytes(8, "big")))
