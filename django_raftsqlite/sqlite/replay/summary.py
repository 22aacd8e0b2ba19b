"""Descriptions of a log entry's requests, for operators who must decide whether to abort a request."""

from __future__ import annotations

from typing import NamedTuple

from ..entry import ItemKind, decode_entry, decode_transaction, without_seen
from .parts import decode_parted

SHOWN = 300
"""The most characters of a statement that a summary shows."""


class RequestSummary(NamedTuple):
    """A description of the transaction, part or restore at ``position`` in an entry."""

    position: int
    text: str


def requests_in(payload: bytes) -> list[RequestSummary]:
    """Describe each request in an entry that can be aborted. Raises MalformedEntry."""
    summaries = []
    for position, (item, _seen) in enumerate(map(without_seen, decode_entry(payload).items)):
        if item.kind is ItemKind.TRANSACTION:
            first, *others = [statement.sql for statement in decode_transaction(item.payload).statements] or [""]
            more = f" (and {len(others)} more)" if others else ""
            summaries.append(RequestSummary(position, f"{' '.join(first[: 4 * SHOWN].split())[:SHOWN]}{more}"))
        elif item.kind is ItemKind.PARTED_TRANSACTION:
            size = decode_parted(item.payload).size
            summaries.append(RequestSummary(position, f"a large transaction of {size >> 20} MiB"))
        elif item.kind is ItemKind.PART:
            summaries.append(RequestSummary(position, "a part of a large transaction"))
        elif item.kind is ItemKind.RESTORE:
            summaries.append(RequestSummary(position, "a restore"))
    return summaries


def statements_in(payload: bytes) -> str:
    """Return the beginning of each different statement in an entry, as far as they are shown."""
    items = (item for item, _ in map(without_seen, decode_entry(payload).items) if item.kind is ItemKind.TRANSACTION)
    texts = (each.sql[: SHOWN // 2] for item in items for each in decode_transaction(item.payload).statements)
    return " ".join("; ".join(dict.fromkeys(texts)).split())[: 3 * SHOWN]
