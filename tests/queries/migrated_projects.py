"""A project whose migrations were written for PostgreSQL, and have effects outside the database."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from tests.support.sites import Site

SETTINGS = """
SECRET_KEY, INSTALLED_APPS, MEDIA_ROOT = "x", ["django_raftsqlite", "shop"], "media"
EMAIL_BACKEND, EMAIL_FILE_PATH = "django.core.mail.backends.filebased.EmailBackend", "mail"
CACHES = {{"default": {{"BACKEND": "django.core.cache.backends.filebased.FileBasedCache", "LOCATION": "cache"}}}}
DATABASES = {{"default": {0}, "replica": {0}, "legacy": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "legacy"}}}}
class Router:
    def allow_migrate(self, db, app_label, **hints): return db != "legacy"
DATABASE_ROUTERS = [Router()]
"""
MIGRATION = """
from django.core import cache, mail
from django.core.files import base, storage
from django.db import connections, migrations, models
def reach_out(apps, editor):
    mail.send_mail("Hello", "", None, ["ada@example.com"])
    storage.default_storage.save("page.txt", base.ContentFile("text"))
    cache.cache.set("key", 1)
    for alias in connections:
        connections[alias].cursor().execute("SELECT 1")
class Migration(migrations.Migration):
    dependencies, operations = {}, [{}]
"""
STEPS = [
    'migrations.CreateModel("Page", [("id", models.AutoField(primary_key=True))])',
    'migrations.RunSQL("CREATE INDEX by_id ON shop_page USING hash (id)"), migrations.RunPython(reach_out)',
    'migrations.RunSQL("UPDATE shop_page SET id = id::oid")',
    'migrations.RunSQL("DROP INDEX by_id")',
]


def project(folder: Path, database: dict[str, Any], steps: list[str], model: str = "") -> Site:
    files = {"base.py": SETTINGS.format(database), "shop/models.py": model, "shop/migrations/__init__.py": ""}
    for number, step in enumerate(steps, 1):
        dependencies = [("shop", f"000{number - 1}_step")][: number - 1]
        files[f"shop/migrations/000{number}_step.py"] = MIGRATION.format(dependencies, step)
    site = Site(folder, "base", files=files)
    site.use("old")
    return site
