"""The package's bookkeeping while a log entry is applied, and the handling of log items that contain no SQL."""

from __future__ import annotations

from dataclasses import dataclass, field

import apsw
import msgpack

from ..entry import Item, ItemKind, LoggedTransaction, Outcome, RequestId, RowClaimChange, Status, encode_outcome
from ..errors import MalformedEntry
from ..rules import Rules, rules_of
from ..tables import Archive, Reference, State, save_reference
from .digest import feed_outcome, new_digest
from .indexes import rebuild_or_log
from .ledger import Ledger
from .locks import LockAction, Locks, LoggedLockRequest
from .parts import Part, Parted, PartTable
from .restoring import Restore
from .row_locks import Holders, claim_request, drop_unclaimed, read_holders
from .transactions import Decision
from .write_sets import RefusedRequest, store_lock_state


@dataclass(slots=True)
class Draft:
    """The state machine's bookkeeping as changed by the log entries being applied, until COMMIT.

    The draft covers the applied index, request outcomes, stored parts and locks. A rollback discards the draft.
    """

    state: State
    ledger: Ledger
    parts: PartTable
    solo: bool
    archive: Archive | None
    locks: Locks
    holders: Holders
    verifications: list[bytes] = field(default_factory=list)
    backups: list[bytes] = field(default_factory=list)
    left: dict[bytes, tuple[int, bytes]] = field(default_factory=dict)
    redefined: bool = False
    # Whether the digest fails to cover some changed rows, as when they were only counted.
    partial: bool = False

    @property
    def rules(self) -> Rules:
        """The rules by which the next item is applied."""
        return rules_of(self.state.protocol)

    def defined(self) -> None:
        """Record that the schema has changed."""
        self.redefined = True
        if self.rules.counts_definitions:
            self.state.definitions += 1

    def record(self, decision: Decision, request: RequestId) -> None:
        """Add the result of a request to the running digest, the hash by which nodes compare their history."""
        digest = new_digest(self.state.digest)
        feed_outcome(digest, request, decision.outcome, decision.rowcounts)
        digest.update(decision.changes)
        self.state.digest = digest.digest()
        self.partial |= decision.partial

    # Parts are left out of the digest. Only the assembled transaction counts, however it was split.

    def keep_part(self, part: Part) -> Outcome:
        """Store a part of a large transaction until all parts have arrived."""
        ledger = self.ledger
        state = self.state
        whole = RequestId(part.request.origin, part.sequence)
        origin = ledger.origin(whole.origin)
        assert origin is not None
        if whole.sequence < origin.low_water:
            return Outcome(Status.REFUSED, message="it is part of a transaction that was given up")
        if ledger.outcome(whole) is None:  # a part of a decided transaction would never be removed
            self.parts.store(part, state.time)
        ledger.heard_of(part.request, part.low_water, state.version, state.time)
        return Outcome(Status.DONE)

    def abort(
        self, operation: LoggedTransaction | Parted | Part | Restore | RefusedRequest, outcome: Outcome
    ) -> Outcome:
        """Record ``outcome`` for an aborted request instead of executing the request, and return ``outcome``.

        Aborting one part of a large transaction aborts the whole transaction.
        """
        ledger = self.ledger
        state = self.state
        whole = (
            RequestId(operation.request.origin, operation.sequence)
            if isinstance(operation, Part)
            else operation.request
        )
        ledger.heard_of(operation.request, operation.low_water, state.version, state.time)
        self.record(Decision(outcome), whole)
        self.parts.drop(whole)
        for request in (whole, operation.request):
            if ledger.outcome(request) is None:
                ledger.keep(request, encode_outcome(outcome), state.version)
        return outcome

    def drop_parts(self) -> None:
        """Delete the stored parts of large transactions whose sender has given them up or is no longer registered."""
        for request in list(self.parts.held):
            origin = self.ledger.origin(request.origin)
            if origin is None or request.sequence < origin.low_water:
                self.parts.drop(request)

    def request_lock(self, logged: LoggedLockRequest) -> Outcome:
        """Take, renew or release a lock as requested, then store the outcome and add it to the running digest."""
        ledger = self.ledger
        state = self.state
        locks = self.locks
        ledger.heard_of(logged.request, logged.low_water, state.version, state.time)
        outcome = locks.decide(logged.lock_request)
        self.record(Decision(outcome, changes=locks.digest_bytes(logged.lock_request.name)), logged.request)
        ledger.keep(logged.request, encode_outcome(outcome), state.version)
        return outcome

    def change_row_claim(self, connection: apsw.Connection, change: RowClaimChange) -> None:
        """Take, renew or release a claim on row locks, after the transaction that carries ``change`` has run."""
        action = LockAction.TAKE if change.keep else LockAction.RELEASE
        self.locks.decide(claim_request(action, change.transaction, self.rules.row_lock_ms))
        self.holders = read_holders(connection)

    def free_rows(self, connection: apsw.Connection) -> None:
        """Delete the row locks whose claims have ended."""
        if self.holders:
            self.holders = drop_unclaimed(connection, self.holders, self.locks)

    def apply_maintenance(self, item: Item) -> None:
        """Apply a log item that is not a request, such as a protocol upgrade or the registration of an origin."""
        state = self.state
        ledger = self.ledger
        digest = new_digest(state.digest)
        digest.update(bytes([item.kind]) + item.payload)
        if item.kind is ItemKind.OPEN_ORIGIN:
            ledger.open(item.payload, state.version, state.time)
        elif item.kind is ItemKind.CLOSE_ORIGIN:
            ledger.close(item.payload)
        elif item.kind is ItemKind.VERIFY:
            self.verifications.append(item.payload)
        elif item.kind is ItemKind.CLAIM_BACKUP:
            self.backups.append(item.payload)
        elif item.kind in {ItemKind.BEGIN_ARCHIVE, ItemKind.LEAVE_ARCHIVE}:
            self._change_archive(item)
        elif item.kind is ItemKind.LINEAGE:
            self._begin_lineage(item.payload)
        elif item.kind is ItemKind.PROTOCOL:
            self._use_protocol(numbers_in(item)[0])
        elif item.kind is ItemKind.LOCK_STATE:
            store_lock_state(ledger.connection, item.payload, state)
        elif item.kind is ItemKind.REFERENCE:
            self._use_sqlite(*msgpack.unpackb(item.payload))
        elif item.kind is ItemKind.EXPIRE_PARTS:
            self.parts.expire(state.time - numbers_in(item)[0])
        elif item.kind is not ItemKind.ABORT:  # an abort takes effect when the aborted request's entry is applied
            versions, milliseconds = numbers_in(item)
            for origin in ledger.expire(state.version - versions, state.time - milliseconds):
                digest.update(origin)
        state.digest = digest.digest()

    def _use_protocol(self, protocol: int) -> None:
        if rules_of(protocol).rebuilds_indexes and not self.rules.rebuilds_indexes:
            rebuild_or_log(self.ledger.connection)
        self.state.protocol = max(self.state.protocol, protocol)

    def _use_sqlite(self, build: str, moving: bool) -> None:
        state = self.state
        former = self.state.reference
        since = former.since if former.build in {"", build} else state.applied_index
        state.reference = Reference(build, moving, since)
        save_reference(self.ledger.connection, state.reference)
        # The members have run different SQLites, and even the thorough digests of that time leave virtual tables out.
        # So order a comparison of the whole content.
        if former.moving and state.reference != former:
            self.verifications.append(state.applied_index.to_bytes(16, "big"))

    def _begin_lineage(self, lineage: bytes) -> None:
        self.state.lineage = lineage
        if self.rules.has_locks:
            self.locks.begin_lineage()
        if self.archive is not None:
            # The former archive may hold entries that this cluster has lost, at indexes that are now reused.
            self.archive = Archive(lineage, self.state.applied_index)

    def _change_archive(self, item: Item) -> None:
        present = self.archive
        index = self.state.applied_index
        if item.kind is ItemKind.BEGIN_ARCHIVE:
            self.archive = present or Archive(item.payload, index)
            return
        former = item.payload[:16]
        name = item.payload[16:32]
        last = int.from_bytes(item.payload[32:], "big")
        if present is not None and present.name == former:  # otherwise the item is a duplicate
            self.left[former] = last, name
            self.archive = Archive(name, last + 1, former)


def numbers_in(item: Item) -> list[int]:
    """Decode an item whose payload is a list of numbers. Raises MalformedEntry."""
    try:
        numbers: list[int] = msgpack.unpackb(item.payload)
        if not numbers or not all(type(number) is int for number in numbers):
            raise ValueError("the payload must be a non-empty list of integers")
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise MalformedEntry(f"an {item.kind.name} item cannot be decoded: {error}") from error
    return numbers
