"""An estimate of how aborting a committed request would affect the later writes in the log.

A member that has applied the request may have kept serving for hours. The other members have that member's writes
only in the log, and cannot know which writes were acknowledged. So all numbers are upper bounds.
"""

from __future__ import annotations

from collections import OrderedDict
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime

import msgpack

from .entry import (
    Item,
    ItemKind,
    LoggedTransaction,
    RequestId,
    decode_entry,
    decode_transaction,
    make_transaction,
    without_seen,
)
from .errors import MalformedEntry
from .replay.parts import decode_part, decode_parted
from .replay.restoring import decode_restore
from .tables import State
from .text import has_keyword, target_table, traits

REMEMBERED = 10_000
"""The number of recent request ids that are remembered, so that a resent request is not counted twice."""


@dataclass(slots=True)
class Tally:
    """A count of writes, with the leader's clock (ms) at the first and last write. An unknown clock is 0."""

    count: int = 0
    first: int = 0
    last: int = 0

    def add(self, clock: int) -> None:
        """Count one more write."""
        self.count += 1
        if clock:
            self.first = min(self.first or clock, clock)
            self.last = max(self.last, clock)

    def describe(self, noun: str) -> str:
        """Return a phrase for a message, such as "3 later writes, from ... to ... UTC,"."""
        text = f"{self.count} later {noun}{'' if self.count == 1 else 's'}"
        return f"{text}, from {_moment(self.first)} to {_moment(self.last)} UTC," if self.first else text


class LaterWrites:
    """The counts of the writes that follow one request in the log, by how aborting that request would affect them.

    The request is item ``position`` of the log entry ``entry``. ``state`` is the state before that entry.

    - ``lost`` counts writes that would fail as conflicts, because their base, rows or schema might never exist.
    - ``renumbered`` counts autocommit inserts that could get other ids than they returned to the application.
    - ``rerun`` counts all other writes, which would run without the request's changes and could get other results.

    Call :meth:`add` for each entry in order, starting at ``entry``. ``index`` and ``term`` are those of the last one.
    """

    def __init__(self, entry: int, position: int, state: State) -> None:
        self.entry = entry
        self.position = position
        self.index = entry - 1
        self.term = 0
        self.lost = Tally()
        self.renumbered = Tally()
        self.rerun = Tally()
        self._base = state.base
        self._definitions = state.definitions
        self._earlier: set[bytes] = set()
        self._recent: OrderedDict[RequestId, None] = OrderedDict()
        self._heads: dict[RequestId, LoggedTransaction] = {}
        self._tables: set[str] | None = None  # the tables where the request adds or deletes rows; None if unknown

    @property
    def dependent(self) -> int:
        """The number of later writes that would fail, or get different ids, if the request were aborted."""
        return self.lost.count + self.renumbered.count

    def __str__(self) -> str:
        effects = [
            (self.lost, "transaction", "would be LOST too"),
            (self.renumbered, "autocommit insert", "could get other ids than the application was given"),
            (self.rerun, "write", "would run again without the request, and could get other ids or results"),
        ]
        return "\n".join(f"Up to {tally.describe(noun)} {effect}." for tally, noun, effect in effects if tally.count)

    def add(self, index: int, term: int, payload: bytes) -> None:
        """Count the writes in the next entry of the log."""
        self.index = index
        self.term = term
        if not payload:
            return
        try:
            entry = decode_entry(payload)
            for position, (item, _) in enumerate(map(without_seen, entry.items)):
                request, transaction = self._decode(item)
                if item.kind is ItemKind.PART and (index, position) == (self.entry, self.position):
                    part = decode_part(item.payload)  # the whole transaction fails with this part
                    request = RequestId(part.request.origin, part.sequence)
                if request is None or not self._is_new(request):
                    continue
                if (index, position) < (self.entry, self.position):
                    self._earlier.add(request.to_bytes())
                elif (index, position) > (self.entry, self.position):
                    self._tally_of(transaction).add(entry.clock)
                elif transaction is not None and transaction.statements:
                    self._tables = _tables_with_other_ids(transaction)
        except MalformedEntry:
            self.lost.add(0)  # a newer release may have written the entry

    def _decode(self, item: Item) -> tuple[RequestId | None, LoggedTransaction | None]:
        """Return an item's request id and transaction. Either is None if the item has none.

        A transaction that was split across several log entries is returned without its statements.
        """
        if item.kind is ItemKind.TRANSACTION:
            transaction = decode_transaction(item.payload)
            return transaction.request, transaction
        if item.kind is ItemKind.PARTED_TRANSACTION:
            request = decode_parted(item.payload).request
            return request, self._heads.pop(request, None)
        if item.kind is ItemKind.RESTORE:
            return decode_restore(item.payload).request, None
        if item.kind is ItemKind.PART and (part := decode_part(item.payload)).number == 0:
            with suppress(TypeError, ValueError, msgpack.UnpackException):  # the part of a restore has no head
                unpacker = msgpack.Unpacker(strict_map_key=False, unicode_errors="surrogatepass")
                unpacker.feed(part.data)
                head = [unpacker.unpack() for _ in range(unpacker.read_array_header() - 1)]
                self._heads[RequestId(part.request.origin, part.sequence)] = make_transaction(
                    [*head[:7], (), *head[8:]] if head[7:] else head, ()
                )
        return None, None

    def _is_new(self, request: RequestId) -> bool:
        if request in self._recent:
            return False
        self._recent[request] = None
        if len(self._recent) > REMEMBERED:
            self._recent.popitem(last=False)
        return True

    def _tally_of(self, transaction: LoggedTransaction | None) -> Tally:
        if transaction is None:  # a restore, or a transaction whose first part is older than the request
            return self.rerun
        base = transaction.base
        if base is not None:
            newer = base.lineage != self._base.lineage or base.version > self._base.version
            return self.lost if newer and base.last not in self._earlier else self.rerun
        if transaction.preconditions or (transaction.definitions or 0) > self._definitions:
            return self.lost
        return self.renumbered if self._returns_other_ids(transaction) else self.rerun

    def _returns_other_ids(self, transaction: LoggedTransaction) -> bool:
        tables = self._tables
        if not transaction.statements:
            return tables is None or bool(tables)
        return any(
            traits(each.sql).insert
            and has_keyword(each.sql, "RETURNING")
            and (tables is None or target_table(each.sql) in tables)
            for each in transaction.statements
        )


def _tables_with_other_ids(transaction: LoggedTransaction) -> set[str]:
    """Return the tables in which a transaction adds or deletes rows, judging by its statements."""
    texts = {statement.sql for statement in transaction.statements}
    return {target_table(sql) for sql in texts if traits(sql).verb in {"INSERT", "REPLACE", "DELETE"}}


def _moment(clock: int) -> str:
    return f"{datetime.fromtimestamp(clock / 1000, UTC):%Y-%m-%d %H:%M}"
