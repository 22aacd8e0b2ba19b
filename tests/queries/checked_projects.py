"""A project with given models, and what the system checks say about it."""

from __future__ import annotations

import re
from pathlib import Path

from tests.support.sites import Site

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


def site(folder: Path, models: str) -> Site:
    return Site(
        folder, "base", files={"shop/__init__.py": "", "shop/models.py": IMPORTS + models, "base.py": SETTINGS}
    )


def messages(project: Site) -> dict[str, str]:
    found = project.shell(
        "from django.core.checks import run_checks\nfor each in run_checks(): print(each.id, each.msg)"
    )
    ids = set(re.findall(r"^raftsqlite\.(\w+)", found, re.MULTILINE))
    return {each: "\n".join(line for line in found.splitlines() if each in line) for each in ids}
