"""The benchmark runs to its end. Its figures are not judged here."""

import subprocess
import sys

import pytest

from benchmarks.bench import ROOT


@pytest.mark.timeout(300)
def test_memory_is_measured_after_the_idle_nodes(tmp_path):
    command = [sys.executable, "-m", "benchmarks.bench", "--quick", "--only=", f"--dir={tmp_path}"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "three idle nodes" in done.stdout and "memory, three: follower" in done.stdout
    assert not list(tmp_path.iterdir())
