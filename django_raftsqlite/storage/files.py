"""The file objects that ``GroupStorage.open()`` returns."""

from __future__ import annotations

import io
import tempfile
from collections.abc import Callable
from typing import IO, Any, Self

from django.core.files import File

from .store import CHUNK, Entry, Store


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
    """A temporary file that is handed to ``save`` when it is closed."""

    def __init__(self, save: Callable[[IO[bytes]], object], *, append: bool) -> None:
        super().__init__(tempfile.TemporaryFile("a+b" if append else "w+b", buffering=0))  # noqa: SIM115
        self._save = save

    def discard(self) -> None:
        """Close the file without saving it."""
        super().close()

    def close(self) -> None:
        if not self.closed:
            try:
                self._save(self)
            finally:
                self.discard()


class GroupFile(File):  # type: ignore[type-arg]
    """An open file of the storage. ``opener`` returns its stream for a mode."""

    def __init__(self, name: str, mode: str, opener: Callable[[str], IO[Any]]) -> None:
        super().__init__(opener(mode), name)
        self.mode = mode
        self._opener = opener

    def open(self, mode: str | None = None, *_args: Any, **_kwargs: Any) -> Self:
        """Rewind the file, or open it again. Django's own method would look for its name on the local disk."""
        if self.closed:
            self.mode = mode or self.mode
            self.file = self._opener(self.mode)
            self.__dict__.pop("size", None)
        else:
            self.seek(0)
        return self
