"""Settings for the test project without the pages and the admin, which would slow the start of every command."""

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
