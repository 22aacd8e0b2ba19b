"""Runs the commands of the simulation for tests."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]


def simulate(*arguments: str, module: str = "tests.simulation") -> subprocess.CompletedProcess[str]:
    """In a process of its own, where the order of sets is the same each time."""
    return subprocess.run(
        [sys.executable, "-m", module, *arguments],
        cwd=ROOT,
        env={**os.environ, "PYTHONHASHSEED": "0"},
        capture_output=True,
        text=True,
        timeout=1500,
        check=False,
    )
