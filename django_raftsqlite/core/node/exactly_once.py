"""Exactly-once execution of a process's requests, even if the node's host changes meanwhile.

:class:`Origin` is the identity under which the process numbers requests. :class:`RequestSender` resends each request
until the outcome is known.
"""

from __future__ import annotations

import secrets
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from ..common.clock import monotonic
from ..common.interruptions import on_interruption
from ..common.waiting import pause_before
from ..exceptions import (
    CommitOutcomeUnknown,
    DataError,
    HostLost,
    LeaseTimeout,
    OperationalError,
    Unavailable,
)
from ..sqlite.entry import Base, Fence, ItemKind, LoggedTransaction, Outcome, RequestId, Statements, Status
from ..sqlite.replay.parts import Part, TransactionTooLarge, encode_part, encode_pieces
from .api import Backend, BackendSession, Conflict, NodeConfig
from .backends import MIN_WAIT_SECONDS, RETRY_SECONDS, Backends, left
from .errors import raise_unless_done, unknown
from .fences import from_environment
from .messages.locks import ANY_TABLE, Access
from .requests import EncodedRequest, OriginClosed, Request
from .telemetry import tracing

Encode = Callable[[RequestId, int], EncodedRequest]

IDLE_SECONDS = 1800.0
"""The idle seconds after which a process takes a new origin, because the cluster may soon forget the old one."""


class Origin:
    """The identity under which one process numbers its requests to one node.

    The origin is the same whether the process hosts the node or is attached, and survives a change of hosts. ``id``
    is 16 random bytes, and sequence numbers count from 1. A request is *open* until its outcome is known or its
    caller gives up. The *low-water mark* is the number of the oldest open request, and the cluster may forget all
    requests below the mark.

    Invariants: a number is assigned once, and an abandoned id is never reused. A request that is still open under an
    abandoned id is never answered under the new id, because a request's id includes the origin.

    Any thread may call any method. A forked child must create another Origin.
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
        """Record that the cluster has registered the id ``origin``. Does nothing if ``id`` has changed since."""
        with self._mutex:
            if self.id == origin:
                self.opened = True

    def renew(self, old: bytes) -> None:
        """Switch to a new id, unless another thread has already replaced ``old``."""
        with self._mutex:
            if self.id == old:
                self._begin()

    def renew_if_idle(self) -> bytes | None:
        """Switch to a new id after IDLE_SECONDS without a request.

        Return the replaced id if the cluster had registered it, so that the caller can close it; otherwise None.
        """
        with self._mutex:
            if self._open or monotonic() - self._used <= IDLE_SECONDS:
                return None
            old = self.id
            opened = self.opened
            self._begin()
            return old if opened else None

    def create(self, encode: Encode, *, solo: bool, lease: bytes | None = None) -> Request:
        """Number a new request, encode it with ``encode(id, low_water)``, and track it until :meth:`forget`.

        ``low_water`` is the number of the oldest unfinished request. Exceptions from ``encode`` propagate.
        """

        def fill(request: Request, low_water: int) -> None:
            encoded = encode(request.id, low_water)
            request.kind, request.payload = encoded.named(request.id, low_water)
            if request.kind is not ItemKind.TRANSACTION:
                request.pieces = encoded.pieces

        return self._number(fill, solo=solo, lease=lease)

    def part(self, whole: Request, number: int) -> Request:
        """Create the request that carries part ``number`` of the large request ``whole``.

        ``whole`` is older than its parts and still unfinished, so the cluster keeps the outcomes of all the parts.
        """

        def fill(request: Request, low_water: int) -> None:
            request.kind = ItemKind.PART
            request.parts_left = len(whole.pieces) - number - 1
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
            on_interruption(partial(self.forget, request))
            self._open[sequence] = request
        try:
            fill(request, low_water)
        except BaseException:
            self.forget(request)
            raise
        return request

    def forget(self, request: Request) -> None:
        """Stop tracking a request, because its outcome is known or its caller gave up.

        Later requests then carry a higher low-water mark, which lets the cluster discard this request's outcome.
        """
        with self._mutex:
            if self._open.get(request.id.sequence) is request:
                del self._open[request.id.sequence]


class RequestSender:
    """The object that numbers this process's write requests, and sends them so that each is executed at most once.

    A request is resent under the same id, through the next host if necessary, until the outcome is known or the
    deadline passes. Invariant: a request gets a new id only if it was certainly not executed under the old id.

    Thread-safe, because all shared state is in ``origin`` and the backends.
    """

    def __init__(self, config: NodeConfig, backends: Backends) -> None:
        self.origin = Origin()
        self.latest = threading.local()  # ``request`` is the id of the thread's latest request
        self._fences = from_environment(config.name)
        self._config = config
        self._backends = backends

    def encoder(
        self,
        statements: Statements,
        base: Base | None,
        pragmas: Mapping[str, int],
        *,
        fences: Sequence[Fence] = (),
        **fields: Any,
    ) -> Encode:
        """Return a function that encodes a transaction, given the request id that :meth:`settle` assigns later.

        ``fields`` are the Transaction's other fields. The function raises DataError if the transaction is too large.
        """
        if self._fences:
            fences = (*self._fences, *fences)

        def encode(request: RequestId, low_water: int) -> EncodedRequest:
            limit = self._config.max_transaction_bytes
            transaction = LoggedTransaction(request, low_water, statements, base, pragmas, fences=fences, **fields)
            try:
                return encode_pieces(transaction, limit=limit)
            except TransactionTooLarge as error:
                raise DataError(
                    f"a transaction of {error.size} bytes exceeds the limit of {limit} bytes "
                    '(OPTIONS["max_transaction_bytes"]): write it in smaller transactions, or raise the limit'
                ) from error

        return encode

    def settle(
        self,
        encode: Encode,
        *,
        solo: bool,
        deadline: float,
        session: BackendSession | None = None,
        lease: bytes | None = None,
        fenced: bool = False,
        access: Access = ANY_TABLE,
    ) -> Outcome:
        """Number, encode and send a request. Return the outcome if the request succeeded, and raise otherwise.

        A ``solo`` request gets a log entry of its own. ``session`` is the session that the request commits. Without a
        session, ``lease`` may be the id of a write lease that the caller holds, so that the request does not wait for
        that lease to end. Raises the errors of Node.submit and WriteSession.commit.

        ``access`` is what the request needs of the lock manager. A ``fenced`` request depends on one of the
        application's cluster-wide locks, and fails when it is applied if that lock has expired. So no later
        transaction may run on top of its changes before they are applied.
        """
        fenced = fenced or bool(self._fences)
        with tracing.span(tracing.COMMIT, self._config, autocommit=session is None and not access.owner):
            timeout = left(deadline)
            while True:
                if session is None:
                    self.need_origin(deadline)
                    # Registering may have waited for a long statement, which must not use up the write's own timeout.
                    if monotonic() >= deadline:
                        deadline = monotonic() + timeout
                request = self.origin.create(encode, solo=solo, lease=lease if session is None else session.claim)
                self.latest.request = request.id.to_bytes()
                request.access = access
                try:
                    if session is not None and (fenced or request.pieces) and not self._seal(session):
                        session = None
                    if request.pieces:
                        self._send_parts(request, timeout)
                        deadline = monotonic() + timeout
                    outcome = self._execute(request, deadline, session)
                except OriginClosed:  # certainly not executed, so the request may get a new id
                    self.origin.renew(request.id.origin)
                    if access.number:  # the COMMIT of a transaction with row locks, which that attempt has freed
                        why = "the cluster had forgotten its process, and has released its row locks"
                        raise Conflict(why) from None
                    session = None
                    continue
                finally:
                    self.origin.forget(request)
                if outcome.status is Status.REFUSED:
                    self.origin.renew(request.id.origin)
                raise_unless_done(outcome)
                return outcome

    def _seal(self, session: BackendSession) -> bool:
        """Take the session's transaction off the speculative connection before anything is sent.

        This frees SQLite's write lock, and keeps later transactions from running on top of this one's changes. Return
        False if the host is lost.
        """
        try:
            session.seal()
        except HostLost:
            return False
        return True

    def _send_parts(self, request: Request, timeout: float) -> None:
        """Replicate the parts of a large transaction, so that the final request can refer to them.

        The parts are sent one at a time, so that other writes can go between them and no message delays a heartbeat
        for long. Each part may take ``timeout`` seconds. Raises like :meth:`Backend.execute`, but never
        CommitOutcomeUnknown, because parts alone change nothing.
        """
        for number in range(len(request.pieces)):
            part = self.origin.part(request, number)
            request.pieces[number] = b""
            try:
                outcome = self._execute(part, monotonic() + timeout, None)
            except CommitOutcomeUnknown as error:
                raise Unavailable(
                    f"the transaction was not executed, because a part of it was not replicated: {error}", "too slow"
                ) from error
            finally:
                self.origin.forget(part)
            if outcome.status is Status.ABORTED:
                raise_unless_done(outcome)
            if outcome.status is not Status.DONE:
                raise OriginClosed

    def _execute(self, request: Request, deadline: float, session: BackendSession | None) -> Outcome:
        """Execute the request, and resend it under the same id whenever the host is lost."""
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
        """Return the backend through which to send a request.

        If none can be opened and the request may already be in the log, retry until the deadline, and then raise
        CommitOutcomeUnknown.
        """
        while True:
            try:
                return self._backends.current(deadline)
            except OperationalError as error:
                if not request.sent:
                    raise
                if self._backends.closed or not pause_before(deadline, RETRY_SECONDS):
                    raise unknown(error) from error

    def need_origin(self, deadline: float) -> None:
        """Register this process's origin with the cluster if necessary, and wait until that is done."""
        old = self.origin.renew_if_idle()
        if old is not None:
            self._backends.call_idempotent(lambda backend, _left: backend.close_origin(old), deadline)
        held: LeaseTimeout | None = None  # the error of an earlier attempt, which found the write lease held
        while not self.origin.opened:
            origin = self.origin.id

            def open_origin(backend: Backend, left: float, origin: bytes = origin) -> None:
                backend.open_origin(origin, timeout=left)

            try:
                self._backends.call_idempotent(open_origin, deadline)
            except LeaseTimeout as error:
                # The leader may have refused another thread's copy of the registration, which had an earlier
                # deadline. So try again if this thread has time left.
                if deadline - monotonic() < MIN_WAIT_SECONDS:
                    raise
                held = error
            except Unavailable as error:
                if held is None:
                    raise
                raise held from error  # the retry ran out of time, and the held lease is still the cause
            except HostLost as error:
                raise Unavailable(
                    f"this process could not register with the cluster for its first write: {error}", "too slow"
                ) from error
            else:
                self.origin.mark_opened(origin)
