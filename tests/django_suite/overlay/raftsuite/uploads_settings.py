"""Settings for Django's or Wagtail's tests of files. On our engine, they use GroupStorage on a real node."""

from __future__ import annotations

import os
import shutil
import sys
from importlib.util import find_spec

from django.conf import settings
from django.core.signals import setting_changed

from django_raftsqlite.backend.configuration import TEST
from raftsuite.databases import databases

WAGTAIL = find_spec("wagtail") is not None

if WAGTAIL:
    from wagtail.test.settings import *  # noqa: F403

    MEDIA_ROOT = f"{os.environ['RAFTSUITE_FOLDER']}/media"
    # The site's own tables are not what is tested here. Their migrations take long, so each run gets a copy.
    DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{sys.prefix}/migrated.sqlite3"}}
    DATABASES["default"]["OPTIONS"] = {"init_command": "PRAGMA synchronous = OFF; PRAGMA journal_mode = MEMORY"}
    if "test" in sys.argv:
        DATABASES["default"]["TEST"] = {
            "NAME": shutil.copy(DATABASES["default"]["NAME"], os.environ["RAFTSUITE_FOLDER"])
        }
    TEST_RUNNER = "raftsuite.runner.Runner"
    WAGTAILDOCS_SERVE_METHOD = "serve_view"
else:
    from raftsuite.settings import *  # noqa: F403

    STORAGES = {"staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"}}
    STORAGES["default"] = {"BACKEND": "django.core.files.storage.FileSystemStorage"}

if os.environ["RAFTSUITE_ENGINE"] != "sqlite3":
    # Without the mark of a test database, the storage would keep its files in memory.
    DATABASES["files"] = {**databases("files")["files"], TEST: True}
    STORAGES["default"] = {"BACKEND": "django_raftsqlite.storage.GroupStorage"}
    if not WAGTAIL:
        TEST_RUNNER = "raftsuite.uploads.Runner"


def _keep_serve_view(setting: str, value: object, **_: object) -> None:
    """Some tests reset the method that docs/files.md requires. Wagtail would then redirect, and read no file."""
    if setting == "WAGTAILDOCS_SERVE_METHOD" and value is None and settings.STORAGES == STORAGES:
        settings.WAGTAILDOCS_SERVE_METHOD = "serve_view"


setting_changed.connect(_keep_serve_view)
