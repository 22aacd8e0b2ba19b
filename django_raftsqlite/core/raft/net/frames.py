"""The length-prefixed msgpack frames that a TCP session between two members carries."""

from __future__ import annotations

import struct
from collections.abc import Mapping
from typing import Any

import msgpack

MAX_FRAME = 16 * 1024 * 1024
"""The largest body (bytes) an authenticated peer may send."""

MAX_HELLO = 4 * 1024
"""The largest body (bytes) accepted from a peer that has not authenticated."""

KEEPALIVE = b"\0\0\0\0"
"""A frame without a body, which only shows that the sender is alive."""

_LENGTH = struct.Struct(">I")
_KEEP_PACKER = 1024 * 1024


class FrameError(Exception):
    """The peer sent bytes that are not frames of this protocol, or a message is too large for a frame."""


class FrameEncoder:
    """Encodes messages as frames. Each thread needs a separate encoder, because the packer's buffer is reused."""

    def __init__(self) -> None:
        self._packer = msgpack.Packer(use_bin_type=True)

    def encode(self, message: Mapping[str, Any]) -> bytes:
        """Return the frame for ``message``, which may contain only built-in types.

        Raises FrameError if the body exceeds MAX_FRAME, and TypeError, ValueError or OverflowError for a value that
        msgpack cannot encode.
        """
        body: bytes = self._packer.pack(message)
        if len(body) > _KEEP_PACKER:
            # A packer never shrinks its buffer, so one large entry would hold memory until the process exits.
            self._packer = msgpack.Packer(use_bin_type=True)
        if len(body) > MAX_FRAME:
            raise FrameError(f"a message of {len(body)} bytes exceeds the limit of {MAX_FRAME}")
        return _LENGTH.pack(len(body)) + body


class FrameDecoder:
    """Splits one peer's byte stream into messages.

    The length that a peer announces is checked against ``limit`` (bytes) before any of the body is kept. The limit
    may be raised between two frames. Invariant: the decoder holds at most ``limit`` bytes of an unfinished frame,
    plus one read of the socket.
    """

    def __init__(self, limit: int = MAX_HELLO) -> None:
        self.limit = limit
        self._data = bytearray()
        self._at = 0

    def feed(self, data: bytes) -> None:
        """Append bytes received from the socket."""
        if self._at:
            del self._data[: self._at]
            self._at = 0
        self._data += data

    @property
    def incomplete(self) -> bool:
        """Whether the buffer holds received bytes that :meth:`read` has not yet returned as a message."""
        return len(self._data) > self._at

    def read(self) -> dict[str, Any] | None:
        """Return the next message, or None if no complete message has arrived. Keepalives are skipped.

        Raises FrameError, after which the stream is unusable.
        """
        while len(self._data) - self._at >= _LENGTH.size:
            (length,) = _LENGTH.unpack_from(self._data, self._at)
            if length > self.limit:
                raise FrameError(f"a frame of {length} bytes exceeds the limit of {self.limit}")
            begin = self._at + _LENGTH.size
            if len(self._data) < begin + length:
                return None
            self._at = begin + length
            if length:
                with memoryview(self._data) as view, view[begin : self._at] as body:
                    return _decode(body, self.limit)
        return None


def _decode(body: memoryview, limit: int) -> dict[str, Any]:
    # Limit every container to the number of items that the frame could hold, because msgpack allocates an array right
    # after reading the announced length.
    items = min(len(body), limit // 8)
    try:
        message = msgpack.unpackb(
            body,
            raw=False,
            ext_hook=_refuse_extension,
            max_str_len=len(body),
            max_bin_len=len(body),
            max_array_len=items,
            max_map_len=items,
            max_ext_len=0,
        )
    except (ValueError, TypeError, msgpack.UnpackException, RecursionError) as error:
        # msgpack's error message may quote the peer's bytes, so only the exception's type is reported.
        raise FrameError(f"a frame of {len(body)} bytes is not msgpack ({type(error).__name__})") from None
    if type(message) is not dict:
        raise FrameError("a frame does not hold a map")
    return message


def _refuse_extension(code: int, _data: bytes) -> Any:
    raise ValueError(f"extension type {code}")
