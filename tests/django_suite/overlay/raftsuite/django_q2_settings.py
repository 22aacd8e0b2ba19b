"""Settings for django-q2's tests: its own, with the ORM broker and a file cache instead of Redis.

Its clusters are forked processes, so the test database is a file on any engine.
"""

from __future__ import annotations

import os
from pathlib import Path

from django_q.tests.settings import *  # noqa: F403
from django_q.tests.settings import INSTALLED_APPS

from raftsuite.databases import databases

FOLDER = Path(os.environ["RAFTSUITE_FOLDER"])

DATABASES = databases("default")
DATABASES["default"]["TEST"] = {"NAME": str(FOLDER / "test.sqlite3")}
INSTALLED_APPS = [app for app in INSTALLED_APPS if app != "django_redis"]
CACHES = {"default": {"BACKEND": "django.core.cache.backends.filebased.FileBasedCache", "LOCATION": FOLDER / "cache"}}
Q_CLUSTER = {"name": "django_q_test", "testing": True, "orm": "default"}
