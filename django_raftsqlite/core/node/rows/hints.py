"""The *hint*: the leader's list of row locks that have been held for a while. Every node keeps the newest one.

When the leader's process dies, the transactions on its machine cannot report their locks to the next leader at once.
The next leader uses the hint to keep others from those rows meanwhile, so that these transactions need not fail.
Safety does not depend on hints, so the file is not synced, and a damaged one is ignored.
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
"""One transaction in a hint: its owner, its node's address, its locks' modes by table and key, and ``Holder.ids``."""


def encode_hints(term: int, hints: list[Hint]) -> bytes:
    """Encode the hints of the leader of ``term``, with a CRC-32 in front. Return no bytes if there are no hints."""
    data = pack((term, hints))
    return zlib.crc32(data).to_bytes(4, "big") + data if hints else b""


class HintFile:
    """The newest hint that this node has, in a file, so that the node's next host has it too. Loop thread only."""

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
