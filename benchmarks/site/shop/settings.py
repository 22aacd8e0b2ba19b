"""The shop's settings. The benchmark passes DATABASES as JSON."""

import json
import os

SECRET_KEY = "only for the benchmark"
ALLOWED_HOSTS = ["127.0.0.1"]
ROOT_URLCONF = "benchmarks.site.shop.views"
TIME_ZONE = "UTC"
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = json.loads(os.environ["SHOP_DATABASES"])
DATABASES["default"]["CONN_MAX_AGE"] = 600
INSTALLED_APPS = [
    "django_raftsqlite",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "benchmarks.site.shop",
]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]
if DATABASES["default"]["ENGINE"] == "django_raftsqlite":
    MIDDLEWARE = ["django_raftsqlite.middleware.SessionConsistencyMiddleware", *MIDDLEWARE]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates"}]
LOGGING = {
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {"stderr": {"class": "logging.StreamHandler"}},
    "root": {"handlers": ["stderr"], "level": "WARNING"},
}

SCALE = int(os.environ.get("SHOP_SCALE", "1"))
PRODUCTS = 2000 * SCALE
SHELVES = 100 * SCALE
CUSTOMERS = 64 * SCALE
