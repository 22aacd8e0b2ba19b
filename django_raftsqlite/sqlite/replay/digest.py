"""The changes of a transaction as bytes, for the running digest."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from typing import Any

import apsw
import msgpack

from ..entry import SEEN_BYTES, ChangeFormat, Outcome, RequestId, SeenChanges, new_packer, pack
from ..tables import PREFIX
from ..text import quoted
from .rowids import LARGEST_BYTES, watching

_STREAM_ABOVE = 64 * 1024
"""Bytes of a changeset above which it is hashed piece by piece."""

MAX_MEMORY_BYTES = 8 * 1024 * 1024
"""Bytes that the record of a transaction may take: it has the former content of each row that was changed."""

_MOST_FORMER = 2 * MAX_MEMORY_BYTES
"""Bytes of text and blobs that the changed rows may have held. A record within MOST_MEMORY never has more, even if
the file stores text in UTF-16."""

_MOST_BY_ROW = 1024 * 1024  # bytes of a changeset

_FIRST_CHECK_STEPS = 128  # steps of SQLite's virtual machine: about ten rows

_SIZE = "CASE WHEN typeof({0}) IN ('text', 'blob') THEN octet_length({0}) ELSE 0 END"  # neither loads the value


class Recorder:
    """Records one transaction at a time on one connection, through SQLite's session extension.

    Old and new values of every row are recorded, of tables without a primary key too
    (SQLITE_SESSION_OBJCONFIG_ROWID). Not recorded: the shadow tables of virtual ones, whose contents may depend on
    when they were flushed. Our own tables must not be written meanwhile. A session per transaction, since one for the
    entry would merge the changes of its transactions, and the digest must not depend on how they were batched.
    """

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        # A DELETE without WHERE that is prepared while there is no session reports no rows, for as long as it stays
        # in the statement cache (https://sqlite.org/lang_delete.html#truncateopt). So there always is one.
        self._idle = apsw.Session(connection, "main")
        self._idle.enabled = False
        self._session: apsw.Session | None = None
        self._shadow: frozenset[str] | None = None
        self._limit: int | None = None
        self._steps = 0

    def start(self, limit: int | None = None) -> None:
        """Record from here, until the record takes more than ``limit`` bytes of memory."""
        shadow = self.shadow
        session = apsw.Session(self._connection, "main")
        self._session = session
        session.config(apsw.SQLITE_SESSION_OBJCONFIG_ROWID, True)
        session.config(apsw.SQLITE_SESSION_OBJCONFIG_SIZE, True)
        if shadow:
            session.table_filter(lambda table: table not in shadow)
        session.attach()
        self._limit = limit
        if limit is not None:
            self._check_after(_FIRST_CHECK_STEPS)

    def stop(self) -> None:
        """Stop recording, and forget. Harmless when nothing is recorded."""
        session, self._session = self._session, None
        if session is not None:
            session.close()
            self._stop_watching()

    @property
    def recording(self) -> bool:
        """Whether :meth:`start` was called."""
        return self._session is not None

    @property
    def complete(self) -> bool:
        """Whether all changes since then are recorded."""
        return self._session is not None and self._session.enabled

    def feed(self, digest: hashlib.blake2b) -> bool:
        """Give the changes so far, net of what was undone, to ``digest``.

        Returns whether the largest rowid may be among them. Raises apsw.SQLError where SQLite cannot tell them, which
        follows from the schema: of a table with all the columns that it may have, or with hundreds in its key.
        """
        session = self._session
        assert session is not None
        if session.is_empty:
            return False
        if session.changeset_size < _STREAM_ABOVE:
            changes = session.changeset()
            digest.update(changes)
            return LARGEST_BYTES in changes

        def update(piece: memoryview[int]) -> None:
            # Python code, so that other threads have their turn: APSW does not let go of the interpreter meanwhile,
            # nor does the digest for small pieces.
            digest.update(piece)

        session.changeset_stream(update)
        return True

    def seen(self, *, disturbed: bool) -> SeenChanges | None:
        """Return what the author of a transaction reports about its changes so far; None if they cannot be compared.

        ``disturbed``: something was undone that apply will never do.
        """
        session = self._session
        if session is None:
            return None
        if not self.complete:
            return SeenChanges(ChangeFormat.COUNTED, b"")
        try:
            return self._seen(session, disturbed)
        except apsw.SQLError:
            return SeenChanges(ChangeFormat.COUNTED, b"")

    def _seen(self, session: apsw.Session, disturbed: bool) -> SeenChanges | None:
        if not disturbed:
            digest = hashlib.blake2b(digest_size=32)
            self.feed(digest)
            return SeenChanges(ChangeFormat.RECORDED, digest.digest()[:SEEN_BYTES])
        by_row = self.by_row() if session.changeset_size < _MOST_BY_ROW else None
        return None if by_row is None else SeenChanges(ChangeFormat.BY_ROW, by_row)

    def by_row(self) -> bytes | None:
        """Return a digest of the changes so far that does not depend on their order, which undone changes affect.

        None if a text among them is not valid text.
        """
        assert self._session is not None
        try:
            changes = apsw.Changeset.iter(self._session.changeset())
            rows = sorted(_packed([row.name, row.op, row.old, row.new]) for row in changes)
        except UnicodeDecodeError:
            return None
        return hashlib.blake2b(b"".join(rows), digest_size=SEEN_BYTES).digest()

    def is_too_large(self, run: Callable[[], object], undo: Callable[[], object]) -> bool:
        """Run and undo a transaction without a record, and return whether the rows that it changes are too large.

        Unlike the memory of a record, this size is the same on all nodes. Only rows with a rowid are measured.
        """
        changed: dict[str, set[int]] = {}
        with watching(self._connection, lambda table, rowid: changed.setdefault(table, set()).add(rowid)):
            run()
        undo()
        return sum(self._size(table, changed[table]) for table in changed.keys() - self.shadow) > _MOST_FORMER

    def _size(self, table: str, rowids: set[int]) -> int:
        columns: Any = self._connection.execute("SELECT name FROM pragma_table_info(?)", (table,)).fetchall()
        sizes = ", ".join(_SIZE.format(quoted(name)) for (name,) in columns)
        sql = f"SELECT {sizes} FROM {quoted(table)} WHERE _rowid_ = ?"
        rows: Any = self._connection.executemany(sql, [(rowid,) for rowid in rowids], can_cache=False)
        return sum(map(sum, rows))

    def schema_changed(self) -> None:
        """Look again which tables are shadow tables."""
        self._shadow = None

    @property
    def shadow(self) -> frozenset[str]:
        """The tables in which virtual tables keep their content."""
        if self._shadow is None:
            rows: Any = self._connection.execute(
                "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'shadow'"
            )
            self._shadow = frozenset(name for (name,) in rows)
        return self._shadow

    # A statement that changes all rows of a large table is one call of SQLite's. It asks us now and then, and seldom,
    # since each time the thread has to wait for the interpreter.

    def check_size(self) -> None:
        """End the record if it has grown too large: to be called between statements."""
        if self._session is not None and self._limit is not None and self._session.memory_used > self._limit:
            self._session.enabled = False
            self._stop_watching()

    def _check_after(self, steps: int) -> None:
        self._steps = steps
        self._connection.set_progress_handler(self._check_during_statement, steps, id=Recorder)

    def _check_during_statement(self) -> bool:
        if self._session is not None and self._limit is not None and self._session.memory_used < self._limit // 4:
            self._check_after(self._steps * 2)
        else:
            self.check_size()
        return False  # continue

    def _stop_watching(self) -> None:
        if self._limit is not None:
            self._limit = None
            self._connection.set_progress_handler(None, id=Recorder)


def new_digest(previous: bytes) -> hashlib.blake2b:
    """digest(n), to be fed; it begins with digest(n-1)."""
    return hashlib.blake2b(previous, digest_size=32)


def feed_outcome(digest: hashlib.blake2b, request: RequestId, outcome: Outcome, rowcounts: Sequence[int]) -> None:
    """The decision on a request: codes and row counts, never texts, which differ between versions."""
    digest.update(request.to_bytes() + pack((outcome.status, outcome.code, rowcounts)))


def feed_schema(digest: hashlib.blake2b, connection: apsw.Connection) -> None:
    """The whole schema, where a transaction changed it: a changeset knows of rows only."""
    rows = connection.execute(
        "SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE substr(tbl_name, 1, ?) <> ? ORDER BY type, name",
        (len(PREFIX), PREFIX),
    ).fetchall()
    fields = [connection.execute(f"PRAGMA {name}").fetchall() for name in ("user_version", "application_id")]
    digest.update(_packed([rows, fields]))


def _packed(value: object) -> bytes:
    packed: bytes = new_packer(default=lambda _unchanged: _UNCHANGED).pack(value)
    return packed


_UNCHANGED = msgpack.ExtType(0, b"")  # a column that an UPDATE left alone
