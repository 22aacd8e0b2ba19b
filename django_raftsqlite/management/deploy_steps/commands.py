"""Runs the commands of a step, and waits for their effects."""

from __future__ import annotations

import json
import os
import re
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from time import monotonic  # noqa: TID251 - no project's tests run in this process
from typing import Any

STAGE = Path(__file__).resolve().parents[2]
COMMAND_TIMEOUT_SECONDS = 1800.0


class Failure(Exception):
    """A step cannot go on. The text says why, and what to do."""


ERRORS = (Failure, OSError, ValueError, subprocess.TimeoutExpired)
"""What ends a step with a message."""


def say(host: str, text: str) -> None:
    """Print a line. A step goes on to its end if the connection is lost."""
    with suppress(OSError):
        os.write(2, f"{host}: {text}\n".encode(errors="replace"))


def execute(
    *words: str | Path, timeout: float = COMMAND_TIMEOUT_SECONDS, cwd: Path = STAGE, env: dict[str, str] | None = None
) -> tuple[int, str, str]:
    """Run a command, and return its exit status, its output and its errors."""
    done = subprocess.run(words, cwd=cwd, env=env, capture_output=True, timeout=timeout, check=False)  # noqa: S603
    return done.returncode, done.stdout.decode(errors="replace"), done.stderr.decode(errors="replace")


def run(*words: str | Path, timeout: float = COMMAND_TIMEOUT_SECONDS, cwd: Path = STAGE, what: str = "") -> str:
    """Run a command, and return its output. Raises Failure with ``what`` or the command, and its last lines."""
    status, output, errors = execute(*words, timeout=timeout, cwd=cwd)
    if status:
        command = what or " ".join(map(str, words))
        raise Failure("\n    ".join([f"{command} has failed:", *(output + errors).splitlines()[-25:]]))
    return output


def sync(path: Path) -> None:
    """Flush the file systems of the path, of /etc and of the stage. Others may be network mounts that hang."""
    execute("sync", "--file-system", path, "/etc", STAGE)


def wait(seconds: float, problem: Callable[[], str | None]) -> str | None:
    """Wait until ``problem()`` is None. Return the last problem if that takes more than ``seconds``."""
    deadline = monotonic() + seconds
    while (found := problem()) is not None and monotonic() < deadline:
        time.sleep(0.5)
    return found


def parse_json(output: str) -> Any:
    """Parse a command's output. The project's settings may have printed lines before it. Raises ValueError."""
    found = re.search(r'^[\[{](\]|$|")', output, re.MULTILINE)
    return json.loads(output[found.start() if found else 0 :])
