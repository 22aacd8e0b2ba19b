"""Write requests, which are resent under one id until the outcome is known, and the table of pending requests."""

from __future__ import annotations

import threading
from dataclasses import KW_ONLY, dataclass, field
from typing import Protocol

from ..sqlite.entry import Item, ItemKind, Outcome, RequestId, SeenChanges, with_seen
from .messages.locks import ANY_TABLE, Access
from .threads import Latch

Settlement = Outcome | Exception


class Pieces(Protocol):
    """The payloads of a large request's parts, by number. Each is emptied when it is sent, to free memory."""

    def __len__(self) -> int: ...

    def __getitem__(self, number: int, /) -> bytes: ...

    def __setitem__(self, number: int, data: bytes, /) -> None: ...


class EncodedRequest(Protocol):
    """An encoded request of a process: a transaction, or a file to restore."""

    @property
    def pieces(self) -> Pieces: ...

    def named(self, request: RequestId, low_water: int) -> tuple[ItemKind, bytes]:
        """Return the kind and payload of the log item that carries this request under the id ``request``.

        ``low_water`` is the number of the process's oldest unfinished request. If the kind is not TRANSACTION, the
        item only refers to the ``pieces``, which must be sent first.
        """


class OriginClosed(Exception):
    """The request's origin is not registered with the cluster, and the request was certainly not executed."""


@dataclass(eq=False, repr=False, slots=True)
class Request:
    """A transaction, or a part of one, that gets exactly one outcome, even if the node's host changes meanwhile.

    The writing process numbers and encodes the request once, and the writing thread owns the object.

    - ``kind`` says whether ``payload`` is a transaction, a part, or an item that refers to all parts. In the last
      case the parts are in ``pieces``, and must be sent first.
    - ``parts_left`` is the number of parts that follow this one, so that the leader can tell whether all will fit.
    - ``lease`` is the id of the write lease under which the transaction ran, or None for an autocommit statement.
    - ``sent`` says whether the request may have gone to a leader, through this host or an earlier one. While ``sent``
      is false, the request was certainly not executed.
    - ``seen`` is a digest of the changes that the transaction made on the speculative connection.
    - ``access`` is what the request needs of the lock manager.
    - ``solo`` means that the request needs a log entry of its own.
    """

    id: RequestId
    payload: bytes
    _: KW_ONLY
    solo: bool
    lease: bytes | None
    sent: bool = False
    kind: ItemKind = ItemKind.TRANSACTION
    parts_left: int = 0
    pieces: Pieces = field(default_factory=list[bytes])
    seen: SeenChanges | None = None
    access: Access = ANY_TABLE

    @property
    def item(self) -> Item:
        """The item to put into the log."""
        item = Item(self.kind, self.payload)
        return item if self.seen is None else with_seen(item, self.seen)


class PendingRequest(Latch[Settlement]):
    """One attempt to execute a request through this host, and the latch on which the caller's thread waits.

    ``deadline`` is in seconds on the host's DeadlineClock. ``sent`` counts how often the request went to a leader. If
    never, the request was certainly not executed. If once, a leader's refusal proves the same. If more often, an
    earlier copy may be in the log, so only applying the log reveals the outcome. The apply thread or the loop thread
    sets the latch, whichever is first. ``sent_to`` is the leader's address and the number of the session in which the
    request was last sent, so that it is not sent twice in one session.
    """

    __slots__ = ("deadline", "request", "sent", "sent_to")

    def __init__(self, request: Request, deadline: float) -> None:
        super().__init__()
        self.request = request
        self.deadline = deadline
        self.sent = 2 if request.sent else 0  # an earlier host may have sent the request any number of times
        self.sent_to: tuple[str, int] | None = None

    @property
    def id(self) -> RequestId:
        """The request's id."""
        return self.request.id


class Requests:
    """The pending attempts of the hosting process and of the attached processes, by request id.

    A request may have two attempts, because an attached process that lost its connection resends the request while
    the first attempt is pending. Both attempts get the same outcome. Any thread may call any method.
    """

    def __init__(self) -> None:
        self._mutex = threading.Lock()
        self._open: dict[RequestId, tuple[PendingRequest, ...]] = {}

    def __len__(self) -> int:
        return len(self._open)

    def add(self, attempt: PendingRequest) -> None:
        """Record an attempt until it is settled or forgotten. Must be called before the request is sent."""
        with self._mutex:
            self._open[attempt.id] = (*self._open.get(attempt.id, ()), attempt)

    def settle(self, request_id: RequestId, settlement: Settlement) -> None:
        """Pass the outcome to all attempts of the request, if there are any."""
        # Most applied requests come from other nodes. Checking without the mutex is safe, because an attempt is added
        # before the request is sent.
        if request_id not in self._open:
            return
        with self._mutex:
            attempts = self._open.pop(request_id, ())
        for attempt in attempts:
            attempt.set(settlement)

    def refuse(self, attempt: PendingRequest, refusal: Exception) -> None:
        """Settle one attempt with a refusal, and leave other attempts of the same request pending."""
        self.forget(attempt)
        attempt.set(refusal)

    def forget(self, attempt: PendingRequest) -> None:
        """Remove an attempt whose thread gave up or has its answer."""
        with self._mutex:
            left = tuple(other for other in self._open.get(attempt.id, ()) if other is not attempt)
            if left:
                self._open[attempt.id] = left
            else:
                self._open.pop(attempt.id, None)

    def find(self, request_id: RequestId) -> tuple[PendingRequest, ...]:
        """Return the pending attempts of a request."""
        return self._open.get(request_id, ())

    def open(self) -> list[PendingRequest]:
        """Return all pending attempts, oldest first."""
        with self._mutex:
            return [attempt for attempts in self._open.values() for attempt in attempts]
