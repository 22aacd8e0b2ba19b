"""Protection of SQLite across fork(2) (https://sqlite.org/howtocorrupt.html, section 2.6).

Three things go wrong in the child of a process that has a database open:

- SQLite keeps a record for each open file (by device and inode), with the POSIX locks of the process and the mapped
  -shm. A child inherits the records but not the locks. The child would therefore read without a lock, while another
  process could reset the WAL or truncate the -shm. So the child overwrites the inode in each record, and SQLite
  creates new records. (Overriding fstat(2) would be the documented way, but can deadlock: a Python function there
  waits for the interpreter lock, whose holder may be waiting for SQLite's mutex.)
- A mutex that another thread held at the fork is never released in the child. The busiest mutex guards the memory
  statistics, so this module turns the statistics off. :data:`opening` keeps the mutexes for opening and closing free
  during a fork. The other mutexes are held for nanoseconds. :func:`check` detects a stuck mutex, so that the child
  gets an error instead of hanging.
- The garbage collector closes inherited connections, at the latest when the interpreter exits. See
  :func:`keep_for_ever`.
"""

from __future__ import annotations

import ctypes
import os
import threading
from pathlib import Path

import apsw

from ..common.unhooked import UnhookedConnection
from ..exceptions import OperationalError

OPEN_TIMEOUT_SECONDS = 5.0
"""The longest time that a fork waits for another thread to finish opening or closing a connection."""

opening = threading.RLock()
"""The lock that a thread holds while opening or closing a connection, so that no other thread forks meanwhile."""

MUTEX_TIMEOUT_SECONDS = 5.0
"""The time after which a forked child concludes that a SQLite mutex will never be released."""

_paths: set[str] = set()
_process = os.getpid()
_checked = True
_checking = threading.Lock()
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
    """Check that a forked child can use SQLite, and discard SQLite's inherited file state. Call before using SQLite.

    A mutex that another thread held at the fork stays locked. To detect that, a test statement takes the mutexes of
    the page cache statistics and of the random number generator, in a thread that is abandoned if it hangs.

    Raises OperationalError if a mutex was held at the fork, or if the inherited state cannot be discarded.
    """
    global _checked  # noqa: PLW0603 - once in each process
    done = threading.Event()
    problems: list[BaseException] = []

    def take() -> None:
        try:
            connection = UnhookedConnection(":memory:")
            connection.execute("CREATE TABLE t AS SELECT randomblob(8)")
            connection.close()
            _forget_records()
        except BaseException as error:
            problems.append(error)
        done.set()

    with _checking:
        if _checked:
            return
        threading.Thread(target=take, name="raftsqlite-forked", daemon=True).start()
        if not done.wait(MUTEX_TIMEOUT_SECONDS):
            raise OperationalError(
                f"this process ({os.getpid()}) was forked while another thread was inside SQLite, and cannot use "
                "SQLite: end the process and fork again, or fork before threads use the database"
            )
        if problems:
            raise OperationalError(f"this process ({os.getpid()}) was forked, and {problems[0]}") from problems[0]
        _checked = True


def keep_for_ever(thing: object) -> None:
    """Keep an object and all its referents from being collected, even when the interpreter exits."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(thing))


def _without_statistics() -> None:
    """Turn off SQLite's memory statistics, unless a connection is open: the change requires shutting SQLite down."""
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

    _fields_ = [
        ("_methods", ctypes.c_void_p),
        ("_vfs", ctypes.c_void_p),
        ("inode", ctypes.POINTER(_Record)),
    ]


def _before() -> None:
    _thread.holds = opening.acquire(timeout=OPEN_TIMEOUT_SECONDS)


def _after_in_parent() -> None:
    if _thread.holds:
        opening.release()


def _after_in_child() -> None:
    global opening, _checked, _checking, _process  # noqa: PLW0603 - a new process
    _process = os.getpid()
    _checked = False
    _checking = threading.Lock()
    opening = threading.RLock()


_without_statistics()
os.register_at_fork(before=_before, after_in_parent=_after_in_parent, after_in_child=_after_in_child)
