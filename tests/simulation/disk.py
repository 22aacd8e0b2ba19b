"""A simulated disk, as a SQLite VFS. Writes may fail, and a power failure may lose or tear unsynced writes.

The files are real files of the default VFS (on a memory file system, if available), so that locks and shared memory
are SQLite's own. This module only records the writes to each file since the file's last sync.
"""

from __future__ import annotations

import errno
import os
import random
import shutil
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

import apsw

from django_raftsqlite.core.node.start.clock_file import NAME as CLOCK_FILE

from .world import Process, World

VFS_NAME = "simulated"
SECTOR = 512
AMPLE_BYTES = 2**40
SURVIVING = ("nothing", "everything", "some", "prefix")
"""Which of a file's unsynced changes survive a power failure."""
_JULIAN_EPOCH_MS = 210_866_760_000_000


class Usage(NamedTuple):
    total: int
    free: int


class _Change:
    """A write or a truncation that the disk may still lose."""

    __slots__ = ("after", "before", "offset", "size_before")

    def __init__(self, offset: int, before: bytes, after: bytes | None, size_before: int) -> None:
        self.offset = offset
        self.before = before
        self.after = after  # None means that the file was truncated to offset.
        self.size_before = size_before


class Disk:
    """One machine's disk, which holds the files below ``folder``.

    If ``broken`` is set, writes to files whose path contains that string fail with an I/O error. If ``full`` is set,
    writes that grow a file fail. With a ``capacity``, writes fail once the total size would exceed that many bytes.
    A power failure may remove a new file until the file's folder has been synced.
    """

    def __init__(self, world: World, folder: Path) -> None:
        self.world = world
        self.folder = folder
        self.broken: str | None = None
        self.full = False
        self.capacity: int | None = None
        self.was_crowded = False
        self.cramped = False  # If set, only the WAL of the database cannot grow.
        self.failures = 0
        self.used_at = 0.0  # the time of the last write or sync
        self._unsynced: dict[int, list[_Change]] = {}  # Keyed by inode, because a path may get another file.
        self._unnamed: dict[int, Path] = {}  # New files whose folder has not been synced yet.
        folder.mkdir()

    def used(self) -> int:
        return sum(
            path.stat().st_size for path in self.folder.rglob("*") if path.is_file() and path.suffix[-4:] != "-shm"
        )

    def usage(self) -> Usage:
        if self.capacity is None:
            return Usage(AMPLE_BYTES, 0 if self.full else AMPLE_BYTES)
        return Usage(self.capacity, 0 if self.full else max(self.capacity - self.used(), 0))

    def unsynced(self, path: str | Path) -> bool:
        """Return whether a power failure could change or remove the file."""
        try:
            inode = os.stat(path).st_ino  # noqa: PTH116
        except FileNotFoundError:
            return False
        return bool(self._unsynced.get(inode)) or inode in self._unnamed

    def lose_power(self, chance: random.Random) -> None:
        """Simulate a power failure by rewriting each file with only the changes that survive.

        The files get new inodes, while the dead processes keep the old inodes.
        """
        for path in sorted(self.folder.rglob("*")):
            if path.is_file():
                if self._unnamed.get(path.stat().st_ino) == path and chance.random() < 0.5:
                    path.unlink()
                else:
                    self._settle(path, chance)
        self._unsynced.clear()
        self._unnamed.clear()

    def wipe(self) -> None:
        """Delete all files, as if the disk had been replaced by an empty one."""
        for path in sorted(self.folder.rglob("*"), reverse=True):
            path.rmdir() if path.is_dir() else path.unlink()
        self._unsynced.clear()
        self._unnamed.clear()

    def fill(self, image: Mapping[str, bytes]) -> None:
        """Write a disk image, or single files, to the disk. The written files count as synced."""
        for name, content in image.items():
            path = self.folder / name
            path.parent.mkdir(exist_ok=True)
            path.write_bytes(content)
            for known in (self._unsynced, self._unnamed):
                known.pop(path.stat().st_ino, None)

    def _settle(self, path: Path, chance: random.Random) -> None:
        if path.name.endswith("-shm"):
            path.unlink()
            return
        content = bytearray(path.read_bytes())
        changes = self._unsynced.get(path.stat().st_ino, [])
        for change in reversed(changes):
            _undo(content, change)
        mode = chance.choice(SURVIVING)
        reached = chance.randrange(len(changes) + 1)
        for number, change in enumerate(changes):
            if mode == "nothing" or (mode == "prefix" and number > reached):
                break
            torn = (mode == "some" and chance.random() < 0.3) or (mode == "prefix" and number == reached)
            if mode == "some" and chance.random() < 0.4:
                continue
            _redo(content, change, chance if torn else None)
        before, unchanged = path.stat(), content == path.read_bytes()
        replacement = path.with_name(path.name + ".new")
        replacement.write_bytes(content)
        replacement.chmod(before.st_mode & 0o777)
        if unchanged:
            os.utime(replacement, ns=(before.st_atime_ns, before.st_mtime_ns))
        replacement.rename(path)

    # Hooks for the simulated files

    def changing(self, path: str, inode: int, file: apsw.VFSFile, offset: int, data: bytes) -> None:
        size = file.xFileSize()
        self.check(path, offset + len(data) - size)
        before = apsw.VFSFile.xRead(file, min(len(data), size - offset), offset) if offset < size else b""
        self.remember(inode, _Change(offset, before, data, size))

    def truncating(self, path: str, inode: int, file: apsw.VFSFile, to: int) -> None:
        self.check(path)
        size = file.xFileSize()
        before = apsw.VFSFile.xRead(file, size - to, to) if to < size else b""
        self.remember(inode, _Change(to, before, None, size))

    def remember(self, inode: int, change: _Change) -> None:
        """Record a change that a power failure may lose until the next sync."""
        self.used_at = self.world.now
        self._unsynced.setdefault(inode, []).append(change)

    def synced(self, path: str, inode: int) -> None:
        self.check(path)
        if not Path(path).is_dir() and CLOCK_FILE not in path:  # which is renewed for as long as the node runs
            self.used_at = self.world.now
        self._unsynced.pop(inode, None)

    def made(self, path: str, inode: int) -> None:
        """Record a new file, and forget the changes of any earlier file with the same inode number."""
        self._unsynced.pop(inode, None)
        self._unnamed[inode] = Path(path)

    def named(self, folder: Path) -> None:
        """Record that a folder was synced, which makes the names of the files in the folder durable."""
        self._unnamed = {inode: path for inode, path in self._unnamed.items() if path.parent != folder}

    def check(self, path: str, growth: int = 0) -> None:
        """Raise the simulated disk error, if any, for a write that makes a file ``growth`` bytes longer."""
        if path.endswith("-shm"):
            return
        if self.broken is not None and self.broken in path:
            self.failures += 1
            raise apsw.IOError("the simulated disk failed")
        if growth > 0 and (growth > self.usage().free or (self.cramped and path.endswith("db.sqlite3-wal"))):
            self.failures += 1
            raise apsw.FullError("the simulated disk is full")


def _undo(content: bytearray, change: _Change) -> None:
    end = change.offset + len(change.before)
    if len(content) < end:
        content.extend(bytes(end - len(content)))
    content[change.offset : end] = change.before
    if len(content) < change.size_before:
        content.extend(bytes(change.size_before - len(content)))
    del content[change.size_before :]


def _redo(content: bytearray, change: _Change, torn: random.Random | None) -> None:
    if change.after is None:
        if torn is None:
            del content[change.offset :]
        return
    offset, data = change.offset, change.after
    for begin in range(0, len(data), SECTOR):
        if torn is not None and torn.random() < 0.5:
            continue
        piece = data[begin : begin + SECTOR]
        at = offset + begin
        if len(content) < at + len(piece):
            content.extend(bytes(at + len(piece) - len(content)))
        content[at : at + len(piece)] = piece


class _File(apsw.VFSFile):
    """A file that one simulated process has open on one simulated disk."""

    def __init__(self, disk: Disk, process: Process, path: str, name: object, flags: list[int]) -> None:
        there = os.path.exists(path)  # noqa: PTH110
        super().__init__("", name, flags)
        self._disk = disk
        self._process = process
        self._path = path
        self._inode = os.stat(path).st_ino  # noqa: PTH116
        self._names_it = not there and path.endswith(("-wal", "-journal"))
        if not there:
            disk.made(path, self._inode)

    def _enter(self) -> None:
        if not self._process.alive:
            raise apsw.IOError("it is a dead process's")
        self._process.system_call()

    def xWrite(self, data: bytes, offset: int) -> None:
        self._enter()
        self._disk.changing(self._path, self._inode, self, offset, bytes(data))
        super().xWrite(data, offset)

    def xTruncate(self, size: int) -> None:
        self._enter()
        self._disk.truncating(self._path, self._inode, self, size)
        super().xTruncate(size)

    def xSync(self, flags: int) -> None:
        self._enter()
        self._disk.synced(self._path, self._inode)
        if self._names_it:  # SQLite syncs the folder with the first sync of a newly created journal or WAL.
            self._names_it = False
            self._disk.named(Path(self._path).parent)


class Calls:
    """A substitute for the ``os`` module where the product writes files without SQLite."""

    def __init__(self, world: World, disks: list[Disk]) -> None:
        self._world = world
        self._disks = disks
        self._paths: dict[int, str] = {}

    def __getattr__(self, name: str) -> Any:
        return getattr(os, name)

    def open(self, path: str | Path, flags: int, mode: int = 0o777) -> int:
        process = self._enter()
        there = os.path.exists(path)  # noqa: PTH110
        descriptor = os.open(path, flags, mode)
        self._paths[descriptor] = str(path)
        if not there:
            self._disk(descriptor)[0].made(str(path), os.fstat(descriptor).st_ino)
        process.descriptors[descriptor] = None
        return descriptor

    def close(self, descriptor: int) -> None:
        process = self._world.process
        if process is not None:
            process.descriptors.pop(descriptor, None)
        self._paths.pop(descriptor, None)
        os.close(descriptor)

    def pwrite(self, descriptor: int, data: bytes, offset: int) -> int:
        self._enter()
        disk, path = self._disk(descriptor)
        status = os.fstat(descriptor)
        try:
            disk.check(path, offset + len(data) - status.st_size)
        except apsw.FullError as error:
            raise OSError(errno.ENOSPC, "the simulated disk is full") from error
        except apsw.IOError as error:
            raise OSError(errno.EIO, "the simulated disk failed") from error
        before = os.pread(descriptor, len(data), offset)
        disk.remember(status.st_ino, _Change(offset, before, data, status.st_size))
        return os.pwrite(descriptor, data, offset)

    def ftruncate(self, descriptor: int, size: int) -> None:
        self._enter()
        disk, _ = self._disk(descriptor)
        status = os.fstat(descriptor)
        before = os.pread(descriptor, max(status.st_size - size, 0), size)
        disk.remember(status.st_ino, _Change(size, before, None, status.st_size))
        os.ftruncate(descriptor, size)

    def fsync(self, descriptor: int) -> None:
        self._enter()
        disk, path = self._disk(descriptor)
        try:
            disk.synced(path, os.fstat(descriptor).st_ino)
            disk.named(Path(path))
        except apsw.IOError as error:
            raise OSError(errno.EIO, "the simulated disk failed") from error

    fdatasync = fsync

    def _enter(self) -> Process:
        process = self._world.process
        assert process is not None
        process.system_call()
        return process

    def _disk(self, descriptor: int) -> tuple[Disk, str]:
        path = self._paths[descriptor]
        return next(disk for disk in self._disks if f"{path}{os.sep}".startswith(f"{disk.folder}{os.sep}")), path


class DiskVFS(apsw.VFS):
    """The VFS for all disks of a world. A file belongs to the disk whose folder contains the file.

    ``now_ms`` supplies the current time for SQL statements.
    """

    def __init__(self, world: World, now_ms: object) -> None:
        super().__init__(VFS_NAME, "")
        self._world = world
        self._now_ms = now_ms
        self.disks: list[Disk] = []

    def _disk(self, path: str) -> Disk:
        return next(disk for disk in self.disks if path.startswith(f"{disk.folder}{os.sep}"))

    def usage(self, folder: Path) -> Usage:
        """Replace ``shutil.disk_usage``. Return the real usage for other folders, as used by another test's node."""
        disk = next((disk for disk in self.disks if disk.folder in (folder, *folder.parents)), None)
        return shutil.disk_usage(folder) if disk is None else disk.usage()

    def xOpen(self, name: object, flags: list[int]) -> apsw.VFSFile:
        if name is None:
            return apsw.VFSFile("", None, flags)
        path = name.filename() if isinstance(name, apsw.URIFilename) else str(name)
        process = self._world.process
        assert process is not None, f"{path} is opened by nobody"
        return _File(self._disk(path), process, path, name, flags)

    def xDelete(self, name: str, sync: bool) -> None:
        process = self._world.process
        if process is None or not process.alive:
            raise apsw.IOError("it is a dead process's")
        process.system_call()
        super().xDelete(name, sync)

    def xCurrentTimeInt64(self) -> int:
        return self._now_ms() + _JULIAN_EPOCH_MS  # type: ignore[operator]

    def xSleep(self, microseconds: int) -> int:
        raise AssertionError("SQLite waits for a lock of SQLite's")
