"""Describes a log entry in words, for people who have to decide about it."""

from __future__ import annotations

from typing import NamedTuple

from ..entry import ItemKind, decode_entry, decode_transaction, without_seen
from .parts import decode_parted

SHOWN = 300
"""Characters of a statement."""


class RequestSummary(NamedTuple):
    """A transaction, one of its parts, or a restore, at ``position`` in its entry."""

    position: int
    text: str


def requests_in(payload: bytes) -> list[RequestSummary]:
    """Return the requests of an entry that can be aborted. Raises MalformedEntry."""
    found = []
    for position, (item, _seen) in enumerate(map(without_seen, decode_entry(payload).items)):
        if item.kind is ItemKind.TRANSACTION:
            first, *others = [statement.sql for statement in decode_transaction(item.payload).statements] or [""]
            more = f" (and {len(others)} more)" if others else ""
            found.append(RequestSummary(position, f"{' '.join(first[: 4 * SHOWN].split())[:SHOWN]}{more}"))
        elif item.kind is ItemKind.PARTED_TRANSACTION:
            size = decode_parted(item.payload).size
            found.append(RequestSummary(position, f"a large transaction of {size >> 20} MiB"))
        elif item.kind is ItemKind.PART:
            found.append(RequestSummary(position, "a part of a large transaction"))
        elif item.kind is ItemKind.RESTORE:
            found.append(RequestSummary(position, "a restore"))
    return found
