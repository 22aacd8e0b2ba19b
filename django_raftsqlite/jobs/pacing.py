"""The pacing of work that any of a machine's workers can do for all of them, such as polling for tasks."""

from __future__ import annotations

import os
import struct
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from ..backend.gateway import NodeConfig
from ..core.common.clock import monotonic
from ..core.common.files import create

_TIME = struct.Struct("d")
_SLOTS = 512


def is_due(config: NodeConfig, work: str, seconds: float) -> bool:
    """Return whether the caller should begin ``work``. If so, it is not due again for ``seconds``.

    The due times are kept in a file in the node's folder. Nothing is locked, so a frozen worker delays the others by
    at most ``seconds``. A race or an unusable file only makes the work happen more often.
    """
    with suppress(OSError), _slot(config, work) as (descriptor, offset):
        (due,) = _TIME.unpack(os.pread(descriptor, _TIME.size, offset).ljust(_TIME.size, b"\0"))
        now = monotonic()
        if now < due <= now + seconds:  # a later time is from before a reboot
            return False
        os.pwrite(descriptor, _TIME.pack(now + seconds), offset)
    return True


def make_due(config: NodeConfig, work: str, seconds: float) -> None:
    """Let ``work`` be due in ``seconds``, which is sooner than :func:`is_due` has noted."""
    with suppress(OSError), _slot(config, work) as (descriptor, offset):
        os.pwrite(descriptor, _TIME.pack(monotonic() + seconds), offset)


@contextmanager
def _slot(config: NodeConfig, work: str) -> Iterator[tuple[int, int]]:
    path = config.folder / "workers"
    try:
        descriptor = os.open(path, os.O_RDWR | os.O_NOFOLLOW)
    except FileNotFoundError:
        descriptor = create(path, config.mode)
    try:
        yield descriptor, zlib.crc32(work.encode()) % _SLOTS * _TIME.size
    finally:
        os.close(descriptor)
