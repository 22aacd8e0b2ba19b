"""The options that are one number, truth value or word: the limits of each, and its default."""

from __future__ import annotations

import math
from dataclasses import fields
from typing import Any, Literal

from ..common.wording import suggest
from ..node.api import NodeConfig
from .given import Given

_ANY = (0.0, math.inf)
_KIB, _MIB, _GIB, _TIB = 1 << 10, 1 << 20, 1 << 30, 1 << 40

SECONDS = {
    "timeout": _ANY,
    "lease_timeout": (0.05, 60.0),
    "election_timeout": (0.05, 60.0),
    "apply_timeout": _ANY,
    "max_staleness": _ANY,
    "slow_statement": _ANY,
}
"""From, to; 0 itself is never one."""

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

ENTRIES = {"log_entries": (10, 1_000_000_000)}

DEFAULTS: dict[str, Any] = {field.name: field.default for field in fields(NodeConfig)} | {
    "max_staleness": 5.0,
    "slow_statement": 1.0,  # what is proposed: without it none is slow
}


def read_seconds(given: Given, option: str) -> float:
    """Return a number of seconds within :data:`SECONDS`."""
    value = given.option(option)
    default: float = DEFAULTS[option]
    least, most = SECONDS[option]
    if value is None:
        return default
    limits = "a number of seconds above 0" if least == 0 else f"a number of seconds from {least:g} to {most:g}"
    advice = f"Write {limits}, such as {default:g}."
    if isinstance(value, bool) or not isinstance(value, int | float) or not math.isfinite(value):
        given.problem("E005", option, f"is {value!r}.", advice)
    elif value <= 0 or not least <= value <= most:
        given.problem("E005", option, f"is {value!r}, which is out of range.", advice)
    else:
        return float(value)
    return default


def read_bytes(given: Given, option: str) -> int:
    """Return a number of bytes within :data:`BYTES`."""
    limits = least, most = BYTES[option]
    lower = f"{least >> 20} MiB" if least >> 20 else f"{least >> 10} KiB"
    example = f"{DEFAULTS[option]} ({DEFAULTS[option] >> 20} MiB)"
    advice = f"Write a number of bytes from {least} ({lower}) to {most} ({most >> 30} GiB), such as {example}."
    return _read_whole(given, option, limits, advice)


def read_entries(given: Given, option: str) -> int:
    """Return a number of log entries within :data:`ENTRIES`."""
    limits = least, most = ENTRIES[option]
    return _read_whole(
        given, option, limits, f"Write a number of log entries from {least} to {most}, such as {DEFAULTS[option]}."
    )


def read_page_size(given: Given) -> int:
    """Return one of :data:`PAGE_SIZES`."""
    advice = f"Write one of {', '.join(map(str, PAGE_SIZES))}."
    size = _read_whole(given, "page_size", (PAGE_SIZES[0], PAGE_SIZES[-1]), advice)
    if size not in PAGE_SIZES:
        given.problem("E005", "page_size", f"is {size}, which is not a power of two.", advice)
    return size


def _read_whole(given: Given, option: str, limits: tuple[int, int], advice: str) -> int:
    value = given.option(option)
    default: int = DEFAULTS[option]
    if value is None:
        return default
    least, most = limits
    if isinstance(value, bool) or not isinstance(value, int):
        given.problem("E005", option, f"is {value!r}.", advice)
    elif not least <= value <= most:
        given.problem("E005", option, f"is {value!r}, which is out of range.", advice)
    else:
        return value
    return default


def read_host(given: Given) -> bool:
    advice = "Write True (this process may host the node) or False (it only attaches to one that does)."
    return _read_flag(given, "host", advice)


def read_readmit(given: Given) -> bool:
    """Return whether the group takes this node back with another disk."""
    return _read_flag(given, "readmit", "Write True or False.")


def _read_flag(given: Given, option: str, advice: str) -> bool:
    value = given.option(option)
    if not isinstance(value, bool | None):
        given.problem("E005", option, f"is {value!r}.", advice)
    return value if isinstance(value, bool) else bool(DEFAULTS[option])


def read_priority(given: Given) -> int:
    """Return how much this node is preferred as the leader."""
    advice = f"Write a whole number from 0 (leads only if no other node can) to {HIGHEST_PRIORITY}; the default is 1."
    return _read_whole(given, "priority", (0, HIGHEST_PRIORITY), advice)


def read_zone(given: Given) -> str:
    """Return the name of the place with which this node may fail; empty for none."""
    return _read_label(given, "zone", 'such as "frankfurt"')


def read_group(given: Given) -> str:
    """Return the name that all members of the group must share; empty for none."""
    return _read_label(given, "group", 'the same on all members, such as "shop-production"')


def _read_label(given: Given, option: str, example: str) -> str:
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
    value = given.option("on_divergence")
    if value is None or value == "resync":
        return "resync"
    if value != "stop":
        given.problem(
            "E005",
            "on_divergence",
            f"is {value!r}.{suggest(value, ('resync', 'stop'))}",
            'Write "resync" (a node whose content differs copies it from a healthy member) or "stop" (it serves '
            "nothing until you repair it).",
        )
    return "stop"
