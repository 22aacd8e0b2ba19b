"""Test databases: need no cluster, leave nothing behind, and can be copied for parallel workers."""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path
from typing import Any
from unittest import mock

import apsw
import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import connection
from django.db.utils import ConnectionHandler
from django.test.utils import setup_databases, teardown_databases
from ledger.models import Event

from django_raftsqlite.backend import creation as module
from django_raftsqlite.backend.configuration import TEST, configure
from django_raftsqlite.base import DatabaseWrapper
from tests.support.sites import Site

pytestmark = pytest.mark.slow

TESTPROJECT = Path(__file__).resolve().parents[3] / "testproject"

GROUP = {"node": "127.0.0.1:7101", "peers": ["127.0.0.1:7101", "127.0.0.1:7102"], "secret": "x" * 16, "host": False}


@pytest.fixture
def wrapper(tmp_path: Path) -> Any:
    """A wrapper for the alias "other", as Django makes it, but not connected. Other keywords are its TEST."""

    def make(name: object = None, options: Any = GROUP, **test: Any) -> DatabaseWrapper:
        production = tmp_path / "db.sqlite3" if name is None else name
        settings = {"ENGINE": "django_raftsqlite", "NAME": production, "TEST": test, "OPTIONS": options}
        made = ConnectionHandler({"default": {}, "other": settings})["other"]
        assert isinstance(made, DatabaseWrapper)
        return made

    return make


def run_tests(tmp_path: Path, *arguments: str, program: str = "manage.py", **environment: str) -> Path:
    """Run the test project's tests in a process of its own; return its temporary folder."""
    temporary, data = tmp_path / "temporary", tmp_path / "data"
    temporary.mkdir(exist_ok=True)
    site = Site(
        TESTPROJECT, "project.settings", environment={"TMPDIR": str(temporary), "TESTPROJECT_DATA": str(data)}
    )
    site.run("-W", "error", program, "test", *arguments, **environment)
    return temporary


def test_a_test_run_leaves_nothing_behind(tmp_path: Path) -> None:
    """Neither in the temporary folder nor beside the database, whose node was not even opened."""
    temporary = run_tests(tmp_path, "ledger")
    assert list(temporary.iterdir()) == []
    assert list((tmp_path / "data").iterdir()) == []


def test_parallel_workers_have_a_copy_each(tmp_path: Path) -> None:
    temporary = run_tests(tmp_path, "--parallel", "2")
    assert list(temporary.iterdir()) == []


@pytest.mark.soak
def test_spawned_workers_have_a_copy_each(tmp_path: Path) -> None:
    program = tmp_path / "spawn.py"
    program.write_text(
        "import multiprocessing, os, sys\n"
        "os.environ['DJANGO_SETTINGS_MODULE'] = 'project.settings'\n"
        f"sys.path.insert(0, {str(TESTPROJECT)!r})\n"
        "from django.core.management import execute_from_command_line\n"
        "if __name__ == '__main__':\n"
        "    multiprocessing.set_start_method('spawn')\n"
        "    execute_from_command_line(sys.argv)\n"
    )
    path = os.pathsep.join([str(TESTPROJECT), *sys.path[1:]])
    temporary = run_tests(
        tmp_path,
        "ledger",
        "shop",
        "--parallel",
        "2",
        program=str(program),
        PYTHONPATH=path,
    )
    assert [path.name for path in temporary.iterdir() if "raftsqlite" in path.name] == []


def test_a_kept_database_is_found_again(tmp_path: Path) -> None:
    """--keepdb keeps it beside the database; the next run has nothing to migrate."""
    run_tests(tmp_path, "ledger", "--keepdb")
    kept = tmp_path / "data" / "db.sqlite3.test" / "default.sqlite3"
    inode = kept.stat().st_ino
    run_tests(tmp_path, "ledger", "--keepdb")
    assert kept.stat().st_ino == inode
    assert [path.name for path in kept.parent.iterdir() if path.name.endswith(".raft")] == ["default.sqlite3.raft"]


def test_a_group_of_production_runs_its_tests_alone(tmp_path: Path) -> None:
    """Whatever OPTIONS say of peers, hosting and ports."""
    temporary = run_tests(tmp_path, "ledger", RAFTSQLITE_DEFAULT=json.dumps({"OPTIONS": GROUP}))
    assert list(temporary.iterdir()) == []


@pytest.mark.usefixtures("database")
def test_nothing_of_a_test_database_is_fsynced() -> None:
    node = configure("default", connection.settings_dict).node
    assert not node.durable
    assert node.lease_timeout is None


def test_the_name_is_in_a_temporary_folder_of_its_own(wrapper: Any, tmp_path: Path, monkeypatch: Any) -> None:
    monkeypatch.setattr(module.tempfile, "tempdir", str(tmp_path / "t"))
    (tmp_path / "t").mkdir()
    made = wrapper()
    name = Path(made.creation._get_test_db_name())
    assert name == Path(made.creation._get_test_db_name())
    assert (name.name, name.parent.parent) == ("other.sqlite3", tmp_path / "t")
    assert name.parent.stat().st_mode & 0o077 == 0
    for spelling in (":memory:", "file:memorydb_default?mode=memory&cache=shared"):
        made = Path(wrapper(None, NAME=spelling).creation._get_test_db_name())
        assert (made.name, made.parent.parent) == ("other.sqlite3", tmp_path / "t")
        assert made != name


def test_a_given_name_is_used(wrapper: Any, tmp_path: Path, monkeypatch: Any) -> None:
    wanted = tmp_path / "wanted.sqlite3"
    assert wrapper(None, NAME=wanted).creation._get_test_db_name() == str(wanted)
    # pytest-xdist's suffix goes around the whole path.
    monkeypatch.chdir(tmp_path)
    made = wrapper(None, NAME=f"test_{tmp_path}/db.sqlite3_gw1").creation._get_test_db_name()
    assert Path(made).name == "db.sqlite3_gw1"
    assert Path(made).parent.is_dir()
    module._remove_folder(Path(made).parent, os.getpid())


def test_a_worker_of_xdist_keeps_its_database_until_a_run_creates_it_anew(wrapper: Any, tmp_path: Path) -> None:
    """As with pytest-django's --reuse-db and --create-db. The folder of the real database does not exist yet."""
    production = tmp_path / "data" / "db.sqlite3"

    def run(worker: str, *, keepdb: bool, autoclobber: bool = True) -> tuple[Path, bool]:
        creation = wrapper(production, NAME=f"test_{production}_{worker}").creation
        with mock.patch.object(module.SQLiteDatabaseCreation, "create_test_db"):
            creation.create_test_db(verbosity=0, autoclobber=autoclobber, keepdb=keepdb)
        path = Path(creation._create_test_db(0, autoclobber, keepdb))
        found = path.exists()
        path.touch()
        return path, found

    kept = tmp_path / "data" / "db.sqlite3.test" / "db.sqlite3_gw0"
    assert run("gw0", keepdb=True) == (kept, False)
    assert run("gw1", keepdb=True) == (kept.with_name("db.sqlite3_gw1"), False)
    assert run("gw0", keepdb=False, autoclobber=False)[0] != kept
    assert run("gw0", keepdb=True) == (kept, True)
    assert run("gw0", keepdb=False) == (kept, False)


def test_a_run_that_cannot_keep_its_database_says_so_and_goes_on(wrapper: Any, tmp_path: Path, capsys: Any) -> None:
    (tmp_path / "file").touch()
    creation = wrapper(tmp_path / "file" / "db.sqlite3").creation
    creation._keepdb = True
    assert Path(creation._get_test_db_name()).parent.is_dir()
    assert 'TEST["NAME"]' in capsys.readouterr().err


def test_an_old_database_of_that_name_is_removed_with_all_that_lies_beside_it(wrapper: Any, tmp_path: Path) -> None:
    name = tmp_path / "old.sqlite3"
    for suffix in ("", "-wal", "-shm"):
        (tmp_path / f"old.sqlite3{suffix}").touch()
    (tmp_path / "old.sqlite3.raft").mkdir()
    (tmp_path / "old.sqlite3.raft" / "log.sqlite3").touch()
    made = wrapper(None, NAME=name)
    made.creation._create_test_db(verbosity=0, autoclobber=True)
    assert list(tmp_path.iterdir()) == []
    assert made.settings_dict[TEST] is True


def test_an_old_database_is_kept_when_the_answer_is_no(wrapper: Any, tmp_path: Path, monkeypatch: Any) -> None:
    name = tmp_path / "old.sqlite3"
    name.touch()
    monkeypatch.setattr("builtins.input", lambda question: "no")
    with pytest.raises(SystemExit):
        wrapper(None, NAME=name).creation._create_test_db(verbosity=0, autoclobber=False)
    assert name.exists()


def test_a_copy_is_the_start_of_another_node(tmp_path: Path) -> None:
    """With the rows, and without the state that says what was applied: its log is empty."""
    source, target = tmp_path / "source.sqlite3", tmp_path / "target.sqlite3"
    writer = apsw.Connection(str(source))
    try:
        writer.execute("PRAGMA journal_mode = WAL").get
        writer.execute("CREATE TABLE kept (a)")
        writer.execute("INSERT INTO kept VALUES (1)")
        writer.execute("CREATE TABLE _raftsqlite_state (a)")
        module._copy(source, target)
    finally:
        writer.close()
    copy = apsw.Connection(str(target))
    try:
        assert copy.execute("SELECT a FROM kept").get == 1
        assert copy.execute("SELECT group_concat(name) FROM sqlite_master").get == "kept"
    finally:
        copy.close()


def test_aliases_with_one_name_share_a_test_database(wrapper: Any, tmp_path: Path) -> None:
    assert wrapper().creation.test_db_signature() == wrapper().creation.test_db_signature()
    assert wrapper().creation.test_db_signature() != wrapper(tmp_path / "b").creation.test_db_signature()
    assert wrapper("").creation.test_db_signature() == ("", "other")


@pytest.mark.usefixtures("database")
def test_a_test_database_may_be_made_while_there_is_one() -> None:
    """As Django's tests of its own runner do; the outer one is untouched."""
    Event.objects.create(text="outer")
    outer = str(connection.settings_dict["NAME"])
    old_config = setup_databases(verbosity=0, interactive=False, serialized_aliases=set())
    try:
        assert connection.settings_dict["NAME"] != outer
        assert Event.objects.count() == 0
    finally:
        teardown_databases(old_config, verbosity=0)
    assert (str(connection.settings_dict["NAME"]), connection.settings_dict[TEST]) == (outer, True)
    assert Event.objects.get().text == "outer"


@pytest.mark.usefixtures("database")
def test_a_mirror_shows_the_rows_of_its_primary(wrapper: Any) -> None:
    made = wrapper(options={**GROUP, "compatibility": connection.compatibility})
    made.creation.set_as_test_mirror(connection.settings_dict)
    Event.objects.create(text="one")
    try:
        with made.cursor() as cursor:
            assert cursor.execute("SELECT text FROM ledger_event").fetchall() == [("one",)]
    finally:
        made.close()


def test_a_test_database_without_a_name_is_an_error_when_it_is_used(wrapper: Any) -> None:
    with pytest.raises(ImproperlyConfigured, match="is empty"):
        wrapper("").ensure_connection()


LIVE_SETTINGS = """
import multiprocessing, os
SECRET_KEY, ROOT_URLCONF, ASGI_APPLICATION = "x" * 50, "live", "live.application"
ALLOWED_HOSTS, INSTALLED_APPS = ["*"], ["django_raftsqlite", "django.contrib.contenttypes"]
DATABASES = {"default": {"ENGINE": "django_raftsqlite", "NAME": os.path.abspath("db.sqlite3")}}
multiprocessing.set_start_method(os.environ["START"], force=True)
"""
LIVE_TEST = """
from contextlib import closing
from http.client import HTTPConnection
from channels.testing import ChannelsLiveServerTestCase
from django.core.asgi import get_asgi_application
from django.http import HttpResponse
from django.urls import path

application = get_asgi_application()
from django.contrib.contenttypes.models import ContentType
urlpatterns = [path("", lambda request: HttpResponse(ContentType.objects.get(app_label="live").delete()[0]))]

class Live(ChannelsLiveServerTestCase):
    host, serve_static = "127.0.0.1", False

    def test_page(self):
        ContentType.objects.create(app_label="live", model="row")
        with closing(HTTPConnection(self.live_server_url.removeprefix("http://"))) as client:
            client.request("GET", "/")
            self.assertEqual(client.getresponse().read(), b"1")
        self.assertFalse(ContentType.objects.filter(app_label="live").exists())
"""


@pytest.mark.parametrize("start", ["fork", "spawn"])
def test_the_live_server_of_channels_uses_the_test_database(tmp_path: Path, start: str) -> None:
    manage = "import django.core.management as m\nif __name__ == '__main__':\n    m.execute_from_command_line()\n"
    site = Site(tmp_path, files={"settings.py": LIVE_SETTINGS, "live.py": LIVE_TEST, "manage.py": manage})
    assert "Ran 1 test" in site.manage("test", "live", START=start).stderr
    assert list(tmp_path.glob("*.sqlite3*")) == []
