"""A project starts whatever its applications do in ``ready()``, and hears of a ``migrate`` without the lock."""

from __future__ import annotations

import subprocess
import sys
from contextlib import contextmanager

import pytest

FILES = {
    "settings.py": """
import os
SECRET_KEY = "x"
INSTALLED_APPS = os.environ["APPS"].split()
DATABASES = {
    alias: {"ENGINE": "django_raftsqlite", "NAME": f"{alias}.sqlite3", "OPTIONS": {"host": False, "timeout": WAIT}}
    for alias in ("default", "other")
}
""",
    "early.py": """
from django.apps import AppConfig
from django.db import OperationalError, connections

class Queries(AppConfig):
    name = "early"

    def ready(self):
        for connection in connections.all():
            connection.cursor().execute("SELECT 1")

class Tries(Queries):
    def ready(self):
        try:
            super().ready()
        except OperationalError:
            pass
""",
    "diary/management/commands/migrate.py": "from django.core.management.commands.migrate import Command",
    "child/management/commands/migrate.py": "from django_raftsqlite.management.commands.migrate import Command",
}
DJANGO = ["-m", "django"]


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Runs Python in a project with these applications, until the block ends."""

    @contextmanager
    def running(apps, *arguments, wait=30):
        for name, text in FILES.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text.replace("WAIT", str(wait)))
        monkeypatch.setenv("APPS", apps)
        monkeypatch.setenv("DJANGO_SETTINGS_MODULE", "settings")
        command = [sys.executable, "-u", *arguments]
        with subprocess.Popen(
            command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        ) as process:
            try:
                yield process.stdout
            finally:
                process.terminate()
                process.communicate()

    return running


def hosts(output):
    lines = []
    for line in output:
        if line.startswith("hosting"):
            return
        lines.append(line)
        assert "waiting to take over" not in line
    pytest.fail("".join(lines))


def test_a_query_in_ready_does_not_keep_raft_serve_from_starting(run):
    with run("early.Queries django_raftsqlite", *DJANGO, "raft", "serve", "--", "sleep", "100") as output:
        hosts(output)


def test_nor_raft_node_which_then_leaves_other_databases_to_their_own_hosts(run):
    with run("early.Queries django_raftsqlite", *DJANGO, "raft", "node") as output:
        hosts(output)
        with run("early.Queries django_raftsqlite", *DJANGO, "raft", "node", "--database", "other") as other:
            hosts(other)


def test_nor_a_raft_node_that_the_command_line_does_not_show(run):
    script = "import django; django.setup(); django.core.management.call_command('raft', 'node')"
    with run("early.Tries django_raftsqlite", "-c", f"import django.core.management; {script}", wait=1) as output:
        hosts(output)


@pytest.mark.parametrize(
    ("apps", "warns"),
    [("diary django_raftsqlite", True), ("django_raftsqlite diary", False), ("child django_raftsqlite", False)],
)
def test_a_check_warns_if_another_applications_migrate_hides_the_lock(run, apps, warns):
    with run(apps, *DJANGO, "check") as output:
        printed = output.read()
    assert ('List "django_raftsqlite" before "diary"' if warns else "no issues") in printed
