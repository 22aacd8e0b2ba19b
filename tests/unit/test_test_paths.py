"""Every test runs somewhere, and no file of tests depends on another."""

from __future__ import annotations

import ast
import os
import re
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.conftest import pytest_ignore_collect
from tests.support import skips

TESTS = Path(__file__).parents[1]
REST = TESTS.parent / ".ci" / "rest"


def test_every_folder_of_tests_is_collected(pytestconfig: pytest.Config) -> None:
    folders = {f"tests/{path.relative_to(TESTS).parts[0]}" for path in TESTS.rglob("test_*.py")}
    assert folders == set(pytestconfig.getini("testpaths"))


def test_nothing_imports_from_a_file_of_tests() -> None:
    """What two files share belongs in a support module or a conftest.py."""
    files = [*TESTS.rglob("*.py"), *(TESTS.parent / "benchmarks").rglob("*.py")]
    names = {path.stem for path in files if path.match("test_*.py")}
    found = [
        f"{path}: {ast.unparse(node)}"
        for path in files
        if re.search(r"(from|import) [\w\s.,(]*\btest_", source := path.read_text())  # spares most of the parsing
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Import | ast.ImportFrom) and names & set(re.findall(r"\w+", ast.unparse(node)))
    ]
    assert found == []


def test_each_file_belongs_to_one_shard_of_the_workflow() -> None:
    shards = re.findall(r"\d+/\d+", (TESTS.parent / ".github/workflows/ci.yml").read_text())
    configs = [SimpleNamespace(getoption={"shard": shard, "markexpr": "slow"}.get) for shard in shards]
    for path in TESTS.rglob("test_*.py"):
        assert sum(not pytest_ignore_collect(path, config) for config in configs) == 1, path


@pytest.mark.slow
def test_each_guarantee_has_a_test_in_make_test() -> None:
    command = [sys.executable, "-m", "pytest", "--collect-only", "--quiet", "-m", "not slow and not soak"]
    collected = set(re.findall(r"[\w/.]+", subprocess.check_output(command, cwd=TESTS.parent, text=True)))
    rows = re.findall(r"^\| (G\d+) \|(.*)", (TESTS / "README.md").read_text(), re.MULTILINE)
    assert rows
    assert [number for number, tests in rows if collected.isdisjoint(re.findall(r"`(.+?)`", tests))] == []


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


@pytest.mark.slow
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
