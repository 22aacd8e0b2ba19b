"""The headline benchmark runs to its end. Its figures are not judged here."""

import subprocess
import sys
from xml.etree import ElementTree

import pytest

from tests.process.cluster import ROOT


@pytest.mark.timeout(300)
def test_the_shop_is_measured_and_drawn_and_leaves_no_files(tmp_path):
    chart = tmp_path / "chart.svg"
    options = ["--rounds=1", "--seconds=0.3", "--idle=0", f"--chart={chart}", f"--dir={tmp_path}"]
    command = [sys.executable, "-m", "benchmarks.site", *options, "sqlite3", "serve, follower"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert "pages only (serve, follower): rate at least 0.97 of sqlite3" in done.stdout
    assert "8 transactions that wait for 200 ms" in done.stdout
    assert "Raft: serve, follower" in ElementTree.parse(chart).getroot().itertext()
    assert list(tmp_path.iterdir()) == [chart]
