"""The host's side of the node's Unix socket: one thread for each attached connection."""

from __future__ import annotations

import contextlib
import logging
import os
import socket
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from ...common.clock import monotonic
from ...common.interruptions import InternalTimeoutError
from ...common.shortages import is_reserved, log_shortage, outlives_shortages, start_thread
from ...sqlite.dry_run.commands import decode_command
from ...sqlite.entry import ItemKind, encode_outcome
from ...sqlite.errors import StatementError
from ...sqlite.replay.wellformed import check_item
from ...version import __version__
from ..api import Author, LockTimeouts, Moved
from ..cluster.lease import WriteLockRequest
from ..requests import Request
from ..status_types import NodeStatus
from . import wire

if TYPE_CHECKING:
    from ..apply.session import LocalSession
    from ..calls import Calls

logger = logging.getLogger("django_raftsqlite.node")

HELLO_TIMEOUT_SECONDS = 2.0
MAX_WAIT_SECONDS = 30 * 86400.0
"""The longest timeout that a request may have. A serving thread could otherwise outlive the client forever."""
_LAST = -1

SERVICE_VERBS: dict[str, Callable[..., Any]] = {}
"""The handlers for extra request types (verbs) that higher layers register in the host.

Each handler receives the node's configuration, the request's arguments and ``timeout``.
"""


class AttachServer:
    """A server that accepts attached processes and runs their requests on the hosted node.

    The accept thread owns the listener. Each connection's thread owns one socket and at most one session, which is
    rolled back when the connection ends for any reason.
    """

    def __init__(self, host: Calls) -> None:
        self._host = host
        self._stop_accepting: contextlib.ExitStack | None = None
        self._mutex = threading.Lock()
        self._connections: dict[_Connection, threading.Thread] = {}

    def start(self) -> None:
        """Open the socket and start accepting connections. Raises OSError."""
        config = self._host.config
        with contextlib.ExitStack() as stack:
            stop, stopper = map(stack.enter_context, wire.pair())
            listener = stack.enter_context(wire.listen(config.folder, config.mode))
            thread = threading.Thread(
                target=self._accept, args=(listener, stop), name="raftsqlite-attach", daemon=True
            )
            start_thread(thread)
            # The stack unwinds in reverse order: wake the thread, join the thread, close the sockets.
            stack.callback(thread.join)
            stack.callback(stopper.shutdown, socket.SHUT_WR)
            self._stop_accepting = stack.pop_all()

    def close(self) -> None:
        """Close the listener and every connection, so that the attached processes seek another host at once."""
        if self._stop_accepting is None:
            return
        with contextlib.suppress(OSError):
            self._stop_accepting.close()
        with contextlib.suppress(OSError):
            (self._host.config.folder / wire.SOCKET_NAME).unlink()
        with self._mutex:
            connections = list(self._connections)
        for connection in connections:
            connection.shutdown()

    def join(self, timeout: float) -> None:
        """Wait up to ``timeout`` seconds for the connections' threads to end. Call this after closing the host."""
        deadline = monotonic() + timeout
        with self._mutex:
            threads = list(self._connections.values())
        for thread in threads:
            thread.join(max(deadline - monotonic(), 0.0))

    def status(self) -> NodeStatus:
        """Return the host's status, with the ids of the attached processes added."""
        status = self._host.status()
        with self._mutex:
            attached = {connection.pid for connection in self._connections if connection.pid}
        status["host"]["attached"] = sorted(attached)
        return status

    @outlives_shortages
    def _accept(self, listener: socket.socket, stop: socket.socket) -> None:
        while (sock := wire.accept(listener, stop)) is not None:
            if is_reserved(sock.fileno()):
                _refuse(sock, "open files (raise LimitNOFILE or `ulimit -n`)")
                continue
            try:
                connection = _Connection(self, self._host, sock)
                thread = threading.Thread(
                    target=self._serve, args=(connection,), name="raftsqlite-attached", daemon=True
                )
                with self._mutex:
                    start_thread(thread)
                    self._connections[connection] = thread
            except (RuntimeError, MemoryError):
                _refuse(sock, "threads or memory (raise TasksMax or `ulimit -u`)")

    def _serve(self, connection: _Connection) -> None:
        try:
            connection.serve()
        finally:
            with self._mutex:
                del self._connections[connection]


def _refuse(sock: socket.socket, lacking: str) -> None:
    """Tell a client to try again later, and close its connection."""
    text = f"process {os.getpid()}, which hosts the node, has too many waiting requests for its {lacking}"
    with sock, contextlib.suppress(wire.Closed):
        wire.send(sock, wire.encode_error(wire.HostBusy(text)))
    log_shortage("attached processes", text)


class _Connection:
    """The host's side of one connection from an attached process.

    ``pid`` is the process id that the client reported, or 0 for a client that only inspects the node.
    """

    def __init__(self, server: AttachServer, host: Calls, sock: socket.socket) -> None:
        self._host = host
        self._socket = sock
        self._session: LocalSession | None = None
        self.pid = 0
        # For each verb: the handler, and the position of the timeout among the request's arguments, if any.
        self._verbs: dict[str, tuple[Callable[..., Any], int | None]] = {
            "ping": (lambda: None, None),
            "open_origin": (self._open_origin, _LAST),
            "close_origin": (host.close_origin, None),
            "execute": (self._execute, _LAST),
            "lock_rows": (host.lock_rows, _LAST),
            "renew_row_locks": (host.renew_row_locks, _LAST),
            "begin": (self._begin, 2),
            "run": (self._run, None),
            "seal": (self._seal, None),
            "resume": (self._resume, None),
            "allow": (self._allow, None),
            "step_aside": (lambda: self._need_session().yield_lock(), None),
            "next_to_step_aside": (host.next_to_yield, _LAST),
            "commit": (self._commit, _LAST),
            "rollback": (self._rollback, None),
            "permit_reads": (host.permit_reads, _LAST),
            "require_content": (host.require_content, _LAST),
            "availability": (host.availability, None),
            "barrier": (host.read_barrier, _LAST),
            "leasing_barrier": (host.leasing_barrier, _LAST),
            "staleness": (host.staleness, _LAST),
            "reach": (host.reach, _LAST),
            "entry": (host.wait_for_entry, _LAST),
            "status": (server.status, None),
            "figures": (host.figures, None),
            "kept_waiting": (host.kept_waiting, None),
            "note": (host.note, None),
            "members": (self._change_members, _LAST),
            "end": (host.end_transaction, _LAST),
            "verify": (host.verify, _LAST),
            "claim_backup": (self._claim_backup, _LAST),
            "snapshot": (host.snapshot, _LAST),
            "retry": (host.retry, _LAST),
            "abort": (host.abort, _LAST),
            **{verb: (partial(function, host.config), _LAST) for verb, function in SERVICE_VERBS.items()},
        }

    def serve(self) -> None:
        try:
            if self._hello():
                while True:
                    self._answer(wire.receive(self._socket))
        except (wire.Closed, InternalTimeoutError):
            pass
        except Exception:
            logger.exception("an attached process (%s) was disconnected", self.pid or "before it identified itself")
        finally:
            with self._socket:
                outlives_shortages(self._rollback)()

    def shutdown(self) -> None:
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def _hello(self) -> bool:
        hello = wire.receive(self._socket, monotonic() + HELLO_TIMEOUT_SECONDS, wire.MAX_HELLO)
        match hello:
            case ["hello", protocol, str(version), int(pid)]:
                pass
            case _:
                return False
        if (protocol, version) != (wire.PROTOCOL, __version__):
            text = (
                f"process {os.getpid()} hosts this node with django-raftsqlite {__version__} (socket format "
                f"{wire.PROTOCOL}), this process runs {version} (socket format {protocol}): restart the older of "
                "the two"
            )
            wire.send(self._socket, ["error", "OperationalError", text])
            return False
        self.pid = pid
        wire.send(self._socket, ["ok", os.getpid()])
        return True

    def _answer(self, request: Any) -> None:
        if not isinstance(request, list) or not request:
            raise wire.Closed("the message is not a request")
        verb, *arguments = request
        try:
            method, place = self._verbs[verb]
            timed = {} if place is None else {"timeout": arguments.pop(place)}
            if timed and not timed["timeout"] <= MAX_WAIT_SECONDS:
                raise ValueError("the timeout is too long")
            answer = ["ok", method(*arguments, **timed)]
        except Exception as error:
            answer = wire.encode_error(error)
        wire.send(self._socket, answer)

    def _change_members(self, verb: str, address: str, learner: bool, timeout: float) -> str:
        return self._host.change_members(verb, address, learner=learner, timeout=timeout)

    def _claim_backup(self, name: bytes, timeout: float) -> None:
        check_item(ItemKind.CLAIM_BACKUP, name, b"", None)
        self._host.claim_backup(name, timeout=timeout)

    def _open_origin(self, origin: bytes, timeout: float) -> None:
        check_item(ItemKind.OPEN_ORIGIN, origin, b"", None)
        self._host.open_origin(origin, timeout=timeout)

    def _execute(self, *request: Any, timeout: float) -> bytes:
        return encode_outcome(self._host.execute(_checked(request), timeout=timeout))

    def _begin(self, *arguments: Any, timeout: float) -> Any:
        pragmas, reason, nowait, timeouts, author = arguments
        self._rollback()
        # The client sends nothing while a statement runs, so a readable socket means that the client has gone.
        write_lock = WriteLockRequest(
            f"process {self.pid}",
            reason,
            nowait=nowait,
            timeouts=LockTimeouts(*timeouts),
            gone=lambda: wire.readable(self._socket, 0),
            author=Author(*author),
        )
        self._session = self._host.begin_turn(write_lock, pragmas, timeout=timeout)
        return tuple(self._session.base), self._session.claim, self._session.meets_locks

    def _run(self, commands: list[Any]) -> Any:
        """Run the commands in the session. Return the results, and whether the transaction is still open."""
        session = self._need_session()
        results = session.repeat([decode_command(*command) for command in commands])
        return [wire.encode_ran(result) for result in results], session.in_transaction

    def _resume(self) -> Any:
        session = self._need_session()
        session.resume()
        return tuple(session.base)

    def _allow(self, timeouts: Sequence[Any]) -> None:
        self._need_session().allow(LockTimeouts(*timeouts))

    def _seal(self) -> Any:
        """End the transaction's statements and free SQLite's writer, but keep the write lease for the commit.

        Return None on success, or an encoded error that leaves the transaction open: StatementError or Moved.
        """
        try:
            self._need_session().seal()
        except (StatementError, Moved) as error:
            return wire.encode_error(error)
        return None

    def _commit(self, *request: Any, timeout: float) -> Any:
        """Commit the client's transaction. Return (None, encoded outcome) or (encoded error, None).

        The error leaves the transaction open. It is a StatementError or Moved.
        """
        session = self._need_session()
        try:
            outcome = session.commit(_checked(request), timeout=timeout)
        except (StatementError, Moved) as error:
            return wire.encode_error(error), None
        except BaseException:
            self._rollback()
            raise
        self._session = None
        return None, encode_outcome(outcome)

    def _rollback(self) -> None:
        if self._session is not None:
            self._session.rollback()
            self._session = None

    def _need_session(self) -> LocalSession:
        if self._session is None:
            raise RuntimeError("no transaction is open on this connection")
        return self._session


def _checked(value: Sequence[Any]) -> Request:
    """Decode a client's write request. Raises ValueError if its payload is not a valid log item.

    An item that the nodes cannot decode must never enter the log, where it would stop all of them.
    """
    request = wire.decode_request(value)
    check_item(request.kind, request.payload, request.id.to_bytes(), request.solo)
    return request
