"""Settings for django-celery-beat's tests: its own, with the engine of the run."""

from __future__ import annotations

import os

from t.proj.settings import *  # noqa: F403

from raftsuite.databases import databases

DATABASES = databases("default")
os.environ["CELERY_BROKER_URL"] = "memory://"  # for every Celery app: the default is a RabbitMQ on this machine
