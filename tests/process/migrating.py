"""A project with one application, ``store``, whose migrations a test or a benchmark writes."""

from __future__ import annotations

from pathlib import Path

from tests.support.sites import Site

from .cluster import ROOT, ClusterNode

SETTINGS = """
SECRET_KEY = "only for migrations"
INSTALLED_APPS = ["django_raftsqlite", "store"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite"}}
"""
MIGRATION = """
from django.db import migrations, models
{code}
class Migration(migrations.Migration):
    dependencies = {dependencies}
    operations = [{operations}]
"""
PRICE = """migrations.CreateModel("Price", [
    ("id", models.AutoField(primary_key=True)),
    ("name", models.CharField(max_length=20, null=True)),
    ("amount", models.IntegerField(db_index=True)),
])"""


def prices(count: int) -> str:
    """Return the SQL that inserts ``count`` prices with an amount of 5."""
    numbers = f"WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT {count})"
    return f"{numbers} INSERT INTO store_price (name, amount) SELECT 'price ' || i, 5 FROM n"


class Store(Site):
    """The project's files in ``folder``."""

    def __init__(self, folder: Path) -> None:
        empty = dict.fromkeys(["store/__init__.py", "store/models.py", "store/migrations/__init__.py"], "")
        super().__init__(folder, "store_settings", files={**empty, "store_settings.py": SETTINGS})
        self._count = 0
        self.add(PRICE)

    def add(self, operations: str, code: str = "") -> None:
        """Write the next migration."""
        dependencies = [("store", f"{self._count:04}_step")] if self._count else []
        self._count += 1
        text = MIGRATION.format(code=code, dependencies=dependencies, operations=operations)
        self.write({f"store/migrations/{self._count:04}_step.py": text})

    def on(self, node: ClusterNode, release: Path = ROOT) -> Site:
        """Return the project on a node's machine."""
        return node.site(self.settings, self.folder, path=[release, self.folder], deadline=self.deadline)
