"""The small shop's settings, with the applications of Oscar and Wagtail."""

import oscar
from django.conf.global_settings import STORAGES
from oscar.defaults import *  # noqa: F403

from ..site.shop.settings import *  # noqa: F403
from ..site.shop.settings import DATABASES, MIDDLEWARE

DATABASES["default"]["ATOMIC_REQUESTS"] = True
ROOT_URLCONF = "benchmarks.real.views"
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
INSTALLED_APPS = [
    "django_raftsqlite",
    *oscar.INSTALLED_APPS,
    "django.contrib.postgres",
    *(f"wagtail.{name}" for name in ("users", "documents", "images", "search", "admin")),
    "wagtail",
    "taggit",
]
MIDDLEWARE = [*MIDDLEWARE, "django.contrib.messages.middleware.MessageMiddleware"]
TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
            ]
        },
    }
]
HAYSTACK_CONNECTIONS = {"default": {"ENGINE": "haystack.backends.simple_backend.SimpleEngine"}}
# The same settings serve PostgreSQL, so Wagtail chooses its search by the database.
SILENCED_SYSTEM_CHECKS = ["raftsqlite.E063.wagtail"]
SITE_ID = 1
STATIC_URL = "/static/"
STORAGES = {**STORAGES, "backups": {**STORAGES["default"], "OPTIONS": {"location": "backups"}}}
WAGTAIL_SITE_NAME = "Benchmark"
WAGTAILADMIN_BASE_URL = "/"
