"""The file objects that ``GroupStorage.open()`` returns."""

from __future__ import annotations

import errno
import fcntl
import hashlib
import io
import logging
import os
import random
import tempfile
from collections.abc import Callable, Iterator
from itertools import chain
from typing import IO, Any, NoReturn, Self

from django.core.files import File

from ..core.common.clock import monotonic
from ..core.common.waiting import pause_before
from .store import CHUNK, Entry, FileChanged, Store

logger = logging.getLogger("django_raftsqlite.storage")

APPEND_SECONDS = 60
"""The seconds for which an append is retried while others keep changing the file."""
_KINDS = {"r", "r+", "w", "w+", "a", "a+", "x", "x+"}


class Reader(io.RawIOBase):
    """Reads a stored file, and holds one chunk of it. It belongs to one thread at a time, like any file."""

    def __init__(self, store: Store, entry: Entry) -> None:
        self._store = store
        self._entry = entry
        self._position = 0
        self._held = (-1, b"")

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = io.SEEK_SET) -> int:
        position = offset + (0, self._position, self._entry.size)[whence]
        if position < 0:
            raise OSError(f"cannot seek to {position}, before the beginning of {self._entry.name!r}")
        self._position = position
        return position

    def readinto(self, buffer: Any) -> int:
        if self._position >= self._entry.size:
            return 0
        number, offset = divmod(self._position, CHUNK)
        if self._held[0] != number:
            self._held = number, self._store.chunk(self._entry, number)
        data = memoryview(self._held[1])[offset : offset + len(buffer)]
        buffer[: len(data)] = data
        self._position += len(data)
        return len(data)


class Draft(io.BufferedRandom):
    """A temporary copy of the stored file ``base``, which is saved when it is closed.

    ``kind`` is the first letter of the mode. It decides what happens if somebody has changed, created or deleted the
    stored file meanwhile: "w" replaces the present file, "a" appends to it, "r" raises FileChanged, and "x" raises
    FileExistsError.
    """

    def __init__(self, store: Store, name: str, kind: str, base: Entry | None) -> None:
        super().__init__(tempfile.TemporaryFile(buffering=0, dir=store.database.temporary_folder()))  # noqa: SIM115
        self._store = store
        self._name = name
        self._kind = kind
        self._base = base
        try:
            if kind == "a":  # tempfile ignores that part of a mode
                fcntl.fcntl(self, fcntl.F_SETFL, os.O_APPEND)
            if base is not None:
                if kind == "x":
                    self._refuse()
                self.writelines(store.read(base, 0, base.size))
                self.seek(0, io.SEEK_END if kind == "a" else io.SEEK_SET)
        except BaseException:
            super().close()
            raise

    def close(self) -> None:
        if not self.closed:
            try:
                self._save()
            except Exception as error:
                # The garbage collector also closes files, and Python hides the errors that this raises.
                logger.warning("changes to the file %r may not be saved: %s", self._name, error)
                raise
            finally:
                super().close()

    def _save(self) -> None:
        base = self._base
        size = self.seek(0, io.SEEK_END)
        kept = 0 if base is None else base.size
        # Compare the content instead of tracking write(): libraries such as Pillow write directly to the descriptor.
        intact = base is None or (size >= kept and self._sha256(kept) == base.sha256)
        if base is not None and intact and size == kept:
            return
        if self._kind == "a" and intact:
            self._append(kept, size)
        else:
            rename = None if self._kind == "w" else self._refuse
            self._store.save(self._name, self._pieces(0, size), size=size, rename=rename, replaces=base)

    def _append(self, start: int, end: int) -> None:
        """Add these bytes of the copy to whichever file has the name now."""
        store = self._store
        deadline = monotonic() + APPEND_SECONDS
        while True:
            began = monotonic()
            present = store.find(self._name, ask_leader=False)
            if present is not None and start == end:
                return
            size = 0 if present is None else present.size
            pieces = chain(() if present is None else store.read(present, 0, size), self._pieces(start, end))
            try:
                store.save(self._name, pieces, size=size + end - start, rename=self._refuse, replaces=present)
                return
            except FileChanged:
                pause = random.uniform(0, monotonic() - began)  # so that the same writers do not collide again
                if not pause_before(deadline, pause):
                    raise

    def _refuse(self) -> NoReturn:
        if self._kind == "x":
            raise FileExistsError(errno.EEXIST, "File exists", self._name)
        raise FileChanged.of(self._name)

    def _pieces(self, start: int, end: int) -> Iterator[bytes]:
        self.seek(start)
        for offset in range(start, end, CHUNK):
            yield self.read(min(CHUNK, end - offset))

    def _sha256(self, size: int) -> str:
        digest = hashlib.sha256()
        for piece in self._pieces(0, size):
            digest.update(piece)
        return digest.hexdigest()


class GroupFile(File):  # type: ignore[type-arg]
    """An open file of the storage. ``opener`` returns its binary stream for a mode without "b" and "t"."""

    def __init__(self, name: str, mode: str, opener: Callable[[str], Any]) -> None:
        self._opener = opener
        super().__init__(self._stream(mode), name)
        self.mode = mode

    def open(self, mode: str | None = None, *args: Any, **kwargs: Any) -> Self:
        """Rewind the file, or open it again if it is closed or gets further arguments of the built-in ``open()``."""
        if self.closed or args or kwargs:
            self.close()
            self.file = self._stream(mode or self.mode, *args, **kwargs)
            self.mode = mode or self.mode
            self.__dict__.pop("size", None)
        else:
            self.seek(0)
        return self

    def _stream(
        self,
        mode: str,
        buffering: int = -1,
        encoding: str | None = None,
        errors: str | None = None,
        newline: str | None = None,
    ) -> IO[Any]:
        kind = "".join(sorted(mode.replace("b" if "b" in mode else "t", "", 1), reverse=True))
        if kind not in _KINDS:
            raise ValueError(f"invalid mode: {mode!r}")
        if buffering in {0, 1} and kind != "r":
            raise ValueError(f"buffering={buffering} is not possible: GroupStorage saves a file when it is closed")
        if "b" in mode:
            if (encoding, errors, newline) != (None, None, None):
                raise ValueError("binary mode takes no encoding, errors or newline argument")
            stream: IO[bytes] = self._opener(kind)
            return stream
        # A wrong argument must fail first, or discarding the stream would save an empty file.
        io.TextIOWrapper(io.BytesIO(), encoding or "utf-8", errors, newline).close()
        return io.TextIOWrapper(self._opener(kind), encoding or "utf-8", errors, newline)
