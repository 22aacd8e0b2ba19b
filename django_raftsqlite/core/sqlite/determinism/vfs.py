"""A copy of SQLite's default VFS that reports the clock of the running statement."""

from __future__ import annotations

import ctypes
import logging
import sys
import threading
from collections.abc import Callable
from contextlib import closing
from types import CodeType

import apsw

from ...common.unhooked import UnhookedConnection
from .. import forking
from . import clock

logger = logging.getLogger("django_raftsqlite.sqlite")

NAME = "raftsqlite"
"""The name under which the VFS is registered. Every connection to the database file uses this VFS."""

_JULIAN_EPOCH_MS = 210_866_760_000_000  # the Unix epoch in milliseconds of the Julian day (xCurrentTimeInt64)

_CurrentTime = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.POINTER(ctypes.c_int64))


def _julian_ms() -> int:
    return clock.now_ms() + _JULIAN_EPOCH_MS


class _ReplayVFS(apsw.VFS):
    """A VFS that behaves like the default VFS, but reports the running statement's clock as the current time.

    For speed, :func:`_in_c` later replaces APSW's forwarding methods with SQLite's native ones.
    """

    def xCurrentTimeInt64(self) -> int:
        return _julian_ms()


class _Struct(ctypes.Structure):
    """SQLite's struct sqlite3_vfs (https://sqlite.org/c3ref/vfs.html), whose layout is fixed by ``iVersion``."""

    _fields_ = [
        ("iVersion", ctypes.c_int),
        ("szOsFile", ctypes.c_int),
        ("mxPathname", ctypes.c_int),
        ("_pNext", ctypes.c_void_p),
        ("_zName", ctypes.c_char_p),
        ("pAppData", ctypes.c_void_p),
        ("xOpen", ctypes.c_void_p),
        ("xDelete", ctypes.c_void_p),
        ("xAccess", ctypes.c_void_p),
        ("xFullPathname", ctypes.c_void_p),
        ("xDlOpen", ctypes.c_void_p),
        ("xDlError", ctypes.c_void_p),
        ("xDlSym", ctypes.c_void_p),
        ("xDlClose", ctypes.c_void_p),
        ("xRandomness", ctypes.c_void_p),
        ("xSleep", ctypes.c_void_p),
        ("xCurrentTime", ctypes.c_void_p),
        ("xGetLastError", ctypes.c_void_p),
        ("xCurrentTimeInt64", ctypes.c_void_p),
        ("xSetSystemCall", ctypes.c_void_p),
        ("xGetSystemCall", ctypes.c_void_p),
        ("xNextSystemCall", ctypes.c_void_p),
    ]

    def values(self) -> dict[str, int]:
        """Return all fields except the name and the link in SQLite's list of VFSs."""
        return {name: getattr(self, name) or 0 for name, *_ in self._fields_ if not name.startswith("_")}


def _struct_of(name: str | None) -> _Struct | None:
    """Return the struct of the named or default VFS, or None if the fields differ from APSW's description."""
    with closing(UnhookedConnection(":memory:", vfs=name)) as connection:
        address = ctypes.c_void_p()
        connection.file_control("main", apsw.SQLITE_FCNTL_VFS_POINTER, ctypes.addressof(address))
        description = next(
            (details for details in apsw.vfs_details() if details["zName"] == connection.open_vfs), None
        )
    if description is None or not address.value:
        return None
    struct = _Struct.from_address(address.value)
    return struct if all(description.get(field) == value for field, value in struct.values().items()) else None


_callbacks: set[CodeType] = set()


def keeps_dropped(callback: Callable[..., int]) -> Callable[..., int]:
    """Register a function that ctypes calls, so that :func:`raise_dropped` raises its exceptions."""
    _callbacks.add(callback.__code__)
    return callback


@keeps_dropped
def _report_time(_vfs: int | None, result: ctypes._Pointer[ctypes.c_int64]) -> int:
    result[0] = _julian_ms()
    return apsw.SQLITE_OK


_current_time = _CurrentTime(_report_time)
_dropped: dict[int, BaseException] = {}  # by thread


def _keep_dropped(unraisable: sys.UnraisableHookArgs) -> None:
    """Keep an exception that a callback has raised, and that ctypes would drop, for :func:`raise_dropped`.

    A ``try`` inside the callback would not do: a signal handler can raise at the function's start, before the
    ``try``.
    """
    traceback = unraisable.exc_traceback
    error = unraisable.exc_value
    if error is not None and traceback is not None and traceback.tb_frame.f_code in _callbacks:
        _dropped[threading.get_ident()] = error
    else:
        _earlier_hook(unraisable)


_earlier_hook, sys.unraisablehook = sys.unraisablehook, _keep_dropped


def raise_dropped() -> None:
    """Raise an interruption that came during a callback of this thread's statement, whose result is then wrong."""
    if _dropped and (error := _dropped.pop(threading.get_ident(), None)) is not None:
        raise error


def _in_c() -> bool:
    """Replace APSW's methods in this module's VFS, except the clock, with the default VFS's C functions.

    Return whether that succeeded. APSW's methods take the GIL for each read, write and file control, and so wait
    whenever another thread is computing. A read of 12 MiB next to such a thread took 35 times as long. The clock
    callback is cheap: SQLite reads the time at most once per step, and only if the statement needs the time.
    """
    ours = _struct_of(NAME)
    default = _struct_of(None)
    if ours is None or default is None or default.iVersion < 3:
        logger.warning("SQLite's default VFS is not recognized, so file access goes through Python, which is slow")
        return False
    for field, value in default.values().items():
        setattr(ours, field, value)
    ours.xCurrentTimeInt64 = ctypes.cast(_current_time, ctypes.c_void_p).value
    return True


# Collecting the VFS object would unregister the VFS and free the memory, possibly before all connections are closed.
# APSW no longer recognizes the modified VFS, and so does not keep the object alive for the connections.
_vfs = _ReplayVFS(NAME, "")
forking.keep_for_ever(_vfs)
forking.keep_for_ever(_current_time)
_in_c()
