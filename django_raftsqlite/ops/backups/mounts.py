"""Refuses to write backups into a directory whose disk is no longer mounted.

Such a write would succeed on the machine's own disk, and the next mount would hide it. So a node notes the mount
points that it has stored backups under, and the directories of its storages, which it never creates a second time.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from ...core.common import files
from ...core.node.api import ArchiveStore, NodeConfig
from .places import Folder, PlaceError, StoragePlace

NOTE = "directories-of-backups"


def require_mounted(config: NodeConfig, place: ArchiveStore) -> None:
    """Raise PlaceError if the place has lost the disk or the directory that it had before. Any process and thread."""
    if not isinstance(place, Folder | StoragePlace) or place.directory is None:
        return
    directory = files.real_path(place.directory)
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


def _read(note: Path) -> set[str]:
    try:
        return set(json.loads(note.read_text()))
    except (FileNotFoundError, ValueError):  # a power failure may have emptied it
        return set()
