"""Files as rows: one for each file, and one for each chunk of its content.

A file is ``uploading`` until its last chunk makes it ``stored`` under its name. A ``deleted`` file can be brought
back until it expires. A ``dead`` file can never be stored again, and only a dead file's chunks may be removed.

Ids are random, so an id means the same bytes even after a restore. No write contains a SELECT, which would need the
write lease.
"""

from __future__ import annotations

import hashlib
import logging
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from django.core.exceptions import SuspiciousFileOperation
from django.db import DatabaseError, DataError, IntegrityError, OperationalError

from ..backend.gateway import OwnTable
from ..backend.gateway.batches import Asked
from ..core.common.clock import monotonic
from ..core.common.shortages import start_thread
from ..errors import CommitOutcomeUnknown, Unavailable
from .database import Database, NoRoom

logger = logging.getLogger("django_raftsqlite.storage")

CHUNK = 256 * 1024
"""The size of all chunks but a file's last. Stored files depend on it."""
WRITTEN_AT_ONCE = 2
"""Chunks that share one write. A larger write would be sent in parts, which every node stores once more."""
LONGEST_NAME = 1024
NAMES_TRIED = 100
DELETED_AT_ONCE = 8
"""Chunks that one statement deletes. Every node holds them in memory for the digest."""
ABANDONED_AFTER_SECONDS = 24 * 3600
SWEEP_INTERVAL_SECONDS = 3600

TABLES = OwnTable(
    "raftsqlite_files",
    """CREATE TABLE IF NOT EXISTS raftsqlite_files(
        id INTEGER PRIMARY KEY,
        state TEXT NOT NULL,
        name TEXT,
        size INTEGER NOT NULL,
        sha256 TEXT,
        modified REAL,
        changed REAL NOT NULL,
        expires REAL
    ) STRICT""",
    "CREATE UNIQUE INDEX IF NOT EXISTS raftsqlite_files_name ON raftsqlite_files(name) WHERE state = 'stored'",
    "CREATE INDEX IF NOT EXISTS raftsqlite_files_changed ON raftsqlite_files(changed)",
    "CREATE INDEX IF NOT EXISTS raftsqlite_files_expires ON raftsqlite_files(expires) WHERE expires IS NOT NULL",
    """CREATE TABLE IF NOT EXISTS raftsqlite_files_chunks(
        id INTEGER PRIMARY KEY, file INTEGER NOT NULL, number INTEGER NOT NULL, data BLOB NOT NULL,
        UNIQUE (file, number)
    ) STRICT""",
)
_STORED = "SELECT id, name, size, sha256, modified FROM raftsqlite_files WHERE state = 'stored'"
# Each chunk comes with this statement, so no chunk lacks a row, and `size` counts the bytes that are really there.
_GROW = """INSERT INTO raftsqlite_files(id, state, size, changed, expires) VALUES (?, 'uploading', ?, ?, ?)
    ON CONFLICT (id)
    DO UPDATE SET size = size + excluded.size, changed = excluded.changed, expires = excluded.expires"""
_ADD_CHUNK = "INSERT INTO raftsqlite_files_chunks(file, number, data) VALUES (?, ?, ?)"
# If the sweep or a restore took a chunk, the state becomes NULL, which fails the whole batch.
_FINISH = """UPDATE raftsqlite_files SET state = iif(state = 'uploading' AND size = ?, 'stored', NULL),
    name = ?, sha256 = ?, modified = ?, expires = NULL WHERE id = ?"""
# A full disk admits _DELETE and _KILL, which core/sqlite/cleanup.py recognizes by their first words.
_DELETE = """UPDATE raftsqlite_files SET state = 'deleted', changed = ?1, expires = ?1 + ?2
    WHERE state = 'stored' AND name = ?3"""
# If the file is no longer stored, its size becomes NULL, which fails the whole batch.
_SUPERSEDE = """UPDATE raftsqlite_files SET size = iif(state = 'stored', size, NULL), state = 'deleted',
    changed = ?1, expires = ?1 + ?2 WHERE id = ?3"""
_UNDELETE = "UPDATE raftsqlite_files SET state = 'stored', expires = NULL WHERE id = ? AND state = 'deleted'"
_KILL = "UPDATE raftsqlite_files SET state = 'dead', expires = 0 WHERE id = ? AND expires <= ?"


class FileTooLarge(DataError):
    """The file is larger than the storage's ``max_bytes``. Nothing of the file was kept."""


class FileChanged(OperationalError):
    """Somebody else has changed or deleted a file that was open for updating. None of the update was kept."""

    @classmethod
    def of(cls, name: str) -> FileChanged:
        return cls(f"{name!r} was not saved: it was changed or deleted while it was open. Open it, and try again.")


class Entry(NamedTuple):
    """A stored file. ``modified`` is Unix time."""

    id: int
    name: str
    size: int
    sha256: str
    modified: float


def clean_name(name: object) -> str:
    """Return a name without empty and "." parts. Raises SuspiciousFileOperation for one that no file may have."""
    text = str(name)
    parts = [part for part in text.split("/") if part not in {"", "."}]
    if text.startswith("/") or ".." in parts:
        raise SuspiciousFileOperation(f"The name {text!r} points outside the storage.")
    try:
        encoded = text.encode()
    except UnicodeEncodeError:
        raise SuspiciousFileOperation(
            f"The name {text!r} is not UTF-8. Rename the file, with convmv for example."
        ) from None
    if b"\0" in encoded or len(encoded) > LONGEST_NAME:
        raise SuspiciousFileOperation(
            f"The name {text[:80]!r} contains a NUL character or is longer than {LONGEST_NAME} bytes."
        )
    return "/".join(parts)


@dataclass(frozen=True, slots=True)
class Store:
    """The files in one open database. Any thread may use it. Names must have passed :func:`clean_name`."""

    database: Database
    max_bytes: int
    keep_deleted: float
    reserve_bytes: int

    # ---- reading

    def find(self, name: str, *, ask_leader: bool = True) -> Entry | None:
        """Return the file with this name. With ``ask_leader``, a node that lacks it catches up and looks again."""
        self._sweep_if_due()
        rows = self._rows(f"{_STORED} AND name = ?", name)
        if not rows and ask_leader:
            self.database.catch_up()
            return self.find(name, ask_leader=False)
        return Entry(*rows[0]) if rows else None

    def below(self, directory: str, page: int = 1000) -> Iterator[Entry]:
        """Yield the files in a directory and its subdirectories by name, as far as this node has them."""
        # "0" follows "/", and SQLite sorts any blob behind all text.
        after, end = (f"{directory}/", f"{directory}0") if directory else ("", b"")
        while rows := self._rows(f"{_STORED} AND name > ? AND name < ? ORDER BY name LIMIT ?", after, end, page):
            yield from (Entry(*row) for row in rows)
            after = rows[-1][1]

    def children(self, directory: str, page: int = 100) -> tuple[list[str], list[str]]:
        """Return a directory's subdirectories and files, without reading all files of the subdirectories."""
        prefix, end = (f"{directory}/", f"{directory}0") if directory else ("", b"")
        directories: dict[str, None] = {}
        files: list[str] = []
        start = prefix
        while rows := self._rows(f"{_STORED} AND name >= ? AND name < ? ORDER BY name LIMIT ?", start, end, page):
            for _, name, *_ in rows:
                first, slash, _ = name.removeprefix(prefix).partition("/")
                if slash:
                    directories[first] = None
                else:
                    files.append(first)
                start = f"{prefix}{first}0" if slash else f"{name}\x01"
        return list(directories), files

    def chunk(self, entry: Entry, number: int) -> bytes:
        """Return a chunk. Each is a transaction of its own, so that a slow reader keeps no snapshot open."""
        with self.database.reading() as reader:
            sql = "SELECT id FROM raftsqlite_files_chunks WHERE file = ? AND number = ?"
            rows: list[Any] = reader.execute(sql, (entry.id, number)).fetchall()
            if not rows:
                raise FileNotFoundError(
                    f"{entry.name!r} was removed by a restore or the sweep of deleted files while it was being read"
                )
            # This copies the data once less than a SELECT.
            with closing(reader.blob_open("main", "raftsqlite_files_chunks", "data", rows[0][0], False)) as blob:
                return blob.read()

    def read(self, entry: Entry, start: int, end: int) -> Iterator[bytes]:
        for offset in range(start - start % CHUNK, end, CHUNK):
            yield self.chunk(entry, offset // CHUNK)[max(start - offset, 0) : end - offset]

    # ---- writing

    def save(
        self,
        name: str,
        pieces: Iterable[bytes],
        *,
        size: int,
        rename: Callable[[], str] | None,
        modified: float | None = None,
        replaces: Entry | None = None,
    ) -> str:
        """Store a file, and return its name once a majority has all of it on disk.

        - ``pieces`` is the content, in pieces of any size.
        - ``size`` is what the content claims to have, so that a file can be refused before its first chunk.
        - ``rename`` gives another name if this one is taken. With None, the file replaces the other one.
        - ``modified`` is the file's Unix time, by default now.
        - ``replaces`` is a file that must still have the name. Otherwise this raises FileChanged.
        """
        self._sweep_if_due()
        file = secrets.randbits(63)
        digest = hashlib.sha256()
        total = 0
        batch: list[Asked] = []
        try:
            for number, (data, last) in enumerate(_chunks(pieces)):
                total += len(data)
                self._admit(name, max(size, total), sent=number * CHUNK)
                digest.update(data)
                now = time.time()
                batch.append((_GROW, (file, len(data), now, now + ABANDONED_AFTER_SECONDS)))
                batch.append((_ADD_CHUNK, (file, number, data)))
                if last:
                    entry = Entry(file, name, total, digest.hexdigest(), now if modified is None else modified)
                    name = self._finish(entry, batch, rename, replaces)
                elif (number + 1) % WRITTEN_AT_ONCE == 0:
                    self._write(batch)
                    batch = []
        except BaseException as error:
            full = isinstance(error, Unavailable) and error.reason == "full"
            # An outage would only make the caller wait again. The sweep removes what is left.
            outage = isinstance(error, OperationalError) and not isinstance(error, NoRoom | FileChanged)
            if total > CHUNK and (full or not outage):
                with suppress(DatabaseError):
                    self._purge(file)
            if full:
                raise NoRoom(f"{name!r} was not saved: {error}") from error
            raise
        return name

    def _admit(self, name: str, size: int, *, sent: int) -> None:
        """Refuse a file that is too large, or whose rest does not fit on the members' disks."""
        if size > self.max_bytes:
            raise FileTooLarge(
                f"{name!r} was not saved: it has more than {self.max_bytes:,} bytes, the limit for one file. "
                'Raise "max_bytes" in the OPTIONS of STORAGES, or keep such files in S3.'
            )
        self.database.require_room(name, size - sent, self.reserve_bytes, chunk=min(size - sent, CHUNK))

    def _finish(
        self, entry: Entry, last_chunks: list[Asked], rename: Callable[[], str] | None, replaces: Entry | None
    ) -> str:
        """Commit the last chunks together with the name."""
        name = entry.name
        for _ in range(NAMES_TRIED):
            now = time.time()
            replace: list[Asked] = [] if rename else [(_DELETE, (now, self.keep_deleted, name))]
            # If the sweep has removed the replaced file's row, _GROW creates one, so that _SUPERSEDE fails the batch.
            if replaces is not None:
                replace = [(_GROW, (replaces.id, 0, now, now)), (_SUPERSEDE, (now, self.keep_deleted, replaces.id))]
            finish = (_FINISH, (entry.size, name, entry.sha256, entry.modified, entry.id))
            try:
                self._write([*last_chunks, *replace, finish])
            except IntegrityError as error:
                if "raftsqlite_files.size" in str(error):
                    raise FileChanged.of(name) from None
                if rename is None or "raftsqlite_files.name" not in str(error):
                    raise OperationalError(
                        f"{name!r} was not saved: a restore or the sweep of unfinished uploads removed its first "
                        "chunks. Save it again."
                    ) from error
                name = rename()
                continue
            except CommitOutcomeUnknown:
                if not self._was_stored(entry.id):
                    raise
            return name
        raise FileExistsError(
            f"{name!r} was not saved: get_available_name() only returns names that are taken. To replace files, "
            'set "allow_overwrite" in the OPTIONS of STORAGES.'
        )

    def _was_stored(self, file: int) -> bool:
        """Return whether a write with an unknown outcome has stored the file.

        A further write first kills the file unless it is stored. After that, the doubtful write can no longer store
        it.
        """
        with suppress(OperationalError):
            self._write([(_KILL, (file, float("inf")))])
            return bool(self._rows("SELECT 1 FROM raftsqlite_files WHERE id = ? AND name IS NOT NULL", file))
        return False

    def delete(self, name: str) -> None:
        """Free a name. The content stays for ``keep_deleted`` seconds."""
        self._write([(_DELETE, (time.time(), self.keep_deleted, name))])
        self._sweep_if_due()

    def undelete(self, since: float) -> Iterator[tuple[str, bool]]:
        """For each name, bring back the first file that was deleted since the Unix time ``since``.

        Yield each name, and whether its file came back.
        """
        self.database.catch_up()
        for file, name, _ in self._rows(
            "SELECT id, name, min(changed) FROM raftsqlite_files"
            " WHERE state = 'deleted' AND changed >= ? GROUP BY name",
            since,
        ):
            try:
                done = self._write([(_UNDELETE, (file,))]) == 1
            except IntegrityError:
                done = False
            yield name, done

    # ---- sweeping

    def sweep(self) -> tuple[int, int]:
        """Remove expired files and abandoned uploads, and return their number and bytes. Sweeps may overlap."""
        count = total = 0
        now = time.time()
        while rows := self._rows("SELECT id, size FROM raftsqlite_files WHERE expires <= ? LIMIT 100", now):
            for file, size in rows:
                if self._purge(file, expired=now):
                    count = count + 1
                    total = total + size
        return count, total

    def _purge(self, file: int, *, expired: float = float("inf")) -> bool:
        """Remove a file for good, unless it is stored or expires later than ``expired``."""
        if not self._write([(_KILL, (file, expired))]):
            return False
        chunks = "DELETE FROM raftsqlite_files_chunks WHERE file = ?"
        numbers = self._rows("SELECT number FROM raftsqlite_files_chunks WHERE file = ? ORDER BY number", file)
        for (number,) in numbers[DELETED_AT_ONCE::DELETED_AT_ONCE]:
            self._write([(f"{chunks} AND number < ?", (file, number))])
        self._write([(chunks, (file,)), ("DELETE FROM raftsqlite_files WHERE id = ?", (file,))])
        return True

    def _sweep_if_due(self) -> None:
        """Look for expired files once an hour, and remove them in a thread, which ends when the node is closed."""
        if monotonic() >= self.database.next_sweep:
            self.database.next_sweep = monotonic() + SWEEP_INTERVAL_SECONDS
            if self._rows("SELECT 1 FROM raftsqlite_files WHERE expires <= ? LIMIT 1", time.time()):
                with suppress(RuntimeError):  # without a thread, the files stay until the next sweep
                    start_thread(threading.Thread(target=self._sweep_quietly, name="raftsqlite-sweep", daemon=True))

    def _sweep_quietly(self) -> None:
        try:
            self.sweep()
        except DatabaseError as error:
            logger.warning("the sweep of deleted files stopped, and continues later: %s", error)

    # ---- statements

    def _rows(self, sql: str, *values: Any) -> list[Any]:
        """Return a query's rows, or none if a table `raftsqlite_files*` is missing."""
        try:
            return self.database.rows(sql, values)
        except DatabaseError as error:
            if not TABLES.is_missing(error):
                raise
            return []

    def _write(self, statements: list[Asked], table: OwnTable = TABLES) -> int:
        try:
            return self.database.write(statements)
        except DatabaseError as error:
            if not table.is_missing(error):
                raise
        self.database.write(table.statements)
        return self.database.write(statements)


def _chunks(pieces: Iterable[bytes]) -> Iterator[tuple[bytes, bool]]:
    """Cut pieces of any size into at least one chunk, and say of each whether it is the last."""
    buffer = bytearray()
    for piece in pieces:
        for offset in range(0, len(piece), CHUNK):
            buffer += piece[offset : offset + CHUNK]
            if len(buffer) > CHUNK:
                yield bytes(buffer[:CHUNK]), False
                del buffer[:CHUNK]
    yield bytes(buffer), True
