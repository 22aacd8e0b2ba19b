"""Settings for django-database-task's tests."""

from __future__ import annotations

import os

from raftsuite.admin_settings import *  # noqa: F403
from raftsuite.admin_settings import INSTALLED_APPS
from raftsuite.databases import databases

DATABASES = databases("default")
if name := os.environ.get("DJANGO_SQLITE_NAME"):  # in a process that a test has started
    DATABASES["default"]["NAME"] = name
INSTALLED_APPS = [*INSTALLED_APPS, "django_database_task"]
TASKS = {"default": {"BACKEND": "django_database_task.backends.DatabaseTaskBackend", "QUEUES": []}}
ROOT_URLCONF = "tests.urls"
