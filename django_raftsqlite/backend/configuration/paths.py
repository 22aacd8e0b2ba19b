"""``NAME``, the path of the node's SQLite file, and ``mode``, who may open it."""

from __future__ import annotations

import os
import re
import stat
from functools import lru_cache
from pathlib import Path

from ...core.common.disks import NETWORK_FILE_SYSTEMS, file_system_of
from ...core.common.files import real_path
from ...core.common.interruptions import raise_if_interruption
from ...core.common.wording import kind
from ...core.node.start.ownership import find_inaccessible_folder
from .given import Given
from .values import DEFAULTS

UNNAMED = Path("unnamed.sqlite3").absolute()
"""Replaces a name that could not be read, until the problem is reported."""


def read_name(given: Given) -> Path:
    """Return the absolute path; its folder exists, and is not on the network."""
    try:
        return _read_name(given)
    except PermissionError as error:
        # Where the folder may be entered, the file itself is looked at when it is opened.
        what, advice = find_inaccessible_folder(Path(given.database["NAME"]).absolute()) or (f"{error}.", "")
        given.problem("E002", '["NAME"]', f"cannot be reached: {what}", advice)
    return UNNAMED


def _read_name(given: Given) -> Path:
    name = given.database.get("NAME")
    advice = 'Write the path of this node\'s SQLite file, such as f"{BASE_DIR}/data/db.sqlite3".'
    if not name:
        fault = "is empty."
    elif not isinstance(name, str | os.PathLike):
        fault = f"is {kind(name)}."
    elif str(name) == ":memory:" or "mode=memory" in str(name):
        fault = f"is {str(name)!r}: a database in memory cannot be replicated or recovered."
    elif str(name).startswith("file:"):
        fault = f"is {str(name)!r}: URIs are not supported."
    elif _is_folder(Path(name)):
        fault = f"is {str(name)!r}, which is a directory."
    elif not (path := Path(name).absolute()).parent.is_dir():
        fault = f"is {str(name)!r}, and the directory {str(path.parent)!r} does not exist."
        advice = "Create that directory, or write the path of a file in one that exists."
    elif (network := _network_file_system(_linked(path).parent)) is not None:
        fault = (
            f"is {str(name)!r}, which is on a network file system ({network}). Data can be lost there, because "
            "SQLite needs reliable locks and shared memory, and the node needs a reliable fsync."
        )
        advice = (
            "Write a path on a local disk. To keep the data, stop the site on this machine, and move the file there "
            "with all that begins with its name."
        )
    else:
        return _linked(path)
    given.problem("E002", '["NAME"]', fault, advice)
    return UNNAMED


@lru_cache
def _network_file_system(folder: Path) -> str | None:
    """Return the type of a folder's file system if it is on the network. Each new connection asks."""
    found = file_system_of(folder)
    return found if found in NETWORK_FILE_SYSTEMS else None


def _is_folder(path: Path) -> bool:
    """Tell whether it is a folder. Raises PermissionError, which ``is_dir()`` hides from Python 3.14 on."""
    try:
        return stat.S_ISDIR(path.stat().st_mode)
    except PermissionError:
        raise
    except (OSError, ValueError) as error:
        raise_if_interruption(error)
        return False


def _linked(name: Path) -> Path:
    """Return the file that a link names: a deployment by releases links one database into the folder of each.

    The node's folder belongs beside the file itself, unless it is beside the link already.
    """
    if not name.is_symlink():
        return name
    file = real_path(name)
    beside_link = name.with_name(f"{name.name}.raft").is_dir() and not file.with_name(f"{file.name}.raft").is_dir()
    return name if beside_link else file


def read_mode(given: Given) -> int:
    """Return the permission bits of all files in the node's folder."""
    value = given.option("mode")
    default: int = DEFAULTS["mode"]
    if value is None:
        return default
    mode: int | None = None
    if isinstance(value, str):
        digits = value.removeprefix("0o")
        mode = int(digits, 8) if re.fullmatch("[0-7]{3,4}", digits) else None
    elif isinstance(value, int) and not isinstance(value, bool):
        mode = value
    # The owner must read and write; nobody executes. This also catches 600 for 0o600.
    if mode is None or mode & 0o600 != 0o600 or mode & ~0o666:
        shown = f"{value!r} ({value:#o})" if isinstance(value, int) and not isinstance(value, bool) else repr(value)
        given.problem(
            "E005",
            "mode",
            f"is {shown}: not a file mode that lets the owner read and write.",
            'Write an octal number or string, such as 0o600 or "0600" (one user) or "0660" (a Unix group).',
        )
        return default
    return mode
