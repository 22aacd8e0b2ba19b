"""Protection of SQLite across fork(2) (https://sqlite.org/howtocorrupt.html, section 2.6).

Three things go wrong in the child of a process that has a database open:

- SQLite keeps a record for each open file (by device and inode), with the POSIX locks of the process and the mapped
  -shm. A child inherits the records but not the locks. The child would therefore read without a lock, while another
  process could reset the WAL or truncate the -shm. So the child overwrites the inode in each record, and SQLite
  creates new records. (Overriding fstat(2) would be the documented way, but can deadlock: a Python function there
  waits for the interpreter lock, whose holder may be waiting for SQLite's mutex.)
- A mutex that another thread held at the fork would never be released in the child, so the child frees SQLite's
  global mutexes. :data:`opening` keeps the list of open files from changing during a fork. What else they guard,
  counters and the random number generator, does no harm if it is half updated.
- The garbage collector closes inherited connections, at the latest when the interpreter exits. See
  :func:`keep_for_ever`.
"""

from __future__ import annotations

import ctypes
import os
import threading
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import apsw

from ..common.interruptions import raise_if_interruption, try_acquire
from ..common.unhooked import UnhookedConnection
from ..exceptions import OperationalError

OPEN_TIMEOUT_SECONDS = 5.0
"""The longest time that a fork waits for another thread to finish opening or closing a connection."""

opening = threading.RLock()
"""The lock that a thread holds while opening or closing a connection, so that no other thread forks meanwhile."""

_STATIC_MUTEXES = range(2, 14)
"""SQLITE_MUTEX_STATIC_MAIN to SQLITE_MUTEX_STATIC_VFS3 (https://sqlite.org/c3ref/c_mutex_fast.html)."""
_MUTEX_ALLOC = 130
_MUTEX_LEAVE = 133
_MUTEX_TRY = 134
"""The places of these functions in struct sqlite3_api_routines (sqlite3ext.h), which only ever grows at its end."""

_paths: set[str] = set()
_process = os.getpid()
_checked = True
_thread = threading.local()


def inherited() -> bool:
    """Return whether this process is a forked child whose fork hooks have not run yet.

    Finalizers can run in that interval, because the interpreter first destroys other threads' thread-local objects.
    """
    return os.getpid() != _process


def notice() -> None:
    """Detect and handle a fork that skipped Python's fork hooks, as the forks of uWSGI do.

    Such a fork is harmless if the parent had opened no database. Otherwise raise OperationalError, because this
    process would use the parent's connections and node.
    """
    if not inherited():
        return
    if _paths:
        raise OperationalError(
            f"process {os.getpid()} was forked without Python's fork hooks from a process that used the database, "
            "so it would damage the database. Start uWSGI with --py-call-uwsgi-fork-hooks"
        )
    _after_in_child()


def check() -> None:
    """Discard SQLite's inherited file state in a forked child, or raise OperationalError. Call before opening."""
    global _checked  # noqa: PLW0603 - once in each process
    with opening:
        if not _checked:
            try:
                _forget_records()
            except (OperationalError, OSError, apsw.Error) as error:
                raise_if_interruption(error)
                raise OperationalError(f"this process ({os.getpid()}) was forked, and {error}") from error
            _checked = True


def keep_for_ever(thing: object) -> None:
    """Keep an object and all its referents from being collected, even when the interpreter exits."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(thing))


def _without_statistics() -> None:
    """Turn off the memory statistics, whose mutex each allocation takes. That needs all connections to be closed."""
    if not apsw.connections():
        apsw.shutdown()
        try:
            apsw.config(apsw.SQLITE_CONFIG_MEMSTATUS, False)
        finally:
            apsw.initialize()


def remember(path: Path) -> None:
    """Record a database's path before opening it, so that a forked child can discard SQLite's state for that file."""
    _paths.add(str(path.absolute()))


def _forget_records() -> None:
    """Invalidate SQLite's inherited record of each open file, which lists locks that only the parent process holds.

    A file handle of the default VFS points to the record, which begins with the device and the inode. Both values are
    verified before the record is changed.
    """
    for path in sorted(_paths):
        try:
            probe = UnhookedConnection(path, flags=apsw.SQLITE_OPEN_READONLY, vfs="unix")
        except apsw.CantOpenError:
            continue  # the file is gone, so no connection can match the old record
        keep_for_ever(probe)
        file = ctypes.c_void_p()
        probe.file_control("main", apsw.SQLITE_FCNTL_FILE_POINTER, ctypes.addressof(file))
        record = _UnixFile.from_address(file.value or 0).inode
        status = Path(path).stat()
        if not record or (record[0].device, record[0].inode) != (status.st_dev & 0xFFFFFFFF, status.st_ino):
            raise OperationalError(
                "cannot reset the file state that SQLite inherited in a fork: unexpected memory layout"
            )
        record[0].inode = 0  # no file has inode 0


class _Record(ctypes.Structure):
    """The beginning of struct unixInodeInfo (os_unix.c), which is a struct unixFileId."""

    _fields_ = [("device", ctypes.c_uint32), ("_rest", ctypes.c_uint32), ("inode", ctypes.c_uint64)]


class _UnixFile(ctypes.Structure):
    """The beginning of struct unixFile (os_unix.c)."""

    _fields_ = [("_methods", ctypes.c_void_p), ("_vfs", ctypes.c_void_p), ("inode", ctypes.POINTER(_Record))]


def _static_mutexes() -> list[tuple[Callable[[], object], Callable[[], object]]]:
    """Return sqlite3_mutex_try() and sqlite3_mutex_leave() for each global mutex.

    APSW hides SQLite's symbols. But SQLite passes its functions to each extension, and a VFS says what to load.
    """
    address = ctypes.c_void_p
    api = list[int]()

    @ctypes.CFUNCTYPE(ctypes.c_int, address, address, ctypes.POINTER(address))  # type: ignore[untyped-decorator]
    def extension(_database: int, _error: int, routines: Any) -> int:
        api.extend(routines[: _MUTEX_TRY + 1])
        return apsw.SQLITE_OK

    class Loader(apsw.VFS):
        def xDlOpen(self, *_: object) -> int:
            return ctypes.cast(extension, address).value or 0

        xDlSym = xDlClose = xDlOpen  # type: ignore[assignment]

    loader = Loader("raftsqlite-loader", "")
    with closing(UnhookedConnection(":memory:", vfs="raftsqlite-loader")) as connection:
        connection.enable_load_extension(True)
        connection.load_extension("mutexes")
    loader.unregister()
    mutexes = map(ctypes.PYFUNCTYPE(address, ctypes.c_int)(api[_MUTEX_ALLOC]), _STATIC_MUTEXES)
    take, leave = (ctypes.PYFUNCTYPE(None, address)(api[each]) for each in (_MUTEX_TRY, _MUTEX_LEAVE))
    return [(partial(take, each), partial(leave, each)) for each in mutexes]


def _free_mutexes() -> None:
    for take, leave in _mutexes:
        take()  # fails if a thread of the parent holds it
        leave()


def _before() -> None:
    _thread.taken = []
    try_acquire(opening, OPEN_TIMEOUT_SECONDS, _thread.taken)


def _after_in_parent() -> None:
    if getattr(_thread, "taken", None):
        _thread.taken = None
        opening.release()


def _after_in_child() -> None:
    global opening, _checked, _process  # noqa: PLW0603 - a new process
    _process = os.getpid()
    _checked = False
    _thread.taken = None
    opening = threading.RLock()


_without_statistics()
_mutexes = _static_mutexes() if hasattr(apsw.Connection, "load_extension") else []
os.register_at_fork(before=_before, after_in_parent=_after_in_parent, after_in_child=_after_in_child)
# Twice in the parent, because the handler of a signal that came during the fork can end the first call.
os.register_at_fork(after_in_parent=_after_in_parent, after_in_child=_free_mutexes)
