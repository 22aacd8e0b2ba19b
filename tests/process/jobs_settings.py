"""The test project with the queue of django-tasks-db, as docs/jobs.md sets it up."""

from project.settings import *  # noqa: F403
from project.settings import INSTALLED_APPS

INSTALLED_APPS = [*INSTALLED_APPS, "django_tasks_db"]
TASKS = {"default": {"BACKEND": "django_tasks_db.DatabaseBackend", "QUEUES": ["default", "mail", "slow"]}}
# Its tables at once: `make third-party` runs its migrations.
MIGRATION_MODULES = {"django_tasks_database": None}
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler", "level": "ERROR"}},
    "loggers": {"django.tasks": {"handlers": ["stderr"]}},
}
