"""Recognition of files that people mistake for a SQLite database, such as archives, dumps and damaged files."""

from __future__ import annotations

import os
from pathlib import Path

import apsw

from ...common.encryption import MAGIC
from ..determinism.connections import IN_WAL_MODE

SQLITE = b"SQLite format 3\0"
_ARCHIVES = (
    (b"\x1f\x8b", "gunzip"),
    (b"BZh", "bunzip2"),
    (b"\xfd7zXZ\0", "unxz"),
    (b"\x28\xb5\x2f\xfd", "unzstd"),
    (b"PK\x03\x04", "unzip"),
)
_TAR = b"ustar"
_TAR_AT = 257
_DUMPS = ("PRAGMA", "BEGIN", "CREATE TABLE", "INSERT INTO")
_HEAD = 512


def explain_non_database(path: Path) -> str | None:
    """Return why a file is not a SQLite database, with advice, or None if the file appears to be a database."""
    with path.open("rb") as file:
        head = file.read(_HEAD)
        size = os.fstat(file.fileno()).st_size
    if head.startswith(SQLITE):
        page_size = int.from_bytes(head[16:18], "big")
        if size % (65536 if page_size == 1 else page_size or 1):
            return f"{path} is truncated in the middle of a page: copy it again"
        return None
    if head.startswith(MAGIC):
        return f"{path} is encrypted: use manage.py raft restore, or decrypt it first (age -d -i KEY)"
    return f"{path} is {_kind(head, path)}"


def _kind(head: bytes, path: Path) -> str:
    if not head:
        return "empty"
    for magic, program in _ARCHIVES:
        if head.startswith(magic):
            return f"compressed: unpack it first ({program})"
    if head[_TAR_AT:].startswith(_TAR):
        return "an archive: unpack it first (tar -xf)"
    text = head.decode("utf-8-sig", "ignore").lstrip()
    if text.upper().startswith(_DUMPS):
        return f"a dump: create a database from it first (sqlite3 NEW < {path}), and load that"
    if text.startswith("["):
        return "a Django fixture: use manage.py loaddata"
    return "not a SQLite database: it is another program's file, or encrypted"


def uri_of(path: Path) -> str:
    """Return a URI with which SQLite can read a database, even in a folder where this process may not create files.

    A database in WAL mode that is not open has no -wal file, and a normal read would create that file. Any
    other database must be read with its locks and its journal, which lies beside the target of a link.
    """
    with (path := path.resolve()).open("rb") as file:
        unused = file.read(_HEAD)[18:20] == IN_WAL_MODE and not Path(f"{path}-wal").exists()
    return path.as_uri() + ("?immutable=1" if unused and not os.access(path.parent, os.W_OK) else "")


def damage_in(connection: apsw.Connection, pragma: str) -> str:
    """Return the first findings of ``quick_check`` or ``integrity_check``, or "". Raises apsw.Error.

    A violated CHECK is no damage: ``PRAGMA ignore_check_constraints`` and changed functions leave such rows.
    """
    for ignored in (False, True):  # only the first run notices that a CHECK's function is missing
        connection.pragma("ignore_check_constraints", ignored)
        found = "; ".join(str(text) for (text,) in connection.execute(f"PRAGMA {pragma}(10)"))
        if "CHECK constraint failed" not in found:
            break
    return "" if found == "ok" else found
