"""Reads a request's body, and refuses an incomplete one (RFC 9112, sections 6 and 8)."""

from __future__ import annotations

import gzip
import zlib
from typing import Protocol

from django.http import HttpRequest

from ..core.common.interruptions import raise_if_interruption
from .limits import MIB, MOST_BODY
from .parsing import BadRequest

GZIP = b"\x1f\x8b"


class Stream(Protocol):
    """Bytes that are read in blocks. A block is shorter than ``size`` only at the end."""

    def read(self, size: int, /) -> bytes: ...


class Body:
    """Reads the body of one request, however the server frames it. Raises BadRequest if the body was cut off."""

    def __init__(self, request: HttpRequest) -> None:
        self._source: Stream = request
        self._received = 0
        self._ahead = b""
        length = str(request.META.get("CONTENT_LENGTH") or "")
        if length and not (length.isascii() and length.isdigit() and len(length) < 20):
            raise BadRequest("Content-Length is not a number")
        if "Content-Range" in request.headers:
            raise BadRequest("Content-Range is not supported: send the whole body in one request")
        self.length = int(length) if length else None
        if not length and "Transfer-Encoding" in request.headers and "wsgi.input" in request.META:
            # Under WSGI, Django takes a body without Content-Length for an empty one.
            if not request.META.get("wsgi.input_terminated"):
                raise BadRequest("this server cannot read a chunked body: send a Content-Length", status=411)
            self._source = request.META["wsgi.input"]

    def read(self, size: int, /) -> bytes:
        """Return the next ``size`` bytes, or fewer at the end."""
        parts, self._ahead = [self._ahead[:size]], self._ahead[size:]
        size -= len(parts[0])
        while size > 0:
            try:
                part = self._source.read(size)
            except Exception as error:  # each server has its own exceptions for broken chunks
                raise_if_interruption(error, foreign=True)
                raise BadRequest("the body did not arrive whole, so nothing was done") from error
            if not part:
                if self.length is not None and self._received < self.length:
                    raise BadRequest(f"only {self._received} of {self.length} bytes arrived, so nothing was done")
                break
            parts.append(part)
            self._received += len(part)
            size -= len(part)
        return b"".join(parts)

    def unpacked(self) -> Stream:
        """Return the content of a body that may be compressed with gzip. Nothing must have been read yet."""
        self._ahead = self.read(len(GZIP))
        return _Unpacked(self) if self._ahead == GZIP else self


class _Unpacked:
    def __init__(self, body: Body) -> None:
        self._file = gzip.GzipFile(fileobj=body, mode="rb")  # type: ignore[call-overload]  # it never seeks

    def read(self, size: int, /) -> bytes:
        try:
            return bytes(self._file.read(size))
        except (EOFError, gzip.BadGzipFile, zlib.error) as error:
            raise BadRequest(f"the gzip data is damaged or incomplete, so nothing was done: {error}") from error


def read_body(request: HttpRequest) -> bytes:
    """Return the whole body of a request. Raises BadRequest."""
    if request.headers.get("Content-Encoding", "identity").strip().lower() != "identity":
        raise BadRequest("Content-Encoding is not supported here: send the body uncompressed", status=415)
    body = Body(request)
    return read_rest(body, body.length or 0)


def read_rest(stream: Stream, announced: int = 0) -> bytes:
    """Read to the end, within the limit for a request. Raises BadRequest, at once if too much is ``announced``."""
    if announced > MOST_BODY or len(found := stream.read(MOST_BODY + 1)) > MOST_BODY:
        raise BadRequest(f"a request is limited to {MOST_BODY // MIB} MiB: split it up", status=413)
    return found
