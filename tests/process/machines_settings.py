"""Settings for a site with a cache. CACHE_DATABASE configures the cache's database; an empty value omits both."""

import json
import os

SECRET_KEY = "x" * 50
INSTALLED_APPS = ["django_raftsqlite"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3"}}
if cache := json.loads(os.environ["CACHE_DATABASE"]):
    DATABASES["cache"] = {"ENGINE": "django_raftsqlite", **cache}
    CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache", "LOCATION": "cache"}}
