"""Sends stored files over HTTP, with validators and ranges (RFC 9110, sections 13 and 14)."""

from __future__ import annotations

import logging
import mimetypes
import posixpath
import re
from collections.abc import AsyncIterator, Iterator, Sequence
from typing import Any

from asgiref.sync import sync_to_async
from django.core.exceptions import SuspiciousFileOperation
from django.core.files.storage import Storage
from django.db import OperationalError, transaction
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.utils.cache import get_conditional_response
from django.utils.http import content_disposition_header, http_date
from django.views.decorators.http import require_safe

from ..backend.consistency import UserSession
from .backend import GroupStorage, group_storage
from .store import CHUNK, Entry, Store

logger = logging.getLogger("django_raftsqlite.storage")

_RANGE = re.compile(r"bytes=([0-9]{0,30})-([0-9]{0,30})", re.IGNORECASE)
_SAFETY = {"X-Content-Type-Options": "nosniff", "Content-Security-Policy": "sandbox"}
_PDF_POLICY = "default-src 'none'; style-src 'unsafe-inline'"
"""Safari shows no PDF in a sandbox. A PDF's own scripts run in the browser's viewer, apart from the site."""

_OFFICE = "application/vnd.openxmlformats-officedocument"
_OPEN_DOCUMENT = "application/vnd.oasis.opendocument"
_COMMON = {
    ".apng": "image/apng",
    ".avif": "image/avif",
    ".jfif": "image/jpeg",
    ".jxl": "image/jxl",
    ".webp": "image/webp",
    ".flac": "audio/flac",
    ".m4a": "audio/mp4",
    ".mka": "audio/matroska",
    ".oga": "audio/ogg",
    ".ogg": "audio/ogg",
    ".weba": "audio/webm",
    ".m4v": "video/mp4",
    ".mkv": "video/matroska",
    ".ogv": "video/ogg",
    ".wmv": "video/x-ms-wmv",
    ".otf": "font/otf",
    ".ttf": "font/ttf",
    ".woff": "font/woff",
    ".woff2": "font/woff2",
    ".ics": "text/calendar",
    ".md": "text/markdown",
    ".docx": f"{_OFFICE}.wordprocessingml.document",
    ".pptx": f"{_OFFICE}.presentationml.presentation",
    ".xlsx": f"{_OFFICE}.spreadsheetml.sheet",
    ".odg": f"{_OPEN_DOCUMENT}.graphics",
    ".odp": f"{_OPEN_DOCUMENT}.presentation",
    ".ods": f"{_OPEN_DOCUMENT}.spreadsheet",
    ".odt": f"{_OPEN_DOCUMENT}.text",
    ".epub": "application/epub+zip",
    ".geojson": "application/geo+json",
    ".7z": "application/x-7z-compressed",
    ".rar": "application/vnd.rar",
}


@transaction.non_atomic_requests
@require_safe
def serve(
    request: HttpRequest, name: str, *, public: Sequence[str], storage: str | Storage = "default", max_age: int = 0
) -> HttpResponseBase:
    """Send a file to anybody, if it is in a directory that ``public`` lists. The directory "" contains all files.

    ``storage`` is a key of ``STORAGES``. Browsers and the nginx of ``raft init`` may keep the file for ``max_age``
    seconds, even after it is deleted. By default they ask each time. The view handles ``ETag``,
    ``If-Modified-Since``, ``HEAD`` and a single range, and streams under WSGI and ASGI. ``GZipMiddleware`` compresses
    only files of up to 256 KiB.

    A file's type comes from its extension. Files are sent with ``nosniff`` and ``Content-Security-Policy: sandbox``.
    Audio and video also get ``allow-same-origin``, which Chrome needs. PDFs get no sandbox, because Safari could not
    show them.
    """
    directories = [directory.strip("/") for directory in ([public] if isinstance(public, str) else public)]
    if not any(name.startswith(f"{directory}/") or not directory for directory in directories):
        raise Http404("This file is not in a public directory.")
    found = group_storage(storage)
    with UserSession():  # The user's own plays no part, because its cookie must not get into a shared cache.
        return _respond(request, name, found, {"Cache-Control": f"public, max-age={max_age}"})


def respond(
    request: HttpRequest,
    name: str | None,
    *,
    storage: str | Storage = "default",
    as_attachment: bool = False,
    filename: str = "",
) -> HttpResponseBase:
    """Return a private response with any file. The caller has checked that this user may see the file.

    ``as_attachment`` and ``filename`` mean what they do for Django's FileResponse. Raises Http404.
    """
    found = group_storage(storage)
    if not name:  # an empty FileField
        raise Http404("There is no such file.")
    # Django escapes line breaks, except for one at the end.
    disposition = content_disposition_header(as_attachment, (filename or posixpath.basename(name)).rstrip("\n"))
    headers = {"Cache-Control": "private, no-cache", "Content-Disposition": disposition or "inline"}
    return _respond(request, name, found, headers, filename=filename)


def _respond(
    request: HttpRequest,
    name: str,
    storage: GroupStorage,
    headers: dict[str, str],
    *,
    filename: str = "",
) -> HttpResponseBase:
    try:
        entry = storage.find(name)
        if entry is None:
            raise Http404("There is no such file.")
        kind = media_type(entry.name) or media_type(filename) or "application/octet-stream"
        return _send(request, storage.store, entry, kind, headers)
    except (SuspiciousFileOperation, FileNotFoundError):
        raise Http404("There is no such file.") from None
    except OperationalError as error:
        logger.warning("the file %r cannot be served: %s", name, error)
        headers = {"Retry-After": "1", "Cache-Control": "no-store"}
        return HttpResponse("Please try again in a moment.\n", "text/plain", 503, headers=headers)


def _send(request: HttpRequest, store: Store, entry: Entry, kind: str, headers: dict[str, str]) -> HttpResponseBase:
    etag = f'"{entry.sha256}"'
    headers = {**headers, **_SAFETY, "ETag": etag, "Last-Modified": http_date(entry.modified)}
    if kind.startswith(("audio/", "video/")):
        # Chromium's player fetches the file again, and cannot do so without an origin. Scripts stay forbidden.
        headers["Content-Security-Policy"] = "sandbox allow-same-origin"
    elif kind == "application/pdf":
        headers["Content-Security-Policy"] = _PDF_POLICY
    if conditional := get_conditional_response(request, etag, int(entry.modified)):
        for header, value in (headers if conditional.status_code == 304 else _SAFETY).items():
            conditional[header] = value
        return conditional
    start = 0
    end = entry.size
    status = 200
    if request.method == "GET" and request.META.get("HTTP_IF_RANGE", etag) == etag:
        wanted = _range(request.META.get("HTTP_RANGE", ""), entry.size)
        if wanted is not None:
            start, end = wanted
            if start >= end:
                return HttpResponse(status=416, headers={**_SAFETY, "Content-Range": f"bytes */{entry.size}"})
            status = 206
            headers["Content-Range"] = f"bytes {start}-{end - 1}/{entry.size}"
    if status == 206 or entry.size > CHUNK:
        # GZipMiddleware would compress a range, and under ASGI each chunk alone, of which browsers read the first.
        headers["Content-Encoding"] = "identity"
    headers["Content-Type"] = kind
    headers["Content-Length"] = str(end - start)
    headers["Accept-Ranges"] = "bytes"
    pieces: Any = store.read(entry, start, start if request.method == "HEAD" else end)
    if end - start <= CHUNK:
        return HttpResponse(b"".join(pieces), status=status, headers=headers)
    # Under ASGI, Django would collect all of a plain iterator in memory.
    pieces = _asynchronous(pieces) if hasattr(request, "scope") else pieces
    return StreamingHttpResponse(pieces, status=status, headers=headers)


def media_type(name: str) -> str | None:
    """Return the type for a file's name. A compressed file has none, since browsers must not unpack it.

    Without ``/etc/mime.types``, Python knows only a few types.
    """
    # Python takes the name for a URL.
    guessed, compression = mimetypes.guess_type(f"/{name.replace('?', '_').replace('#', '_')}", strict=False)
    return None if compression else guessed or _COMMON.get(posixpath.splitext(name)[1].lower())


def _range(header: str, size: int) -> tuple[int, int] | None:
    """Return the start and end of a single range. Several ranges and malformed ones give None: the whole file."""
    match = _RANGE.fullmatch(header.strip())
    if match is None or not size:
        return None
    first, last = match.groups()
    if not first:
        return (max(size - int(last), 0), size) if last else None
    if last and int(last) < int(first):
        return None
    return int(first), min(int(last) + 1, size) if last else size


async def _asynchronous(pieces: Iterator[bytes]) -> AsyncIterator[bytes]:
    read = sync_to_async(lambda: next(pieces, b""), thread_sensitive=False)
    while piece := await read():
        yield piece
