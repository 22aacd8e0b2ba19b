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
from typing import NamedTuple

from ...core.common import files
from ...core.node.api import ArchiveStore, NodeConfig
from .places import Folder, PlaceError, StoragePlace

NOTE = "directories-of-backups"
FSTAB = Path("/etc/fstab")
UNITS = Path("/etc/systemd/system")
MOUNTED = Path("/proc/self/mountinfo")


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

    A mount point that is also above the database is ignored. It says nothing about the backups, since a container may
    have the fstab of its image.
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
    yield from ((point, FSTAB) for point in _points_in_fstab())
    for unit in UNITS.glob("*.mount"):
        yield from ((Path(point), unit) for point in re.findall(r"(?m)^Where *= *(.*\S)", _text_of(unit)))


class _Mount(NamedTuple):
    """A line of the kernel's table: the directory ``root`` of a ``device`` appears at ``point``."""

    number: str
    parent: str
    device: str
    root: Path
    point: Path


def _is_mounted(point: Path) -> bool:
    """Return whether something is mounted at ``point``. A bind mount may show only in the kernel's table.

    A directory that is bound onto itself does not count. systemd does that for each of a unit's ReadWritePaths.
    """
    if os.path.ismount(point):
        return True
    lines = (line.split(" ") for line in _text_of(MOUNTED).split("\n") if line)
    table = [_Mount(number, parent, device, _path(root), _path(at)) for number, parent, device, root, at, *_ in lines]
    if (mount := _uppermost(table, point)) is None:
        return False
    outer = next(filter(None, (_uppermost(table, each) for each in point.parents)), None)
    return outer is None or (mount.device, mount.root) != (outer.device, outer.root / point.relative_to(outer.point))


def _uppermost(table: list[_Mount], point: Path) -> _Mount | None:
    """Return the mount at a point that no other one there covers."""
    stacked = [each for each in table if each.point == point]
    covered = {each.parent for each in stacked if each.parent != each.number}
    return next((each for each in reversed(stacked) if each.number not in covered), None)


def _points_in_fstab() -> list[Path]:
    """Return the mount points in fstab, apart from the directories that it binds onto themselves."""
    lines = re.findall(r"(?m)^[ \t]*([^#\s]\S*)[ \t]+(/\S*)", _text_of(FSTAB))
    return [_path(point) for source, point in lines if _path(source) != _path(point)]


def _path(field: str) -> Path:
    """Return a path from a table of mounts, which writes a space as an octal escape."""
    return Path(re.sub(r"\\([0-7]{3})", lambda found: chr(int(found[1], 8)), field))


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
