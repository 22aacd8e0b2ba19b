"""The hint of the leader's older row locks, which every node keeps in case it leads next.

A dead leader's machine cannot report its transactions at once. Hints prevent their conflicts. Safety does not depend
on hints, so the file is not synced, and a damaged one is ignored.
"""

from __future__ import annotations

import os
import zlib
from contextlib import suppress
from pathlib import Path

from ...sqlite.entry import pack, unpack
from ..messages.locks import Owner

FILE_NAME = "row-locks"

Hint = tuple[Owner, str, dict[str, dict[int, int]], dict[str, int]]
"""A holder's owner, node, locks and next ids."""


def encode_hints(term: int, hints: list[Hint]) -> bytes:
    """Encode hints behind a checksum. No hints give no bytes."""
    data = pack((term, hints))
    return zlib.crc32(data).to_bytes(4, "big") + data if hints else b""


class HintFile:
    """The newest hint that this node has, also for its next host. Owned by the loop thread."""

    def __init__(self, folder: Path, mode: int) -> None:
        self._path = folder / FILE_NAME
        self._mode = mode
        self.data = b""
        with suppress(OSError):
            self.data = self._path.read_bytes()

    def store(self, data: bytes) -> None:
        """Replace the hint."""
        if data != self.data:
            self.data = data
            # Emptying or replacing the file would make ext4 write it to the disk at once.
            with (
                suppress(OSError),
                os.fdopen(os.open(self._path, os.O_WRONLY | os.O_CREAT, self._mode), "wb") as file,
            ):
                file.write(data or b"\0")
                file.truncate()

    def load(self) -> tuple[int, list[Hint]]:
        """Return the term of the leader that made the hint, and the hint."""
        with suppress(TypeError, ValueError):
            if self.data[:4] == zlib.crc32(self.data[4:]).to_bytes(4, "big"):
                term, hints = unpack(self.data[4:])
                return term, [(Owner.decode(owner), source, held, ids) for owner, source, held, ids in hints]
        return 0, []
