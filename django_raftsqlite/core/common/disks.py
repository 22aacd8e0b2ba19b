"""The free space of a disk, the errors that mean that there is none, and the type of its file system."""

from __future__ import annotations

import errno
import os
import re
import shutil
from math import inf
from pathlib import Path
from typing import Final

from .interruptions import raise_if_interruption

NO_SPACE_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT, errno.EFBIG})
"""A write fails with one of these on a full disk, at a quota, or at the limit on a file's size."""

NETWORK_FILE_SYSTEMS: Final = frozenset(
    {"afs", "beegfs", "ceph", "cifs", "gfs2", "gpfs", "lustre", "ncpfs", "nfs", "nfs4", "ocfs2", "smb3", "smbfs"}
    | {f"fuse.{name}" for name in ("ceph-fuse", "gcsfuse", "glusterfs", "juicefs", "rclone", "s3fs", "sshfs")}
)
"""The types of file systems that several machines mount at once."""
HOST_FILE_SYSTEMS: Final = frozenset({"9p", "vboxsf", "virtiofs"})
"""The file systems by which a virtual machine or a sandbox sees a directory of its host, which may be a local disk.
"""

MOUNTS = Path("/proc/self/mounts")
# MOUNTS writes a space in a path as an octal escape, such as \040.
_OCTAL: Final = re.compile(r"\\([0-7]{3})")


def free_bytes(folder: Path) -> float:
    """Return the free space on the disk of a folder. It is infinite if the system does not report it."""
    try:
        return shutil.disk_usage(folder).free
    except OSError as error:
        raise_if_interruption(error)
        return inf


def file_system_of(folder: Path) -> str | None:
    """Return the type of the file system that holds a folder, such as "ext4"; None where the system does not tell."""
    try:
        mounts = MOUNTS.read_text(errors="surrogateescape").splitlines()
    except OSError:
        return None
    kinds = {}
    for line in mounts:  # a later mount hides an earlier one at the same place
        _, target, kind, *_ = line.split(" ")
        kinds[Path(_OCTAL.sub(lambda code: chr(int(code[1], 8)), target))] = kind
    path = Path(os.path.realpath(folder))
    return next((kinds[each] for each in (path, *path.parents) if each in kinds), None)
