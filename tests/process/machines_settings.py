"""A site with a cache. The test gives the options of the cache's database, or leaves that database out."""

import json
import os

SECRET_KEY = "x" * 50
INSTALLED_APPS = ["django_raftsqlite"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3"}}
if cache := json.loads(os.environ["CACHE_DATABASE"]):
    DATABASES["cache"] = {"ENGINE": "django_raftsqlite", **cache}
    CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache", "LOCATION": "cache"}}
