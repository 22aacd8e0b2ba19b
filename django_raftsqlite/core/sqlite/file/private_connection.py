"""A connection that writes only into its own page cache, on a snapshot, without SQLite's write lock.

SQLite keeps a transaction's writes in its page cache until it spills or commits, and this connection can do neither.
Through its file methods (https://sqlite.org/c3ref/io_methods.html), it gets a private copy of the WAL index
(https://sqlite.org/walformat.html), locks that always succeed, and writes that always fail. A real reader, the
*source*, holds the same snapshot, so that no checkpoint overwrites its pages.
"""

from __future__ import annotations

import ctypes
import sys
from collections.abc import Iterable
from contextlib import ExitStack, closing
from functools import cache
from pathlib import Path
from typing import Any

import apsw

from ...common.unhooked import UnhookedConnection
from .. import forking
from ..determinism import connections, vfs
from ..determinism.functions import Registrar

CACHE_KIB = 16_000
"""The size of the page cache, and so the limit on the changed pages."""

_REGION_BYTES = 32768
_REGION_FRAMES = 4096
_HEADER_FRAMES = 34  # the first region has so many frames fewer
_HEADER_BYTES = 100  # two copies of the WAL index's header, and the number of checkpointed frames
_ATTEMPTS = 1000

_NAMES = """xClose xRead xWrite xTruncate xSync xFileSize xLock xUnlock xCheckReservedLock xFileControl xSectorSize
    xDeviceCharacteristics xShmMap xShmLock xShmBarrier xShmUnmap"""
_MAP = ctypes.c_int, ctypes.c_void_p, ctypes.c_int, ctypes.c_int, ctypes.c_int, ctypes.POINTER(ctypes.c_void_p)


class _Methods(ctypes.Structure):
    """Version 2 of SQLite's struct sqlite3_io_methods."""

    _fields_ = [("iVersion", ctypes.c_int), *((name, ctypes.c_void_p) for name in _NAMES.split())]


_regions: dict[int, list[Any]] = {}
"""The private WAL indexes, by the address of the open file. Each is freed only after its connection has closed."""
forking.keep_for_ever(_regions)


@vfs.keeps_dropped
def _map_private(file: int, number: int, _size: int, _extend: int, result: Any) -> int:
    if number >= len(regions := _regions[file]):
        return apsw.SQLITE_IOERR_SHMMAP
    result[0] = ctypes.addressof(regions[number])
    return apsw.SQLITE_OK


class PrivateConnection:
    """A writable ``connection`` whose changes nobody else can see, with its ``source``. One thread uses it at a time.

    The connection may be used only after :meth:`begin` or a successful :meth:`resume`, until :meth:`suspend`. Every
    method may raise apsw.Error, after which the object must be closed.
    """

    def __init__(self, path: Path, registrars: Iterable[Registrar]) -> None:
        self._shared: list[memoryview] = []
        self._private: list[Any] = []
        self._header = b""
        with ExitStack() as stack:
            self.source = connections.open_reader(path, registrars)
            stack.callback(self.source.close, True)
            # The source maps the -shm file. Closing a descriptor of our own would drop the process's locks on it.
            self._file = _file_of(self.source, apsw.SQLITE_FCNTL_FILE_POINTER)
            methods = _Methods.from_address(_methods_of(self._file))
            if methods.iVersion < 2 or not methods.xShmMap or self.source.pragma("journal_mode") != "wal":
                raise apsw.MisuseError("the database has no shared WAL index")
            self._map = ctypes.CFUNCTYPE(*_MAP)(methods.xShmMap)
            self._barrier = ctypes.PYFUNCTYPE(None, ctypes.c_void_p)(methods.xShmBarrier)
            self._copy_index()
            self._own_file = 0
            stack.callback(self._free_index)
            self.connection = connections.open_private(path, registrars, self._isolate)
            stack.callback(self.connection.close, True)
            _replace_methods(_file_of(self.connection, apsw.SQLITE_FCNTL_JOURNAL_POINTER))
            self.connection.pragma("cache_size", -CACHE_KIB)
            vfs.raise_dropped()
            self._stack = stack.pop_all()

    def _isolate(self, connection: apsw.Connection) -> None:
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        connection.set_commit_hook(lambda: True)
        self._own_file = _file_of(connection, apsw.SQLITE_FCNTL_FILE_POINTER)
        _regions[self._own_file] = self._private
        _replace_methods(self._own_file)

    def _free_index(self) -> None:
        with forking.opening:  # a new connection may have got the same address
            if _regions.get(self._own_file) is self._private:
                del _regions[self._own_file]

    @property
    def is_full(self) -> bool:
        """Whether a statement has failed because the changed pages outgrew the cache."""
        return self.connection.status(apsw.SQLITE_DBSTATUS_CACHE_SPILL)[0] > 0

    def refresh(self) -> None:
        """Discard all changes, and move to the newest snapshot."""
        if self.connection.in_transaction:
            # This may reread page 1 from a reused frame. The header has then changed, which empties the cache.
            self.connection.execute("ROLLBACK")
        self.suspend()
        self._copy_index()

    def begin(self) -> None:
        """Begin a transaction, after :meth:`refresh`."""
        self.connection.execute("BEGIN IMMEDIATE")
        vfs.raise_dropped()
        if self._private[0][:_HEADER_BYTES] != self._header:
            raise apsw.ProtocolError("SQLite has rebuilt the private WAL index")

    def suspend(self) -> None:
        """Release the snapshot, so that it delays no checkpoint. The changes stay in the cache."""
        if self.source.in_transaction:
            self.source.execute("ROLLBACK")

    def resume(self) -> bool:
        """Hold the same snapshot again, and return True, if nothing has been committed or checkpointed since."""
        if not self.connection.in_transaction or self._read_header() != self._header:
            return False
        self._hold_snapshot()
        return self._read_header() == self._header

    def close(self) -> None:
        """Close both connections. Idempotent."""
        self._shared = []
        self._stack.close()

    def _hold_snapshot(self) -> None:
        self.source.execute("BEGIN; SELECT 1 FROM sqlite_schema LIMIT 0")

    def _read_header(self) -> bytes:
        region = self._region(0)
        self._barrier(self._file)
        header = bytes(region[:_HEADER_BYTES])
        self._barrier(self._file)
        return header

    def _copy_index(self) -> None:
        """Begin the source's read, and copy the WAL index as that read sees it."""
        for _ in range(_ATTEMPTS):
            header = self._read_header()
            self._hold_snapshot()
            if header[:48] == header[48:96] and self._read_header() == header:
                frames = int.from_bytes(header[16:20], sys.byteorder)
                for number in range((frames + _HEADER_FRAMES - 1) // _REGION_FRAMES + 1):
                    shared = self._region(number)
                    memoryview(self._private[number]).cast("B")[:] = shared
                if self._read_header() == header:
                    self._header = header
                    return
            self.suspend()
        raise apsw.BusyError("the WAL index keeps changing")

    def _region(self, number: int) -> memoryview:
        while len(self._shared) <= number:
            address = ctypes.c_void_p()
            kind = ctypes.c_char * _REGION_BYTES
            self.source.get_autocommit()  # raises if the file is closed
            if self._map(self._file, len(self._shared), _REGION_BYTES, 0, ctypes.byref(address)) or not address.value:
                raise apsw.IOError("the WAL index cannot be mapped")
            self._private.append(kind())
            self._shared.append(memoryview(kind.from_address(address.value)).cast("B").toreadonly())
        return self._shared[number]


def _file_of(connection: apsw.Connection, which: int) -> int:
    address = ctypes.c_void_p()
    connection.file_control("main", which, ctypes.addressof(address))
    return address.value or 0


def _methods_of(file: int) -> int:
    if not file or not (address := ctypes.c_void_p.from_address(file).value):
        raise apsw.MisuseError("SQLite does not reveal the methods of the file")
    return address


def _replace_methods(file: int) -> None:
    methods = _private_methods(_methods_of(file))
    ctypes.c_void_p.from_address(file).value = ctypes.addressof(methods)


@cache
def _private_methods(original: int) -> _Methods:
    """Return the methods of a file that cannot be changed, and whose WAL index is private.

    Those that succeed or fail at once are C functions. In Python, a signal's exception would make their result
    undefined, and each call would wait for the interpreter's lock.
    """
    with (
        forking.opening,
        closing(UnhookedConnection("/dev/null", apsw.SQLITE_OPEN_READONLY, "unix-none")) as lockless,
    ):
        succeed = _Methods.from_address(_methods_of(_file_of(lockless, apsw.SQLITE_FCNTL_FILE_POINTER))).xLock
    fail = ctypes.cast(ctypes.pythonapi.Py_IsInitialized, ctypes.c_void_p).value  # returns 1, which is SQLITE_ERROR
    map_private = ctypes.CFUNCTYPE(*_MAP)(_map_private)
    methods = _Methods.from_buffer_copy(_Methods.from_address(original))
    methods.iVersion = 2
    methods.xWrite = methods.xTruncate = methods.xSync = fail
    methods.xShmLock = methods.xShmUnmap = succeed
    methods.xShmMap = ctypes.cast(map_private, ctypes.c_void_p).value
    forking.keep_for_ever((methods, map_private))
    return methods
