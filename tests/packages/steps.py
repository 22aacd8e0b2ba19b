"""``python -m tests.packages.steps FILE STEP...``: runs steps in a project, and writes the trial's answers."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

import django
from django.apps import apps
from django.core.management import call_command
from django.db import connection

from django_raftsqlite.ops.packages.table import PACKAGES

answers: list[str] = []


def makemigrations() -> None:
    call_command("makemigrations", "shop", verbosity=0)


def migrate() -> None:
    call_command("migrate", verbosity=0)


def check() -> None:
    call_command("check", "--database", "default", "--fail-level", "WARNING")


def check_settings() -> None:
    call_command("check")


def fill() -> None:
    if fill := apps.get_app_config("shop").models_module.JOB.fill:
        fill()


def keep() -> None:
    """Keep a copy of PostgreSQL's database as it is now, for ``raft copy``."""
    name = connection.settings_dict["NAME"]
    connection.close()
    with connection._nodb_cursor() as cursor:
        cursor.execute(f"CREATE DATABASE {name}_filled TEMPLATE {name}")


def copy() -> None:
    call_command("raft", "copy", "--from", "old", "--to", "default", "--noinput")
    (package,) = (each for each in PACKAGES if each.name == os.environ["TRIAL"])
    if package.after_copy:
        call_command(package.after_copy, verbosity=0)


def ask() -> None:
    answers.extend(map(repr, apps.get_app_config("shop").models_module.JOB.ask()))


def recognize() -> None:
    """Fail unless the table sees that this project uses the package."""
    assert any(each.is_used() for each in PACKAGES if each.name == os.environ["TRIAL"]), (
        "the row names a wrong module"
    )


if __name__ == "__main__":
    django.setup()
    for step in sys.argv[2:]:
        globals()[step]()
    Path(sys.argv[1]).write_text(json.dumps(answers))
