"""The pacing of work that any of a machine's workers can do for all of them, such as polling for tasks."""

from __future__ import annotations

import os
import struct
import zlib
from contextlib import suppress

from ..common.clock import monotonic
from ..common.files import create
from ..gateway import NodeConfig

_TIME = struct.Struct("d")
_SLOTS = 512


def is_due(config: NodeConfig, work: str, seconds: float) -> bool:
    """Return whether no process has begun ``work`` within ``seconds``. If so, note that the caller begins it now.

    The times stand in a file in the node's folder. Nothing is locked, so a frozen worker delays nobody. A race or an
    unusable file only makes the work happen more often.
    """
    path, offset = config.folder / "workers", zlib.crc32(work.encode()) % _SLOTS * _TIME.size
    with suppress(OSError):
        try:
            descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW)
        except FileNotFoundError:
            descriptor = create(path, config.mode)
        try:
            (begun,) = _TIME.unpack(os.pread(descriptor, _TIME.size, offset).ljust(_TIME.size, b"\0"))
            if 0 <= monotonic() - begun < seconds:
                return False
            os.pwrite(descriptor, _TIME.pack(monotonic()), offset)
        finally:
            os.close(descriptor)
    return True
