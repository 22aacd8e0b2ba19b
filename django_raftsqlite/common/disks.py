"""The free space of a disk, and the errors that mean that there is none."""

from __future__ import annotations

import errno
import shutil
from math import inf
from pathlib import Path

from .interruptions import raise_if_interruption

NO_SPACE_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""A write fails with one of these on a full disk, at a quota, or at the limit on a file's size."""


def free_bytes(folder: Path) -> float:
    """Return the free space on the disk of a folder. It is infinite if the system does not report it."""
    try:
        return shutil.disk_usage(folder).free
    except OSError as error:
        raise_if_interruption(error)
        return inf
