"""A site that uses django.contrib.postgres learns before `migrate` what works here."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from .checked_projects import IMPORTS, SWITCH, messages, site

SUPPORTED = """
class Post(models.Model):
    title = models.TextField(db_collation="C")
    tags = fields.ArrayField(models.TextField())

    class Meta:
        indexes = [indexes.GinIndex(fields=["tags"], name="by_tag"), indexes.HashIndex("title", name="hashed"),
                   indexes.SpGistIndex(fields=["title"], opclasses=["text_ops"], name="radix")]
"""
REFUSED = """
class Period(fields.DateRangeField):
    pass

class Booking(models.Model):
    period = Period()
    extras = fields.ArrayField(fields.HStoreField())
    guest = models.TextField(db_collation="german")
    room = models.TextField(db_collation="nocase")

    class Meta:
        constraints = [constraints.ExclusionConstraint(name="apart", expressions=[("period", "&&")])]
"""
SERVICES = """
DATABASES["cache"] = {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default"}}
DATABASES["files"] = {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": "default", "port_offset": 200}}
CACHES = {"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}}
STORAGES = {"default": {"BACKEND": "django_raftsqlite.storage.GroupStorage"}}
"""
LATER = """
class Migration(migrations.Migration):
    dependencies = [("shop", "0001_initial")]
    operations = [
        operations.CreateCollation("german", "de-DE", provider="icu"),
        migrations.SeparateDatabaseAndState([
            operations.AddConstraintNotValid("Post", models.CheckConstraint(condition=models.Q(id=1), name="one")),
        ]),
    ]
"""


def test_what_cannot_work_is_refused_by_name_and_is_only_a_warning_without_the_setting(tmp_path: Path) -> None:
    project = site(tmp_path, SUPPORTED + REFUSED)
    project.use("on", SWITCH)
    found = messages(project)
    assert set(found) == {"E033", "W054"}
    assert re.findall(r"Booking\.(\w+) needs .* '?(\w+)'?, which", found["E033"]) == [
        ("period", "Period"),
        ("extras", "HStoreField"),
        ("guest", "german"),
        ("apart", "ExclusionConstraint"),
    ]
    assert found["W054"].endswith(": shop.Post.radix.")
    project.use("off")
    found = messages(project)
    assert set(found) == {"W053"}
    assert all(name in found["W053"] for name in ("Post.tags (ArrayField)", "Booking.period", "Booking.apart"))


def test_the_databases_of_the_cache_and_the_files_get_no_advice_about_the_sites_models(tmp_path: Path) -> None:
    project = site(tmp_path, SUPPORTED)
    project.use("on", SWITCH + SERVICES)
    assert set(messages(project)) == {"W054"}


def test_a_migration_that_would_fail_is_refused_before_any_is_applied(tmp_path: Path) -> None:
    project = site(tmp_path, SUPPORTED)
    project.use("on", SWITCH)
    project.manage("makemigrations", "shop")
    (tmp_path / "shop/migrations/0002_later.py").write_text(IMPORTS + LATER)
    with pytest.raises(
        AssertionError, match=r"E034\) The migration shop.0002_later needs .*AddConstraintNotValid"
    ) as failed:
        project.manage("migrate")
    assert "Applying" not in str(failed.value)
    (tmp_path / "shop/migrations/0002_later.py").write_text(
        IMPORTS + LATER.replace("operations.AddConstraintNotValid", "migrations.AddConstraint")
    )
    assert "Applying shop.0002_later... OK" in project.manage("migrate")


def test_arrays_that_were_copied_as_text_are_found_after_the_switch(tmp_path: Path) -> None:
    project = site(tmp_path, SUPPORTED.replace('db_collation="C"', ""))
    project.use("off")
    project.manage("migrate", "--run-syncdb")
    project.shell("""from django.db import connection
connection.cursor().execute('''INSERT INTO shop_post VALUES (1, '', '{red,"a b"}')''')""")
    project.use("on", SWITCH)
    project.manage("raft", "compatibility")
    assert project.shell("print(Post.objects.get().tags)") == "['red', 'a b']"
    assert project.shell("print(Post.objects.get(tags__contains=['a b'], tags__0='red').id)") == "1"
