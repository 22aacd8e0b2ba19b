"""A process of `benchmarks.crowds`, and its settings: the test project with a cache, a channel layer and tasks."""

import os

from project.settings import *  # noqa: F403
from project.settings import INSTALLED_APPS

from tests.process.worker import main

INSTALLED_APPS = [*INSTALLED_APPS, "django_tasks_db"]
CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache", "LOCATION": "default"}}
CHANNEL_LAYERS = {"default": {"BACKEND": "django_raftsqlite.channels.GroupLayer", "CONFIG": {"capacity": 1000}}}
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}}

if __name__ == "__main__":
    os.environ["DJANGO_SETTINGS_MODULE"] = "benchmarks.crowd_worker"
    main("benchmarks.crowd_verbs")
