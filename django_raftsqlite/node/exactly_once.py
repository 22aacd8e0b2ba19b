"""A process's requests: each of them ends exactly once, whichever process hosts the node meanwhile.

:class:`Origin` is the name under which the process writes; :class:`RequestSender` sends what it has numbered until
the outcome is known.
"""

from __future__ import annotations

import secrets
import threading
import time
from collections.abc import Callable, Mapping, Sequence

from ..common.clock import monotonic
from ..exceptions import (
    CommitOutcomeUnknown,
    DataError,
    HostLost,
    LeaseTimeout,
    NotSupportedError,
    OperationalError,
    Unavailable,
)
from ..sqlite.entry import LOCKS_SINCE, Base, Fence, ItemKind, Outcome, RequestId, Statements, Status, Transaction
from ..sqlite.replay.parts import Part, TransactionTooLarge, encode_part, encode_pieces
from ..sqlite.tables import read_protocol
from .api import Backend, BackendSession, NodeConfig
from .backends import MIN_WAIT_SECONDS, RETRY_SECONDS, Backends, left
from .errors import raise_unless_done, unknown
from .fences import VARIABLE, from_environment
from .requests import Encoded, OriginClosed, Request
from .telemetry import tracing

Encode = Callable[[RequestId, int], Encoded]

IDLE_SECONDS = 1800.0
"""Seconds without a request after which a new origin is safer: the group may be about to forget the old one."""


class Origin:
    """One process's origin on one node: the same whether the process hosts the node or is attached, and when hosts
    change.

    ``id`` is 16 random bytes; sequences count from 1; the low-water mark is the oldest request still open, and
    what is below it may be forgotten by the group. Invariants: a number is given once; an id that was given up is
    never used again, and what is still open under it is never answered to the new one, since ids name their origin.
    All methods may be called from any thread. A forked child must have another Origin.
    """

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._begin()

    def _begin(self) -> None:
        self._open: dict[int, Request] = {}
        self._sequence = 0
        self._used = monotonic()
        self.opened = False
        self.id = secrets.token_bytes(16)

    def mark_opened(self, origin: bytes) -> None:
        """Note that the group knows ``origin``; harmless if it is no longer the present one."""
        with self._mutex:
            if self.id == origin:
                self.opened = True

    def renew(self, old: bytes) -> None:
        """Go on under a new id, unless another thread has replaced ``old`` already."""
        with self._mutex:
            if self.id == old:
                self._begin()

    def renew_if_idle(self) -> bytes | None:
        """Go on under a new id after a long time without a request; the old one, which the group may forget."""
        with self._mutex:
            if self._open or monotonic() - self._used <= IDLE_SECONDS:
                return None
            old, opened = self.id, self.opened
            self._begin()
            return old if opened else None

    def create(
        self, encode: Callable[[RequestId, int], Encoded], *, solo: bool, lease: bytes | None = None
    ) -> Request:
        """Number a transaction and remember it. ``encode(id, low_water)`` writes it down; raises what that raises."""

        def fill(request: Request, low_water: int) -> None:
            encoded = encode(request.id, low_water)
            request.kind, request.payload = encoded.named(request.id, low_water)
            if request.kind is not ItemKind.TRANSACTION:
                request.pieces = encoded.pieces

        return self._number(fill, solo=solo, lease=lease)

    def part(self, whole: Request, number: int) -> Request:
        """Number a part of a transaction, which stays open meanwhile, and with it all of its parts."""

        def fill(request: Request, low_water: int) -> None:
            request.kind = ItemKind.PART
            request.payload = encode_part(
                Part(request.id, low_water, whole.id.sequence, number, whole.pieces[number])
            )

        return self._number(fill, solo=False, lease=whole.lease)

    def _number(self, fill: Callable[[Request, int], None], *, solo: bool, lease: bytes | None) -> Request:
        with self._mutex:
            self._sequence += 1
            sequence = self._sequence
            low_water = next(iter(self._open), sequence)
            self._used = monotonic()
            request = Request(RequestId(self.id, sequence), b"", solo=solo, lease=lease)
            self._open[sequence] = request
        try:
            fill(request, low_water)
        except BaseException:
            self.forget(request)
            raise
        return request

    def forget(self, request: Request) -> None:
        """Its outcome is known, or its author gave up: the low-water mark may pass it."""
        with self._mutex:
            if self._open.get(request.id.sequence) is request:
                del self._open[request.id.sequence]


class RequestSender:
    """Numbers this process's requests (``origin``) and sends each of them, under its one id, to one backend after the
    other until its outcome is known or its deadline passes.

    Invariant: a request is given another id only when it surely was not executed under the one it had. Thread-safe:
    what is shared is in ``origin`` and the backends.
    """

    def __init__(self, config: NodeConfig, backends: Backends) -> None:
        self.origin = Origin()
        self._fences = from_environment(config.name)
        self._config = config
        self._backends = backends

    def encoder(
        self,
        statements: Statements,
        base: Base | None,
        pragmas: Mapping[str, int],
        *,
        solo: bool,
        definitions: int | None = None,
        groups: Sequence[int] = (),
        fences: Sequence[Fence] = (),
    ) -> Encode:
        """Return the function that encodes a transaction for :meth:`settle`; it raises DataError if that is too
        large.
        """
        if self._fences:
            self._need_locks()
            fences = (*self._fences, *fences)

        def encode(request: RequestId, low_water: int) -> Encoded:
            limit = self._config.max_transaction_bytes
            transaction = Transaction(
                request, low_water, statements, base, pragmas, solo, definitions, groups, fences
            )
            try:
                return encode_pieces(transaction, limit=limit)
            except TransactionTooLarge as error:
                raise DataError(
                    f"a transaction of {error.size} bytes exceeds the limit of {limit} bytes "
                    '(OPTIONS["max_transaction_bytes"]): write it in smaller transactions, or raise the limit'
                ) from error

        return encode

    def _need_locks(self) -> None:
        """Raise NotSupportedError where the group does not know what a fence is."""
        readers = self._backends.readers
        reader = readers.acquire()
        try:
            protocol = read_protocol(reader)
        finally:
            readers.release(reader)
        if protocol < LOCKS_SINCE:
            raise NotSupportedError(
                f"the environment variable {VARIABLE} names a lock, but the cluster has no locks until it uses "
                f"protocol {LOCKS_SINCE} (it uses {protocol}): unset it, or upgrade all members"
            )

    def settle(
        self,
        encode: Encode,
        *,
        solo: bool,
        deadline: float,
        session: BackendSession | None = None,
        lease: bytes | None = None,
    ) -> Outcome:
        """Number what was encoded and bring it to its outcome, which is DONE; ``session`` is the one that it
        commits. Without one, ``lease`` may name the hold on the write lease for whose end it does not wait.

        Raises as Node.submit and WriteSession.commit say.
        """
        with tracing.span(tracing.COMMIT, self._config, autocommit=session is None):
            return self._settle(encode, solo=solo, deadline=deadline, session=session, lease=lease)

    def _settle(
        self, encode: Encode, *, solo: bool, deadline: float, session: BackendSession | None, lease: bytes | None
    ) -> Outcome:
        deadline_clock = left(deadline)
        while True:
            if session is None:
                self.need_origin(deadline)
            request = self.origin.create(encode, solo=solo, lease=lease if session is None else session.claim)
            try:
                if request.pieces:
                    if session is not None and not self._seal(session):
                        session = None
                    self._send_parts(request, deadline_clock)
                    deadline = monotonic() + deadline_clock
                outcome = self._execute(request, deadline, session)
            except OriginClosed:  # surely not executed, so it may have another number
                self.origin.renew(request.id.origin)
                session = None
                continue
            finally:
                self.origin.forget(request)
            if outcome.status is Status.REFUSED:
                self.origin.renew(request.id.origin)
            raise_unless_done(outcome)
            return outcome

    def _seal(self, session: BackendSession) -> bool:
        """End a session's statements; whether its host is still there to commit it."""
        try:
            session.seal()
        except HostLost:
            return False
        return True

    def _send_parts(self, request: Request, deadline_clock: float) -> None:
        """Have the parts of a transaction applied, so that it can name them.

        One after the other, so that others' writes go between them and no message is long in the way of a heartbeat.
        Each of them may take ``patience`` seconds. Raises as :meth:`Backend.execute`, but never CommitOutcomeUnknown,
        since parts alone change nothing.
        """
        for number in range(len(request.pieces)):
            part = self.origin.part(request, number)
            request.pieces[number] = b""
            try:
                outcome = self._execute(part, monotonic() + deadline_clock, None)
            except CommitOutcomeUnknown as error:
                raise Unavailable(
                    f"the transaction was not executed, because a part of it was not replicated: {error}",
                    "too slow",
                ) from error
            finally:
                self.origin.forget(part)
            if outcome.status is Status.ABORTED:
                raise_unless_done(outcome)
            if outcome.status is not Status.DONE:
                raise OriginClosed

    def _execute(self, request: Request, deadline: float, session: BackendSession | None) -> Outcome:
        """Have one host after the other execute it, always under the same id."""
        while True:
            try:
                if session is not None:
                    return self._backends.recheck_before_read(session.commit(request, timeout=left(deadline)))
                return self._backends.recheck_before_read(
                    self._backend_for(request, deadline).execute(request, timeout=left(deadline))
                )
            except HostLost as error:
                session = None
                if monotonic() < deadline:
                    continue
                if request.sent:
                    raise unknown(error) from error
                raise Unavailable(f"the write was not sent: {error}", "too slow") from error

    def _backend_for(self, request: Request, deadline: float) -> Backend:
        """Any backend; where the request may be in the log, only the deadline ends the search."""
        while True:
            try:
                return self._backends.current(deadline)
            except OperationalError as error:
                if not request.sent:
                    raise
                if self._backends.closed or monotonic() >= deadline:
                    raise unknown(error) from error
                time.sleep(RETRY_SECONDS)

    def need_origin(self, deadline: float) -> None:
        """Return when the group knows this process's origin."""
        old = self.origin.renew_if_idle()
        if old is not None:
            self._backends.call_idempotent(lambda backend, _left: backend.close_origin(old), deadline)
        held: LeaseTimeout | None = None
        while not self.origin.opened:
            origin = self.origin.id

            def open_origin(backend: Backend, left: float, origin: bytes = origin) -> None:
                backend.open_origin(origin, timeout=left)

            try:
                self._backends.call_idempotent(open_origin, deadline)
            except LeaseTimeout as error:
                # Another thread of this process, which asked first, may have had less time.
                if deadline - monotonic() < MIN_WAIT_SECONDS:
                    raise
                held = error
            except Unavailable as error:
                if held is None:
                    raise
                raise held from error  # what little time was left did not do for an answer: this is still why
            except HostLost as error:
                raise Unavailable(
                    f"this process could not register with the cluster for its first write: {error}", "too slow"
                ) from error
            else:
                self.origin.mark_opened(origin)
