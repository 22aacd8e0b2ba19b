"""The recording of a transaction's changes for the running digest, the hash by which nodes compare their history."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Sequence
from functools import partial
from operator import itemgetter
from typing import Any

import apsw
import msgpack

from ..entry import SEEN_BYTES, ChangeFormat, Outcome, RequestId, SeenChanges, new_packer, pack
from ..tables import PREFIX
from ..text import quoted
from .rowids import LARGEST_BYTES, watching

_STREAM_ABOVE = 64 * 1024
"""The size in bytes from which a changeset is hashed in SQLite's own order of rows, and may be streamed."""

MAX_MEMORY_BYTES = 8 * 1024 * 1024
"""The memory limit for recording a transaction. A recording holds the former content of every changed row."""

_MAX_OLD_VALUE_BYTES = 2 * MAX_MEMORY_BYTES
"""The most bytes of old text and blob values that a transaction may change and still have its rows hashed.

Above the limit, only the number of rows enters the digest. The limit is twice MAX_MEMORY_BYTES, so that a recording
that fits in memory is always within the limit, even if the file stores text in UTF-16.
"""

_MAX_BY_ROW_BYTES = 1024 * 1024  # a larger changeset gets no hash that ignores row order
_MAX_KEY_COLUMNS = 127  # in a primary key. SQLite can record some hundreds, but how many depends on its version

_FIRST_CHECK_STEPS = 128
"""The steps of SQLite's virtual machine (about ten rows) after which a recording's memory use is first checked.

The interval doubles after each check that finds the recording below a quarter of its memory limit.
"""

# Neither typeof() nor octet_length() loads the value.
_SIZE = "CASE WHEN typeof({0}) IN ('text', 'blob') THEN octet_length({0}) ELSE 0 END"


class Recorder:
    """A recorder of the rows that a transaction changes, so that they can be hashed and compared between nodes.

    SQLite's session extension records the old and new values of every row, even in tables without a primary key
    (SQLITE_SESSION_OBJCONFIG_ROWID). The shadow tables of virtual tables are left out, since their content may depend
    on when the virtual table flushes. The package's own tables must not be written during a recording.

    Each transaction gets a new session. A session shared by several transactions would merge their changes, and the
    hash must not depend on how transactions are batched.
    """

    def __init__(self, connection: apsw.Connection) -> None:
        self._connection = connection
        # A DELETE without WHERE that is prepared while no session exists reports no rows for as long as the statement
        # stays cached (https://sqlite.org/lang_delete.html#truncateopt). So an idle session always exists.
        self._idle = apsw.Session(connection, "main")
        self._idle.enabled = False
        self._session: apsw.Session | None = None
        self._shadow: frozenset[str] | None = None
        self._limit: int | None = None
        self._is_needless: Callable[[], bool] = bool
        self._steps = 0

    def start(self, limit: int | None = None, is_needless: Callable[[], bool] = bool) -> None:
        """Start recording.

        With a ``limit``, the recording is abandoned once it takes more bytes than that, or ``is_needless()`` is true.
        """
        shadow = self.shadow
        session = apsw.Session(self._connection, "main")
        self._session = session
        session.config(apsw.SQLITE_SESSION_OBJCONFIG_ROWID, True)
        session.config(apsw.SQLITE_SESSION_OBJCONFIG_SIZE, True)
        if shadow:
            session.table_filter(lambda table: table not in shadow)
        session.attach()
        self._limit = limit
        self._is_needless = is_needless
        if limit is not None:
            self._check_after(_FIRST_CHECK_STEPS)

    def stop(self) -> None:
        """Stop recording and discard the recorded changes. Do nothing if no recording was started."""
        session, self._session = self._session, None
        if session is not None:
            session.close()
            self._stop_watching()

    @property
    def recording(self) -> bool:
        """Whether a recording was started and not yet stopped."""
        return self._session is not None

    @property
    def complete(self) -> bool:
        """Whether all changes since :meth:`start` are recorded."""
        return self._session is not None and self._session.enabled

    def feed(self, digest: hashlib.blake2b, *, keyed: bool = False, one_write: bool = False) -> bool:
        """Add the recorded changeset to the hash ``digest``. If ``keyed``, it first passes through :func:`by_key`.

        Return whether a row may have the largest possible rowid, after which SQLite would pick rowids at random.
        Raises apsw.SQLError if SQLite cannot produce the changeset. That depends only on the schema, and happens for
        a table with the maximum number of columns, or with hundreds of columns in the primary key.
        """
        session = self._session
        assert session is not None
        if session.is_empty:
            return False
        if session.changeset_size < (_MAX_BY_ROW_BYTES if keyed else _STREAM_ABOVE):
            changes = session.changeset()
            digest.update(by_key(changes, one_write) if keyed else changes)
            return LARGEST_BYTES in changes

        def update(piece: memoryview[int]) -> None:
            # This wrapper is Python code so that other threads can run. APSW holds the GIL while streaming, and so
            # does the hash function for small pieces.
            digest.update(piece)

        session.changeset_stream(update)
        return True

    def seen(self, *, disturbed: bool) -> SeenChanges | None:
        """Return a hash of the rows changed in a dry run, which each node checks when it applies the transaction.

        The result has no hash if the changes could not be recorded, and is None if no comparison is possible for
        another reason. Pass ``disturbed`` if the dry run rolled back some of its changes. The nodes never make those
        changes, and may list the rows in a different order, so the hash then ignores the order.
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
        if disturbed:
            by_row = self.by_row() if session.changeset_size < _MAX_BY_ROW_BYTES else None
            if by_row is None or _may_list_undone(session) or _may_list_undone_key(session, self._connection):
                return None
            if session.changeset_size >= _STREAM_ABOVE:
                return SeenChanges(ChangeFormat.BY_ROW, by_row)
        digest = hashlib.blake2b(digest_size=32)
        self.feed(digest, keyed=True)
        return SeenChanges(ChangeFormat.BY_KEY, digest.digest()[:SEEN_BYTES])

    def by_row(self) -> bytes | None:
        """Return a hash of the changed rows that ignores their order, which rolled-back changes can affect.

        Return None if a changed text value is not valid Unicode.
        """
        assert self._session is not None
        try:
            changes = apsw.Changeset.iter(self._session.changeset())
            rows = sorted(_packed([row.name, row.op, row.old, row.new]) for row in changes)
        except UnicodeDecodeError:
            return None
        return hashlib.blake2b(b"".join(rows), digest_size=SEEN_BYTES).digest()

    def is_too_large(self, run: Callable[[], object], undo: Callable[[], object]) -> bool:
        """Run and undo a transaction, and return whether the old values of the changed rows are too large to hash.

        All nodes get the same answer, whereas the memory that a recording takes varies between nodes. Only rows with
        a rowid are measured.
        """
        changed: dict[str, set[int]] = {}
        with watching(self._connection, lambda table, rowid: changed.setdefault(table, set()).add(rowid)):
            run()
        undo()
        return sum(self._size(table, changed[table]) for table in changed.keys() - self.shadow) > _MAX_OLD_VALUE_BYTES

    def _size(self, table: str, rowids: set[int]) -> int:
        columns: Any = self._connection.execute("SELECT name FROM pragma_table_info(?)", (table,)).fetchall()
        sizes = ", ".join(_SIZE.format(quoted(name)) for (name,) in columns)
        sql = f"SELECT {sizes} FROM {quoted(table)} WHERE _rowid_ = ?"
        rows: Any = self._connection.executemany(sql, [(rowid,) for rowid in rowids], can_cache=False)
        return sum(map(sum, rows))

    def schema_changed(self) -> None:
        """Discard the cached names of the shadow tables."""
        self._shadow = None

    @property
    def shadow(self) -> frozenset[str]:
        """The names of the shadow tables, in which virtual tables store content."""
        if self._shadow is None:
            rows: Any = self._connection.execute(
                "SELECT name FROM pragma_table_list WHERE schema = 'main' AND type = 'shadow'"
            )
            self._shadow = frozenset(name for (name,) in rows)
        return self._shadow

    # A statement that changes every row of a large table is a single call into SQLite, so a progress handler checks
    # the size meanwhile. The handler runs rarely, because each call has to wait for the GIL.

    def check_size(self) -> None:
        """Abandon the recording if it is too large or needless. Call this method between statements."""
        if self._session is None or self._limit is None:
            return
        if self._session.memory_used > self._limit or self._is_needless():
            self._session.enabled = False
            self._stop_watching()

    def _check_after(self, steps: int) -> None:
        self._steps = steps
        self._connection.set_progress_handler(self._check_during_statement, steps, id=Recorder)

    def _check_during_statement(self) -> bool:
        if self._session is not None and self._limit is not None and self._session.memory_used < self._limit // 4:
            self._check_after(min(self._steps * 2, 2**30))  # APSW calls this as often as any other handler
        else:
            self.check_size()
        return False  # continue

    def _stop_watching(self) -> None:
        if self._limit is not None:
            self._limit = None
            self._connection.set_progress_handler(None, id=Recorder)


def by_key(changeset: bytes, one_write: bool = False) -> bytes:
    """Return what became of each primary key in a changeset, in a form that does not depend on the listing.

    If a key changes to an equal one, as from 'a' to 'A', SQLite 3.55 lists a DELETE and an INSERT. Earlier versions
    list an UPDATE of the key instead of the DELETE, and may list a row twice. A large changeset, or one with
    invalid text, is returned as it is. Raises apsw.SQLError if some version might be unable to list the changes.

    ``one_write`` says that only one row was written, once. If that makes one change, all versions list it alike.
    """
    is_single = one_write and len([*apsw.Changeset.iter(changeset)]) == 1
    # Byte 1 of a changeset is its first table's number of columns, if that is below 128.
    if len(changeset) >= _STREAM_ABOVE or (is_single and changeset[1] <= _MAX_KEY_COLUMNS):
        return changeset
    packed = _packer().pack
    rows = dict[bytes, Any]()
    table = None
    respelled = []
    changes: Any = apsw.Changeset.iter(changeset)
    try:
        for change in changes:
            old = change.old
            new = change.new
            if change.name != table:
                table = change.name
                key_of = itemgetter(*sorted(change.pk_columns))
                same_key = key_of([apsw.no_change] * change.column_count)
                if len(change.pk_columns) > _MAX_KEY_COLUMNS:
                    raise apsw.SQLError("too many columns in the primary key")
            key = packed((table, key_of(old or new)))
            if old or key not in rows:
                rows[key] = old, new
            if old and new and key_of(new) != same_key:
                respelled.append((key, old, packed((table, key_of(_filled(new, old))))))
    except UnicodeDecodeError:
        return changeset
    for key, old, inserted in respelled:
        rows[key] = _filled(old, rows.get(inserted, (None, old))[1] or old), None
    return bytes(packed(sorted(rows.items()))) if rows else b""


def _filled(values: Sequence[Any], others: Sequence[Any]) -> list[Any]:
    return [other if value is apsw.no_change else value for value, other in zip(values, others, strict=True)]


def _may_list_undone(session: apsw.Session) -> bool:
    """Return whether a session may list a row whose change was undone, and which replay would not list.

    If a row is older than a REAL column, SQLite records the default 0.0 as 0, and later takes that for a change.
    Replay does list such a row if a write left its values as they were, so the hash cannot simply omit it.
    """
    rows: Any = apsw.Changeset.iter(session.changeset())
    updates = (zip(row.old, row.new, strict=True) for row in rows if row.op == "UPDATE")
    return any(
        all(
            new is apsw.no_change or (type(old) is int and type(new) is float and float(old) == new)
            for old, new in row
        )
        for row in updates
    )


def _may_list_undone_key(session: apsw.Session, connection: apsw.Connection) -> bool:
    """Return whether a session may list an undone change of a primary key to an equal one, such as 'a' to 'A'.

    Before 3.55, SQLite looks up the new key by the column's collation, finds the old row, and lists it as inserted.
    """
    if apsw.SQLITE_VERSION_NUMBER >= 3_055_000:
        return False
    tables = {row.name for row in apsw.Changeset.iter(session.changeset()) if row.op == "INSERT"}
    keys = "SELECT ?1, name FROM pragma_table_info(?1) WHERE pk"
    columns: Any = connection.executemany(keys, [(table,) for table in tables]).fetchall()
    return any(connection.column_metadata("main", *column)[1].upper() != "BINARY" for column in columns)


def new_digest(previous: bytes) -> hashlib.blake2b:
    """Return a hash object that extends ``previous``, the running digest by which nodes compare their history."""
    return hashlib.blake2b(previous, digest_size=32)


def feed_outcome(digest: hashlib.blake2b, request: RequestId, outcome: Outcome, rowcounts: Sequence[int]) -> None:
    """Add a request's status, error code and row counts to the hash. Messages are omitted: they vary by version."""
    digest.update(request.to_bytes() + pack((outcome.status, outcome.code, rowcounts)))


def feed_schema(digest: hashlib.blake2b, connection: apsw.Connection) -> None:
    """Feed the whole schema to the digest. This is needed after DDL, because a changeset covers only rows."""
    rows = connection.execute(
        "SELECT type, name, tbl_name, sql FROM sqlite_schema WHERE substr(tbl_name, 1, ?) <> ? ORDER BY type, name",
        (len(PREFIX), PREFIX),
    ).fetchall()
    fields = [connection.execute(f"PRAGMA {name}").fetchall() for name in ("user_version", "application_id")]
    digest.update(_packed([rows, fields]))


def _packed(value: object) -> bytes:
    packed: bytes = _packer().pack(value)
    return packed


_UNCHANGED = msgpack.ExtType(0, b"")  # stands for a column that an UPDATE did not change
_packer = partial(new_packer, default=lambda _unchanged: _UNCHANGED)
