"""Random values are read and found after ``raft copy`` and ``raft compatibility``."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.seeds import choose_seed


@pytest.mark.usefixtures("databases")  # which skips without PostgreSQL
def test_no_copy_or_switch_changes_or_hides_a_value() -> None:
    command = [sys.executable, "-m", "tests.queries.journeys", "--seeds", "150", "--start", str(choose_seed())]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.endswith(" seeds; 0 faults\n")
