"""A read-only alias, with the settings of the manual."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support import setups
from tests.support.projects import block
from tests.support.sites import Site

SETTINGS = """
SECRET_KEY, USE_TZ, DEFAULT_AUTO_FIELD = "invented", True, "django.db.models.BigAutoField"
DATABASES = {{"default": {{"ENGINE": "django_raftsqlite", "NAME": "unused.sqlite3", "OPTIONS": {!r}}}}}
INSTALLED_APPS = ["django_raftsqlite", "django.contrib.contenttypes", "django.contrib.auth"]
"""
DEPLOYED = {"NAME": "db.sqlite3", "OPTIONS": {"timeout": 20, "transaction_mode": "IMMEDIATE"}}
ATTEMPTS = """
from django.db import OperationalError, NotSupportedError, connections, transaction
from django_raftsqlite import batches, dbapi, keys, later, locks

Group.objects.create(name="a")
groups, cursor = Group.objects.using("reports"), connections["reports"].cursor()
DELETE = "DELETE FROM auth_group"

def in_transaction(attempt):
    with transaction.atomic("reports"):
        attempt()

def take_lock():
    with locks.lock("a", using="reports"):
        pass

def keep_turn():
    connections["reports"].connection.keep_turn()
    groups.count()

statements = [
    DELETE, "WITH a AS (SELECT 1) DELETE FROM auth_group RETURNING id", "DROP TABLE auth_group", "ANALYZE",
    "CREATE TEMP TABLE t (x)", "ATTACH 'db.sqlite3' AS again", "VACUUM INTO 'copy.sqlite3'",
    "PRAGMA user_version = 3", "PRAGMA query_only = OFF", "PRAGMA main.query_only(0)", "PRAGMA temp.query_only = 0",
]
attempts = {sql: lambda sql=sql: cursor.execute(sql) for sql in statements} | {
    "script": lambda: cursor.executescript(f"SELECT 1; {DELETE}"),
    "many": lambda: cursor.executemany("DELETE FROM auth_group WHERE id = %s", [[1]]),
    "update": lambda: groups.update(name="b"),
    "for update": lambda: in_transaction(lambda: list(groups.select_for_update())),
    "turn": lambda: in_transaction(keep_turn),
    "lock": take_lock,
    "key": lambda: keys.Namespace("a", using="reports").set("b", 1),
    "send": lambda: batches.send([DELETE], using="reports"),
    "send at commit": lambda: in_transaction(lambda: batches.send([DELETE], using="reports")),
    "later": lambda: later.update(groups, name="b"),
}
in_both = {**attempts, **{f"{name} in atomic()": lambda a=a: in_transaction(a) for name, a in attempts.items()}}
del in_both["script in atomic()"]  # which commits first
for name, attempt in {**in_both, "batch": lambda: batches.execute([DELETE], using="reports")}.items():
    try:
        attempt()
    except (OperationalError, dbapi.OperationalError) as error:
        assert "attempt to write a readonly database" in str(error), (name, error)
    except NotSupportedError as error:
        assert "PRAGMA query_only = OFF is refused" in str(error), (name, error)
    else:
        raise AssertionError(f"{name} was not refused")
batches.flush()

try:
    connections["reports"].schema_editor().__enter__()
except OperationalError:
    assert not connections["reports"].in_atomic_block

with transaction.atomic("reports"), transaction.atomic("reports"):
    assert groups.count() == 1
    Group.objects.create(name="c")  # which would wait for a transaction that held the write lock
cursor.execute("PRAGMA cache_size = -1000")
try:
    connections["default"].cursor().execute("PRAGMA query_only = ON")
except NotSupportedError:
    print([group.name for group in groups.order_by("name")], cursor.execute("PRAGMA query_only").fetchall())
"""
TOKENS = """
from django.db import connections
from django.http import HttpResponse
from django.test import RequestFactory
from django_raftsqlite import reads, session_token
from django_raftsqlite.backend.tokens import decode, encode
from django_raftsqlite.core.node.process import ProcessNode
from django_raftsqlite.middleware import SessionConsistencyMiddleware

awaited = []
ProcessNode.reach = lambda node, lineage, version, timeout: awaited.append(version) or True

def view(request):
    return HttpResponse(Group.objects.using("reports").count())

for issuer in connections:
    ((alias, state),) = decode(session_token(issuer)).items()
    state.version = 1000  # a write of another machine, which this node has yet to apply
    token = encode({alias: state})
    response = SessionConsistencyMiddleware(view)(RequestFactory().get("/", headers={"Raftsqlite-Session": token}))
    assert "Cookie" in response.get("Vary", ""), "a shared cache could mix the users"
    for using in (None, *connections):
        with reads("local", using="reports"), reads(session=token, using=using):
            Group.objects.using(using or "reports").count()
print(awaited)
"""
RESTORE = """
from django.core.cache import cache
from django.core.management import call_command
from django.db import connections

def content_type():
    return ContentType.objects.db_manager("reports").get_by_natural_key("a", "b").pk

ContentType.objects.create(pk=100, app_label="a", model="b")
call_command("raft", "backup", "backup.sqlite3", "--database", "default", verbosity=0)
ContentType.objects.filter(pk=100).update(id=200)
cache.set("before", content_type())
call_command("raft", "restore", "backup.sqlite3", "--yes", "--database", "default", verbosity=0)
print(content_type(), connections["cache"].cursor().execute("SELECT alias FROM raftsqlite_cache_marks").fetchall())
"""
TESTS = """
from django.contrib.auth.models import Group
from django.db import OperationalError
from django.test import TestCase, TransactionTestCase

class Refused(TestCase):
    databases = "__all__"
    def test(self):
        self.assertRaises(OperationalError, Group.objects.using(ALIAS).create)

class Read(TransactionTestCase):
    databases = "__all__"
    def test(self):
        Group.objects.create()
        self.assertEqual(Group.objects.using(ALIAS).count(), 1)
"""


@pytest.fixture
def site(tmp_path: Path, setup_name: str) -> Iterator[Site]:
    settings = SETTINGS.format(setups.RECOMMENDED[setup_name]) + block("settings.md", "query_only")
    variables = {"RAFTSQLITE_DEFAULT": json.dumps(DEPLOYED)}
    with Site(tmp_path, files={"settings.py": settings}, environment=variables) as site:
        yield site


@pytest.mark.setups("postgresql", "sqlite")
def test_it_reads_the_other_aliases_database_and_neither_writes_nor_locks(site: Site) -> None:
    site.manage("migrate")
    assert site.shell(ATTEMPTS) == "['a', 'c'] [(1,)]"
    assert [each.name for each in site.folder.glob("*.sqlite3")] == ["db.sqlite3"]


def test_commands_change_nothing_through_it_and_count_its_database_once(site: Site) -> None:
    assert "readonly database" in site.manage("migrate", "--database", "reports", status=1).stderr
    site.manage("migrate")
    assert "No migrations to apply" in site.manage("migrate", "--database", "reports")
    site.manage("check", "--database", "default", "--database", "reports", "--fail-level", "WARNING")
    assert "reports" not in site.manage("raft", "backup", "backup.sqlite3").with_stderr
    refused = site.manage("raft", "restore", "backup.sqlite3", "--yes", "--database", "reports", status=1)
    assert "write --database default" in refused.stderr


def test_a_token_of_either_alias_makes_the_reads_of_both_wait(site: Site) -> None:
    site.use("weak", 'DATABASES["reports"]["OPTIONS"]["reads"] = "session"')
    site.manage("migrate")
    assert site.shell(TOKENS) == str([1000] * 8)


def test_caches_take_both_aliases_for_one_database(site: Site) -> None:
    site.use("cached", block("cache.md", "GroupCache"))
    site.manage("migrate")
    assert site.shell(RESTORE).endswith("100 [('default',)]")


def test_an_option_that_contradicts_the_other_alias_is_an_error(site: Site) -> None:
    site.use("other", 'DATABASES["reports"]["OPTIONS"]["timeout"] = 3')
    assert '(raftsqlite.E010) DATABASES["reports"]["OPTIONS"]["timeout"]' in site.manage("check", status=1).stderr


def test_the_test_runner_gives_it_the_test_database(site: Site) -> None:
    site.write({"test_alias.py": f"ALIAS = 'reports'{TESTS}"})
    assert "Ran 2 tests" in site.manage("test", "--parallel", "2").stderr
    site.use("alone", 'DATABASES = {"default": DATABASES["reports"]}')
    site.write({"test_alias.py": f"ALIAS = 'default'{TESTS}"})
    assert "Ran 1 test" in site.manage("test", "test_alias.Refused").stderr
    assert not list(site.folder.glob("*.sqlite3"))


def test_the_http_api_does_not_serve_it(site: Site) -> None:
    site.write({"users.json": json.dumps([{"username": "eva", "password": "invented " * 3, "perms": ["all"]}])})
    site.use("alone", 'DATABASES = {"default": DATABASES["reports"]}')
    assert "is read-only" in site.manage("raft", "http", "--users", "users.json", status=1).stderr
