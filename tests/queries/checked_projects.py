"""A project with given models, and what the system checks say about it."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.projects import Project

SETTINGS = """
SECRET_KEY, USE_TZ, DEFAULT_AUTO_FIELD = "x" * 50, True, "django.db.models.AutoField"
INSTALLED_APPS = ["django_raftsqlite", "django.contrib.postgres", "shop"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3", "OPTIONS": {}}}
"""
SWITCH = 'DATABASES["default"]["OPTIONS"]["compatibility"] = "postgresql"'
IMPORTS = """
from django.contrib.postgres import constraints, fields, indexes, operations
from django.db import migrations, models
"""


def site(folder: Path, models: str) -> Project:
    (folder / "shop").mkdir()
    (folder / "shop/__init__.py").touch()
    (folder / "shop/models.py").write_text(IMPORTS + models)
    (folder / "base.py").write_text(SETTINGS)
    (folder / "manage.py").write_text("from django.core.management import *\nexecute_from_command_line()")
    return Project(folder, "base")


def messages(project: Project) -> dict[str, str]:
    found = project.shell(
        "from django.core.checks import run_checks\nfor each in run_checks(): print(each.id, each.msg)"
    )
    ids = set(re.findall(r"^raftsqlite\.(\w+)", found, re.MULTILINE))
    return {each: "\n".join(line for line in found.splitlines() if each in line) for each in ids}
