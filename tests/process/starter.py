"""Starts processes of the test project with one version of the code."""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Mapping, Sequence
from pathlib import Path


class Starter:
    """Starts processes that import from the folders in ``path``. Any thread may call start()."""

    def __init__(self, path: Sequence[Path], settings: str) -> None:
        self._environment = {"PYTHONPATH": os.pathsep.join(map(str, path)), "DJANGO_SETTINGS_MODULE": settings}
        self._started: list[subprocess.Popen] = []

    def start(
        self, words: Sequence[str], environment: Mapping[str, str], folder: Path, output: Path
    ) -> subprocess.Popen:
        """Run ``manage.py``, or the module that the first word names, and append its output to a file."""
        # Run as a script, manage.py would put its own folder before the chosen code.
        program = ["-m", "django" if words[0] == "manage" else words[0]]
        with output.open("ab") as file:
            process = subprocess.Popen(
                [sys.executable, *program, *words[1:]],
                cwd=folder,
                env={**environment, **self._environment},
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )
        self._started.append(process)
        return process

    def close(self) -> None:
        """Kill the processes that still run."""
        for process in self._started:
            process.kill()
            process.wait(30)
