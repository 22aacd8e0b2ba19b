"""Every test runs somewhere."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import skips

TESTS = Path(__file__).parents[1]
REST = TESTS.parent / ".ci" / "rest"


def test_every_folder_of_tests_is_collected(pytestconfig: pytest.Config) -> None:
    folders = {f"tests/{path.relative_to(TESTS).parts[0]}" for path in TESTS.rglob("test_*.py")}
    assert folders == set(pytestconfig.getini("testpaths"))


def test_the_rest_runs_each_target_that_has_tests_and_goes_on_after_a_failure(tmp_path: Path) -> None:
    (tmp_path / ".ci").mkdir()
    (tmp_path / ".ci" / "rest").symlink_to(REST)
    (tmp_path / ".ci" / "prepare").write_text('make() { [ "$2" != test-rest ]; }')
    done = subprocess.run(["bash", tmp_path / ".ci" / "rest"], capture_output=True, text=True, check=False)
    results = {target: result for result, target in re.findall(r"^(\w+) +\d+ s  (\S+)", done.stdout, re.M)}
    assert (done.returncode, results.pop("test-rest"), set(results.values())) == (1, "FAILED", {"passed"})

    sources = "".join(path.read_text() for path in TESTS.rglob("test_*.py"))
    assert set(re.findall(r'own_target\("(.+?)"\)', sources)) - results.keys() == {"pictures"}  # it rewrites files
    assert results.keys() <= set(re.findall(r"^([\w-]+):", (TESTS.parent / "Makefile").read_text(), re.M))


SKIPPING = """
import pytest
def test_inside(): pytest.skip("no program")
@pytest.mark.skipif(True, reason="no root")
def test_marked(): pass
@pytest.mark.may_skip
def test_expected(): pytest.skip("another processor")
@pytest.mark.xfail
def test_known(): assert False
"""


def test_in_ci_an_unexpected_skip_fails(tmp_path: Path) -> None:
    (tmp_path / "test_some.py").write_text(SKIPPING)
    (tmp_path / "test_module.py").write_text("import pytest; pytest.importorskip('no_such_package')")
    plugins = ["-p", "tests.conftest", "-p", "pytest_timeout", "--timeout=60"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", *plugins, "--continue-on-collection-errors", "-Wignore"],
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": TESTS.parent, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", skips.VARIABLE: "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "1 failed, 1 skipped, 1 xfailed, 2 errors" in done.stdout, done.stdout + done.stderr
    assert f"export {skips.VARIABLE}=1" in REST.with_name("prepare").read_text()
