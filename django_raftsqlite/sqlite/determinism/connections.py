"""How every connection to the replicated file is opened."""

from __future__ import annotations

import ctypes
import logging
import os
import stat
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import apsw

from ...common import files
from ...common.clock import monotonic
from ...common.unhooked import UnhookedConnection
from .. import forking
from . import vfs
from .functions import FunctionRegistry, Registrar, StatementCounters, register

logger = logging.getLogger("django_raftsqlite.sqlite")

BUSY_TIMEOUT_MS = 5000
"""How long a statement waits for a lock of SQLite's. Nothing of ours holds one for long: this covers recovery."""

PAGE_SIZE = 4096
"""SQLite's own default."""

_STATEMENT_CACHE = 256


class Snapshot(NamedTuple):
    """A state of the database that somebody reads: since when (`monotonic()`), and the text of the statement."""

    since: float
    reader: str


class Connection(UnhookedConnection):
    """An APSW connection with what this package knows about it.

    ``registry`` lists the functions registered on it; ``counters`` restart its `total_changes()`. ``private`` becomes
    true when the connection has temporary or attached tables, which no other connection sees. ``snapshot`` is kept by
    the borrower of a reader. ``generation`` tells apart the files that were at one path before and after a resync.
    ``log_time`` is that of the entry which is applied on it, for `raftsqlite_time()`.
    """

    registry: FunctionRegistry
    counters: StatementCounters
    private: bool = False
    snapshot: Snapshot | None = None
    generation: int = 0
    log_time: int | None = None
    classified: dict[str, Any]

    def close(self, force: bool = False) -> None:
        """Close it. Raises apsw.Error only when it is still open then."""
        with forking.opening:
            try:
                super().close(force)
            except apsw.Error as error:
                # On a full disk, say: SQLite cannot write what it would have tidied up, and has closed the file.
                with suppress(apsw.ConnectionClosedError):
                    self.get_autocommit()
                    raise
                logger.warning("a database connection was closed with an error: %s", error)


IN_WAL_MODE = b"\2\2"
"""The bytes 18 and 19 of a file that is used with a -wal (https://sqlite.org/fileformat.html)."""

# Classifications are shared by all connections with the same registrars: they depend on the text and on them.
_shared_classifications: dict[tuple[Registrar, ...], dict[str, Any]] = {}


def open_reader(path: Path, registrars: Iterable[Registrar]) -> Connection:
    """Return a connection that can never write to the file.

    Raises apsw.CantOpenError if there is no file yet.
    """
    return _set_up(open_for_inspection(path), registrars)


def open_for_inspection(path: Path) -> Connection:
    """A read-only connection without functions, to look at what is in a file. Raises apsw.Error."""
    connection = _open(path, apsw.SQLITE_OPEN_READONLY)
    # The last one to close a WAL database checkpoints it, which a read-only one cannot.
    connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
    return connection


def open_without_wal(path: Path) -> Connection:
    """Open the main file like :func:`open_for_inspection`, but ignore the WAL. Raises apsw.Error.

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
) -> Connection:
    """Open a writable connection in WAL mode. A missing file is created with exactly ``mode`` and ``page_size``.

    Without ``durable``, nothing is fsynced. Pass ``applies`` only for the apply connection.

    Automatic checkpoints are off. Only the apply connection runs checkpoints, through
    :class:`~..file.wal.WriteAheadLog`. A checkpoint by another connection would change `data_version` and be mistaken
    for a foreign write.
    """
    _create_file(path, mode)
    connection = _open(path, apsw.SQLITE_OPEN_READWRITE)
    try:
        connection.pragma("fullfsync", 1)  # F_FULLFSYNC on macOS, also at checkpoints; no effect on Linux
        connection.pragma("page_size", page_size)  # no effect once the file has a page
        with forking.opening:
            found = connection.pragma("journal_mode", "wal")
            if applies and connection.read("main", 0, 18, 2)[1] != IN_WAL_MODE:
                # It was copied beside an old -wal, which SQLite then continues without a note in the file.
                with suppress(apsw.BusyError):
                    connection.pragma("journal_mode", "delete")
                found = connection.pragma("journal_mode", "wal")
        if found != "wal":
            raise apsw.CantOpenError(f"{path} cannot be used in WAL mode: its journal mode stays {found!r}")
        # The log is what is fsynced; NORMAL syncs the WAL at checkpoints only, so that pages are never mixed.
        connection.pragma("synchronous", 1 if durable else 0)
        keep_wal(connection, keep=True)
        connection.wal_autocheckpoint(0)
    except BaseException:
        connection.close()
        raise
    return _set_up(connection, registrars, applies=applies)


def keep_wal(connection: Connection, *, keep: bool) -> None:
    """Say whether the -wal stays when the last connection is closed.

    An unlinked one would marry readers to a dead file.
    """
    persist = ctypes.c_int(keep)
    connection.file_control("main", apsw.SQLITE_FCNTL_PERSIST_WAL, ctypes.addressof(persist))


def _open(path: Path, flags: int, uri: str | None = None) -> Connection:
    forking.check()
    forking.remember(path)
    with forking.opening:
        connection = Connection(uri or str(path), flags=flags, vfs=vfs.NAME, statementcachesize=_STATEMENT_CACHE)
        try:
            connection.set_busy_timeout(BUSY_TIMEOUT_MS)
            # The first look into a file maps its -shm, under the mutex under which files are opened and closed.
            connection.pragma("schema_version")
        except BaseException:
            connection.close()
            raise
        return connection


def _set_up(connection: Connection, registrars: Iterable[Registrar], *, applies: bool = False) -> Connection:
    try:
        registrars = tuple(registrars)
        # Refuses what can damage the file by plain SQL: writable_schema, shadow tables, sqlite_dbpage.
        connection.config(apsw.SQLITE_DBCONFIG_DEFENSIVE, 1)
        connection.config(apsw.SQLITE_DBCONFIG_ENABLE_FKEY, 1)
        connection.registry, connection.counters = register(connection, registrars, applies=applies)
        connection.classified = _shared_classifications.setdefault(registrars, {})
    except BaseException:
        connection.close()
        raise
    return connection


def _create_file(path: Path, mode: int) -> None:
    # SQLite gives -wal and -shm the mode of the file they belong to, so making this one right is enough. An existing
    # file is never opened here: closing any descriptor of it would drop SQLite's POSIX locks in this process.
    with suppress(FileExistsError):
        os.close(files.create(path, stat.S_IMODE(mode)))


class TimeLimit:
    """A block in which the connection waits for no lock, and is interrupted after ``seconds``.

    A block that was interrupted ends with an exception, even if it caught the first one.
    """

    STEPS = 1000

    def __init__(self, connection: apsw.Connection, seconds: float) -> None:
        self._connection = connection
        self._deadline = monotonic() + seconds
        self._over = False

    def __enter__(self) -> None:
        self._connection.set_busy_timeout(0)
        self._connection.set_progress_handler(self._is_over, self.STEPS, id=TimeLimit)

    def _is_over(self) -> bool:
        self._over = monotonic() > self._deadline
        return self._over

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        self._connection.set_progress_handler(None, id=TimeLimit)
        self._connection.set_busy_timeout(BUSY_TIMEOUT_MS)
        if self._over and kind is None:
            raise apsw.InterruptError("interrupted")
