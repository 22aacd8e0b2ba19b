"""Values in words: types, lists and guesses for error messages; durations, sizes and rates for people."""

from __future__ import annotations

import io
import sys
from collections.abc import Iterable, Mapping
from difflib import get_close_matches
from typing import Any

UNKNOWN = "\N{EN DASH}"
"""The placeholder that is shown for a missing value."""


def kind(value: object) -> str:
    """Return the type of a value in words. The value itself is never shown, since it may be a secret."""
    names = {
        dict: "an object",
        list: "a list",
        str: "a string",
        int: "an integer",
        float: "a number",
        bool: "a boolean",
    }
    return "null" if value is None else names.get(type(value), f"a value of type {type(value).__name__}")


def suggest(word: object, possibilities: Iterable[str]) -> str:
    """A "Did you mean ...?" with a space before it, or nothing."""
    close = get_close_matches(str(word), list(possibilities), n=1, cutoff=0.6)
    return f" Did you mean {close[0]!r}?" if close else ""


def listed(words: Iterable[str]) -> str:
    """The words in quotes, separated by commas."""
    return ", ".join(f'"{word}"' for word in words)


def seconds(value: float) -> str:
    """A duration: "0.4 ms", "1.2 s", "5 min", "3 h", "4 days"."""
    if value < 0.9995:
        milliseconds = value * 1000
        return f"{milliseconds:.1f} ms" if milliseconds < 9.95 else f"{milliseconds:.0f} ms"
    if value < 59.5:
        return f"{value:.1f} s" if value < 9.95 else f"{value:.0f} s"
    if value < 3570:
        return f"{value / 60:.0f} min"
    return f"{value / 3600:.0f} h" if value < 48 * 3600 else f"{value / 86400:.0f} days"


def size(value: float | None) -> str:
    """A number of bytes: "812 B", "1.5 MiB"; "?" where it is not known."""
    if value is None:
        return "?"
    for unit in ("B", "KiB", "MiB", "GiB"):
        if value < 1023.5:
            return f"{value:.0f} {unit}" if unit == "B" or value >= 99.95 else f"{value:.1f} {unit}"
        value /= 1024
    return f"{value:.1f} TiB"


def rate(value: float) -> str:
    """A number of events in a second."""
    return f"{value:.1f}" if 0 < value < 9.95 else f"{value:.0f}"


def left_archive(archive: Mapping[str, Any], backup: Mapping[str, Any] | None) -> str | None:
    """Describe an archive that was begun beside another one, for the status, until the next backup."""
    if not archive["left"] or (backup is not None and backup["index"] >= archive["begun"]):
        return None
    return (
        f"a copy of this database writes to the archive {archive['left']}, so a new archive starts at log index "
        f"{archive['begun']}: give the copy its own storage"
    )


def catching_up(told: Mapping[str, Any]) -> str:
    """Describe the progress of a member that is catching up, from its entry in the status."""
    if told["size"] is None:
        shown = f"{told['entries']} log entries to apply"
    elif told["phase"] == "receiving":
        shown = f"{size(told['bytes'])} of {size(told['size'])} of the database received"
    else:
        shown = f"{told['phase']} a copy of the database ({size(told['size'])})"
    return shown if told["seconds"] is None else f"{shown}, about {seconds(told['seconds'])} left"


def known(value: object) -> str:
    """A value, or "?" where it is not known."""
    return "?" if value is None else str(value)


def escape_unencodable() -> None:
    """Let the standard output escape what its encoding lacks, as the standard error does, instead of failing."""
    if isinstance(out := sys.stdout, io.TextIOWrapper) and (out.errors == "strict" or out.encoding != "utf-8"):
        out.reconfigure(errors="backslashreplace")
