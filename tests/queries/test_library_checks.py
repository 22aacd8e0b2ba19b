"""A site learns before it runs which triggers, column types and apps lose their effect here."""

from __future__ import annotations

from pathlib import Path

from .checked_projects import SWITCH, messages, site

MODELS = """
from types import SimpleNamespace
from django.contrib.postgres.search import SearchVectorField
models.options.DEFAULT_NAMES += ("triggers",)

def typed(choose):
    return type("Typed", (models.TextField,), {"db_type": lambda self, connection: choose(connection)})()

class Member(models.Model):
    mailbox = typed(lambda _: "citext")
    aliases = fields.ArrayField(typed(lambda _: "citext"))
    nickname = typed(lambda connection: "CITEXT" if connection.vendor == "postgresql" else "text")
    path = typed(lambda _: "ltree")
    period = typed(lambda _: "interval")
    code = typed(lambda _: "character varying(3)")
    data = typed(lambda connection: "jsonb" if connection.vendor == "postgresql" else "text")
    place = typed(lambda connection: connection.ops.geo_db_type())
    vector = SearchVectorField()
    for name in "Binary Boolean Date DateTime Duration Float GenericIPAddress JSON PositiveInteger Time UUID".split():
        vars()[name.lower()] = getattr(models, f"{name}Field")()

class Kept(Member):
    class Meta:
        proxy, triggers = True, [SimpleNamespace(name="soft_delete")]
"""
ELSEWHERE = """
class Elsewhere:
    def allow_migrate(self, *args, **hints):
        return False
DATABASE_ROUTERS = [Elsewhere()]
"""


def test_triggers_column_types_and_apps_are_named_only_where_they_lose_their_effect(tmp_path: Path) -> None:
    project = site(tmp_path, MODELS)
    (tmp_path / "watson.py").touch()
    installed = "INSTALLED_APPS += ['watson']\n"
    project.use("on", installed + SWITCH)
    found = messages(project)
    assert found["E070"].endswith(": shop.Kept.soft_delete.")
    columns = found["E071"].replace("shop.Member.", "").rpartition(": ")[2]
    assert columns == "mailbox (citext), aliases (citext[]), nickname (citext), path (ltree), period (interval)."
    assert "django-watson needs a setting" in found["E063"]
    for name, settings in (("off", ""), ("elsewhere", SWITCH + ELSEWHERE)):
        project.use(name, installed + settings)
        assert not {"E070", "E071", "E063"} & set(messages(project))


QUERY = """
import django
from django.db import connection
django.setup()
print(connection.cursor().execute("SELECT 1").fetchone())
"""


def test_a_process_that_runs_no_checks_refuses_each_fault_until_it_is_silenced(tmp_path: Path) -> None:
    project = site(tmp_path, MODELS)
    settings = f"""{SWITCH}
DATABASES["old"] = {{"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
from django_raftsqlite.core.sqlite.determinism import stemmer
stemmer._installed = lambda: "3.0.1"
"""
    silenced = []
    for fault in ("raftsqlite.E072", "raftsqlite.E070", "raftsqlite.E071", "raftsqlite.E073"):
        project.use(fault[-4:], settings, f"SILENCED_SYSTEM_CHECKS = {silenced}")
        assert f"ImproperlyConfigured: ({fault})" in project.run("-c", QUERY, status=1).stderr
        silenced.append(fault)
    assert not (tmp_path / "db.sqlite3").exists()
    project.use("decided", settings, f"SILENCED_SYSTEM_CHECKS = {silenced}")
    assert project.run("-c", QUERY) == "(1,)"
