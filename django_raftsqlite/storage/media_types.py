"""The media types of files, also on a machine without ``/etc/mime.types``, where Python knows only a few."""

from __future__ import annotations

import mimetypes
import posixpath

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


def media_type(name: str) -> str | None:
    """Return the type for a file's name. A compressed file has none, since browsers must not unpack it."""
    # Python takes the name for a URL.
    guessed, compression = mimetypes.guess_type(f"/{name.replace('?', '_').replace('#', '_')}", strict=False)
    return None if compression else guessed or _COMMON.get(posixpath.splitext(name)[1].lower())
