"""Functions that copy the database, either as SQL text or into another connection."""

from __future__ import annotations

import contextlib
import io
import re
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import apsw

from ..common.temporary import locked_folder
from ..common.unhooked import UnhookedConnection
from ..exceptions import NotSupportedError
from ..sqlite.free_space import best_place
from ..sqlite.service_tables import COMPANION, INVERTED
from ..sqlite.tables import PREFIX
from ..sqlite.text import statements


def dump(source: apsw.Connection) -> Iterator[str]:
    """Yield SQL statements that recreate the database without the node's internal tables, as ``.dump`` would.

    The whole dump is taken at once, so the statements describe one consistent state.
    """
    from apsw.shell import Shell  # noqa: PLC0415 - it would slow the start of every process

    written = io.StringIO()
    shell = Shell(stdout=written, stderr=io.StringIO(), db=source)
    shell.command_dump([])  # type: ignore[no-untyped-call]
    for statement in statements(written.getvalue()):
        text = _LEADING_COMMENTS.sub("", statement)
        if not _LEFT_OUT.match(text):
            yield text


_LEADING_COMMENTS = re.compile(r"\A(?:--[^\n]*\n\s*)+")
# Omit the node's internal tables, and the statements that the shell adds for loading over an existing database.
_LEFT_OUT = re.compile(
    "PRAGMA page_size|DROP TABLE IF EXISTS|"
    rf"(?:CREATE (?:TABLE|TRIGGER|INDEX)|INSERT INTO) [\"\[`]?(?:{PREFIX}|{INVERTED}|{COMPANION})"
)


def backup(source: apsw.Connection, target: object, *, pages: int, progress: Any, name: str, sleep: float) -> None:
    """Copy one consistent state of ``source`` with SQLite's backup API. The options match sqlite3's backup()."""
    if isinstance(target, apsw.Connection):
        _copy(source, name, target)
        return
    if not isinstance(target, sqlite3.Connection):
        raise NotSupportedError(f"backup() cannot write to {type(target).__name__}")
    # The two SQLite libraries in this process must never have the same file open at once, so copy through a temporary
    # file.
    parent = best_place(Path(source.filename)).folder
    with locked_folder(parent, "raftsqlite-backup-") as folder:
        temporary = str(folder / "copy.db")
        with contextlib.closing(UnhookedConnection(temporary)) as copy:
            _copy(source, name, copy)
            copy.pragma("journal_mode", "delete")
        with contextlib.closing(sqlite3.connect(temporary)) as reopened:
            reopened.backup(target, pages=pages, progress=progress, sleep=sleep)


def _copy(source: apsw.Connection, name: str, target: apsw.Connection) -> None:
    # Copy within a read transaction, because a concurrent commit would make SQLite restart the backup.
    own = not source.in_transaction
    if own:
        source.execute("BEGIN")
    try:
        source.execute("SELECT 1 FROM sqlite_schema").fetchall()
        with target.backup("main", source, name) as copy:
            while not copy.done:
                copy.step(-1)
    finally:
        if own:
            source.execute("ROLLBACK")
