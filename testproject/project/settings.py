"""Settings of the test project.

Environment: ``TESTPROJECT_ENGINE=sqlite3`` runs it on Django's own SQLite backend and ``postgresql`` on PostgreSQL
(for comparison; ``PGHOST``, ``PGPORT``, ``PGUSER``, ``PGPASSWORD`` and ``PGDATABASE`` say where it is),
``TESTPROJECT_DATA`` is the folder of its database, ``TESTPROJECT_DEBUG=0`` turns debugging off, and
``RAFTSQLITE_DEFAULT`` makes it a node of a group. Backups go to ``TESTPROJECT_BACKUPS``.
The project has the README's PostgreSQL setup, unless ``TESTPROJECT_OPTIONS`` holds other options as JSON.
"""

import json
import os
from pathlib import Path

BASE_DIR = Path(__file__).resolve().parent.parent
DATA_DIR = Path(os.environ.get("TESTPROJECT_DATA", BASE_DIR / "data"))
DATA_DIR.mkdir(parents=True, exist_ok=True)

SECRET_KEY = "only for the test project"  # noqa: S105
DEBUG = os.environ.get("TESTPROJECT_DEBUG", "1") == "1"
ALLOWED_HOSTS = ["localhost", "127.0.0.1", "[::1]", "testserver"]

INSTALLED_APPS = [
    "django.contrib.admin",
    "django.contrib.auth",
    "django.contrib.contenttypes",
    "django.contrib.sessions",
    "django.contrib.messages",
    "django.contrib.staticfiles",
    "django_raftsqlite",
    "shop",
    "ledger",
]

MIDDLEWARE = [
    "django.middleware.security.SecurityMiddleware",
    "django_raftsqlite.middleware.SessionConsistencyMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
    "django.contrib.messages.middleware.MessageMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
]

ROOT_URLCONF = "project.urls"
WSGI_APPLICATION = "project.wsgi.application"
ASGI_APPLICATION = "project.asgi.application"

TEMPLATES = [
    {
        "BACKEND": "django.template.backends.django.DjangoTemplates",
        "APP_DIRS": True,
        "OPTIONS": {
            "context_processors": [
                "django.template.context_processors.request",
                "django.contrib.auth.context_processors.auth",
                "django.contrib.messages.context_processors.messages",
                "shop.nodes.serving_node",
            ]
        },
    }
]

ENGINE = os.environ.get("TESTPROJECT_ENGINE", "")
if ENGINE == "sqlite3":
    DATABASES = {
        "default": {
            "ENGINE": "django.db.backends.sqlite3",
            "NAME": DATA_DIR / "plain.sqlite3",
            "OPTIONS": {
                # As durable as the log of a node.
                "init_command": "PRAGMA journal_mode=WAL; PRAGMA synchronous=FULL",
                "transaction_mode": "IMMEDIATE",
                "timeout": 30,
            },
            # A file, so that threads of a test have connections of their own.
            "TEST": {"NAME": DATA_DIR / "test_plain.sqlite3"},
        }
    }
elif ENGINE == "postgresql":
    DATABASES = {
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": os.environ.get("PGDATABASE", "postgres"),
            "CONN_MAX_AGE": None,
        }
    }
else:
    DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": DATA_DIR / "db.sqlite3"}}
    DATABASES["default"]["OPTIONS"] = {"compatibility": "postgresql", "collation": "en_US"}
    if "TESTPROJECT_OPTIONS" in os.environ:
        DATABASES["default"]["OPTIONS"] = json.loads(os.environ["TESTPROJECT_OPTIONS"])

DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
LANGUAGE_CODE = "en-gb"
TIME_ZONE = "UTC"
USE_TZ = True
STATIC_URL = "static/"
# Pages that only show messages and the basket's form need no session row, hence no write.
SESSION_ENGINE = "django.contrib.sessions.backends.signed_cookies"
MESSAGE_STORAGE = "django.contrib.messages.storage.cookie.CookieStorage"
STORAGES = {
    "default": {"BACKEND": "django.core.files.storage.FileSystemStorage"},
    "staticfiles": {"BACKEND": "django.contrib.staticfiles.storage.StaticFilesStorage"},
    # Not where uploads are, which anybody may download.
    "backups": {
        "BACKEND": "django.core.files.storage.FileSystemStorage",
        "OPTIONS": {
            "location": os.environ.get("TESTPROJECT_BACKUPS", DATA_DIR / "backups"),
            "file_permissions_mode": 0o600,
        },
    },
}
