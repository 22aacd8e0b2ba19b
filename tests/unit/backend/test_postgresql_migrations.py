"""A migration whose SQL was written for PostgreSQL fails with its name, and with advice that works."""

from __future__ import annotations

import pytest
from django.db import IntegrityError, OperationalError, connection, migrations, models
from django.db.migrations.state import ProjectState

from tests.support.projects import block
from tests.support.sites import Site

SETTINGS = """
SECRET_KEY, INSTALLED_APPS = "x", ["django_raftsqlite", "shop"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db.sqlite3"}}
"""
MIGRATION = """
from django.db import migrations
{function}
class Migration(migrations.Migration):
    operations = [migrations.RunPython(skip_ids)]
"""
UNGUARDED = "def skip_ids(apps, editor): editor.connection.cursor().execute('SELECT last_value FROM site_id_seq')"
TEST = "from django.test import TestCase\nclass Test(TestCase):\n    def test(self): pass"


@pytest.mark.slow
def test_migrate_and_test_name_the_migration_and_both_work_after_the_manuals_change(tmp_path) -> None:
    site = Site(tmp_path, files={"settings.py": SETTINGS, "test_it.py": TEST, "shop/migrations/__init__.py": ""})
    path = tmp_path / "shop/migrations/0001_restart.py"
    path.write_text(MIGRATION.format(function=UNGUARDED))
    for verb in ("migrate", "test"):
        done = site.manage(verb, status=1)
        assert ("Traceback" in done.stderr) == (verb == "test")
        assert "the migration shop.0001_restart" in done.stderr and f"Edit {path}" in done.stderr
    path.write_text(MIGRATION.format(function=block("moving.md", "skip_ids")))
    for verb in ("migrate", "test"):
        site.manage(verb)


class Numbers(models.Field):
    def db_type(self, connection):
        return "varchar(20)[]"


@pytest.mark.parametrize(
    ("operation", "kind", "advice"),
    [
        (migrations.RunSQL("CREATE EXTENSION citext"), OperationalError, "MIGRATION_MODULES"),
        (migrations.CreateModel("Post", [("tags", Numbers())]), OperationalError, '"Create model Post"'),
        (migrations.RunSQL("INSERT INTO django_migrations (app) VALUES (NULL)"), IntegrityError, None),
    ],
)
@pytest.mark.setups("sqlite")
def test_only_sql_that_sqlite_does_not_understand_gets_the_advice(database, operation, kind, advice) -> None:
    migration = migrations.Migration("0001_raw", "shop")
    migration.operations = [operation]
    with pytest.raises(kind) as raised, connection.schema_editor() as editor:
        migration.apply(ProjectState(), editor)
    assert [advice in each for each in getattr(raised.value, "__notes__", [])] == [True] * bool(advice)
