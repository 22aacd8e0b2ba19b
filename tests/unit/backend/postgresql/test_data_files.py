"""Apply needs no file of the package, because an upgrade may remove those under a running node."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import django_raftsqlite

PROGRAM = """
import pathlib, shutil
from django_raftsqlite.backend.configuration.sql import register_django_functions
from django_raftsqlite.backend.functions import unicode
from django_raftsqlite.core.sqlite.determinism.connections import open_writer
assert pathlib.Path(unicode.__file__).is_relative_to(pathlib.Path.cwd())
connection = open_writer(pathlib.Path("db"), [register_django_functions], applies=True)
data = [path.name for path in pathlib.Path().glob("**/data/*") if path.suffix in {".txt", ".json"}]
shutil.rmtree("django_raftsqlite")
assert data and all(map(unicode.read_data, data))
print(connection.execute("SELECT pg2_en_us('é') < pg2_en_us('z'), 'aab' REGEXP '(a+)+b'").fetchall())
"""


@pytest.mark.slow
def test_the_sql_functions_work_after_the_package_was_removed(tmp_path: Path) -> None:
    shutil.copytree(Path(django_raftsqlite.__file__).parent, tmp_path / "django_raftsqlite")
    assert subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=tmp_path, text=True) == "[(1, 1)]\n"
