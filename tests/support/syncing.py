"""Calls of fsync: a record of Python's, and a simulated disk failure in one of SQLite's own."""

from __future__ import annotations

import ctypes
import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import apsw
import pytest

_Sync = ctypes.CFUNCTYPE(ctypes.c_int, ctypes.c_void_p, ctypes.c_int)


class _Methods(ctypes.Structure):
    """struct sqlite3_io_methods (https://sqlite.org/c3ref/io_methods.html)."""

    _fields_ = [
        ("iVersion", ctypes.c_int),
        *((name, ctypes.c_void_p) for name in ("xClose", "xRead", "xWrite", "xTruncate")),
        ("xSync", _Sync),
        *((f"further{number}", ctypes.c_void_p) for number in range(13)),
    ]


class _File(ctypes.Structure):
    _fields_ = [("pMethods", ctypes.POINTER(_Methods))]


@contextmanager
def failing_sync(connection: apsw.Connection, *, of_wal: bool = True) -> Iterator[list[int]]:
    """Make the connection's next fsync of the WAL fail, or of the database file if ``of_wal`` is false.

    Later calls succeed, as real calls do once the operating system has reported an error. Yield a list that collects
    the result code of each call.
    """
    found = ctypes.c_void_p()
    which = apsw.SQLITE_FCNTL_JOURNAL_POINTER if of_wal else apsw.SQLITE_FCNTL_FILE_POINTER
    connection.file_control("main", which, ctypes.addressof(found))
    assert found.value
    file = _File.from_address(found.value)
    original = file.pMethods.contents
    codes: list[int] = []

    def sync(pointer: int, flags: int) -> int:
        codes.append(apsw.SQLITE_IOERR_FSYNC if not codes else original.xSync(pointer, flags))
        return codes[-1]

    methods = _Methods.from_buffer_copy(original)
    methods.xSync = _Sync(sync)
    file.pMethods = ctypes.pointer(methods)
    try:
        yield codes
    finally:
        file.pMethods = ctypes.pointer(original)


def watch_fsync(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """The names, in order, of what is synced from now on."""
    synced: list[str] = []
    fsync = os.fsync

    def noted(descriptor: int) -> None:
        synced.append(str(Path(f"/proc/self/fd/{descriptor}").readlink()))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", noted)
    return synced
