"""A project with one application, ``store``, whose migrations a test or a benchmark writes."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.support.deadlines import scaled

from .cluster import ROOT, ClusterNode, node_environment

SETTINGS = """
SECRET_KEY = "only for migrations"
INSTALLED_APPS = ["django_raftsqlite", "store"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite"}}
"""
MIGRATION = """
from django.db import migrations, models
{code}
class Migration(migrations.Migration):
    dependencies = {dependencies}
    operations = [{operations}]
"""
PRICE = """migrations.CreateModel("Price", [
    ("id", models.AutoField(primary_key=True)),
    ("name", models.CharField(max_length=20, null=True)),
    ("amount", models.IntegerField(db_index=True)),
])"""


def prices(count: int) -> str:
    """Return the SQL that inserts ``count`` prices with an amount of 5."""
    numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})"
    return f"{numbers} INSERT INTO store_price (name, amount) SELECT 'price ' || i, 5 FROM n"


class Project:
    """The project's files in ``folder``, and the project's management commands, which :meth:`close` kills."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._count = 0
        self._processes: list[subprocess.Popen[str]] = []
        (folder / "store" / "migrations").mkdir(parents=True)
        for name in ("__init__.py", "models.py", "migrations/__init__.py"):
            (folder / "store" / name).touch()
        (folder / "store_settings.py").write_text(SETTINGS)
        self.add(PRICE)

    def add(self, operations: str, code: str = "") -> None:
        """Write the next migration."""
        dependencies = [("store", f"{self._count:04}_step")] if self._count else []
        self._count += 1
        text = MIGRATION.format(code=code, dependencies=dependencies, operations=operations)
        (self.folder / "store" / "migrations" / f"{self._count:04}_step.py").write_text(text)

    def start(self, node: ClusterNode, *arguments: str, release: Path = ROOT) -> subprocess.Popen[str]:
        """Start a management command on a node's machine."""
        extra = {"PYTHONPATH": f"{release}:{self.folder}", "DJANGO_SETTINGS_MODULE": "store_settings"}
        process = subprocess.Popen(
            [sys.executable, "-m", "django", *arguments],
            cwd=self.folder,
            env=node_environment(node.settings, extra),
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._processes.append(process)
        return process

    def close(self) -> None:
        """Kill the commands that still run."""
        for process in self._processes:
            with process:
                process.kill()


def finish(process: subprocess.Popen[str], status: int = 0, timeout: float = 60.0) -> str:
    """Wait for a command to exit, assert that the exit status is ``status``, and return the output."""
    text = process.communicate(timeout=scaled(timeout))[0]
    assert process.returncode == status, text
    return text
