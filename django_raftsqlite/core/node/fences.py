"""Fences for a whole process: cluster-wide locks that must still be held whenever one of its writes is applied.

`manage.py raft only` takes such a lock, and names the lock in an environment variable of the child process.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path

from ..common.files import real_path
from ..exceptions import OperationalError
from ..sqlite.entry import Fence

VARIABLE = "RAFT_FENCE"
"""The environment variable that lists the locks, in JSON: [real path of the database file, name, token] for each."""


def environment(path: Path, fence: Fence) -> Mapping[str, str]:
    """Return environment variables with which a child process can write to ``path`` only while ``fence`` holds."""
    return {VARIABLE: json.dumps([*_named(), [str(real_path(path)), *fence]])}


def from_environment(path: Path) -> tuple[Fence, ...]:
    """Return the locks that, according to the environment, must be held for this process's writes to ``path``.

    Raises OperationalError if the environment variable is malformed.
    """
    if VARIABLE not in os.environ:
        return ()
    here = str(real_path(path))
    return tuple(Fence(name, token) for file, name, token in _named() if file == here)


def _named() -> list[tuple[str, str, int]]:
    text = os.environ.get(VARIABLE, "[]")
    try:
        fences = [(str(file), str(name), int(token)) for file, name, token in json.loads(text)]
        if any(not 0 <= token < 2**63 for _, _, token in fences):
            raise ValueError("a token is out of range")
    except (TypeError, ValueError) as error:
        raise OperationalError(
            f"the environment variable {VARIABLE} was not set by `manage.py raft only` ({error}): unset it"
        ) from error
    return fences
