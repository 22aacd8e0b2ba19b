"""The test project without what costs time at the start of each of many short commands: its pages and the admin."""

import os
from pathlib import Path

from project.settings import *  # noqa: F403
from project.settings import DATABASES

INSTALLED_APPS = ["django_raftsqlite", "ledger"]
PAST = Path(os.environ.get("TESTPROJECT_BACKUPS", "")).parent / "srv" / "past.sqlite3"
DATABASES["past"] = {"ENGINE": "django.db.backends.sqlite3", "NAME": f"file:{PAST}?mode=ro"}
MIDDLEWARE: list[str] = []
TEMPLATES: list[dict[str, object]] = []
ROOT_URLCONF = __name__
urlpatterns: list[object] = []
