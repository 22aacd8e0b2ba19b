"""The functions that open and configure every connection to the replicated file."""

from __future__ import annotations

import ctypes
import fcntl
import logging
import os
import stat
import weakref
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import apsw

from ...common import files
from ...common.clock import monotonic
from ...common.file_locks import SQLITE_SHARED_BYTES, LockableFile
from ...common.interruptions import raise_if_interruption
from ...common.properties import cached_property
from ...common.unhooked import UnhookedConnection
from .. import forking
from . import vfs
from .functions import FunctionRegistry, Registrar, StatementCounters, register

logger = logging.getLogger("django_raftsqlite.sqlite")

BUSY_TIMEOUT_MS = 5000
"""The longest wait for a SQLite lock. This package holds no lock for long; the timeout allows for WAL recovery."""

PAGE_SIZE = 4096
"""The page size of a new file, which is SQLite's own default."""

_STATEMENT_CACHE = 256


class Snapshot(NamedTuple):
    """A snapshot that an open read holds: when the read began (`monotonic()`), and the SQL of the statement."""

    since: float
    reader: str


class OpenFiles:
    """A database's main and -shm files, with lasting copies of the locks by which SQLite marks them as in use.

    Without those locks, another program would delete the WAL. Closing the files drops SQLite's own locks, so all
    connections of the process share one object.
    """

    def __init__(self, path: str) -> None:
        self.shm = LockableFile(f"{path}-shm")
        self.main = LockableFile(path)
        try:
            self.main.lock(fcntl.F_RDLCK, *SQLITE_SHARED_BYTES)
            self.shm.lock(fcntl.F_RDLCK, 128, 1)  # https://sqlite.org/walformat.html
        except OSError as error:  # a file system may lack such locks
            raise_if_interruption(error)


_open_files: weakref.WeakValueDictionary[tuple[int, int], OpenFiles] = weakref.WeakValueDictionary()
os.register_at_fork(after_in_child=_open_files.clear)


class SQLiteConnection(UnhookedConnection):
    """An APSW connection with this package's per-connection state.

    - ``registry`` lists the registered functions, and ``counters`` controls `total_changes()` and related functions.
    - ``private`` becomes true when the connection has temporary or attached tables, which no other connection sees.
    - ``snapshot`` describes the open read of a pooled connection, and is set by the code that borrowed it.
    - ``generation`` identifies the file that was opened. The number changes when a copy replaces the database file.
    - ``log_time`` is the time of the entry being applied, for `raftsqlite_time()`.
    """

    registry: FunctionRegistry
    counters: StatementCounters
    private: bool = False
    snapshot: Snapshot | None = None
    generation: int = 0
    log_time: int | None = None
    classified: dict[str, Any]

    @cached_property
    def files(self) -> OpenFiles:
        raise apsw.ConnectionClosedError("the database is not open in WAL mode")

    def hold_files(self) -> None:
        """Set ``files`` if the database is in WAL mode. Raises apsw.Error."""
        with forking.opening:
            self.pragma("schema_version")  # creates the -shm after a change of the journal mode
            if self.read("main", 0, 18, 2)[1] == IN_WAL_MODE or self.pragma("journal_mode") == "wal":
                try:
                    status = Path(self.filename).stat()
                    key = status.st_dev, status.st_ino
                    self.files = _open_files[key] = _open_files.get(key) or OpenFiles(self.filename)
                except OSError as error:
                    raise_if_interruption(error)
                    raise apsw.CantOpenError(f"unable to open database file: {error}") from error

    def release_files(self) -> None:
        """Give ``files`` up. Their locks count as another connection's, and so prevent leaving WAL mode."""
        with forking.opening:
            vars(self).pop("files", None)

    def close(self, force: bool = False) -> None:
        """Close the connection. Raises apsw.Error only if the connection remains open."""
        with forking.opening:
            self.release_files()
            try:
                super().close(force)
            except apsw.Error as error:
                # On a full disk, for example, SQLite fails to write during cleanup but still closes the file.
                with suppress(apsw.ConnectionClosedError):
                    self.get_autocommit()
                    raise
                logger.warning("a database connection was closed with an error: %s", error)


WRITER_CACHE_KIB = 16_000
"""The page cache of a writer. With SQLite's default, a bulk write reads and rewrites an index page for each row."""

IN_WAL_MODE = b"\2\2"
"""Bytes 18 and 19 of a database file in WAL mode (https://sqlite.org/fileformat.html)."""

# A classification depends only on the SQL text and the registrars, so connections with equal registrars share a
# cache.
_shared_classifications: dict[tuple[Registrar, ...], dict[str, Any]] = {}


def open_reader(path: Path, registrars: Iterable[Registrar]) -> SQLiteConnection:
    """Return a connection that can never write to the file.

    Raises apsw.CantOpenError if there is no file yet.
    """
    return _set_up(open_for_inspection(path), registrars)


def open_private(
    path: Path, registrars: Iterable[Registrar], isolate: Callable[[SQLiteConnection], None]
) -> SQLiteConnection:
    """Open a writable connection, which ``isolate`` makes unable to change the file before it first reads."""
    return _set_up(_open(path, apsw.SQLITE_OPEN_READWRITE, prepare=isolate), registrars)


def open_for_inspection(path: Path) -> SQLiteConnection:
    """Open a read-only connection without registered functions, for inspecting a file. Raises apsw.Error."""
    connection = _open(path, apsw.SQLITE_OPEN_READONLY)
    # The last connection to close a WAL database runs a checkpoint, which a read-only connection cannot do.
    connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
    return connection


def open_without_wal(path: Path) -> SQLiteConnection:
    """Open a read-only connection that ignores the WAL and has no registered functions. Raises apsw.Error.

    The file must not be written while the connection is open.
    """
    # https://sqlite.org/uri.html#uriimmutable
    return _open(path, apsw.SQLITE_OPEN_READONLY | apsw.SQLITE_OPEN_URI, f"{path.absolute().as_uri()}?immutable=1")


def open_writer(
    path: Path,
    registrars: Iterable[Registrar],
    mode: int = 0o600,
    durable: bool = True,
    *,
    applies: bool = False,
    page_size: int = PAGE_SIZE,
) -> SQLiteConnection:
    """Open a writable connection in WAL mode. A missing file is created with exactly ``mode`` and ``page_size``.

    Without ``durable``, nothing is fsynced. Pass ``applies`` only for the apply connection.

    Automatic checkpoints are off. Only the apply connection runs checkpoints, through
    :class:`~..file.wal.WriteAheadLog`.
    """
    _create_file(path, mode)
    connection = _open(path, apsw.SQLITE_OPEN_READWRITE)
    try:
        connection.pragma("fullfsync", 1)  # F_FULLFSYNC on macOS, also at checkpoints; no effect on Linux
        connection.pragma("page_size", page_size)  # no effect once the file has a page
        with forking.opening:
            journal_mode = connection.pragma("journal_mode", "wal")
            if applies and connection.read("main", 0, 18, 2)[1] != IN_WAL_MODE:
                # The file was copied next to an old WAL, which SQLite then uses without marking the file's header.
                with suppress(apsw.BusyError):
                    connection.pragma("journal_mode", "delete")
                journal_mode = connection.pragma("journal_mode", "wal")
        if journal_mode != "wal":
            raise apsw.CantOpenError(f"{path} cannot be used in WAL mode: its journal mode stays {journal_mode!r}")
        # The Raft log provides durability. NORMAL syncs the WAL only at checkpoints, which keeps the pages
        # consistent.
        connection.pragma("synchronous", 1 if durable else 0)
        keep_wal(connection, keep=True)
        connection.wal_autocheckpoint(0)
        connection.pragma("cache_size", -WRITER_CACHE_KIB)
    except BaseException:
        connection.close()
        raise
    return _set_up(connection, registrars, applies=applies)


def keep_wal(connection: SQLiteConnection, *, keep: bool) -> None:
    """Set whether the WAL file is kept when the last connection closes.

    Unlinking the WAL would leave readers attached to a deleted file.
    """
    persist = ctypes.c_int(keep)
    connection.file_control("main", apsw.SQLITE_FCNTL_PERSIST_WAL, ctypes.addressof(persist))


def _open(
    path: Path, flags: int, uri: str | None = None, prepare: Callable[[SQLiteConnection], None] = lambda _: None
) -> SQLiteConnection:
    forking.check()
    forking.remember(path)
    with forking.opening:
        connection = SQLiteConnection(
            uri or str(path), flags=flags, vfs=vfs.NAME, statementcachesize=_STATEMENT_CACHE
        )
        try:
            prepare(connection)
            connection.set_busy_timeout(BUSY_TIMEOUT_MS)
            # The first read of a file maps the -shm, under the same SQLite mutex as opening and closing.
            connection.pragma("schema_version")
        except BaseException:
            connection.close()
            raise
        return connection


def _set_up(
    connection: SQLiteConnection, registrars: Iterable[Registrar], *, applies: bool = False
) -> SQLiteConnection:
    try:
        registrars = tuple(registrars)
        # Defensive mode refuses SQL that can damage the file: writable_schema, shadow tables, sqlite_dbpage.
        connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)
        connection.hold_files()
        connection.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 1)
        connection.registry, connection.counters = register(connection, registrars, applies=applies)
        if not applies:
            connection.counters.refuse_unknown()
        connection.classified = _shared_classifications.setdefault(registrars, {})
    except BaseException:
        connection.close()
        raise
    return connection


def _create_file(path: Path, mode: int) -> None:
    # SQLite gives the -wal and -shm the mode of the database file, so only that file's mode must be set. An existing
    # file is never opened here, because closing any descriptor of the file would drop this process's POSIX locks.
    with suppress(FileExistsError):
        os.close(files.create(path, stat.S_IMODE(mode)))


class TimeLimit:
    """A context manager in which the connection waits for no lock, and is interrupted after ``seconds``.

    An interrupted block always ends with an exception, even if the block caught the original exception.
    """

    STEPS = 1000

    def __init__(self, connection: apsw.Connection, seconds: float, steps: int | None = None) -> None:
        self._connection = connection
        self._steps = steps or self.STEPS
        self._deadline = monotonic() + seconds
        self._over = False

    def __enter__(self) -> None:
        self._connection.set_busy_timeout(0)
        self._connection.set_progress_handler(self._is_over, self._steps, id=TimeLimit)

    def _is_over(self) -> bool:
        self._over = monotonic() > self._deadline
        return self._over

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._connection.set_progress_handler(None, id=TimeLimit)
        self._connection.set_busy_timeout(BUSY_TIMEOUT_MS)
        if self._over and kind is None:
            raise apsw.InterruptError("interrupted")
