"""The shop's settings. The benchmark passes the databases in SHOP_DATABASES."""

import json
import os

DATABASES = json.loads(os.environ["SHOP_DATABASES"])
INSTALLED_APPS = ["django.contrib.contenttypes", "django.contrib.sessions", "benchmarks.wide.shop"]
if DATABASES["default"]["ENGINE"] == "django_raftsqlite":
    INSTALLED_APPS.append("django_raftsqlite")
SECRET_KEY = "x" * 50
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
