"""The places that store backups and archive segments: a folder, or a storage of ``STORAGES``."""

from __future__ import annotations

import hashlib
import io
import os
import re
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from math import inf
from pathlib import Path
from typing import IO, Protocol

from django.core.files.storage import InvalidStorageError, Storage, storages

from ...core.common import files
from ...core.common.interruptions import raise_if_interruption
from ...core.common.temporary import abandoned, machine_tag, mark_in_use
from ...core.node.api import ArchiveStore
from .fitness import why_unfit
from .object_stores import store_of

BLOCK = 1024 * 1024
LEFT_SECONDS = 24 * 3600.0
_PARTIAL = re.compile(r"\..+\.([0-9a-f]{8}|sqlite3|gz|json)\.\d+\.part")  # older releases have no machine's tag


class PlaceError(Exception):
    """An operation on a place has failed. The message says where and why."""


class Place(ArchiveStore, Protocol):
    """A store that is thread-safe, lists names in order, never overwrites a file, and raises only PlaceError.

    A name may include folders: ``folder/name``. ``write`` calls ``on_progress`` with the size of each piece it has
    written.
    """


@contextmanager
def _place_errors(what: str) -> Iterator[None]:
    """Turn any exception into a PlaceError of one line. Client libraries may include a whole HTTP response."""
    try:
        yield
    except PlaceError:
        raise
    except Exception as error:
        raise_if_interruption(error, foreign=True)
        line = str(error).partition("\n")[0]
        raise PlaceError(f"{what}: {line or type(error).__name__}") from error


class Folder:
    """A :class:`Place` in a local folder, in which files are written atomically and durably."""

    def __init__(self, path: Path, mode: int = 0o600) -> None:
        self._path = path
        self._mode = mode

    @property
    def directory(self) -> Path:
        """The folder's path."""
        return self._path

    def __str__(self) -> str:
        return str(self._path)

    def names(self, folder: str = "", behind: str = "") -> list[str]:
        found = filter(os.path.isfile, self._list(folder))  # Path.is_file() fails on another user's link in /tmp
        return [path.name for path in found if path.name > behind and not _PARTIAL.fullmatch(path.name)]

    def folders(self, folder: str = "") -> list[str]:
        return [path.name for path in self._list(folder) if path.is_dir()]

    def siblings(self) -> list[Place]:
        return [Folder(path) for path in self._list("raftsqlite")]  # the folder may be a storage's location

    def _list(self, folder: str) -> list[Path]:
        with _place_errors(f"{self._path / folder} cannot be read"):
            try:
                return sorted((self._path / folder).iterdir())
            except (FileNotFoundError, NotADirectoryError):
                return []

    def open(self, name: str) -> io.BufferedIOBase:
        with _place_errors(f"{self._path / name} cannot be read"):
            return (self._path / name).open("rb")

    def write(self, name: str, source: IO[bytes], on_progress: Callable[[int], object]) -> None:
        path = self._path / name
        made = path.with_name(f".{path.name}.{machine_tag()}.{os.getpid()}.part")
        with _place_errors(f"{path} cannot be written"):
            if path.exists():
                raise PlaceError(f"{path} already exists")
            path.parent.mkdir(parents=True, exist_ok=True)
            self._remove_partial_files(path.parent)
            # The file stays open, and so marked as in use, until it has its name.
            with ExitStack() as closing, files.replacing(path, draft=made):
                file = closing.enter_context(os.fdopen(files.create(made, self._mode), "wb"))
                mark_in_use(file.fileno())
                file.writelines(blocks_of(source, on_progress))
                file.flush()
                files.sync_descriptor(file.fileno())
            files.sync(path.parent)

    @staticmethod
    def _remove_partial_files(folder: Path) -> None:
        """Remove the partial files of killed processes: this machine's at once, and others after LEFT_SECONDS."""
        for left in abandoned(folder, f".*.{machine_tag()}.[0-9]*.part"):
            with suppress(OSError):
                if left.stat().st_size:  # an empty one may be about to be locked
                    left.unlink()
        for left in folder.glob(".*.part"):
            with suppress(OSError):
                if _PARTIAL.fullmatch(left.name) and time.time() - left.stat().st_mtime > LEFT_SECONDS:
                    left.unlink()

    def delete(self, name: str) -> None:
        with _place_errors(f"{self._path / name} cannot be removed"):
            (self._path / name).unlink(missing_ok=True)


class StoragePlace:
    """A :class:`Place` in a Django storage, below ``prefix``. A file counts as durable once it is saved there."""

    def __init__(self, storage: Storage, prefix: str, label: str) -> None:
        self._given = storage
        self._store = store_of(storage)
        self._storage = self._store.storage
        self._prefix = prefix.strip("/")
        self._label = label

    def __str__(self) -> str:
        return f"{self._prefix}/ in {self._label}"

    @property
    def directory(self) -> Path | None:
        """The place's path, if the storage keeps its files in a directory."""
        return self._store.directory(self._prefix)

    def _name(self, name: str) -> str:
        return f"{self._prefix}/{name}".strip("/")

    def names(self, folder: str = "", behind: str = "") -> list[str]:
        return self._list(folder, lambda path: self._store.names(path, behind))

    def folders(self, folder: str = "") -> list[str]:
        return self._list(folder, self._store.folders)

    def siblings(self) -> list[Place]:
        prefixes = {f"raftsqlite/{name}" for name in StoragePlace(self._given, "raftsqlite", self._label).folders()}
        return [StoragePlace(self._given, prefix, self._label) for prefix in prefixes - {self._prefix}]

    def _list(self, folder: str, names: Callable[[str], list[str]]) -> list[str]:
        path = self._name(folder)
        with _place_errors(f"{path} in {self._label} cannot be listed"):
            try:
                return sorted(names(path))
            except FileNotFoundError:
                return []

    def open(self, name: str) -> io.BufferedIOBase:
        what = f"{self._name(name)} in {self._label} cannot be read"
        with _place_errors(what):
            return _Opened(self._store.open(self._name(name)), what)

    def write(self, name: str, source: IO[bytes], on_progress: Callable[[int], object]) -> None:
        path = self._name(name)
        with _place_errors(f"{path} in {self._label} cannot be written"):
            if (why := why_unfit(self._given)) is not None:
                raise PlaceError(f"{self._label} {why}")
            if self._storage.exists(path):
                raise PlaceError(f"{path} already exists in {self._label}")
            saved = self._store.save(path, _CountingReader(source, on_progress))
            if saved != path:
                self._storage.delete(saved)
                raise PlaceError(f"{self._label} gave {path} another name, {saved}: another program wrote it")
            self._sync(saved)

    def _sync(self, name: str) -> None:
        """Flush the file to disk, if the storage is on a file system of this machine."""
        with suppress(NotImplementedError):
            path = Path(self._storage.path(name))
            files.sync(path)
            files.sync(path.parent)

    def delete(self, name: str) -> None:
        with _place_errors(f"{self._name(name)} in {self._label} cannot be removed"):
            self._storage.delete(self._name(name))


class _Opened(io.BufferedIOBase):
    """An open file of a storage. Some storages download lazily, so a read can fail too."""

    def __init__(self, file: IO[bytes] | io.BufferedIOBase, what: str) -> None:
        self._file = file
        self._what = what

    def readable(self) -> bool:
        return True

    def read(self, size: int | None = -1, /) -> bytes:
        with _place_errors(self._what):
            return self._file.read(-1 if size is None else size)

    def close(self) -> None:
        if not self.closed:
            self._file.close()
        super().close()


class _CountingReader(io.BufferedIOBase):
    """A file that reports how much of it was read. Its owner closes it."""

    def __init__(self, file: IO[bytes], on_progress: Callable[[int], object]) -> None:
        self._file = file
        self._on_progress = on_progress
        self._furthest = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = 0, /) -> int:
        return self._file.seek(offset, whence)

    def read(self, size: int | None = -1, /) -> bytes:
        data = self._file.read(-1 if size is None else size)
        # Some clients read twice: for the hash, and to send it.
        place = self._file.tell()
        if place > self._furthest:
            self._on_progress(place - self._furthest)
            self._furthest = place
        return data


def storage_place(storage: str, alias: str) -> StoragePlace:
    """Return the place of a database's backups and archive in ``STORAGES[storage]``. Raises PlaceError."""
    try:
        return StoragePlace(storages[storage], f"raftsqlite/{alias}", f'STORAGES["{storage}"]')
    except InvalidStorageError as error:
        raise PlaceError(str(error)) from error


@dataclass(frozen=True, slots=True)
class OpenStorage:
    """Opens the place of ``alias`` in ``STORAGES[storage]``, when it is needed. Raises PlaceError."""

    storage: str
    alias: str

    def __call__(self) -> StoragePlace:
        return storage_place(self.storage, self.alias)


def refuse_companion(path: Path) -> None:
    """Raise PlaceError if SQLite would take a new file for part of a database beside it, and so delete it."""
    stem, _, ending = path.name.rpartition("-")
    if ending in {"wal", "shm", "journal"} and (path.parent / stem).is_file():
        raise PlaceError(f"SQLite would take {path} for a temporary file of {stem}: choose another name")


def blocks_of(file: IO[bytes] | io.BufferedIOBase, on_progress: Callable[[int], object]) -> Iterator[bytes]:
    """Yield the rest of a file in blocks, and report the size of each once it has been used."""
    while block := file.read(BLOCK):
        yield block
        on_progress(len(block))


def digest_of(
    file: IO[bytes] | io.BufferedIOBase,
    on_progress: Callable[[int], object] = lambda _: None,
    write: Callable[[bytes], object] = len,
    most: float = inf,
) -> tuple[str, int]:
    """Return the SHA-256 and the size of the rest of a file, and ``write`` it. Stop soon after ``most`` bytes."""
    digest = hashlib.sha256()
    size = 0
    for block in blocks_of(file, on_progress):
        write(block)
        digest.update(block)
        if (size := size + len(block)) > most:
            break
    return digest.hexdigest(), size


def check_kept(
    place: Place, name: str, sha256: str, size: int, on_progress: Callable[[int], object] = lambda _: None
) -> None:
    """Read a file back and compare it. Raises PlaceError if it differs."""
    with _place_errors(f"{name} cannot be read from {place}"), place.open(name) as file:
        found = digest_of(file, on_progress)
    if found != (sha256, size):
        raise PlaceError(
            f"{name} in {place} is not what was written: {found[1]} bytes of {size}, or different content"
        )
