"""A new project with one package: on PostgreSQL, and on the whole stack as the manual prints it."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import dedent

from django_raftsqlite.ops.packages.table import Package
from tests.django_suite.environment import ROOT, Environment
from tests.support.ports import free_ports
from tests.support.postgresql import Postgresql
from tests.support.projects import block

from .trials import all_trials

TIMEOUT_SECONDS = 600
ON_POSTGRESQL = """
from django.conf.global_settings import STORAGES
DATABASES["default"] = {database}
DEBUG, ALLOWED_HOSTS = False, ["localhost"]
INSTALLED_APPS += ["django_tasks_db"]
TASKS = {{"default": {{"BACKEND": "django_tasks_db.DatabaseBackend"}}}}
MEDIA_ROOT, MEDIA_URL = f"{{BASE_DIR}}/media", "/media/"
"""
ON_BOTH = """
import os
INSTALLED_APPS += ["trials", *{apps}]
AUTH_USER_MODEL = "shop.User"
MIGRATION_MODULES = {{"shop": "shop.migrations"}}
PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
"""
ON_A_MACHINE = """
import tempfile
MACHINE = tempfile.tempdir = f"{{BASE_DIR}}/machine-{number}"
MEDIA_ROOT = f"{{MACHINE}}/media"
DATABASES["default"]["NAME"] = f"{{MACHINE}}/db.sqlite3"
DATABASES["default"]["OPTIONS"] |= {{"node": {peers}[{number}], "peers": {peers}, "secret": "s" * 32, "host": False}}
STORAGES["backups"]["OPTIONS"]["location"] += "/of-the-cluster"
"""
"""Makes the project one of two machines, each with its own disk."""


class StepFailed(Exception):
    """A process of the project ended with an error. The text is the end of its output."""


@dataclass
class Bench:
    """What all trials share. ``variables`` are added to the environment of their processes."""

    environment: Environment
    folder: Path
    server: Postgresql
    variables: dict[str, str] = field(default_factory=dict)

    @staticmethod
    def folder_of(package: Package, environment: Environment) -> Path:
        """Return the folder of a release that is installed apart from the others."""
        return environment.folder / "apart" / f"{package.name}-{package.version}"


class Project:
    """A project whose models have ``keys``, which is "integer" or "uuid".

    Its settings are "postgresql", "unadvised" without the check's advice, "advised", and "copying". The
    machines of its cluster have "machine_0" and "machine_1", and the first also "unadvised_machine".
    """

    def __init__(self, package: Package, keys: str, bench: Bench) -> None:
        self.trial = all_trials()[package.name]
        self.folder = bench.folder / f"{package.name}-{keys}"
        self._python = bench.environment.python
        path = os.pathsep.join(map(str, [self.folder, Bench.folder_of(package, bench.environment), ROOT]))
        self._variables = {**os.environ, **bench.variables, "TRIAL": package.name, "KEYS": keys, "PYTHONPATH": path}
        self._variables.pop("DJANGO_SETTINGS_MODULE", None)
        self.folder.mkdir()
        self._run("-m", "django", "startproject", "shop", ".")
        shutil.copytree(Path(__file__).with_name("trials"), self.folder / "trials")
        database = bench.server.new_database("en_US.UTF-8")
        for name, text in {**self._settings(package, database), **self.trial.files}.items():
            (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
            (self.folder / name).write_text(dedent(text))
        for name in ("static", "backups", "machine-0", "machine-1"):
            (self.folder / name).mkdir()

    def _settings(self, package: Package, database: dict[str, str]) -> dict[str, str]:
        """Return the modules of settings, by their files' names."""
        new = "from shop.settings import *"
        both = ON_BOTH.format(apps=self.trial.apps.split()) + dedent(self.trial.settings)
        stack = [
            block("whole-stack.md", '"compatibility"'),
            block("whole-stack.md", "SESSION_ENGINE").replace("/mnt/backups/shop", f"{self.folder}/backups"),
            block("files.md", '"port_offset": 200').replace("STORAGES = {", "STORAGES |= {"),
        ]
        advice = package.fault.lines if package.fault else ""
        if package.fault and not advice:
            advice = f"SILENCED_SYSTEM_CHECKS = {[package.check_id, 'raftsqlite.E070']}"
        filled = {**database, "NAME": f"{database['NAME']}_filled"}
        modules = {
            "postgresql": [new, ON_POSTGRESQL.format(database=database), both, dedent(self.trial.on_postgresql)],
            "unadvised": [new, *stack, both],
            "advised": ["from on_unadvised import *", advice],
            "copying": [
                "from on_advised import *",
                f'DATABASES["old"] = {filled}',
                'SILENCED_SYSTEM_CHECKS = ["raftsqlite.W065"]',
            ],
        }
        peers = [f"127.0.0.1:{port}" for port in free_ports(2, offsets=[100, 200])]
        machines = [ON_A_MACHINE.format(number=number, peers=peers) for number in range(2)]
        modules |= {f"machine_{number}": ["from on_advised import *", each] for number, each in enumerate(machines)}
        modules["unadvised_machine"] = ["from on_unadvised import *", machines[0]]
        return {f"on_{name}.py": "\n".join(parts) for name, parts in modules.items()}

    def run(self, settings: str, *steps: str) -> list[str]:
        """Run functions of steps.py in one new process, and return the trial's answers. Raises StepFailed."""
        answers = self.folder / "answers.json"
        self._run("-m", "tests.packages.steps", answers, *steps, DJANGO_SETTINGS_MODULE=f"on_{settings}")
        return json.loads(answers.read_text())

    @contextmanager
    def cluster(self) -> Iterator[None]:
        """Run the nodes of both machines. Raises StepFailed."""
        with ExitStack() as stack:
            for number in range(2):
                node = subprocess.Popen(
                    [self._python, "-m", "django", "raft", "node", f"--settings=on_machine_{number}"],
                    cwd=self.folder,
                    env=self._variables,
                    stdout=subprocess.DEVNULL,
                    stderr=subprocess.DEVNULL,
                )
                stack.callback(node.wait, TIMEOUT_SECONDS)
                stack.callback(node.kill)
            self._run("-m", "django", "raft", "status", "--wait", "60", DJANGO_SETTINGS_MODULE="on_machine_0")
            yield

    def _run(self, *arguments: str | Path, **variables: str) -> None:
        done = subprocess.run(
            [self._python, *arguments],
            cwd=self.folder,
            env=self._variables | variables,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=TIMEOUT_SECONDS,
            check=False,
        )
        if done.returncode:
            raise StepFailed(f"{variables.get('DJANGO_SETTINGS_MODULE')}: {done.stdout[-1500:]}")
