"""A process of `benchmarks.crowds`, and its settings: the test project with a cache, a channel layer and tasks."""

import os

from project.settings import *  # noqa: F403
from project.settings import DATABASES, ENGINE, INSTALLED_APPS

from tests.process.worker import main

INSTALLED_APPS = [*INSTALLED_APPS, "django_tasks_db"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}
if ENGINE != "postgresql":
    DATABASES["cache"] = {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default"}}
    CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}}
    CHANNEL_LAYERS = {"default": {"BACKEND": "django_raftsqlite.channels.GroupLayer"}}

if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "benchmarks.crowds.worker"
    main("benchmarks.crowds.verbs")
