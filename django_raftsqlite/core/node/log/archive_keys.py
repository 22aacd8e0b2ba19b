"""Keeps a site that has once encrypted its backups from storing plain ones. See docs/design/storage.md."""

from __future__ import annotations

import io
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import islice
from pathlib import Path

from ...common import files
from ...common.encryption import MAGIC, OPTION, UnusableKey
from ..api import ArchiveStore
from .archive_segments import archives_in, newest_first

NOTE = "encrypts"  # a file in the folder of each node whose cluster has had a key
TURNED_OFF = "encryption-is-off"  # a file in the storage that overrides all signs of encryption
_MARK = re.compile(r"key-([0-9a-f]{32})-(\d{20})-(age1\w+)")


def note_encryption(folder: Path) -> None:
    """Note in a node's folder that its site encrypts. Any thread."""
    with suppress(OSError):  # the disk is full
        if not (folder / NOTE).exists():
            files.put(folder / NOTE, "", durable=False)


def marks_of(names: Iterable[str], archive: bytes) -> dict[int, str]:
    """Map each log index at which an archive changes its key to the new public key.

    A segment does not name its key. So each change is recorded in the name of a small file in the storage, a *mark*.
    """
    return {int(mark[2]): mark[3] for mark in map(_MARK.fullmatch, names) if mark and mark[1] == archive.hex()}


def mark_key(store: ArchiveStore, archive: bytes, first: int, public_key: str) -> None:
    """Prepare an encrypted segment's upload: turn encryption on again, and mark its key if that is new."""
    if TURNED_OFF in (names := store.names()):
        store.delete(TURNED_OFF)
    earlier = [key for index, key in marks_of(names, archive).items() if index <= first]
    if earlier[-1:] != [public_key] and (mark := f"key-{archive.hex()}-{first:020d}-{public_key}") not in names:
        store.write(mark, io.BytesIO(b"\n"), lambda _: None)


def holds_encrypted(store: ArchiveStore, names: Iterable[str], *, thorough: bool = True) -> bool:
    """Return whether a store with these ``names`` has encrypted files. Only a ``thorough`` look reads segments."""
    if any(_MARK.fullmatch(name) or name.endswith((".sqlite3.age", ".sqlite3.gz.age")) for name in names):
        return True
    # The newest segment may be half written.
    return thorough and any(MAGIC in islice(_headers(store, archive), 2) for archive in archives_in(store))


def _headers(store: ArchiveStore, archive: bytes) -> Iterator[bytes]:
    """Yield the first bytes of those of an archive's newest segments that can be read."""
    for name in islice(newest_first(store, archive), 8):
        header = None
        with suppress(Exception), store.open(name.path(archive)) as file:
            header = file.read(len(MAGIC))
        if header is not None:
            yield header


def require_plain(store: ArchiveStore, *, remembered: bool = False, thorough: bool = True) -> None:
    """Raise UnusableKey unless an unencrypted file may be stored.

    ``remembered`` means that the caller already knows that the site has encrypted. A ``thorough`` check also reads
    the beginnings of segments, and looks at the files of the other databases in the same storage.
    """
    if TURNED_OFF in (names := store.names()):
        return
    encrypts = remembered or holds_encrypted(store, names, thorough=thorough)
    with suppress(Exception):  # the credentials may not permit reading other databases' folders
        for other in store.siblings() if thorough else ():
            encrypts = encrypts or (TURNED_OFF not in (names := other.names()) and holds_encrypted(other, names))
    if encrypts:
        raise UnusableKey(
            f"encryption is on for this site or {store}, so nothing is stored unencrypted. Name the key's file in "
            f"{OPTION} on all machines, and restart them. To go on without, run "
            "`manage.py raft backup --stop-encrypting`, with the same DEST, --storage and --database, if any"
        )
