"""The marks by which the members of a cluster learn that they share a local folder.

Each member leaves a mark in its folders, and a folder is shared if it has the marks of a majority of the voters. Two
separate copies of a folder cannot both have a majority.

A scheduled job that cleans the folder may delete the marks. So each machine keeps a note of the marks that it has
seen, and a running member leaves its own mark again every RENEW_SECONDS.
"""

from __future__ import annotations

import hashlib
import json
import logging
import threading
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import Any

from ...core.common import files
from ...core.common.disks import HOST_FILE_SYSTEMS, file_system_of
from ...core.common.shortages import outlives_shortages, start_thread
from ...core.node.api import NodeConfig
from ...core.node.registry import find_node
from ...core.node.start import members_file

logger = logging.getLogger("django_raftsqlite.node")

MARKS = ".raftsqlite-members"
NOTE = "shared-folders"
RENEW_SECONDS = 2.0

_renewers: dict[Path, threading.Thread] = {}
"""The thread that renews a node's marks, by the node's folder.

Only the thread that runs the receivers of that node's signals changes its entry.
"""


def lacking(path: Path, node: NodeConfig) -> list[str] | None:
    """Return None if a majority of the voters shares a folder, or else the voters whose marks were not seen there."""
    voters = _voters(node)
    notes = _read_notes(node)
    identity = _identity(path)
    noted_identity, noted = notes.get(str(path), ("", ()))
    known = voters.intersection(noted) if noted_identity == identity else frozenset()
    present = known.union(voter for voter in voters - known if _has_mark(path, voter))
    if 2 * len(present) <= len(voters):
        return sorted(voters - present)
    if present != known:
        text = json.dumps(notes | {str(path): (identity, sorted(present))})
        with suppress(OSError):  # the next look tries again
            files.put(node.folder / NOTE, text, durable=False, shared=True)
    return None


def leave_mark(path: Path, member: str) -> None:
    """Leave a member's mark in a folder, which is created if need be. A failure is only logged."""
    try:
        _leave_mark(path, member)
    except OSError as error:
        logger.warning("the other members cannot tell whether they share %s with %s: %s", path, member, error)


def keep_marks(paths: Collection[Path], node: NodeConfig) -> None:
    """Renew the node's marks, and note those of the others, for as long as this process hosts the node."""
    if paths and not (node.folder in _renewers and _renewers[node.folder].is_alive()):
        thread = threading.Thread(target=_renew, args=(paths, node), name="raftsqlite-marks", daemon=True)
        _renewers[node.folder] = thread
        start_thread(thread)


@outlives_shortages
def _renew(paths: Collection[Path], node: NodeConfig) -> None:
    while (opened := find_node(node)) is not None and opened.hosting:
        for path in paths:
            with suppress(OSError):  # which the first attempt has logged
                if path.is_dir():  # an operator may be replacing it
                    _leave_mark(path, node.address)
                    lacking(path, node)
        time.sleep(RENEW_SECONDS)


def _voters(node: NodeConfig) -> frozenset[str]:
    roster = members_file.read(node.folder)
    return roster.voters if roster is not None and roster.voters else frozenset(node.peers)


def _read_notes(node: NodeConfig) -> dict[str, Any]:
    try:
        return dict(json.loads((node.folder / NOTE).read_text()))
    except (OSError, ValueError):  # a power failure may have emptied it
        return {}


def _identity(path: Path) -> str | None:
    """Return what tells a folder from a copy of it, and from the bare directory below its mount."""
    try:
        return f"{file_system_of(path)} {_lasting_inode(path)}"
    except OSError:
        return None


def _mark_of(path: Path, member: str) -> Path:
    """Return a member's mark. Its name depends on the inode of the marks' folder, so a copy of it does not count."""
    return path / MARKS / hashlib.sha256(f"{_lasting_inode(path / MARKS)} {member}".encode()).hexdigest()


def _lasting_inode(path: Path) -> int:
    """Return a folder's inode, or 0 on a file system where each machine may make up its own numbers."""
    kind = file_system_of(path) or ""
    return 0 if kind in HOST_FILE_SYSTEMS or kind.partition(".")[0] == "fuse" else path.stat().st_ino


def _has_mark(path: Path, member: str) -> bool:
    try:
        return _mark_of(path, member).exists()
    except OSError:
        return False


def _leave_mark(path: Path, member: str) -> None:
    if not _has_mark(path, member):
        (path / MARKS).mkdir(parents=True, exist_ok=True)
        _mark_of(path, member).touch()
