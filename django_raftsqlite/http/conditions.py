"""Conditional requests (RFC 9110, section 13). Each such header is obeyed or refused."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import NamedTuple

from .parsing import BadRequest

_BY_TAG = ("If-Match", "If-None-Match")
_OTHERS = ("If-Modified-Since", "If-Unmodified-Since", "If-Range")
_TAG = re.compile(r'(W/)?"([!#-~]*)"|(\d+|\*)', re.ASCII)


def refuse_conditions(headers: Mapping[str, str], *, has_etag: bool) -> None:
    """Raise BadRequest for a condition that cannot be evaluated. Only a single key has an ETag."""
    for name in _OTHERS if has_etag else _BY_TAG + _OTHERS:
        if name in headers:
            raise BadRequest(
                f"{name} is not supported here: use If-Match or If-None-Match with GET, PUT or DELETE on a single key"
            )


class Conditions(NamedTuple):
    """The tags in `If-Match` and in `If-None-Match`, or None without that header. A `*` stays a `*`."""

    match: frozenset[str] | None
    none_match: frozenset[str] | None

    @classmethod
    def of(cls, headers: Mapping[str, str]) -> Conditions:
        """Parse the headers. Raises BadRequest."""
        return cls(_tags(headers, "If-Match", weak=False), _tags(headers, "If-None-Match", weak=True))

    def failing(self, version: int | None) -> str | None:
        """Return the header whose condition is false for a key with this version (None: there is no such key)."""
        current = set() if version is None else {"*", f'"{version}"'}
        if self.match is not None and not self.match & current:
            return "If-Match"
        return "If-None-Match" if self.none_match is not None and self.none_match & current else None


def _tags(headers: Mapping[str, str], name: str, *, weak: bool) -> frozenset[str] | None:
    """Return a header's tags, including weak ones only if the comparison is ``weak``."""
    if name not in headers:
        return None
    found = [_TAG.fullmatch(part.strip()) for part in headers[name].split(",")]
    if not all(found):
        raise BadRequest(f'{name} must be *, or ETags of this key such as "4711"')
    return frozenset(
        "*" if tag[3] == "*" else f'"{tag[3] or tag[2]}"' for tag in found if tag and (weak or not tag[1])
    )
