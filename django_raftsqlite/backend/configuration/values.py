"""The options that are one number, truth value or word: the limits of each, and its default."""

from __future__ import annotations

import sys
from dataclasses import fields
from typing import Any, Literal, TypeVar

from ...core.node.api import NodeConfig
from .given import Given

N = TypeVar("N", int, float)

_ANY = (sys.float_info.min, sys.float_info.max)
_KIB = 1 << 10
_MIB = 1 << 20
_GIB = 1 << 30
_TIB = 1 << 40

SECONDS = {
    "timeout": _ANY,
    "lease_timeout": (0.05, 60.0),
    "election_timeout": (0.05, 60.0),
    "apply_timeout": _ANY,
    "max_staleness": _ANY,
    "slow_statement": _ANY,
}
"""From, to."""

BYTES = {
    # The upper end is what one message between an attached process and its host holds.
    "max_transaction_bytes": (_MIB, _GIB),
    "wal_limit": (_MIB, _TIB),
    "log_bytes": (_MIB, _TIB),
    "snapshot_rate": (64 * _KIB, _TIB),
}

PAGE_SIZES = (4096, 8192, 16384, 32768, 65536)

LONGEST_GROUP = 100
HIGHEST_PRIORITY = 1000

LOG_ENTRIES = (10, 1_000_000_000)

DEFAULTS: dict[str, Any] = {field.name: field.default for field in fields(NodeConfig)} | {
    "max_staleness": 5.0,
    "slow_statement": 1.0,  # what is proposed: without it none is slow
}


def read_seconds(given: Given, option: str) -> float:
    """Return a number of seconds within :data:`SECONDS`."""
    limits = least, most = SECONDS[option]
    span = "above 0" if limits == _ANY else f"from {least:g} to {most:g}"
    advice = f"Write a number of seconds {span}, such as {DEFAULTS[option]:g}."
    return float(_read_number(given, option, limits, advice))


def read_bytes(given: Given, option: str) -> int:
    """Return a number of bytes within :data:`BYTES`."""
    limits = least, most = BYTES[option]
    lower = f"{least >> 20} MiB" if least >> 20 else f"{least >> 10} KiB"
    example = f"{DEFAULTS[option]} ({DEFAULTS[option] >> 20} MiB)"
    advice = f"Write a number of bytes from {least} ({lower}) to {most} ({most >> 30} GiB), such as {example}."
    return _read_number(given, option, limits, advice)


def read_log_entries(given: Given) -> int:
    least, most = LOG_ENTRIES
    advice = f"Write a number of log entries from {least} to {most}, such as {DEFAULTS['log_entries']}."
    return _read_number(given, "log_entries", LOG_ENTRIES, advice)


def read_page_size(given: Given) -> int:
    """Return one of :data:`PAGE_SIZES`."""
    advice = f"Write one of {', '.join(map(str, PAGE_SIZES))}."
    size = _read_number(given, "page_size", (PAGE_SIZES[0], PAGE_SIZES[-1]), advice)
    if size not in PAGE_SIZES:
        given.problem("E005", "page_size", f"is {size}, which is not a power of two.", advice)
    return size


def _read_number(given: Given, option: str, limits: tuple[N, N], advice: str) -> N:
    """Return a number within the ``limits``. If those are whole numbers, it must be one too."""
    value = given.option(option)
    default: N = DEFAULTS[option]
    if value is None:
        return default
    least, most = limits
    if isinstance(value, bool) or not isinstance(value, int | type(least)):
        given.problem("E005", option, f"is {value!r}.", advice)
    elif not least <= value <= most:
        given.problem("E005", option, f"is {value!r}, which is out of range.", advice)
    else:
        return value
    return default


def read_host(given: Given) -> bool:
    advice = "Write True (this process may host the node) or False (it only attaches to one that does)."
    return given.flag("E005", "host", default=DEFAULTS["host"], advice=advice)


def read_priority(given: Given) -> int:
    """Return how much this node is preferred as the leader."""
    advice = f"Write a whole number from 0 (leads only if no other node can) to {HIGHEST_PRIORITY}; the default is 1."
    return _read_number(given, "priority", (0, HIGHEST_PRIORITY), advice)


def read_label(given: Given, option: str, example: str) -> str:
    """Return the name of a zone or a group; empty for none."""
    value = given.option(option)
    if value is None:
        return ""
    if isinstance(value, str) and value.isprintable() and 0 < len(value) <= LONGEST_GROUP:
        return value
    advice = f"Write a name of up to {LONGEST_GROUP} characters, {example}."
    given.problem("E005", option, f"is {value!r:.200}.", advice)
    return ""


def read_on_divergence(given: Given) -> Literal["resync", "stop"]:
    """Return what the node does if its content differs from the others'."""
    advice = (
        'Write "resync" (a node whose content differs copies it from a healthy member) or "stop" (it serves nothing '
        "until you repair it)."
    )
    return "stop" if given.choice("E005", "on_divergence", ("resync", "stop"), advice) == "stop" else "resync"
