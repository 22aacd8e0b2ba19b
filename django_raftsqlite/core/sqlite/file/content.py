"""A hash of a database's whole content, independent of how the content is laid out in the file."""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any, NamedTuple

import apsw

from ...common.clock import monotonic
from ...common.shortages import is_shortage
from ..determinism.connections import SQLiteConnection, open_reader
from ..determinism.functions import Registrar
from ..entry import decode_outcome, new_packer, pack
from ..tables import load_state
from ..text import quoted

BYTES_AT_ONCE = 128 * 1024
MAX_PAUSE_SECONDS = 0.02
"""The longest sleep between two stretches of hashing.

Up to this limit, the hashing thread sleeps as long as it has just worked, to leave half of the processor's time to
other threads.
"""
_STEPS = 100_000
"""The number of steps of SQLite's virtual machine between two checks for cancellation."""


class Content(NamedTuple):
    """The hash (32 bytes) of a database's schema and rows at log index ``at``, and the number of bytes hashed.

    ``problem`` is the finding of SQLite's integrity check, or the reason why some content could not be read.
    """

    at: int
    digest: bytes
    size: int
    problem: str | None


def pin(path: Path, registrars: Iterable[Registrar]) -> SQLiteConnection:
    """Open a reader that keeps seeing the present state despite later commits. Raises apsw.Error."""
    connection = open_reader(path, registrars)
    try:
        connection.execute("BEGIN")
        load_state(connection)  # the first read fixes the snapshot
    except BaseException:
        connection.close(True)
        raise
    return connection


def hash_content(connection: SQLiteConnection, check_cancelled: Callable[[], object]) -> Content:
    """Hash the schema and all rows of all tables, as the connection's transaction sees the database.

    The hash resembles https://sqlite.org/dbhash.html, but includes rowids, the package's tables and SQLite's tables.
    It leaves out data that may differ between healthy nodes: the error messages in stored outcomes, and the shadow
    tables of virtual tables. Indexes are covered by hashing whether SQLite's integrity check passes.

    ``check_cancelled`` is called often, and may raise to cancel. One row is in memory at a time, however large.
    """
    hashing = _Hashing(connection, check_cancelled)
    connection.set_progress_handler(hashing.on_progress, _STEPS)
    try:
        return hashing.run()
    finally:
        connection.set_progress_handler(None)


class _Hashing:
    def __init__(self, connection: SQLiteConnection, check_cancelled: Callable[[], object]) -> None:
        self._connection = connection
        self._check_cancelled = check_cancelled
        self._digest = hashlib.blake2b(digest_size=32)
        self._size = 0
        self._problem: str | None = None
        self._ended: BaseException | None = None

    def on_progress(self) -> bool:
        """Return whether to interrupt the running statement. This method is SQLite's progress handler."""
        try:
            self._check_cancelled()
        except BaseException as error:
            self._ended = error
        return self._ended is not None

    def run(self) -> Content:
        connection = self._connection
        index = 0
        try:
            index = load_state(connection).applied_index
            self._feed(connection.execute("SELECT type, name, tbl_name, sql FROM sqlite_schema ORDER BY 1, 2"))
            for name in ("user_version", "application_id"):
                self._feed(connection.execute(f"PRAGMA {name}"))
            tables: Any = connection.execute(
                "SELECT name, type, wr FROM pragma_table_list WHERE schema = 'main' AND name <> 'sqlite_schema'"
                " AND type IN ('table', 'virtual') ORDER BY name"
            ).fetchall()
            for name, kind, without_rowid in tables:
                self._note([name])
                self._table(name, virtual=kind == "virtual", without_rowid=bool(without_rowid))
            self._check()
        except apsw.Error as error:
            if self._ended is not None:
                raise self._ended from error
            if is_shortage(error):  # which says nothing about the content
                raise
            self._problem = self._problem or str(error)
            self._note(["unreadable"])
        return Content(index, self._digest.digest(), self._size, self._problem)

    def _check(self) -> None:
        findings: Any = self._connection.execute("PRAGMA integrity_check(3)").fetchall()
        sound = findings == [("ok",)]
        self._note([sound])
        if not sound:
            self._problem = "integrity check: " + "; ".join(text for (text,) in findings)

    def _table(self, name: str, *, virtual: bool, without_rowid: bool) -> None:
        connection = self._connection
        if name == "_raftsqlite_outcome":
            self._outcomes()
            return
        columns: Any = connection.execute(
            "SELECT name FROM pragma_table_xinfo(?) WHERE hidden <> 1 ORDER BY cid", (name,)
        ).fetchall()
        names = [column for (column,) in columns]
        taken = {column.lower() for column in names}
        rowid = next((alias for alias in ("rowid", "_rowid_", "oid") if alias not in taken), None)
        key = [] if without_rowid or rowid is None else [rowid]
        order = f" ORDER BY {rowid}" if key else ""  # a full scan returns rows in key order
        source = f"FROM {quoted(name)}{'' if virtual else ' NOT INDEXED'}{order}"
        try:
            self._feed(connection.execute(f"SELECT {', '.join([*key, *map(quoted, names)])} {source}"))
        except UnicodeDecodeError:  # a text value is not valid Unicode
            raw = [
                f"typeof({c}), CASE typeof({c}) WHEN 'text' THEN CAST({c} AS BLOB) ELSE {c} END"
                for c in map(quoted, names)
            ]
            self._feed(connection.execute(f"SELECT {', '.join([*key, *raw])} {source}"))
        except apsw.Error as error:
            if self._ended is not None or not virtual:
                raise
            self._note([type(error).__name__])  # some virtual tables do not support a full scan

    def _outcomes(self) -> None:
        rows: Any = self._connection.execute(
            "SELECT origin, sequence, outcome FROM _raftsqlite_outcome ORDER BY origin, sequence"
        )
        for origin, sequence, kept in rows:
            outcome = decode_outcome(kept)
            result = outcome.result
            rows_of = None if result is None else [result.rows, result.rowcount, result.lastrowid]
            self._note([origin, sequence, int(outcome.status), outcome.code, rows_of])

    def _feed(self, rows: apsw.Cursor) -> None:
        packer = new_packer(autoreset=False)
        pack = packer.pack
        packed = packer.getbuffer
        began = monotonic()
        for row in rows:
            pack(row)
            if len(packed()) > BYTES_AT_ONCE:
                self._take(packer.bytes())
                packer.reset()
                self._check_cancelled()
                time.sleep(min(monotonic() - began, MAX_PAUSE_SECONDS))
                began = monotonic()
        self._take(packer.bytes())

    def _note(self, values: Any) -> None:
        self._take(pack(values))

    def _take(self, data: bytes) -> None:
        self._digest.update(data)
        self._size += len(data)
