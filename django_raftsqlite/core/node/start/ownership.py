"""The diagnosis of permission errors: who owns a node's files, and whether this process may use the files."""

from __future__ import annotations

import os
import pwd
import shlex
from pathlib import Path
from stat import S_IMODE

import apsw

from ...exceptions import OperationalError

DENIED = (PermissionError, apsw.PermissionsError, apsw.CantOpenError, apsw.ReadOnlyError)
"""The errors that the system and SQLite raise if a file may not be opened, or no file may be created beside it."""
USE = os.R_OK | os.W_OK
ENTER = os.X_OK


def denied(error: BaseException | None) -> bool:
    """Return whether ``error``, or any exception in the chain of causes, may be due to file permissions."""
    while error is not None:
        if isinstance(error, DENIED):
            return True
        error = error.__cause__ or error.__context__
    return False


def refusal(closed: tuple[str, str]) -> OperationalError:
    """Return an OperationalError about an inaccessible file. ``closed`` holds the problem and the advice to show."""
    return OperationalError(f"Permission denied: {' '.join(closed)}")


def find_inaccessible_folder(name: Path) -> tuple[str, str] | None:
    """Return the problem and advice for the first folder above ``name`` that this process may not enter, or None."""
    for above in reversed(name.parents):
        if not os.access(above, os.F_OK):
            return None
        if not os.access(above, ENTER):
            advice = (
                "Keep the file in another directory, or make this one accessible: chmod a+x "
                f"{shlex.quote(str(above))}"
            )
            return _describe(above, "enter"), advice
    return None


def find_closed(name: Path) -> tuple[str, str] | None:
    """Return the problem and advice for the first of a node's files that this process may not use, or None.

    ``name`` is the path of the node's database file.
    """
    way = find_inaccessible_folder(name)
    if way is not None:
        return way
    parent = name.parent
    folder = name.with_name(f"{name.name}.raft")
    beside = [name, name.with_name(f"{name.name}-wal"), name.with_name(f"{name.name}-shm"), folder]
    beside = [path for path in beside if path.exists()]
    files = list(beside)
    if os.access(folder, USE | ENTER):
        files += sorted(folder.iterdir())
    # The parent folder counts too, because SQLite creates files beside the database.
    closed = [path for path in (parent, *files) if not os.access(path, USE | (ENTER if path.is_dir() else 0))]
    closed = [path for path in closed if path.exists()]  # ignore files that were deleted meanwhile
    if not closed:
        return None
    if os.statvfs(closed[0]).f_flag & os.ST_RDONLY:
        return f"{closed[0]} is on a file system that is mounted read-only.", "Mount it read-write."
    owner = _name(closed[0].stat().st_uid)
    user = _name(os.geteuid())
    login = user.removeprefix("uid ")
    commands = [shlex.join(("chown", login, str(parent)))] if parent in closed else []
    if closed != [parent]:
        commands.append(shlex.join(("chown", "-R", login, *map(str, beside))))
    return _describe(closed[0], "read and write"), (
        f"Run every process of the node as one user: this one as {owner}, or all as {user}, after "
        f'{" && ".join(commands)}. Several users need a common group and OPTIONS["mode"] = "0660".'
    )


def _describe(path: Path, what: str) -> str:
    stat = path.stat()
    return (
        f"{path} belongs to {_name(stat.st_uid)} (mode {S_IMODE(stat.st_mode):04o}), and {_name(os.geteuid())}, "
        f"who runs this process, may not {what} it."
    )


def _name(uid: int) -> str:
    """Return the machine's name for a user; "uid 1000" if there is none."""
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return f"uid {uid}"
