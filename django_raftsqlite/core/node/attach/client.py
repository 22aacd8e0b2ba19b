"""The client for a node that another process on this machine hosts."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Concatenate, ParamSpec, TypeVar, cast

from ...common.clock import monotonic
from ...common.interruptions import InternalTimeoutError, is_interruption, on_interruption, raise_if_interruption
from ...common.processes import describe_silence
from ...common.shortages import PAUSE_SECONDS, is_shortage, outlives_shortages, start_thread
from ...exceptions import HostLost, OperationalError
from ...sqlite.dry_run.commands import Command, encode_command
from ...sqlite.entry import Base, Outcome, Result, decode_outcome
from ...sqlite.errors import StatementError
from ...version import __version__
from ..api import NOBODY, UNLIMITED, Author, Availability, Backend, LeaseLost, LockTimeouts, NodeConfig, Urgency
from ..requests import Request
from ..status_types import NodeStatus
from . import wire

CONNECT_TIMEOUT_SECONDS = 2.0
CLOSE_TIMEOUT_SECONDS = 1.0
MAX_IDLE_SOCKETS = 8
ALIVE_INTERVAL_SECONDS = 1.0
"""The interval at which the host is pinged while a reply is outstanding."""


P = ParamSpec("P")
T = TypeVar("T")


def _remote(verb: str, _declared: Callable[Concatenate[Backend, P], T]) -> Callable[Concatenate[AttachedNode, P], T]:
    """Build a method that forwards a call to the host process as the request ``verb``, and returns the reply.

    The method sends its positional arguments and ``timeout``. The type checker takes the method's signature from
    ``_declared``.
    """

    def method(node: AttachedNode, *arguments: object, timeout: float) -> Any:
        return node._call([verb, *arguments, timeout], timeout)

    return cast("Callable[Concatenate[AttachedNode, P], T]", method)


class AttachedNode:
    """A Backend that forwards writes, transactions and status requests to the process that hosts the node.

    Reads go directly to the database file. The class is thread-safe: each call and each session uses a separate
    socket from a small pool. The host enforces the timeouts. This side only detects that the host has ended (the
    sockets close) or hangs (pings go unanswered); ``lost`` then becomes true, and the instance is unusable. A
    ``visitor`` only inspects the node, and is not counted among the attached processes.
    """

    def __init__(self, config: NodeConfig, first: socket.socket, *, visitor: bool = False) -> None:
        self.config = config
        self._pid = 0 if visitor else os.getpid()
        self.lost = False
        self._closed = False
        self._heard = monotonic()  # when the host last answered any thread
        self._watched: socket.socket | None = None
        self._mutex = threading.Lock()
        self._idle: list[socket.socket] = []
        self.host_pid = wire.peer_pid(first)
        pid = self._hello(first)
        self.host_pid = self.host_pid or pid
        self._idle.append(first)

    open_origin = _remote("open_origin", Backend.open_origin)
    next_to_yield = _remote("next_to_step_aside", Backend.next_to_yield)
    permit_reads = _remote("permit_reads", Backend.permit_reads)
    require_content = _remote("require_content", Backend.require_content)
    read_barrier = _remote("barrier", Backend.read_barrier)
    leasing_barrier = _remote("leasing_barrier", Backend.leasing_barrier)
    staleness = _remote("staleness", Backend.staleness)
    reach = _remote("reach", Backend.reach)
    wait_for_entry = _remote("entry", Backend.wait_for_entry)
    lock_rows = _remote("lock_rows", Backend.lock_rows)
    renew_row_locks = _remote("renew_row_locks", Backend.renew_row_locks)
    verify = _remote("verify", Backend.verify)
    claim_backup = _remote("claim_backup", Backend.claim_backup)
    snapshot = _remote("snapshot", Backend.snapshot)
    retry = _remote("retry", Backend.retry)
    abort = _remote("abort", Backend.abort)
    end_transaction = _remote("end", Backend.end_transaction)

    def close_origin(self, origin: bytes) -> None:
        with contextlib.suppress(OperationalError):
            self._call(["close_origin", origin], CLOSE_TIMEOUT_SECONDS)

    def execute(self, request: Request, *, timeout: float) -> Outcome:
        sock = self._borrow_socket()
        try:
            message = ["execute", *wire.encode_request(request), timeout]
            request.sent = True
            return decode_outcome(self._converse(sock, message, timeout))
        finally:
            self._return_socket(sock)

    def begin(
        self,
        pragmas: Mapping[str, int],
        *,
        reason: str,
        timeout: float,
        nowait: bool = False,
        timeouts: LockTimeouts = UNLIMITED,
        author: Author = NOBODY,
    ) -> AttachedSession:
        sock = self._borrow_socket()
        try:
            message = ["begin", dict(pragmas), reason, timeout, nowait, timeouts, author]
            base, claim, meets_locks = self._converse(sock, message, timeout)
            session = AttachedSession(self, sock, Base(*base), claim, meets_locks)
            on_interruption(session._disconnect)
        except BaseException as error:
            if is_interruption(error):
                sock.close()  # The host may have begun the session.
            self._return_socket(sock)
            raise
        return session

    def change_members(self, verb: str, address: str, *, learner: bool, timeout: float) -> str:
        return cast("str", self._call(["members", verb, address, learner, timeout], timeout))

    def status(self) -> NodeStatus:
        return cast("NodeStatus", self._call(["status"], self.config.timeout))

    def availability(self) -> Availability:
        return cast("Availability", self._call(["availability"], self.config.timeout))

    def figures(self) -> dict[str, Any]:
        return cast("dict[str, Any]", self._call(["figures"], self.config.timeout))

    def kept_waiting(self, transaction: str, request: bytes) -> float:
        return float(self._call(["kept_waiting", transaction, request], CLOSE_TIMEOUT_SECONDS))

    def note(self, counts: Mapping[str, int]) -> None:
        self._call(["note", dict(counts)], CLOSE_TIMEOUT_SECONDS)

    def call_service(self, verb: str, *arguments: object, timeout: float) -> Any:
        """Call the handler that a higher layer has registered for ``verb`` in the host, and return the result.

        The handlers are in :data:`~.server.SERVICE_VERBS`. Raises OperationalError for an unknown verb.
        """
        return self._call([verb, *arguments, timeout], timeout)

    def watch(self, ended: Callable[[], None]) -> None:
        """Start a thread that calls ``ended`` when the hosting process ends, unless :meth:`close` was called before.

        Raises HostLost.
        """
        self._watched = self._connect()
        start_thread(
            threading.Thread(target=self._watch, args=(self._watched, ended), name="raftsqlite-watch", daemon=True)
        )

    def close(self) -> None:
        """Detach from the host. The method is idempotent."""
        self.lost = self._closed = True
        with self._mutex:
            idle, self._idle = self._idle, []
        for sock in idle:
            sock.close()
        if self._watched is not None:
            with contextlib.suppress(OSError):
                self._watched.shutdown(socket.SHUT_RDWR)  # The watching thread wakes and closes the socket.

    def _watch(self, sock: socket.socket, ended: Callable[[], None]) -> None:
        with sock:
            outlives_shortages(wire.readable)(sock, None)  # The host sends nothing here, so readable means closed.
        if not self._closed:
            self.lost = True
            ended()

    def _hello(self, sock: socket.socket) -> int:
        try:
            with contextlib.suppress(wire.Closed):  # A busy host answers and closes without reading.
                wire.send(sock, ["hello", wire.PROTOCOL, __version__, self._pid])
            answer = wire.receive(sock, monotonic() + CONNECT_TIMEOUT_SECONDS)
            if answer[0] != "ok":
                raise wire.decode_error(answer)
        except BaseException as error:
            sock.close()
            if not isinstance(error, wire.Closed | InternalTimeoutError):
                raise
            raise self._gone(error) from error
        return int(answer[1])

    def _call(self, message: list[Any], timeout: float) -> Any:
        sock = self._borrow_socket()
        try:
            return self._converse(sock, message, timeout)
        finally:
            self._return_socket(sock)

    def _converse(self, sock: socket.socket, message: list[Any], timeout: float | None) -> Any:
        """Send a request and return the reply's value, or raise the host's exception.

        The socket is closed if the exchange is interrupted or the connection fails.
        """
        try:
            wire.send(
                sock, message, wire.SEND_TIMEOUT_SECONDS if timeout is None else timeout + CONNECT_TIMEOUT_SECONDS
            )
            self._await(sock, timeout)
            answer = wire.receive_begun(sock, monotonic() + wire.SEND_TIMEOUT_SECONDS)
        except BaseException as error:
            sock.close()  # A late reply must not be matched with another request.
            if not isinstance(error, wire.Closed | InternalTimeoutError):
                raise
            raise self._gone(error) from error
        self._heard = monotonic()
        if answer[0] == "ok":
            return answer[1]
        raised = wire.decode_error(answer)
        if isinstance(raised, HostLost):  # The host is stopping.
            self.lost = True
        raise raised

    def _await(self, sock: socket.socket, timeout: float | None) -> None:
        """Wait until a reply begins to arrive on ``sock``, and ping the host on another socket meanwhile.

        The wait has no limit while the host answers pings, because a statement on the speculative connection may take
        any time. The host counts as hung if a ping is unanswered after both CONNECT_TIMEOUT_SECONDS and the request's
        ``timeout`` (None: the configured one). Raises HostLost, wire.Closed or InternalTimeoutError if the host has
        ended or hangs.
        """
        deadline = monotonic() + (self.config.timeout if timeout is None else timeout)
        while not wire.readable(sock, ALIVE_INTERVAL_SECONDS):
            if monotonic() - self._heard < ALIVE_INTERVAL_SECONDS:
                continue
            ping_timeout = max(deadline - monotonic(), CONNECT_TIMEOUT_SECONDS)
            try:
                other = self._borrow_socket()
            except wire.HostBusy as busy:
                # A refusal shows that the host is alive, but a shortage on this side does not.
                if is_shortage(busy) and monotonic() > deadline + CONNECT_TIMEOUT_SECONDS:
                    raise
                continue
            try:
                wire.send(other, ["ping"], ping_timeout)
                wire.receive(other, monotonic() + ping_timeout)
            except BaseException:
                other.close()
                raise
            self._heard = monotonic()
            self._return_socket(other)

    def _gone(self, error: Exception) -> HostLost:
        self.lost = True
        process = f" (process {self.host_pid})" if self.host_pid else ""
        problem = describe_silence(self.host_pid) if isinstance(error, InternalTimeoutError) else "has ended"
        return HostLost(f"the process that hosts the node{process} {problem}")

    def _connect(self) -> socket.socket:
        try:
            sock = wire.connect(self.config.folder)
            self._hello(sock)
        except wire.HostBusy:
            time.sleep(PAUSE_SECONDS)  # Callers try again at once.
            raise
        except OSError as error:
            raise_if_interruption(error)
            if not is_shortage(error):
                raise self._gone(error) from error
            time.sleep(PAUSE_SECONDS)
            raise wire.HostBusy(f"no further connection to the node's host can be opened: {error}") from error
        return sock

    def _borrow_socket(self) -> socket.socket:
        while True:
            with self._mutex:
                sock = self._idle.pop() if self._idle else None
            if sock is None:
                return self._connect()
            # Detect an ended host before sending, so that the request's outcome is not left unknown.
            if sock.fileno() >= 0 and not wire.readable(sock, 0):
                return sock
            sock.close()

    def _return_socket(self, sock: socket.socket) -> None:
        """Put a socket back in the pool, or close the socket if the pool is full or the host is lost."""
        with self._mutex:
            if not self.lost and sock.fileno() >= 0 and len(self._idle) < MAX_IDLE_SOCKETS:
                self._idle.append(sock)
                return
        sock.close()


class AttachedSession:
    """A write transaction whose statements run in the host process, on the host's speculative connection.

    The class implements :class:`~django_raftsqlite.core.node.api.BackendSession`. Each instance has its own socket.
    """

    def __init__(self, node: AttachedNode, sock: socket.socket, base: Base, claim: bytes, meets_locks: bool) -> None:
        self._node = node
        self._socket: socket.socket | None = sock
        self.in_transaction = True
        self.base = base
        self.claim = claim
        self.meets_locks = meets_locks

    def repeat(self, commands: Sequence[Command]) -> list[Result | StatementError]:
        message = ["run", [*map(encode_command, commands)]]
        results, self.in_transaction = self._converse(message, None)
        return [wire.decode_ran(result) for result in results]

    def resume(self) -> None:
        timeout = self._node.config.timeout
        self.base = Base(*self._converse(["resume"], timeout))
        self.in_transaction = True

    def allow(self, timeouts: LockTimeouts) -> None:
        self._converse(["allow", timeouts], self._node.config.timeout)

    def yield_lock(self) -> Urgency:
        return Urgency(self._converse(["step_aside"], self._node.config.timeout))

    def seal(self) -> None:
        error = self._converse(["seal"], self._node.config.timeout)
        if error is not None:
            raise wire.decode_error(error)
        self.in_transaction = False

    def commit(self, request: Request, *, timeout: float) -> Outcome:
        message = ["commit", *wire.encode_request(request), timeout]
        before, request.sent = request.sent, True
        try:
            error, outcome = self._converse(message, timeout)
        except BaseException as failure:
            if is_interruption(failure):
                self._disconnect()
            self.in_transaction = False
            self._release()
            raise
        if error is not None:  # After a foreign key violation or Moved, the host has not sent the request.
            request.sent = before
            raise wire.decode_error(error)
        self.in_transaction = False
        self._release()
        return decode_outcome(outcome)

    def rollback(self) -> None:
        if self._socket is not None:
            on_interruption(self._disconnect)
            if self._socket.fileno() >= 0:
                with contextlib.suppress(OperationalError):
                    self._converse(["rollback"], self._node.config.timeout)
            self._release()

    def _converse(self, message: list[Any], timeout: float | None) -> Any:
        if self._socket is None:
            raise LeaseLost("the transaction is over")
        return self._node._converse(self._socket, message, timeout)

    def _disconnect(self) -> None:
        """Close the socket, upon which the host rolls the session back if it still has it."""
        if self._socket is not None:
            self._socket.close()

    def _release(self) -> None:
        sock, self._socket = self._socket, None
        if sock is not None:
            self._node._return_socket(sock)
