"""Settings for django-tasks-db's tests. They start worker processes, so the test database is a file on any engine."""

from __future__ import annotations

import os
from pathlib import Path

from raftsuite.admin_settings import *  # noqa: F403
from raftsuite.admin_settings import INSTALLED_APPS
from raftsuite.databases import databases

TEST_DATABASE = str(Path(os.environ["RAFTSUITE_FOLDER"]) / "test.sqlite3")

DATABASES = databases("default")
DATABASES["default"]["TEST"] = {"NAME": TEST_DATABASE}
INSTALLED_APPS = [*INSTALLED_APPS, "django_tasks_db"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend", "QUEUES": ["default", "queue-1"]}}
USE_TZ = True
TEST_RUNNER = "tests.runner.Runner"
