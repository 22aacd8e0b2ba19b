"""Settings for the test project with the queue of django-tasks-db, configured as in docs/jobs.md."""

from project.settings import *  # noqa: F403
from project.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "django_tasks_db"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend", "QUEUES": ["default", "mail", "slow"]}}
# Create the queue's tables without migrations; `make third-party` runs the migrations.
MIGRATION_MODULES = {"django_tasks_database": None}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler", "level": "ERROR"}},
    "loggers": {"django.tasks": {"handlers": ["stderr"]}},
}
