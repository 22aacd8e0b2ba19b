"""Settings of `make demo`: the test project with uploads, WebSockets, tasks and a cache, all on the same nodes."""

from project.settings import *  # noqa: F403
from project.settings import DATABASES, INSTALLED_APPS, STORAGES, TEMPLATES

INSTALLED_APPS = ["demo", *INSTALLED_APPS, "django_tasks_db"]
ROOT_URLCONF = "demo.urls"
MEDIA_URL = "/media/"
TEMPLATES[0]["OPTIONS"]["context_processors"] += ["demo.context.bestsellers", "demo.stock.low_stock"]

DATABASES["cache"] = {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default"}}
DATABASES["files"] = {
    "ENGINE": "django_raftsqlite",
    "OPTIONS": {"follows": "default", "port_offset": 200, "page_size": 65536},
}

CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}}
CHANNEL_LAYERS = {"default": {"BACKEND": "django_raftsqlite.channels.GroupLayer"}}
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
STORAGES["default"] = {
    "BACKEND": "django_raftsqlite.storage.GroupStorage",
    "OPTIONS": {"max_bytes": 10 * 2**20, "reserve_bytes": 200 * 2**20},
}
