"""The tests, the benchmarks and the demo use the setups that the README recommends."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support import pages, setups


def recommended() -> dict[str, dict[str, Any]]:
    """Return what each of the README's blocks makes of empty settings."""
    found = {}
    for name, block in zip(("sqlite", "postgresql"), pages.setups("../README.md"), strict=True):
        found[name] = {"BASE_DIR": "", "DATABASES": {"default": {"OPTIONS": {}}}, "INSTALLED_APPS": []}
        exec(block, found[name])
    return found


def read_settings(module: str, folder: Path) -> tuple[dict[str, Any], list[str]]:
    """Return the options, and the apps, that a new process of the test project has."""
    wanted = "[DATABASES['default']['OPTIONS'], INSTALLED_APPS]"
    printed = subprocess.check_output(
        [sys.executable, "-c", f"import json; from {module} import *; print(json.dumps({wanted}))"],
        cwd=pages.DOCS.parent / "testproject",
        env={**os.environ, "TESTPROJECT_DATA": folder},
    )
    return json.loads(printed)


def test_the_setups_of_the_tests_are_those_of_the_readme() -> None:
    options = {name: settings["DATABASES"]["default"]["OPTIONS"] for name, settings in recommended().items()}
    assert options == setups.RECOMMENDED


@pytest.mark.parametrize("module", ["project.settings", "demo.settings"])
def test_the_test_project_and_the_demo_have_the_postgresql_setup(module: str, tmp_path: Path) -> None:
    (options, installed), readme = read_settings(module, tmp_path), recommended()["postgresql"]
    assert options == setups.POSTGRESQL
    assert set(readme["INSTALLED_APPS"]) <= set(installed)


@pytest.mark.setups("postgresql", "sqlite")
def test_a_mark_chooses_the_setup_of_the_test_project(request: pytest.FixtureRequest, tmp_path: Path) -> None:
    options, _ = read_settings("project.settings", tmp_path)
    assert options == setups.RECOMMENDED[request.node.callspec.id]
