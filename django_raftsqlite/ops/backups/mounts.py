"""Refuses to write backups into a directory whose disk is not mounted.

Such a write would succeed on the machine's own disk, and the next mount would hide it. So a node notes the mount
points that it has stored backups under, and the directories of its storages, which it never creates a second time.
Before the first write, only the machine's configuration tells that a directory belongs on another disk.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from ...core.common import files
from ...core.node.api import ArchiveStore, NodeConfig
from .places import Folder, PlaceError, StoragePlace

NOTE = "directories-of-backups"
FSTAB = Path("/etc/fstab")
UNITS = Path("/etc/systemd/system")
MOUNTED = Path("/proc/self/mounts")


def require_mounted(config: NodeConfig, place: ArchiveStore) -> None:
    """Raise PlaceError if the place lacks its disk, or the directory that it had before. Any process and thread."""
    if not isinstance(place, Folder | StoragePlace) or place.directory is None:
        return
    directory = files.real_path(place.directory)
    _require_declared_mounts(config, place, place.directory)
    note = config.folder / NOTE
    known = _read(note)
    advice = f"so nothing is stored in {place}. Mount it. If it was moved or emptied on purpose, delete {note}"
    for each in (directory, *directory.parents):
        if f"mount {each}" in known and not os.path.ismount(each):
            raise PlaceError(f"{each} is no longer mounted, {advice}")
    if f"directory {place.directory}" in known and not directory.is_dir():
        raise PlaceError(f"the directory {place.directory} has gone, as when its disk is not mounted, {advice}")
    seen = {f"mount {next(filter(os.path.ismount, (directory, *directory.parents)), directory.anchor)}"}
    if isinstance(place, StoragePlace) and directory.is_dir():
        seen.add(f"directory {place.directory}")
    if not seen <= known:
        with suppress(OSError):  # the node's disk is full, and the next write tries again
            files.put(note, json.dumps(sorted(known | seen)), durable=False, shared=True)


def _require_declared_mounts(config: NodeConfig, place: ArchiveStore, directory: Path) -> None:
    """Raise PlaceError if the directory lies below a declared mount point that is not mounted.

    One that is above the database too says nothing about the backups: a container may have its image's table.
    """
    above = _with_parents(directory) - _with_parents(config.folder)
    for point, source in _declared():
        if point in above and not _is_mounted(files.real_path(point)):
            raise PlaceError(
                f"{point} is not mounted, so nothing is stored in {place}. Mount it, or remove it from {source}"
            )


def _with_parents(path: Path) -> set[Path]:
    """Return a path and its parents, both as they are written and behind their links."""
    return {each for way in (path.absolute(), files.real_path(path)) for each in (way, *way.parents)}


def _declared() -> Iterator[tuple[Path, Path]]:
    """Yield each mount point that the machine is set up for, and the file that says so."""
    yield from ((point, FSTAB) for point in _points_in(FSTAB))
    for unit in UNITS.glob("*.mount"):
        yield from ((Path(point), unit) for point in re.findall(r"(?m)^Where *= *(.*\S)", _text_of(unit)))


def _is_mounted(point: Path) -> bool:
    """Return whether something is mounted there. Only the kernel's table shows a bind mount within one disk."""
    return os.path.ismount(point) or point in _points_in(MOUNTED)


def _points_in(table: Path) -> list[Path]:
    """Return the mount points in a table with the format of fstab, which writes a space as an octal escape."""
    points = re.findall(r"(?m)^[ \t]*[^#\s]\S*[ \t]+(/\S*)", _text_of(table))
    return [Path(re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), each)) for each in points]


def _text_of(path: Path) -> str:
    try:
        return os.fsdecode(path.read_bytes())
    except OSError:  # the system has no such file, or hides it from this user
        return ""


def _read(note: Path) -> set[str]:
    try:
        return set(json.loads(note.read_text()))
    except (FileNotFoundError, ValueError):  # a power failure may have emptied it
        return set()
