"""What developers do around a single node's files: git, containers, open shells, and kept test databases."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest

from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.node.process import ProcessNode
from tests.support.forks import fork
from tests.support.nodes import InProcessNodes, eventually, write
from tests.support.sites import Site

from .cluster import pause

MANAGE = """
import os, sys
from django.core.management import execute_from_command_line
os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
if __name__ == "__main__":
    execute_from_command_line(sys.argv)
"""
SETTINGS = """
SECRET_KEY, INSTALLED_APPS = "test", ["django_raftsqlite", "shop"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3"}}
"""
MIGRATION = """
from django.db import migrations
class Migration(migrations.Migration):
    operations = [migrations.RunSQL("CREATE TABLE new(x)")]
"""
TESTS = """
from django.db import connection
from django.test import TestCase
class First(TestCase):
    def test(self):
        print("migrated:" + str("new" in connection.introspection.table_names()), flush=True)
class Second(First):
    pass
"""


@pytest.fixture
def site(tmp_path: Path) -> Path:
    empty = dict.fromkeys(["shop/__init__.py", "shop/migrations/__init__.py"], "")
    files = {"manage.py": MANAGE, "settings.py": SETTINGS, "shop/tests.py": TESTS, **empty}
    return Site(tmp_path / "my site", files=files).folder


def sh(site: Path, line: str, *prefix: str) -> str:
    command = [*prefix, "sh", "-c", f'manage() {{ "$0" manage.py "$@"; }}; exec 2>&1; {line}', sys.executable]
    return subprocess.run(command, cwd=site, check=False, capture_output=True, encoding="utf-8").stdout


def test_kept_test_databases_get_new_migrations_and_no_directory_gets_into_git(site: Path) -> None:
    (site / "db.sqlite3.raft").mkdir()  # as an earlier release has left it
    assert sh(site, "manage test --parallel 2 --keepdb").count("migrated:False") == 2
    (site / "shop/migrations/0001_new.py").write_text(MIGRATION)
    assert sh(site, "manage test --parallel 2 --keepdb; manage migrate").count("migrated:True") == 2
    assert sh(site, "git init -q; git ls-files --others --exclude-standard 'db.*'") == "db.sqlite3\n"


def test_a_file_that_is_mounted_without_its_log_is_refused(site: Path) -> None:
    if sh(site, "unshare -rm true"):
        pytest.skip("needs mount namespaces")
    line = "touch outside db.sqlite3; mount --bind outside db.sqlite3; manage migrate"
    assert "Mount the directory instead" in sh(site, line, "unshare", "-rm")
    assert not (site / "outside").stat().st_size


def test_commands_work_if_their_output_is_ascii(site: Path) -> None:
    (site / "shop/migrations/0001_größe.py").write_text(MIGRATION)
    keys = "manage raft keys set n k ü; manage raft keys get n k"
    said = sh(site, f"export PYTHONIOENCODING=ascii; manage migrate; {keys}")
    assert r"0001_gr\xf6\xdfe... OK" in said and said.endswith("ü")


def test_errors_name_the_shell_that_is_suspended_or_has_a_deleted_file_open(tmp_path: Path) -> None:
    (config,) = InProcessNodes(tmp_path, 1, timeout=1.0).configs
    if not (pid := fork()):
        try:
            write(shell := ProcessNode(config), "CREATE TABLE t(x)")
            shell.config.name.unlink()
            (tmp_path / "ready").touch()
            signal.pause()
        finally:
            os._exit(1)
    try:
        eventually((tmp_path / "ready").exists, "the shell hosts the node")
        for advice in (f"process {pid} still hosts.*end that process", f"suspended.*kill -CONT {pid}"):
            with closing(ProcessNode(config)) as node, pytest.raises(OperationalError, match=advice):
                node.backend()
            pause(pid)
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)
