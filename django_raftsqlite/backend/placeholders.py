"""Converts Django's "format" and "pyformat" styles of parameters to the driver's "qmark" and "named"."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.db.backends.sqlite3.base import FORMAT_QMARK_REGEX

from ..core.sqlite.text import cached_if_short


@cached_if_short(2048)
def _qmark(query: str) -> str:
    """Convert the "format" style to "qmark". A short result is cached, since the ORM repeats its queries."""
    return FORMAT_QMARK_REGEX.sub("?", query).replace("%%", "%")


def driver_style(query: str, params: Any = None) -> tuple[str, Any]:
    """Return a query and its parameters in the driver's style. A literal ``%s`` is written ``%%s``."""
    if params is None:
        return query, ()
    named = type(params) is not tuple and isinstance(params, Mapping)  # the ORM's tuples are spared the slow check
    return (query % {name: f":{name}" for name in params} if named else _qmark(query)), params
