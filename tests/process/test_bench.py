"""The headline benchmark runs to its end. Its figures are not judged here."""

import subprocess
import sys
from xml.etree import ElementTree

import pytest

from benchmarks.site import dqlite
from tests.process.cluster import ROOT


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("contender", "label"),
    [("postgresql-setup", "our PostgreSQL setup"), pytest.param("dqlite", "dqlite", marks=pytest.mark.may_skip)],
)
@pytest.mark.soak
def test_the_shop_is_measured_and_drawn_and_leaves_no_files(tmp_path, contender, label):
    if contender == "dqlite" and (advice := dqlite.missing()):
        pytest.skip(advice)
    chart = tmp_path / "chart.svg"
    options = ["--rounds=1", "--seconds=0.3", "--idle=0", f"--chart={chart}", f"--dir={tmp_path}"]
    command = [sys.executable, "-m", "benchmarks.site", *options, "--mixes=browse,shop", contender]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    if "This benchmark needs root" in done.stderr:
        pytest.skip(done.stderr)
    assert done.returncode == 0, done.stderr
    assert "pages, 1 visitor, hosts 2 ms apart" in done.stdout
    assert done.stdout.count(" none ") == 4, "no request has failed"
    assert "the stock matches the orders" in done.stdout
    assert label in ElementTree.parse(chart).getroot().itertext()
    assert list(tmp_path.iterdir()) == [chart]


@pytest.mark.timeout(300)
@pytest.mark.soak
def test_everyday_calls_are_measured_and_give_postgresqls_answers():
    command = [sys.executable, "-m", "benchmarks.wide", "--rounds=1", "--only=savepoints"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("savepoints that roll back") == 2
    assert "geometric mean" in done.stdout
