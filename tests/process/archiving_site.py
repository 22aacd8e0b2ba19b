"""A program for any release: it runs management commands and SQL on one node that has an archive."""

from __future__ import annotations

SITE = """
import sys, json, django
from django.conf import settings
folder = sys.argv[1]
storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": folder + "/storage"}}
settings.configure(SECRET_KEY="x" * 50, USE_TZ=True, INSTALLED_APPS=["django_raftsqlite"],
    STORAGES={"backups": storage},
    DATABASES={"default": {"ENGINE": "django_raftsqlite", "NAME": folder + "/db.sqlite3",
        "OPTIONS": {"archive": {"storage": "backups", "interval": 0.2}}}})
django.setup()
from django.core.management import call_command
from django.db import connection
for words in json.loads(sys.argv[2]):
    call_command(*words)
connection.ensure_connection()
for sql in json.loads(sys.argv[3]):
    print(json.dumps(connection.connection.execute(sql).fetchall(), default=bytes.hex))
"""
