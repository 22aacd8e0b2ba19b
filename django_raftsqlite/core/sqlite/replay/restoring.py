"""The restore, which replaces the database's content with a file that is sent through the log in parts.

The parts are stored like the parts of a large transaction, so the file is on the disks of a majority before the final
item is sent. Each node that applies the final item reassembles the file, adds the package's own state as of that
entry, and installs everything in one SQLite transaction. So a restore is applied exactly once and atomically, at
whichever point a node dies.

A restore begins a new lineage, so that no transaction based on an earlier state applies to the restored content. The
origins and the outcomes of requests are kept, so that a resent write is not executed again after the restore.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import apsw
import msgpack

from ...common import files
from .. import forking, tables
from ..determinism.connections import BUSY_TIMEOUT_MS, SQLiteConnection
from ..determinism.functions import Registrar, register
from ..entry import ItemKind, RequestId
from ..errors import MalformedEntry
from ..file.copying import Layout, layout_of
from ..file.recognition import damage_in, explain_non_database, uri_of
from ..rules import rules_of
from ..service_tables import EXPIRING_ROWS
from . import indexes
from .parts import PART_BYTES, Parted

_KEPT = ("_raftsqlite_origin", "_raftsqlite_outcome", "_raftsqlite_meta", "_raftsqlite_protocol")
"""The package's tables whose rows survive a restore."""

_TOKENS = f"{tables.PREFIX}tokens"
"""The table that carries the source database's newest fencing token for locks, within a file sent for a restore."""

_KEEP_COUNTERS = f"{tables.PREFIX}keep_counters"
"""An empty table that marks a file whose restore must lower no AUTOINCREMENT counter."""


class UnfitFile(Exception):
    """A file cannot replace the database. The message gives the reason."""


class Restore(NamedTuple):
    """The last log item of a restore, which makes each node reassemble and install the file sent in parts before it.

    ``parted`` describes those parts, and ``lineage`` (16 bytes) identifies the lineage that begins with the restore.
    """

    parted: Parted
    lineage: bytes

    @property
    def request(self) -> RequestId:
        """The id of the restore request."""
        return self.parted.request

    @property
    def low_water(self) -> int:
        """The lowest sequence number, among the sender's requests, whose outcome the nodes must still keep."""
        return self.parted.low_water


def encode_restore(restore: Restore) -> bytes:
    """Encode a restore as the payload of a log item."""
    request, *rest = restore.parted
    packed: bytes = msgpack.packb((*request, *rest, restore.lineage), use_bin_type=True)
    return packed


def decode_restore(data: bytes) -> Restore:
    """Decode a payload made by :func:`encode_restore`. Raises MalformedEntry."""
    try:
        origin, sequence, low_water, size, pieces, sha256, lineage = msgpack.unpackb(data)
        if {type(origin), type(sha256), type(lineage)} != {bytes} or {len(origin), len(lineage)} != {16}:
            raise ValueError("the origin and the lineage must have 16 bytes, and the hash must be bytes")
        if any(type(each) is not int or not 0 <= each < 2**63 for each in (sequence, low_water, size, pieces)):
            raise ValueError("a number is out of range")
        return Restore(Parted(RequestId(origin, sequence), low_water, size, pieces, sha256), lineage)
    except (TypeError, ValueError, msgpack.UnpackException) as error:
        raise MalformedEntry(f"a restore cannot be decoded: {error}") from error


class FilePieces:
    """The parts of a file for sending, each of which is read from disk on demand.

    ``on_progress`` is called with the number of bytes that precede the part being read. Reading a part raises
    OSError, or ValueError if the file's size has changed since hashing.
    """

    def __init__(self, path: Path, size: int, on_progress: Callable[[int], object]) -> None:
        self._path = path
        self._size = size
        self._on_progress = on_progress

    def __len__(self) -> int:
        return max(-(-self._size // PART_BYTES), 1)

    def __getitem__(self, number: int) -> bytes:
        with self._path.open("rb") as file:
            file.seek(number * PART_BYTES)
            data = file.read(PART_BYTES)
        self._on_progress(min(number * PART_BYTES, self._size))
        if len(data) != min(self._size - number * PART_BYTES, PART_BYTES):
            raise ValueError(f"{self._path} became shorter while it was read")
        return data

    def __setitem__(self, number: int, data: bytes) -> None:
        """Do nothing. The sender overwrites each sent part to free memory, but this class keeps no part in memory."""


@dataclass(slots=True)
class SentFile:
    """A file ready for sending, with the same interface as an encoded transaction (:class:`~.parts.Encoded`)."""

    pieces: FilePieces
    size: int
    sha256: bytes
    lineage: bytes

    def named(self, request: RequestId, low_water: int) -> tuple[ItemKind, bytes]:
        """Return the kind and payload of the log item that follows the file's parts and performs the restore."""
        parted = Parted(request, low_water, self.size, len(self.pieces), self.sha256)
        return ItemKind.RESTORE, encode_restore(Restore(parted, self.lineage))


def send_file(path: Path, lineage: bytes, on_progress: Callable[[int], object] = lambda _: None) -> SentFile:
    """Prepare a file for sending through the log as a restore. Nothing is sent yet.

    The file is hashed now and read again part by part, so it must not change until sent. Raises OSError.
    """
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256")
        size = file.tell()
    return SentFile(FilePieces(path, size, on_progress), size, digest.digest(), lineage)


# In the process that sends the restore -------------------------------------------------------------------------


def check_restorable(connection: apsw.Connection, name: object) -> None:
    """Check a writable copy of the database ``name``, for a backup or a restore, and rebuild any stale indexes.

    The connection needs the project's functions. Raises UnfitFile and apsw.Error.
    """
    damage = damage_in(connection, "integrity_check")
    if damage and indexes.computed_indexes(connection):
        if problem := indexes.rebuild(connection):
            raise UnfitFile(f"in {name}, {indexes.UnfitRows(problem)}")
        damage = damage_in(connection, "integrity_check")
    if damage:
        raise UnfitFile(f"{name} is damaged: {damage}")


def prepare(source: Path, target: Path, layout: Layout, registrars: Iterable[Registrar], mode: int = 0o600) -> None:
    """Copy the SQLite database ``source`` to the new file ``target``, and make the copy fit for a restore.

    The copy must pass :func:`check_restorable` and have the text encoding in ``layout``. It gets the page size in
    ``layout``, and loses the package's own tables. ``source`` may be open elsewhere, and may have a -wal file.
    Raises UnfitFile, OSError and apsw.Error.
    """
    problem = explain_non_database(source)
    if problem is not None:
        raise UnfitFile(problem)
    os.close(files.create(target, mode))
    try:
        with _opened_to_read(source) as reader, _opened(target) as writer:
            try:
                with writer.backup("main", reader, "main") as backup:
                    backup.step(-1)
            except (apsw.NotADBError, apsw.CorruptError) as error:
                raise UnfitFile(f"{source} is not a valid SQLite database: {error}") from error
        with _opened(target) as writer:
            register(writer, tuple(registrars))
            writer.pragma("journal_mode", "delete")
            writer.pragma("synchronous", 0)
            try:
                check_restorable(writer, source)
                tokens = writer.table_exists("main", "_raftsqlite_meta") and tables.load_number(writer, "tokens")
                tables.drop_internal_tables(writer)
                end_expiring_rows(writer)
                if not writer.execute("SELECT 1 FROM sqlite_schema LIMIT 1").fetchall():
                    raise UnfitFile(f"{source} has no tables: loading it would delete everything")
                found = layout_of(writer)
                if found.encoding != layout.encoding:
                    raise UnfitFile(
                        f"{source} is in {found.encoding} and the database in {layout.encoding}, which SQLite cannot "
                        "convert: create a new file from a dump (sqlite3 OLD .dump | sqlite3 NEW)"
                    )
                if found.page_size != layout.page_size:
                    writer.pragma("page_size", layout.page_size)
                    writer.execute("VACUUM")
                if tokens:
                    writer.execute(f"CREATE TABLE {_TOKENS}(last INTEGER)")
                    writer.execute(f"INSERT INTO {_TOKENS} VALUES (?)", (tokens,))
            except (apsw.NotADBError, apsw.CorruptError) as error:
                raise UnfitFile(f"{source} is not a valid SQLite database: {error}") from error
        files.sync(target)
    except BaseException:
        target.unlink(missing_ok=True)
        raise


def definitions_in(path: Path) -> str:
    """Return the SQL of a prepared file's schema, as one script."""
    with _opened(path) as connection:
        return str(connection.execute("SELECT group_concat(sql, ';\n') FROM sqlite_schema").get)


def keep_counters(path: Path, counters: Mapping[str, int]) -> None:
    """Raise the AUTOINCREMENT counters of a prepared file to ``counters``.

    The file is also marked, so that each node raises them further to those of the database that the file replaces.
    """
    with _opened(path) as connection, connection:
        _raise_counters(connection, counters)
        connection.execute(f"CREATE TABLE {_KEEP_COUNTERS}(unused)")


def read_counters(connection: apsw.Connection) -> dict[str, int]:
    """Return each table's AUTOINCREMENT counter. An exhausted one is left out, since no id could follow it."""
    usable = "typeof(name) = 'text' AND typeof(seq) = 'integer' AND seq < 0x7fffffffffffffff"
    query = f"SELECT name, max(seq) FROM sqlite_sequence WHERE {usable} GROUP BY name ORDER BY name"
    rows: Any = connection.execute(query).fetchall() if connection.table_exists("main", "sqlite_sequence") else ()
    return dict(rows)


def _raise_counters(connection: apsw.Connection, counters: Mapping[str, int]) -> None:
    """Raise the counters, also of absent tables: SQLite uses such a counter when a migration creates the table."""
    present = read_counters(connection)
    for name, last in counters.items() if connection.table_exists("main", "sqlite_sequence") else ():
        if last > present.get(name, 0):
            connection.execute("DELETE FROM sqlite_sequence WHERE name = ?", (name,))
            connection.execute("INSERT INTO sqlite_sequence VALUES (?, ?)", (name, last))


def end_expiring_rows(connection: apsw.Connection) -> None:
    """Delete the rows that expire by log time, such as cache entries, from a database that gets another log time."""
    for table, which in EXPIRING_ROWS.items():
        if connection.execute("SELECT 1 FROM sqlite_schema WHERE name = ?", (table,)).fetchall():
            connection.execute(f"DELETE FROM {table} WHERE {which}")


# On each node that applies the restore -------------------------------------------------------------------------


def assemble(pieces: Iterator[bytes], target: Path, mode: int) -> None:
    """Write a file from parts, without syncing, since the file is not needed after a crash.

    Raises OSError and any exception of ``pieces``, and removes ``target`` in that case.
    """
    target.unlink(missing_ok=True)
    try:
        with os.fdopen(files.create(target, mode), "wb") as file:
            for piece in pieces:
                file.write(piece)
    except BaseException:
        target.unlink(missing_ok=True)
        raise


def unfit(path: Path, layout: Layout) -> str | None:
    """Return why a correctly received file cannot replace the database, or None. All nodes get the same answer."""
    try:
        with _opened(path, apsw.SQLITE_OPEN_READONLY) as connection:
            actual = layout_of(connection)
            connection.execute("SELECT count(*) FROM sqlite_schema").fetchall()
    except (apsw.NotADBError, apsw.CorruptError) as error:
        return f"what was sent is not a SQLite database: {error}"
    return None if actual == layout else f"what was sent has {actual}, and the database {layout}"


def left_tokens(path: Path) -> int:
    """Return the newest fencing token for locks that :func:`prepare` noted in the file, or 0. Raises apsw.Error."""
    with _opened(path, apsw.SQLITE_OPEN_READONLY) as connection:
        if not connection.execute("SELECT 1 FROM sqlite_schema WHERE name = ?", (_TOKENS,)).fetchall():
            return 0
        rows: Any = connection.execute(f"SELECT last FROM {_TOKENS}").fetchall()
    return int(rows[0][0])


def write_state(path: Path, former: apsw.Connection, save: Callable[[apsw.Connection], object]) -> None:
    """Recreate the package's internal tables in the file at ``path``, which is about to be restored.

    The rows that survive a restore are copied from the current database, ``former``. Then ``save`` is called with the
    file's connection, to write the remaining state. Raises apsw.Error.
    """
    with _opened(path) as connection:
        connection.pragma("journal_mode", "off")
        connection.pragma("synchronous", 0)
        keeps = connection.table_exists("main", _KEEP_COUNTERS)
        may_keep = rules_of(tables.read_protocol(former)).keeps_counters
        if keeps and may_keep:
            _raise_counters(connection, read_counters(former))
        tables.drop_internal_tables(connection)
        tables.forget_own_statistics(connection)
        tables.create(connection)
        with connection:
            for table in _KEPT:
                rows: Any = former.execute(f"SELECT * FROM {table}")
                marks = ", ".join("?" * len(connection.execute(f"PRAGMA table_info({table})").fetchall()))
                connection.executemany(f"INSERT INTO {table} VALUES ({marks})", rows)
            save(connection)
            if may_keep and not keeps:
                tables.save_number(connection, tables.LAST_LOAD, tables.load_state(connection).applied_index)


@contextmanager
def _opened_to_read(source: Path) -> Iterator[SQLiteConnection]:
    with _opened(uri_of(source), apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI) as reader:
        try:
            reader.execute("SELECT 1 FROM sqlite_schema LIMIT 1").fetchall()
        except (apsw.CantOpenError, apsw.ReadOnlyError) as error:
            raise UnfitFile(
                f"{source} was not closed cleanly, and cannot be read without a write. Copy it elsewhere with its "
                "-wal or -journal file, run `sqlite3 COPY .tables` to let SQLite repair the copy, and load that"
            ) from error
        yield reader


def _opened(path: Path | str, flags: int = apsw.SQLITE_OPEN_READWRITE) -> closing[SQLiteConnection]:
    """Open a connection to a file that no node uses, for a ``with`` block that closes it."""
    with forking.opening:
        connection = SQLiteConnection(str(path), flags=flags)
        connection.set_busy_timeout(BUSY_TIMEOUT_MS)
    return closing(connection)
