"""The most memory that this process can get."""

from __future__ import annotations

import os
import resource
from pathlib import Path

from .interruptions import raise_if_interruption

MEMBERSHIP = Path("/proc/self/cgroup")
GROUPS = Path("/sys/fs/cgroup")


def memory_limit() -> int:
    """Return the bytes of the machine's memory, or less if a container, a systemd unit or ulimit allows less."""
    limits = [os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE")]
    limits += [resource.getrlimit(each)[0] for each in (resource.RLIMIT_AS, resource.RLIMIT_DATA)]
    for line in _text(MEMBERSHIP).splitlines():
        _, controllers, name = line.split(":", 2)
        group = Path(name.lstrip("/"))
        # See cgroups(7): version 2 names no controller. The limits of all ancestors count too.
        files = {"": ["memory.max", "memory.high"], "memory": ["memory.limit_in_bytes"]}.get(controllers, [])
        texts = [_text(GROUPS / controllers / each / file) for each in (group, *group.parents) for file in files]
        limits += [int(text) for text in texts if text.isdecimal()]
    return min(each for each in limits if each > 0)


def _text(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes()).strip()
    except OSError as error:
        raise_if_interruption(error)
        return ""
