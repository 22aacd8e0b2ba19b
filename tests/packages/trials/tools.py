"""Packages for tests, migrations and maintenance."""

import os
import re
import subprocess
import sys

from django.db import models

from .registry import Job, names, output, trial

STEPS = (
    "CreateModel('Crate', [('id', KEY), ('label', models.CharField(max_length=9, null=True))])",
    "AddField('Crate', 'colour', models.CharField(max_length=9, null=True))",
    "AddField('Crate', 'weight', models.IntegerField(default=0))",
    "AlterField('Crate', 'label', models.CharField(max_length=9, default='none'))",
    "RenameField('Crate', 'weight', 'mass')",
    "RemoveField('Crate', 'colour')",
)
MIGRATION = """
import os, uuid
from django.db import migrations, models

KEY = models.BigAutoField(primary_key=True)
if os.environ["KEYS"] == "uuid":
    KEY = models.UUIDField(primary_key=True, default=uuid.uuid4)

class Migration(migrations.Migration):
    dependencies = {before}
    operations = [migrations.{step}]
"""
CRATE = """
from django.db import models
from trials.models import Keyed

class Crate(Keyed):
    label = models.CharField(max_length=9, default="none")
    mass = models.IntegerField(default=0)
"""
CRATES = {"crates/__init__.py": "", "crates/migrations/__init__.py": "", "crates/models.py": CRATE} | {
    f"crates/migrations/000{number}_step.py": MIGRATION.format(
        step=step, before=[("crates", f"000{number - 1}_step")] if number > 1 else []
    )
    for number, step in enumerate(STEPS, 1)
}
TESTS = """
import pytest
from trials import models as shop

KINDS = [pytest.param(each, marks=pytest.mark.django_db(transaction=each)) for each in (False, True)]

@pytest.mark.parametrize("transaction", KINDS * 2)
def test_each_test_begins_empty(transaction, django_assert_num_queries):
    shop.stock()
    with django_assert_num_queries(1):
        assert shop.Item.objects.count() == 4

def test_the_admin_is_served(admin_client):
    assert admin_client.get("/admin/", SERVER_NAME="localhost").status_code == 200
"""
ATTEMPTS = """
from trials.registry import refusal
items = Item.objects.all()
print(items.count(), *map(refusal, (Item(name="fig").save, items.delete, lambda: items.update(price=1))))
"""


def _pytest(*options):
    """Run the project's tests, and return how each ended."""
    command = [sys.executable, "-m", "pytest", "-rA", "-c", "/dev/null", "--rootdir=.", "test_shop.py", *options]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return sorted(re.findall(r"^[A-Z]+ \S*::.*", done.stdout, re.MULTILINE))


@trial("pytest-django", files={"test_shop.py": TESTS})
def pytest_django(shop):
    import pytest_django  # noqa: F401 - as in a process of tests

    return Job(lambda: (_pytest("--reuse-db") for _ in range(2)))


@trial("pytest-xdist", files={"test_shop.py": TESTS})
def xdist(shop):
    import xdist  # noqa: F401 - as in a process of tests

    return Job(lambda: iter([_pytest("--numprocesses", "2")]))


@trial("django-test-migrations", "crates", files=CRATES)
def test_migrations(shop):
    def ask():
        from django_test_migrations.migrator import Migrator

        migrator = Migrator()
        migrator.apply_initial_migration(("crates", "0001_step")).apps.get_model("crates.Crate").objects.create()
        crate = migrator.apply_tested_migration(("crates", "0006_step")).apps.get_model("crates.Crate")
        yield list(crate.objects.values_list("label", "mass"))
        migrator.reset()
        yield crate.objects.count()

    return Job(ask)


@trial("django-migration-linter", "django_migration_linter crates", files=CRATES)
def migration_linter(shop):
    def ask():
        command = [sys.executable, "-m", "django", "lintmigrations", "crates", "--no-cache"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        yield done.returncode, re.findall(r"(\d+)_step\)\.\.\. (\w+)", done.stdout + done.stderr)

    return Job(ask)


@trial("django-extensions", "django_extensions")
def extensions(shop):
    from django_extensions.db.fields import AutoSlugField

    class Article(shop.Named):
        slug = AutoSlugField(populate_from="name")

    def ask():
        yield [Article.objects.create(name=name).slug for name in ("Été", "ete", "ETE")]
        yield re.findall(r"shop_article_\d\.(?:name|slug) = .*'", output("dumpscript", "shop.Article"))[:2]
        output("shell_plus", "--quiet-load", "--print-sql", "--command", "Item.objects.create(name='fig')")
        yield names(shop.Item.objects.all())

    return Job(ask)


@trial("django-db-readonly", "readonly", settings='SITE_READ_ONLY = "READ_ONLY" in os.environ')
def db_readonly(shop):
    def ask():
        command = [sys.executable, "-m", "django", "shell", "--verbosity", "0", "--command", ATTEMPTS]
        yield subprocess.check_output(command, text=True, env={**os.environ, "READ_ONLY": "1"})
        yield list(shop.Item.objects.order_by("name").values_list("name", "price"))

    return Job(ask, shop.stock)


@trial(
    "django-dbbackup",
    "dbbackup",
    settings="""
    FOLDER = {"location": f"dumps-{len(DATABASES)}"}
    STORAGES = {**STORAGES, "dbbackup": {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": FOLDER}}
    """,
)
def dbbackup(shop):
    class Listed(models.Manager):
        def get_queryset(self):
            return super().get_queryset().exclude(name="hidden")

    class Note(shop.Named):
        written = models.DateTimeField(default="2026-03-01T10:00:00.123456Z")
        objects = Listed()

    def ask():
        Note.objects.bulk_create([Note(name="hidden"), Note(name="shown")])
        output("dbbackup", "--database", "default")
        Note._base_manager.all().delete()
        Note.objects.create(name="later")
        output("dbrestore", "--database", "default", "--noinput")
        yield [(each.name, each.written.microsecond) for each in Note._base_manager.order_by("name")]

    return Job(ask)


@trial("django-pglocks")
def pglocks(shop):
    from django_pglocks import advisory_lock

    def ask():
        with advisory_lock("report", wait=False) as is_held:
            yield is_held

    return Job(ask)
