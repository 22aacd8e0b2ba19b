"""The node's Unix socket: the socket's address, and the protocol between an attached process and the host.

Requests and replies alternate. A request is ``[verb, *arguments]``. A reply is ``["ok", value]`` or
``["error", name, *arguments]``, where the name is an exception that both sides know. The socket's file mode limits
which processes can connect; even so, nothing is unpickled and sizes are bounded.
"""

from __future__ import annotations

import os
import select
import socket
import struct
import tempfile
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

from ... import exceptions
from ...common.clock import monotonic
from ...common.interruptions import InternalTimeoutError, raise_if_interruption, waits
from ...sqlite.entry import (
    AccessSet,
    Found,
    ItemKind,
    NewIds,
    Pinned,
    RequestId,
    Result,
    RowLock,
    decode_result,
    encode_result,
    pack,
    unpack,
)
from ...sqlite.errors import StatementError
from ..api import Ended, LeaseLost, Moved
from ..messages.locks import Access
from ..requests import OriginClosed, Request

PROTOCOL = 16

SOCKET_NAME = "socket"
MAX_SOCKET_PATH = 103  # sun_path has 104 bytes on macOS and 108 on Linux, including a NUL.
DESCRIPTORS = Path("/proc/self/fd")
SHORT_FOLDER = "/tmp"  # noqa: S108 - only a private folder is made there; TMPDIR may itself be too long
MAX_MESSAGE = (1024 + 1) * 1024 * 1024
"""The size limit of a message in bytes, enough for the largest statement of the largest configurable transaction."""
MAX_HELLO = 4096
"""The size limit in bytes of the first message, which arrives before the client's version is checked."""
SEND_TIMEOUT_SECONDS = 30.0
_FITS = 2048
"""A size in bytes that fits in a Unix socket's buffer on every system. Smaller messages need no send timeout."""
_FIRST_PIECE = 16 * 1024
_PIECE = 1024 * 1024
_LENGTH = struct.Struct(">I")

_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()


@contextmanager
def address(folder: Path) -> Iterator[str]:
    """Yield a path to the socket in ``folder`` that fits in ``sun_path`` and is valid within the block.

    On Linux a long path is shortened through a descriptor of the folder, which needs no writable directory. Other
    systems use a temporary symbolic link. Raises OSError.
    """
    path = str(folder / SOCKET_NAME)
    if len(os.fsencode(path)) <= MAX_SOCKET_PATH:
        yield path
    elif DESCRIPTORS.is_dir():
        descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            yield f"{DESCRIPTORS}/{descriptor}/{SOCKET_NAME}"
        finally:
            os.close(descriptor)
    else:
        # Avoid TemporaryDirectory: a child forked meanwhile would remove the directory on exit.
        link = Path(tempfile.mkdtemp(prefix="raftsqlite-", dir=SHORT_FOLDER), "node")
        try:
            link.symlink_to(folder.absolute())
            yield str(link / SOCKET_NAME)
        finally:
            link.unlink(missing_ok=True)
            link.parent.rmdir()


def listen(folder: Path, mode: int) -> socket.socket:
    """Return a listening socket in ``folder`` with exactly ``mode``, replacing the socket of a dead host.

    The caller must hold the folder's lock.
    """
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with address(folder) as where:
            Path(where).unlink(missing_ok=True)
            listener.bind(where)
            # No process can connect before listen(2), so the initial mode from the umask grants no access.
            Path(where).chmod(mode)
            listener.listen(socket.SOMAXCONN)
        listener.setblocking(False)
        _sockets.add(listener)
    except BaseException:
        listener.close()
        raise
    return listener


def pair() -> tuple[socket.socket, socket.socket]:
    """Return two connected sockets, which are closed in any forked child. Raises OSError."""
    ends = socket.socketpair()
    _sockets.update(ends)
    return ends


def accept(listener: socket.socket, stop: socket.socket) -> socket.socket | None:
    """Wait for the next connection; return None as soon as ``stop`` is readable. Raises OSError.

    ``stop`` is needed because shutting the listener down does not end the wait on macOS.
    """
    while stop.fileno() not in _ready([listener, stop], None):
        with suppress(BlockingIOError, ConnectionAbortedError):  # The client has disconnected meanwhile.
            accepted, _ = listener.accept()
            _sockets.add(accepted)
            return accepted
    return None


def connect(folder: Path) -> socket.socket:
    """Connect to the host of ``folder``. Raises OSError if no process is listening."""
    client = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        client.setblocking(False)  # A Unix socket connects or fails at once.
        with address(folder) as where:
            client.connect(where)
        _sockets.add(client)
    except BaseException:
        client.close()
        raise
    return client


def peer_pid(client: socket.socket) -> int | None:
    """Return the id of the listening process, even if that process never replies (SO_PEERCRED, unix(7)).

    Return None if the system does not provide the id.
    """
    if not hasattr(socket, "SO_PEERCRED"):
        return None
    try:
        credentials = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    except OSError:
        return None
    pid: int = struct.unpack("3i", credentials)[0]
    return pid or None


def _close_in_child() -> None:
    """Close a forked child's copies of this module's sockets.

    If the child kept them open, the other side would not notice when the parent exits.
    """
    for sock in list(_sockets):
        sock.close()
    _sockets.clear()


os.register_at_fork(after_in_child=_close_in_child)


class HostBusy(exceptions.HostLost):
    """No connection to the host is available at the moment.

    Callers try again until their deadline, as after the loss of a host, but the other connections stay in use.
    """


class Closed(Exception):
    """The other side closed the connection, or sent an invalid message."""


def send(sock: socket.socket, message: Any, timeout: float = SEND_TIMEOUT_SECONDS) -> None:
    """Send one message.

    Raises Closed if the connection fails, InternalTimeoutError if sending takes longer than ``timeout`` (seconds),
    and ValueError for a message larger than MAX_MESSAGE.
    """
    body = pack(message)
    if len(body) > MAX_MESSAGE:
        raise ValueError(f"a message of {len(body)} bytes is beyond the limit of {MAX_MESSAGE}")
    try:
        data = _LENGTH.pack(len(body)) + body
        if len(body) < _FITS:  # The other side has read all earlier messages, so this cannot block.
            _set_timeout(sock, None)
            sock.sendall(data)
            return
        _set_timeout(sock, 0)
        unsent = memoryview(data)
        deadline = monotonic() + timeout
        while unsent:
            _wait(sock, deadline, writing=True)
            with suppress(BlockingIOError):
                unsent = unsent[sock.send(unsent) :]
    except InternalTimeoutError:
        raise
    except OSError as error:
        raise_if_interruption(error)
        raise Closed(str(error)) from error


def receive(sock: socket.socket, deadline: float | None = None, limit: int = MAX_MESSAGE) -> Any:
    """Receive one message of at most ``limit`` bytes.

    Raises Closed if the connection ends or the data is not a valid message, and InternalTimeoutError if
    ``deadline`` (monotonic seconds) passes first.
    """
    return _complete(sock, _receive(sock, _FIRST_PIECE, deadline), deadline, limit)


def receive_begun(sock: socket.socket, deadline: float) -> Any:
    """Receive and decode one message from a socket on which data has already arrived.

    Raises Closed for an ended connection or invalid data, and InternalTimeoutError if ``deadline`` passes.
    """
    return _complete(sock, _receive(sock, _FIRST_PIECE, None), deadline, MAX_MESSAGE)


def _complete(sock: socket.socket, data: bytes, deadline: float | None, limit: int) -> Any:
    """Receive the rest of the message that begins with ``data``, and return the decoded message."""
    while len(data) < _LENGTH.size:
        data += _receive(sock, _FIRST_PIECE, deadline)
    (length,) = _LENGTH.unpack_from(data)
    if length > limit:
        raise Closed(f"a message of {length} bytes is beyond the limit of {limit}")
    pieces = [data[_LENGTH.size :]]  # Memory grows as data arrives: a claimed length allocates nothing.
    lacking = length - len(pieces[0])
    if lacking < 0:
        raise Closed("a message came before the previous one was answered")
    while lacking:
        pieces.append(_receive(sock, min(lacking, _PIECE), deadline))
        lacking -= len(pieces[-1])
    body = b"".join(pieces)
    pieces.clear()
    try:
        return unpack(body)
    except (ValueError, TypeError) as error:
        raise Closed(f"a message cannot be read ({type(error).__name__})") from error


@waits
def readable(sock: socket.socket, timeout: float | None) -> bool:
    """Return whether data arrives or the connection ends within ``timeout`` seconds (None: no limit)."""
    return bool(_ready([sock], timeout))


def _ready(sockets: list[socket.socket], timeout: float | None, *, writing: bool = False) -> list[int]:
    """Wait until a socket can be read, or written, or ``timeout`` expires. Return the ready sockets' descriptors."""
    if not hasattr(select, "poll"):  # eventlet removes poll(), but eventlet's select() has no descriptor limit.
        ready = select.select([], sockets, [], timeout)[1] if writing else select.select(sockets, [], [], timeout)[0]
        return [sock.fileno() for sock in ready]
    poll = select.poll()  # select(2) cannot handle descriptors above 1023.
    for sock in sockets:
        poll.register(sock, select.POLLOUT if writing else select.POLLIN)
    return [descriptor for descriptor, _ in poll.poll(None if timeout is None else timeout * 1000)]


def _wait(sock: socket.socket, deadline: float, *, writing: bool = False) -> None:
    """Wait until a socket is ready, or raise InternalTimeoutError at the deadline.

    The socket's own timeout is not used. It raises a plain TimeoutError, which looks like the caller's time limit.
    """
    if sock.fileno() >= 0 and not _ready([sock], max(deadline - monotonic(), 0.001), writing=writing):
        raise InternalTimeoutError("timed out")


def _receive(sock: socket.socket, most: int, deadline: float | None) -> bytes:
    if deadline is not None:
        _wait(sock, deadline)
    try:
        _set_timeout(sock, None)
        data = sock.recv(most)
    except OSError as error:
        raise_if_interruption(error)
        raise Closed(str(error)) from error
    if not data:
        raise Closed("the connection was closed")
    return data


def _set_timeout(sock: socket.socket, seconds: float | None) -> None:
    """Set the socket's timeout, unless the value is unchanged. Skipping the call saves a system call."""
    if sock.gettimeout() != seconds:
        sock.settimeout(seconds)


def encode_request(request: Request) -> tuple[Any, ...]:
    """Convert a write request to a tuple for the socket. The payload is already bytes, and is not encoded again."""
    name = request.id.to_bytes()
    kind = int(request.kind)
    return name, kind, request.payload, request.solo, request.lease, request.sent, request.parts_left, request.access


def decode_request(value: Sequence[Any]) -> Request:
    """Return the request that :func:`encode_request` encoded as ``value``."""
    name, kind, payload, solo, lease, sent, parts_left, access = value
    request = RequestId(name[:16], int.from_bytes(name[16:], "big"))
    decoded = Request(request, payload, solo=solo, lease=lease, sent=sent, kind=ItemKind(kind), parts_left=parts_left)
    decoded.access = Access.decode(access)
    return decoded


def encode_ran(ran: Result | StatementError) -> Any:
    """Return a statement's result or error as built-in types."""
    if isinstance(ran, StatementError):
        return ran.code, ran.message, ran.kind, ran.access_set
    return encode_result(ran), ran.new_ids, ran.access_set, ran.awaited


def decode_ran(value: Any) -> Result | StatementError:
    """Return the result or error that :func:`encode_ran` encoded as ``value``."""
    if isinstance(value[0], int):
        error = StatementError(*value[:3])
        error.access_set = _decode_access_set(value[3])
        return error
    result = decode_result(value[0])
    new_ids = value[1]
    assert result is not None
    result.new_ids = new_ids and NewIds(*new_ids)
    result.access_set = _decode_access_set(value[2])
    result.awaited = value[3]
    return result


def _decode_access_set(value: Any) -> AccessSet | None:
    if value is None:
        return None
    locks, references, pinned, found, *rest = value
    named = pinned and Pinned(*pinned), found and Found(found[0], [*map(tuple, found[1])])
    return AccessSet([*map(RowLock._make, locks)], references, *named, *rest)


_NAMED: dict[str, Any] = {each.__name__: each for each in (OriginClosed, Moved, LeaseLost, Ended, HostBusy)} | {
    name: getattr(exceptions, name)
    for name in (
        "DataError",
        "LeaseTimeout",
        "TransactionConflict",
        "CommitOutcomeUnknown",
        "HostLost",
        "OperationalError",
        "NotSupportedError",
    )
}


def encode_error(error: Exception) -> list[Any]:
    """Return the error reply for an exception. A type unknown to the client becomes an OperationalError."""
    if isinstance(error, StatementError):
        return ["error", "StatementError", error.code, error.message, error.kind]
    if isinstance(error, exceptions.Unavailable):
        return ["error", "Unavailable", str(error), error.reason, error.long_outage]
    for name, known in _NAMED.items():
        if type(error) is known:
            return ["error", name, str(error)]
    return ["error", "OperationalError", f"{type(error).__name__} in the process that hosts the node: {error}"]


def decode_error(answer: list[Any]) -> Exception:
    """Return the exception that :func:`encode_error` encoded as ``answer``."""
    _, name, *arguments = answer
    if name == "StatementError":
        return StatementError(*arguments)
    if name == "Unavailable":
        unavailable = exceptions.Unavailable(*arguments[:2])
        unavailable.long_outage = any(arguments[2:])
        return unavailable
    error: Exception = _NAMED.get(name, exceptions.OperationalError)(*arguments)
    return error
