"""The test project without middleware, and with the manual's lines for the cache, sessions and uploads."""

from project.settings import *  # noqa: F403
from project.settings import DATABASES, STORAGES

MIDDLEWARE = []

DATABASES["cache"] = {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default"}}
CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}}
SESSION_ENGINE = "django.contrib.sessions.backends.cache"

DATABASES["files"] = {
    "ENGINE": "django_raftsqlite",
    "OPTIONS": {"follows": "default", "port_offset": 200, "page_size": 65536, "log_bytes": 2**30},
}
STORAGES["default"] = {"BACKEND": "django_raftsqlite.storage.GroupStorage"}
MEDIA_URL = "/media/"
