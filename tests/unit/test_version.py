"""The version that pip sees is the one that the code tells."""

from __future__ import annotations

import tomllib
from pathlib import Path

from django_raftsqlite import __version__


def test_the_package_and_its_metadata_have_one_version() -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())["project"]
    assert project["version"] == __version__


def test_the_changelog_begins_with_this_version_and_with_what_a_user_must_know() -> None:
    lines = (Path(__file__).parents[2] / "CHANGELOG.md").read_text().splitlines()
    headings = [line for line in lines if line.startswith("##")]
    assert headings[:3] == [f"## {__version__}", "### Upgrade steps", "### Changes"]
