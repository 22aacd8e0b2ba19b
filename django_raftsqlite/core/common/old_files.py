"""The conversions of a node's local files from the forms in which older releases wrote them.

The module that owns a file knows only today's form, and passes what it reads through a function here. The database
and the log's entries need no conversion: ``core/sqlite/rules.py`` says how each protocol's are applied.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path
from typing import Any

STOP_NOTE = "stopped.json"
"""The file that 0.1.0 wrote instead of ``file.json``, with file sizes and times."""

_MEMBERS_TABLE_FORMAT = 2


def upgrade_log(execute: Callable[[str], object], version: int, members_table: str) -> int:
    """Convert a Raft log of format ``version`` within the caller's transaction, and return its format."""
    if version != 1:
        return version
    execute(members_table)
    execute(f"PRAGMA user_version={_MEMBERS_TABLE_FORMAT}")
    return _MEMBERS_TABLE_FORMAT


def read_stop_note(folder: Path) -> dict[str, Any] | None:
    """Return the note of 0.1.0 as the content of a ``file.json``, or None if it is missing or invalid.

    It takes precedence over that file, because it exists only if 0.1.0 ran last.
    """
    try:
        stored = json.loads((folder / STOP_NOTE).read_text())
        return {"boot": stored["boot"], "complete": True, "synced": "files" in stored, "touched": None, "whole": None}
    except (OSError, ValueError, KeyError, TypeError):
        return None


def delete_stop_note(folder: Path) -> None:
    """Delete the note of 0.1.0, once a ``file.json`` has replaced it. Raises OSError."""
    (folder / STOP_NOTE).unlink(missing_ok=True)


def upgrade_file_note(stored: dict[str, Any]) -> dict[str, Any]:
    """Return the content of a ``file.json`` with all of today's keys."""
    note = {"new": False, "disputed": False, "expected": None, "written": None} | stored
    if note["whole"] == ["", -1, ""]:  # a guess that the file was replaced, which was made even for a hard link
        note["whole"] = None
    return note


def upgrade_clock_file(stored: dict[str, Any], modified_ns: int) -> dict[str, Any]:
    """Return the content of a clock file with the wall clock, which it lacks before format 12."""
    return {"wall": modified_ns // 1_000_000} | stored


def upgrade_members_file(stored: dict[str, Any]) -> dict[str, Any]:
    """Return the content of a members file with all of today's keys."""
    return {"several": False, "was_sole_voter": False} | stored


def upgrade_suspect_marker(stored: dict[str, Any]) -> dict[str, Any]:
    """Return the content of a ``suspect.json`` with all of today's keys."""
    return {"removed": False, "applied": 0, "digest": None} | stored


def is_unnumbered_snapshot(path: Path) -> bool:
    """Return whether a partly received snapshot has no log index in its name, as in 0.1.0. It cannot be resumed."""
    return re.match(r"snapshot-\d+-", path.name) is None
