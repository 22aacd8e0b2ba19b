"""The settings that commands print lose nothing, and the checks name what a move leaves behind."""

from __future__ import annotations

import sys
from pathlib import Path
from types import SimpleNamespace

import pytest
from django.core.management import CommandError, call_command
from django.core.management.base import SystemCheckError
from django.db import connections
from django.db.utils import ConnectionHandler
from django.test import override_settings

from django_raftsqlite.backend.configuration import configure
from django_raftsqlite.backend.configuration.setups import postgresql_setup, sqlite_setup
from django_raftsqlite.ops.assessing import sources
from django_raftsqlite.ops.checks import contrib, moving

POSTGRESQL = "django.db.backends.postgresql"
SQLITE = "django.db.backends.sqlite3"


def moved(folder, setup, **old):
    """Return the configuration that a setup makes of the old settings."""
    settings = {
        "BASE_DIR": folder,
        "DATABASES": {"default": {"NAME": folder / "db.sqlite3", **old}},
        "INSTALLED_APPS": [],
        "MIDDLEWARE": [],
    }
    exec(setup, settings)
    return configure("default", ConnectionHandler(settings["DATABASES"]).settings["default"])


@pytest.fixture
def write(tmp_path, monkeypatch):
    """Make a folder the project, and return a function that writes a file there."""
    monkeypatch.setattr(sources, "project_folders", lambda: [tmp_path])
    monkeypatch.chdir(tmp_path)

    def write(name, content):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(content if isinstance(content, bytes) else content.encode())

    write("manage.py", "")
    return write


def use_databases(monkeypatch, **databases):
    monkeypatch.setattr(connections, "settings", ConnectionHandler(databases).settings)


def test_the_setup_for_a_sqlite_site_keeps_its_file_and_options(tmp_path):
    found = moved(tmp_path, sqlite_setup(), ENGINE=SQLITE, OPTIONS={"transaction_mode": "IMMEDIATE", "timeout": 20})
    assert (found.transaction_mode, found.node.timeout, found.reads.level) == ("IMMEDIATE", 20, "current")
    found = moved(tmp_path, sqlite_setup(), ENGINE=SQLITE, NAME=tmp_path / "own.db")
    assert (found.node.name.name, found.reads.level) == ("own.db", "current")


def test_the_setup_for_a_postgresql_site_keeps_its_answers_order_and_locks(tmp_path):
    found = moved(tmp_path, postgresql_setup(), ENGINE=POSTGRESQL, HOST="db", OPTIONS={"sslmode": "require"})
    assert (found.compatibility, found.collation, found.reads.level) == ("postgresql", "en_US", "current")
    assert found.read_committed


@pytest.mark.parametrize("words", ["runcluster", "raft serve", "raft node", "raft copy --from default --to default"])
def test_a_command_prints_both_setups_to_a_project_that_has_neither(monkeypatch, words):
    use_databases(monkeypatch, default={"ENGINE": SQLITE, "NAME": "old.sqlite3"})
    with pytest.raises(CommandError) as caught:
        call_command(*words.split())
    printed = str(caught.value).replace("\n    ", "\n")
    assert f"For a SQLite site:\n{sqlite_setup()}" in printed
    assert f"For a PostgreSQL site or new project:\n{postgresql_setup()}" in printed


@pytest.mark.parametrize(
    ("setup", "other", "said"),
    [
        (postgresql_setup, {"ENGINE": POSTGRESQL, "TEST": {"MIRROR": "default"}}, "another way to 'default'"),
        (sqlite_setup, {"ENGINE": "django.db.backends.mysql", "TEST": {"MIRROR": "default"}}, "another way"),
        (postgresql_setup, {"ENGINE": POSTGRESQL}, "stays on PostgreSQL"),
        (postgresql_setup, {"ENGINE": "django.contrib.gis.db.backends.postgis"}, "stays on PostgreSQL"),
        (sqlite_setup, {"ENGINE": SQLITE, "NAME": "db.sqlite3"}, "another way"),
        (sqlite_setup, {"ENGINE": SQLITE, "NAME": "file:./db.sqlite3?mode=ro"}, "another way"),
        (postgresql_setup, {"ENGINE": SQLITE, "NAME": "past.sqlite3"}, None),
        (sqlite_setup, {"ENGINE": POSTGRESQL, "NAME": "db.sqlite3"}, None),
    ],
)
def test_an_alias_that_may_point_at_the_old_database_is_named(tmp_path, monkeypatch, setup, other, said):
    monkeypatch.chdir(tmp_path)
    configurations = {"default": moved(tmp_path, setup())}
    use_databases(monkeypatch, default={"ENGINE": "django_raftsqlite"}, reporting=other)
    found = [(each.id, '"reporting"' in each.msg and said in each.msg) for each in moving.of_aliases(configurations)]
    is_sure = "another way" in (said or "")
    assert found == [("raftsqlite.E072" if is_sure else "raftsqlite.W065", True)] * bool(said)


def compared(folder, setup=postgresql_setup):
    """Return the places that the check of ENGINE names."""
    found = moving.of_comparisons({"default": moved(folder, setup())})
    return [place for each in found for place in each.msg.rpartition("less: ")[2].rstrip(".").split(", ")]


@pytest.mark.parametrize(
    ("code", "from_postgresql", "from_sqlite"),
    [
        ("'postgres' in {0}", True, False),
        ("{0} != 'django.db.backends.postgresql'", True, False),
        ("{0}.lower().endswith(('postgresql', 'postgis'))", True, False),
        ("{0}.split('.')[-1] == 'sqlite3'", False, True),
        ("'sqlite' in {0}", True, False),
        ("engine = {0}; re.search('postg', engine)", True, False),
        ("KNOWN = ['django.db.backends.postgresql_psycopg2']; {0} not in KNOWN", True, False),
        ("{0} in imported.KNOWN", True, True),
        ("{{'django.db.backends.postgresql': 1, 'django.db.backends.sqlite3': 2}}.get({0})", True, True),
        ("match {0}:\n case 'django.db.backends.postgresql': pass", True, False),
        ("'postgres' in connection.settings_dict.get('ENGINE', '')", True, False),
        ("name = {0}; any(each in name for each in ('postgresql', 'postgis'))", True, False),
        ("from .db import get_engine; 'postgres' in get_engine()", True, False),
        ("def f(engine): return 'postgres' in engine or settings.DB_ENGINE == 'postgresql'", False, False),
        ("'mysql' in {0}", False, False),
        ("print({0})", False, False),
        ("'postgres' in {0} or 'raftsqlite' in {0}", False, False),
        ("'postgres' in {0}  # raftsqlite", False, False),
        ("HAYSTACK['default']['ENGINE'] == 'haystack.backends.solr'", False, False),
    ],
)
def test_a_comparison_of_engine_is_named_if_its_result_changes(tmp_path, write, code, from_postgresql, from_sqlite):
    write("shop/finder.py", "\n" + code.format("settings.DATABASES['default']['ENGINE']"))
    assert compared(tmp_path) == ["shop/finder.py:2"] * from_postgresql
    assert compared(tmp_path, sqlite_setup) == ["shop/finder.py:2"] * from_sqlite


def test_the_check_reads_the_projects_own_files_however_they_were_saved(tmp_path, write):
    line = "'postgres' in DATABASES['default']['ENGINE']"
    write("a.py", f"# coding: latin-1\r\n'é'\r\n{line}".encode("latin-1"))
    write("b.py", f"'\\d'\r{line}".encode("utf-8-sig"))
    write("shop/__init__.py", "")
    write("shop/management/commands/c.py", line)
    for number, content in enumerate(
        [f"{line} (", line.encode("utf-16"), line + "+1" * 50_000, f"'é' {line}".encode("cp1252")]
    ):
        write(f"broken{number}.py", content)
    write("env/pyvenv.cfg", "")
    for name in ("env/x", ".tox/x", "lib/site-packages/x", "media/x", "shop/migrations/x", "shop/tests/x", "test_x"):
        write(f"{name}.py", line)
    (tmp_path / "shop/loop").symlink_to(tmp_path)
    (tmp_path / "gone.py").symlink_to("nowhere")
    with override_settings(MEDIA_ROOT=tmp_path / "media"):
        assert compared(tmp_path) == ["a.py:3", "b.py:2", "shop/management/commands/c.py:1"]


def ilikes(folder, setup=postgresql_setup):
    """Return the places that the check of ILIKE names."""
    found = list(moving.of_ilike({"default": moved(folder, setup())}))
    assert all(each.id == "raftsqlite.E076" and each.is_serious() and "ILIKE here too" in each.hint for each in found)
    return [place for each in found for place in each.msg.rpartition("rows: ")[2].rstrip(".").split(", ")]


CHOICE = "def f():\n return 'LIKE' if connection.vendor == 'sqlite' else 'ILIKE'"


@pytest.mark.parametrize(
    ("code", "line"),
    [
        (CHOICE, 2),
        (CHOICE + "  # raftsqlite", 2),
        (CHOICE + "  # /* sqlite */", 2),
        (CHOICE + "\ndef g(): return 'SELECT 1 /* sqlite */'", 2),
        ("class A:\n async def f(self):\n  if 'postgres' in DATABASE['ENGINE']:\n   run(f'{a} ilike %s')", 4),
        ("def f(): return {'postgresql': 'ILIKE', 'sqlite': 'LIKE'}[connection.vendor]", 1),
        ("OPERATOR = 'ILIKE' if connection.vendor == 'postgresql' else 'LIKE'", 1),
        ("def on_pg(): return connection.vendor == 'postgresql'\ndef f(): return 'ILIKE' if on_pg() else 'LIKE'", 2),
        (CHOICE.replace("'LIKE'", "'/* sqlite */ LIKE'"), None),
        (CHOICE.replace("connection.vendor", "getattr(connection, 'compatibility', connection.vendor)"), None),
        (CHOICE.replace("sqlite", "mysql"), None),
        ("def f(): return connection.vendor == 'postgresql'\ndef g(): return 'a ILIKE b'", None),
        ("def f():\n 'No ILIKE.'\n return connection.vendor == 'postgresql' and 'name__ilike'", None),
        ("def f(): return item.vendor == 'acme' and 'a ILIKE b'", None),
    ],
)
def test_code_that_chooses_ilike_only_for_postgresql_fails_the_check(tmp_path, write, code, line):
    write("shop/finder.py", code)
    write("shop/test_finder.py", code)
    assert ilikes(tmp_path) == [f"shop/finder.py:{line}"] * bool(line)
    assert ilikes(tmp_path, sqlite_setup) == []


def test_the_check_of_ilike_reads_the_installed_apps_too(tmp_path, write, monkeypatch):
    for name in ("finder", "unused"):
        write(f"site-packages/{name}/sql/search.py", CHOICE)
    monkeypatch.setattr(sources, "other_apps", lambda: [SimpleNamespace(path=tmp_path / "site-packages/finder")])
    assert ilikes(tmp_path) == ["site-packages/finder/sql/search.py:2"]
    with pytest.raises(SystemCheckError, match=r"raftsqlite\.E076"):
        call_command("check")
    with override_settings(SILENCED_SYSTEM_CHECKS=["raftsqlite.E076"]):
        call_command("check")


def test_the_project_is_the_folder_of_manage_py_and_never_an_installed_package(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "argv", [str(tmp_path / "manage.py")])
    with override_settings(INSTALLED_APPS=["django_raftsqlite", "django.contrib.contenttypes", "sqlparse"]):
        assert sources.project_folders() == [Path(tmp_path)]


@pytest.mark.parametrize(
    ("code", "is_named"),
    [
        ("Post.objects.filter(body__search=words)", True),
        ("Post.objects.filter(**{'body__search': words})", True),
        ("GinIndex(search.SearchVector('body'))", True),
        ("# SearchVector\nPost.objects.filter(body__icontains=words)", False),
    ],
)
def test_a_missing_stemmer_is_named_if_the_site_searches(write, monkeypatch, code, is_named):
    write("shop/views.py", code)
    settings = {"OPTIONS": {"compatibility": "postgresql"}}
    monkeypatch.setattr(contrib, "stemmer_version", lambda: "none")
    found = [(each.id, "shop/views.py:1" in each.msg) for each in contrib.of_stemmer("default", settings)]
    assert found == [("raftsqlite.W066", True)] * is_named
    monkeypatch.setattr(contrib, "stemmer_version", lambda: "2.2.0")
    assert list(contrib.of_stemmer("default", settings)) == []
