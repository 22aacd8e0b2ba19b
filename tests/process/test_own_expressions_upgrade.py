"""What 0.11.0 built from a site's own expressions keeps working, and `raft compatibility` gives it their meaning."""

from __future__ import annotations

from pathlib import Path

from tests.support.archives import PREVIOUS, unpacked
from tests.support.sites import ROOT, Site

SETTINGS = """
SECRET_KEY, INSTALLED_APPS = "x", ["django_raftsqlite", "shop"]
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": "db", "OPTIONS": {"compatibility": "postgresql"}}}
"""
MODELS = """
from django.db import models
from django.db.models.lookups import GreaterThan

class Folded(models.Func):
    template = "LOWER(%(expressions)s)"

class Item(models.Model):
    name = models.TextField()
    price = models.DecimalField(max_digits=8, decimal_places=2)
    key = models.GeneratedField(expression=Folded("name"), output_field=models.TextField(), db_persist=True)

    class Meta:
        indexes = [models.Index(models.Func("name", function="UPPER"), name="loud")]
        constraints = [
            models.UniqueConstraint(Folded("name"), name="one_name"),
            models.CheckConstraint(condition=GreaterThan(models.Func("price", function="ABS"), 0), name="dear"),
        ]
"""
STATE = """
from django.db import IntegrityError, models, transaction
from shop.models import Item
for name, price in [("new", 1), ("BOB", 1), ("free", 0), ("émile", 1)]:
    try:
        with transaction.atomic():
            Item.objects.create(name=name, price=price)
            transaction.set_rollback(True)
        print("takes", name)
    except IntegrityError:
        pass
print(*Item.objects.order_by("id").values_list("key", flat=True))
loud = Item.objects.alias(loud=models.Func("name", function="UPPER")).filter(loud="ÉMILE")
print(loud.count(), "INDEX loud" in loud.explain())
"""


def test_indexes_and_constraints_keep_working_until_they_are_rebuilt(tmp_path: Path) -> None:
    files = {"settings.py": SETTINGS, "shop/models.py": MODELS, "shop/migrations/__init__.py": ""}
    site = Site(tmp_path, files=files, path=[unpacked(PREVIOUS)])
    site.manage("makemigrations")
    site.manage("migrate")
    site.shell("Item.objects.bulk_create(Item(name=name, price=1) for name in ('Émile', 'Bob'))")
    site.import_from(ROOT)
    assert site.shell(STATE).splitlines() == ["takes new", "takes émile", "Émile bob", "1 False"]
    assert "rebuild the index one_name" in site.manage("raft", "compatibility")
    assert site.shell(STATE).splitlines() == ["takes new", "émile bob", "1 True"]
    assert "rebuild" not in site.manage("raft", "compatibility")
