"""What the core believes about the services' tables is true of the SQL that the services send."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path
from typing import Any

import apsw
import pytest

from django_raftsqlite import notices
from django_raftsqlite.core.sqlite import service_tables
from django_raftsqlite.core.sqlite.replay.restoring import end_expiring_rows

pytestmark = pytest.mark.slow

SITE = """
import json, sys, django
from django.conf import settings
folder, compatibility, used = sys.argv[1], sys.argv[2], sys.argv[3] == "services"
services = dict(
    CACHES={"default": {"BACKEND": "django_raftsqlite.cache.GroupCache", "LOCATION": "cache"}},
    STORAGES={"default": {"BACKEND": "django_raftsqlite.storage.GroupStorage", "OPTIONS": {"database": "files"}}},
    TASKS={"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}},
)
settings.configure(
    SECRET_KEY="x" * 50,
    INSTALLED_APPS=["django_raftsqlite", *(["django_tasks_db"] if used else [])],
    DATABASES={
        alias: {"ENGINE": "django_raftsqlite", "NAME": f"{folder}/{alias}.sqlite3", "OPTIONS": options}
        for alias, options in {"default": {"compatibility": compatibility}, "files": {}, "cache": {}}.items()
    },
    **(services if used else {}),
)
django.setup()
from django.core.management import call_command
"""

SERVICES = """
import time
from contextlib import suppress
from django.core.cache import cache
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from django_raftsqlite import keys, notices
from django_raftsqlite.core.node.disk_space import DiskSpace
from django_raftsqlite.core.sqlite.cleanup import Cleanup, cleanup_in
from django_raftsqlite.core.sqlite.entry import ItemKind, decode_transaction, without_seen
import jobs

sent, refusal = [], DiskSpace.refusal
def watch(self, item, *rest):
    if (inner := without_seen(item)[0]).kind is ItemKind.TRANSACTION:
        sent.append([cleanup_in(item).name, [each.sql for each in decode_transaction(inner.payload).statements]])
    return refusal(self, item, *rest)
DiskSpace.refusal = watch
call_command("migrate", verbosity=0)

steps = {}
def step(name, action):
    sent.clear()
    with suppress(SystemExit):
        action()
    steps[name] = sent[:]

cache.set("entry", 1, None)
keys.Namespace("a").set("lasting", 1)
keys.Namespace("a").set("expiring", 1, ttl=60)
notices.notify("channel", "text")
step("upload", lambda: default_storage.save("a.txt", ContentFile(b"a")))
step("delete", lambda: default_storage.delete("a.txt"))
now, time.time = time.time, lambda: now() + 10**8
step("sweep", default_storage.store.sweep)
time.time = now
step("once", lambda: call_command("raft", "once", "job", "--every", "day", "--", "true"))
jobs.nothing.enqueue()
step("task", lambda: call_command("raft", "worker", "--batch"))
call_command("raft", "backup", folder + "/copy.sqlite3")
call_command("raft", "backup", folder + "/cache-copy.sqlite3", "--database", "cache")
print(json.dumps(steps))
"""

JOBS = """
try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

@task
def nothing():
    return 1
"""


def run(folder: Path, program: str, *words: str) -> Any:
    """Run a program after ``SITE``, and return its last line of output."""
    command = [sys.executable, "-c", SITE + program, str(folder), *words]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout.splitlines()[-1])


@pytest.fixture(scope="module", params=["sqlite", "postgresql"])
def site(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, Any]:
    """The database of a site that has used each service, and the transactions that each step sent."""
    folder = tmp_path_factory.mktemp("services")
    (folder / "jobs.py").write_text(JOBS)
    return folder / "copy.sqlite3", run(folder, SERVICES, request.param, "services")


def in_memory(path: Path) -> apsw.Connection:
    connection = apsw.Connection(":memory:")
    with connection.backup("main", apsw.Connection(str(path)), "main") as backup:
        backup.step()
    return connection


@pytest.fixture
def copy(site: tuple[Path, Any]) -> apsw.Connection:
    return in_memory(site[0])


@pytest.fixture
def cache_copy(site: tuple[Path, Any]) -> apsw.Connection:
    return in_memory(site[0].with_name("cache-copy.sqlite3"))


@pytest.mark.slow
class TestTheServices:
    @pytest.mark.parametrize(
        ("step", "words"),
        [("delete", "'deleted'"), ("sweep", "'dead'"), ("once", "REPLACE"), ("task", '"finished_at" = ?')],
    )
    def test_their_bookkeeping_runs_on_a_full_disk(self, site: tuple[Path, Any], step: str, words: str) -> None:
        verdicts = [verdict for verdict, statements in site[1][step] if words in "".join(statements)]
        assert verdicts[-1] == "ONLY"

    def test_an_upload_and_the_start_of_a_task_do_not(self, site: tuple[Path, Any]) -> None:
        assert "ONLY" not in {verdict for verdict, _ in site[1]["upload"]}
        assert [verdict for verdict, sql in site[1]["task"] if '"started_at" = ?' in "".join(sql)] == ["NONE"]

    def test_their_tables_have_the_prefix_and_the_keys(
        self, copy: apsw.Connection, cache_copy: apsw.Connection
    ) -> None:
        listing = "SELECT name FROM sqlite_schema WHERE type = 'table'"
        tables = {name: file for file in (cache_copy, copy) for (name,) in file.execute(listing)}
        ours = {name for name in tables if not name.startswith(("django_", "sqlite_", "_raftsqlite_"))}
        assert all(name.startswith(service_tables.PREFIX) for name in ours)
        assert copy.execute(f"SELECT channel FROM {service_tables.IN_COMMIT_ORDER}").get == "channel"
        assert notices._TABLE.statements[0][0].startswith(service_tables.CREATES_NOTICES)
        for table in service_tables.NAMED_BY_UNIQUE_KEY:
            unique_keys = tables[table].execute(
                "SELECT count(*) FROM pragma_index_list(?) WHERE origin = 'u'", (table,)
            )
            assert unique_keys.get == 1

    def test_a_restore_deletes_only_what_expires_by_log_time(
        self, copy: apsw.Connection, cache_copy: apsw.Connection
    ) -> None:
        entries = "SELECT count(*) FROM raftsqlite_cache"
        assert cache_copy.execute(entries).get == 1
        end_expiring_rows(copy)
        end_expiring_rows(cache_copy)
        assert cache_copy.execute(entries).get == 0
        assert copy.execute("SELECT group_concat(key) FROM raftsqlite_keys").get == "lasting"


def test_no_other_module_of_the_core_names_the_table_of_a_service() -> None:
    package = Path(service_tables.__file__).parents[1]
    core = (path for layer in ("driver", "node", "raft", "sqlite") for path in (package / layer).rglob("*.py"))
    table = re.compile(r"\braftsqlite_(?!time\b)|django_tasks")
    assert [path.name for path in core if table.search(path.read_text())] == ["service_tables.py"]


def test_a_site_without_services_imports_neither_the_cache_nor_the_storage(tmp_path: Path) -> None:
    program = "call_command('migrate', skip_checks=False); print(json.dumps(list(sys.modules)))"
    modules = run(tmp_path, program, "sqlite", "none")
    assert "django_raftsqlite.ops.checks.caches" in modules
    assert {"django_raftsqlite.cache", "django_raftsqlite.storage"}.isdisjoint(modules)
