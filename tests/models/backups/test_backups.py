"""A few seeds of the model, in a process with settings of its own."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support.deadlines import scaled
from tests.support.seeds import choose_seed

from .histories import FAMILY


def test_every_promised_moment_restores_exactly_and_a_bad_file_stops_nothing_else() -> None:
    start = choose_seed() % 10**6 * FAMILY
    command = [sys.executable, "-m", "tests.models.backups", "--start", str(start), "--seeds", str(3 * FAMILY)]
    root = Path(__file__).parents[3]
    ran = subprocess.run(command, cwd=root, capture_output=True, text=True, timeout=scaled(120), check=False)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    assert "'restored exactly'" in ran.stdout
