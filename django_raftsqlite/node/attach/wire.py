"""The node's Unix socket: where it is, and what an attached process and its host say to each other over it.

One request, one answer, in turn. A request is ``[verb, *arguments]``; an answer ``["ok", value]`` or
``["error", name, *arguments]``, where the name is an exception both sides know. Only processes that may open
the socket (its file mode) get this far; still, nothing is unpickled and sizes are bounded.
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
from ...sqlite.entry import ItemKind, RequestId, Result, decode_result, encode_result, pack, unpack
from ...sqlite.errors import StatementError
from ..api import Ended, LeaseLost, Moved
from ..requests import OriginClosed, Request

PROTOCOL = 9

SOCKET_NAME = "socket"
MAX_SOCKET_PATH = 103  # sun_path has 104 bytes on macOS and 108 on Linux, one of them a NUL
DESCRIPTORS = Path("/proc/self/fd")
SHORT_FOLDER = "/tmp"  # noqa: S108 - only a private folder is made there; TMPDIR may itself be too long
MAX_MESSAGE = (1024 + 1) * 1024 * 1024
"""Bytes. Holds the largest statement of the largest transaction that can be asked for."""
MAX_HELLO = 4096
"""Bytes of the first message, before it is known that the other side is a process of this version."""
SEND_TIMEOUT_SECONDS = 30.0
_FITS = 2048
"""Bytes that the buffer of a Unix socket holds on every system."""
_FIRST_PIECE = 16 * 1024
_PIECE = 1024 * 1024
_LENGTH = struct.Struct(">I")

_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()


@contextmanager
def address(folder: Path) -> Iterator[str]:
    """Give an address of the socket in ``folder`` that is short enough, until the block ends. Raises OSError.

    Linux reaches a long path through a descriptor of the folder, which needs no writable place. Other systems reach
    it through a temporary link.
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
        # Not TemporaryDirectory: a child that is forked meanwhile would remove it when it ends.
        link = Path(tempfile.mkdtemp(prefix="raftsqlite-", dir=SHORT_FOLDER), "node")
        try:
            link.symlink_to(folder.absolute())
            yield str(link / SOCKET_NAME)
        finally:
            link.unlink(missing_ok=True)
            link.parent.rmdir()


def listen(folder: Path, mode: int) -> socket.socket:
    """A listening socket in ``folder`` with exactly ``mode``; replaces the one of a host that died.

    Call it only with the folder's lock held.
    """
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        with address(folder) as where:
            Path(where).unlink(missing_ok=True)
            listener.bind(where)
            # Nobody can connect before listen(2), so the mode that the umask gave it until now lets nobody in.
            Path(where).chmod(mode)
            listener.listen(128)
        listener.setblocking(False)
        _sockets.add(listener)
    except BaseException:
        listener.close()
        raise
    return listener


def pair() -> tuple[socket.socket, socket.socket]:
    """Return two connected sockets that no forked child keeps. Raises OSError."""
    ends = socket.socketpair()
    _sockets.update(ends)
    return ends


def accept(listener: socket.socket, stop: socket.socket) -> socket.socket | None:
    """Wait for the next connection; return None as soon as ``stop`` is readable. Raises OSError.

    To shut the listener down would not end the wait on macOS.
    """
    while stop.fileno() not in _readable([listener, stop], None):
        with suppress(BlockingIOError, ConnectionAbortedError):  # the other side has given up meanwhile
            accepted, _ = listener.accept()
            _sockets.add(accepted)
            return accepted
    return None


def connect(folder: Path, timeout: float) -> socket.socket:
    """Connect to the host of ``folder``. Raises OSError when nobody listens."""
    client = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        client.settimeout(timeout)
        with address(folder) as where:
            client.connect(where)
        _sockets.add(client)
    except BaseException:
        client.close()
        raise
    return client


def peer_pid(client: socket.socket) -> int | None:
    """The process that listened, even when it never answers (SO_PEERCRED, unix(7)); None where it cannot be told."""
    if not hasattr(socket, "SO_PEERCRED"):
        return None
    try:
        credentials = client.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
    except OSError:
        return None
    pid: int = struct.unpack("3i", credentials)[0]
    return pid or None


def _close_in_child() -> None:
    """While a forked child has them open, the other side would not notice that the parent has ended."""
    for sock in list(_sockets):
        sock.close()
    _sockets.clear()


os.register_at_fork(after_in_child=_close_in_child)


class Closed(Exception):
    """The other side has gone."""


def send(sock: socket.socket, message: Any, timeout: float = SEND_TIMEOUT_SECONDS) -> None:
    """Send one message. Raises Closed; TimeoutError when it takes longer than ``timeout`` (seconds); ValueError for
    one beyond MAX_MESSAGE."""
    body = pack(message)
    if len(body) > MAX_MESSAGE:
        raise ValueError(f"a message of {len(body)} bytes is beyond the limit of {MAX_MESSAGE}")
    try:
        # The other side has read all that came before, so a small message needs no wait.
        _set_timeout(sock, None if len(body) < _FITS else timeout)
        sock.sendall(_LENGTH.pack(len(body)) + body)
    except TimeoutError:
        raise
    except OSError as error:
        raise Closed(str(error)) from error


def receive(sock: socket.socket, deadline: float | None = None, limit: int = MAX_MESSAGE) -> Any:
    """Receive one message of at most ``limit`` bytes. Raises Closed, also for what is none; TimeoutError when
    ``deadline`` (monotonic seconds) passes first."""
    return _complete(sock, _receive(sock, _FIRST_PIECE, deadline), deadline, limit)


def receive_begun(sock: socket.socket, deadline: float) -> Any:
    """As :func:`receive`, on a socket that is :func:`readable`."""
    return _complete(sock, _receive(sock, _FIRST_PIECE, None), deadline, MAX_MESSAGE)


def _complete(sock: socket.socket, data: bytes, deadline: float | None, limit: int) -> Any:
    """Return the message that begins with ``data``."""
    while len(data) < _LENGTH.size:
        data += _receive(sock, _FIRST_PIECE, deadline)
    (length,) = _LENGTH.unpack_from(data)
    if length > limit:
        raise Closed(f"a message of {length} bytes is beyond the limit of {limit}")
    pieces = [data[_LENGTH.size :]]  # room is made as they come: a length alone takes no memory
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


def readable(sock: socket.socket, timeout: float | None) -> bool:
    """Whether something comes, or the end does, within ``timeout`` seconds (None: however long it takes)."""
    return bool(_readable([sock], timeout))


def _readable(sockets: list[socket.socket], timeout: float | None) -> list[int]:
    """Wait until one of the sockets is readable, and return the descriptors of those that are."""
    if not hasattr(select, "poll"):  # eventlet takes it away, and its own select() has not that limit
        return [sock.fileno() for sock in select.select(sockets, [], [], timeout)[0]]
    poll = select.poll()  # select(2) knows no descriptors above 1023
    for sock in sockets:
        poll.register(sock, select.POLLIN)
    return [descriptor for descriptor, _ in poll.poll(None if timeout is None else timeout * 1000)]


def _receive(sock: socket.socket, most: int, deadline: float | None) -> bytes:
    try:
        _set_timeout(sock, None if deadline is None else max(deadline - monotonic(), 0.001))
        data = sock.recv(most)
    except TimeoutError:
        raise
    except OSError as error:
        raise Closed(str(error)) from error
    if not data:
        raise Closed("the connection was closed")
    return data


def _set_timeout(sock: socket.socket, seconds: float | None) -> None:
    """Set it only if it changes: that is a system call, and so is the wait that precedes each call with a timeout."""
    if sock.gettimeout() != seconds:
        sock.settimeout(seconds)


def encode_request(request: Request) -> tuple[Any, ...]:
    """A request as plain types; its transaction stays the bytes that its author made of it."""
    return request.id.to_bytes(), int(request.kind), request.payload, request.solo, request.lease, request.sent


def decode_request(value: Sequence[Any]) -> Request:
    """The inverse of :func:`encode_request`."""
    name, kind, payload, solo, lease, sent = value
    request = RequestId(name[:16], int.from_bytes(name[16:], "big"))
    return Request(request, payload, solo=solo, lease=lease, sent=sent, kind=ItemKind(kind))


def encode_ran(ran: Result | StatementError) -> Any:
    """Return a statement's results as plain types."""
    if isinstance(ran, StatementError):
        return ran.code, ran.message, ran.kind
    return (encode_result(ran),)


def decode_ran(value: Any) -> Result | StatementError:
    """The inverse of :func:`encode_ran`."""
    if len(value) > 1:
        return StatementError(*value)
    result = decode_result(value[0])
    assert result is not None
    return result


_NAMED: dict[str, Any] = {"OriginClosed": OriginClosed, "Moved": Moved, "LeaseLost": LeaseLost, "Ended": Ended} | {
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
    """An exception as an answer; one that the other side does not know becomes an OperationalError."""
    if isinstance(error, StatementError):
        return ["error", "StatementError", error.code, error.message, error.kind]
    if isinstance(error, exceptions.Unavailable):
        return ["error", "Unavailable", str(error), error.reason]
    for name, known in _NAMED.items():
        if type(error) is known:
            return ["error", name, str(error)]
    return ["error", "OperationalError", f"{type(error).__name__} in the process that hosts the node: {error}"]


def decode_error(answer: list[Any]) -> Exception:
    """The inverse of :func:`encode_error`."""
    _, name, *arguments = answer
    if name == "StatementError":
        return StatementError(*arguments)
    if name == "Unavailable":
        return exceptions.Unavailable(*arguments)
    error: Exception = _NAMED.get(name, exceptions.OperationalError)(*arguments)
    return error
