"""The examples of the documentation run, and do what the text and their comments say."""

from __future__ import annotations

import ast
import io
import json
import re
import sqlite3
import sys
import time
from collections.abc import Iterator
from contextlib import closing
from copy import deepcopy
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import yaml
from django.contrib.auth.models import User
from django.core.management import CommandError, call_command
from django.db import connections, models, transaction
from django.db.models import F
from django.test import Client, override_settings
from django.test.utils import isolate_apps
from django.utils.module_loading import import_string
from django.utils.timezone import now
from ledger.models import Account, Event
from shop.models import Order, Product

from django_raftsqlite import batches, dbapi, later, node_status, reads, retry, session_token
from django_raftsqlite.backend.configuration import TEST, configure, find_problems, following
from django_raftsqlite.backend.configuration.environment import merge
from django_raftsqlite.backend.configuration.setups import postgresql_setup, sqlite_setup
from django_raftsqlite.core.node.registry import close_node, open_node
from django_raftsqlite.keys import Namespace
from django_raftsqlite.locks import lock
from django_raftsqlite.ops.validation import check_settings
from django_raftsqlite.signals import backup_finished, later_failed
from tests.support.nodes import eventually, read, write
from tests.support.pages import blocks, commands, setups


def run(page: str, names: dict[str, Any]) -> int:
    """Run all Python of a page in one go, and return how many values it promises.

    Entries of a dictionary (``"OPTIONS": {...}``) are collected in ``names["entries"]``.
    """
    promised = 0
    for name in ("INSTALLED_APPS", "MIDDLEWARE", "urlpatterns"):  # every project has them
        names.setdefault(name, [])
    for block in blocks(page, "python"):
        if block.startswith('"'):
            for entry in re.split(r'\n(?=")', block):
                names.setdefault("entries", []).append(eval(f"{{{entry}\n}}", names))
            continue
        lines = block.splitlines()
        for statement in ast.parse(block).body:
            if not isinstance(statement, ast.Expr):
                exec(compile(ast.Module([statement], []), page, "exec"), names)
                continue
            value = eval(compile(ast.Expression(statement.value), page, "eval"), names)
            comment = lines[(statement.end_lineno or 0) - 1].rpartition("  # ")[2]
            try:
                expected = ast.literal_eval(comment)
            except (SyntaxError, ValueError):
                continue
            assert value == expected, lines[statement.lineno - 1]
            promised += 1
    return promised


@pytest.fixture
def _clean(database: Any) -> Iterator[None]:
    yield
    User.objects.all().delete()
    batches.execute(["DROP TABLE IF EXISTS raftsqlite_keys"])


@pytest.mark.slow
@pytest.mark.usefixtures("_clean")
def test_the_page_of_keys() -> None:
    assert run("keys.md", {}) == 7
    settings, out = Namespace("settings"), io.StringIO()
    settings.clear()
    for manage, *words in commands("keys.md"):
        assert manage == "manage.py"
        call_command(*words, stdout=out)
    assert out.getvalue().split() == ["fastlimit", "mode"]
    assert settings.get_many(["mode", "limit"]) == {"limit": 100}


@pytest.mark.slow
@pytest.mark.usefixtures("_clean")
def test_the_page_of_writes_without_waiting(capsys: pytest.CaptureFixture[str]) -> None:
    user = User.objects.create(username="a")
    Account.objects.create(name="a", balance=7)
    names: dict[str, Any] = {"User": User, "user": user, "now": now, "PageView": lambda path: Event(text=path)}
    receivers = [*later_failed.receivers]
    try:
        assert run("batches.md", names) == 2
    finally:
        later_failed.receivers = receivers
    later.flush()
    user.refresh_from_db()
    assert user.last_login is not None
    assert {*Event.objects.values_list("text", flat=True)} == {"/", "moved 5"}
    assert Account.objects.get().balance == 2
    names["tell"](sender=None, using="default", model=Event, code="SQLITE_FULL")
    assert capsys.readouterr().out == "a Event was not written: SQLITE_FULL\n"


@pytest.mark.slow
def test_the_page_of_the_cache(tmp_path: Path) -> None:
    names: dict[str, Any] = {"DATABASES": {}}
    settings, sessions, *_ = blocks("cache.md", "python")
    exec(settings + sessions, names)
    given = {**names["DATABASES"]["cache"], "NAME": tmp_path / "cache.sqlite3"}
    connections.settings["cache"] = {**connections.settings["default"], **given, TEST: True}
    try:
        with override_settings(CACHES=names["CACHES"], SESSION_ENGINE=names["SESSION_ENGINE"]):
            assert [message for message in check_settings() if "CACHES" in str(message.msg)] == []
            assert run("cache.md", names) == 6
    finally:
        close_node(tmp_path / "cache.sqlite3")
        del connections.settings["cache"]
        del connections["cache"]  # the next test may have another one


WITH_SETTINGS = [
    "members.md",
    "moving.md",
    "security.md",
    "settings.md",
]


def below(folder: Path, value: Any) -> Any:
    """Return settings with their files moved into a folder and created there."""
    if isinstance(value, dict):
        return {key: below(folder, each) for key, each in value.items()}
    if isinstance(value, list):
        return [below(folder, each) for each in value]
    if str(value).startswith("/"):
        file = folder / Path(value).name
        file.write_text("" if file.suffix == ".sqlite3" else f"the content of {file.name}")
        return str(file)
    return value


@pytest.mark.parametrize("page", WITH_SETTINGS)
def test_the_settings_of_a_page_are_accepted(page: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They are only read: no node is opened at the page's addresses."""
    monkeypatch.setenv("RAFT_SECRET", "a secret that is long enough")
    names: dict[str, Any] = {"BASE_DIR": Path("/srv"), "DATABASES": {"default": {}} if page == "moving.md" else {}}
    run(page, names)
    entries = [each if "OPTIONS" in each else {"OPTIONS": each} for each in names.get("entries", [])]
    examples = [*names.get("DATABASES", {}).values(), *entries]
    assert examples
    variables = [words[0].partition("=")[2] for words in commands(page) if words[0].startswith("RAFTSQLITE_DEFAULT=")]
    databases: dict[str, Any] = {}
    monkeypatch.setattr(following, "connections", SimpleNamespace(settings=databases))
    for example in examples:
        settings = {"ENGINE": "django_raftsqlite", "NAME": "/db.sqlite3", **deepcopy(example)}
        alias = "follower" if "follows" in settings.get("OPTIONS", {}) else "default"
        for variable in variables if alias == "default" else ():
            merge(settings, json.loads(variable))
        settings = below(tmp_path, settings)
        databases[alias] = deepcopy(settings)
        assert find_problems(alias, settings) == []
    for path in names["MIDDLEWARE"]:
        import_string(path)


@pytest.mark.usefixtures("database")
def test_the_readme(tmp_path: Path) -> None:
    names: dict[str, Any] = {"BASE_DIR": tmp_path, "Product": Product, "transaction": transaction}
    names["DATABASES"] = {"default": {}}
    names["pk"] = Product.objects.create(price=1, stock=7).pk
    run("../README.md", names)
    assert Product.objects.get(pk=names["pk"]).stock == 6
    assert find_problems("default", names["DATABASES"]["default"]) == []


PATH = ["../README.md", "quickstart.md", "whole-stack.md", "moving.md"]
"""The pages that a newcomer reads."""


def test_a_newcomer_meets_only_the_two_setups_that_the_commands_print() -> None:
    app = 'INSTALLED_APPS = ["django_raftsqlite", *INSTALLED_APPS]'
    postgresql, sqlite = (f"{each}\n{app}\n" for each in (postgresql_setup(), sqlite_setup()))
    assert {page: setups(page) for page in PATH} == {
        "../README.md": [sqlite, postgresql],
        "quickstart.md": [postgresql, sqlite],
        "whole-stack.md": [postgresql],
        "moving.md": [],
    }


def test_the_sqlite_setup_turns_the_settings_of_a_database_url_into_ours(tmp_path: Path) -> None:
    parsed = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(tmp_path / "db.sqlite3")}
    parsed |= dict.fromkeys(("USER", "PASSWORD", "HOST", "PORT"), "")
    exec(setups("quickstart.md")[1], {"DATABASES": {"default": parsed}, "INSTALLED_APPS": [], "MIDDLEWARE": []})
    assert parsed["ENGINE"] == "django_raftsqlite"
    assert find_problems("default", parsed) == []


def test_only_retry_and_reads_work_on_djangos_own_backend() -> None:
    plain = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:", "OPTIONS": {}}
    connections.settings["plain"] = {**connections.settings["default"], **plain}
    try:
        for attempt in retry(using="plain"):
            with attempt, reads("leader", using="plain"), transaction.atomic("plain"):
                assert connections["plain"].cursor().execute("SELECT 7").fetchall() == [(7,)]
        with pytest.raises(ValueError, match="'plain'"), lock("a", using="plain"):
            pass
        with pytest.raises(ValueError, match="'plain'"):
            session_token("plain")
        with pytest.raises(ValueError, match="'plain'"):
            Namespace("a", using="plain").set("b", 1)
    finally:
        connections["plain"].connection.close()
        del connections["plain"]
        del connections.settings["plain"]


@pytest.mark.parametrize("page", ["../deploy/README.md", "security.md"])
def test_the_certificates_of_a_page_are_made(page: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    lines = [words[1:] for words in commands(page) if words[1:3] == ["raft", "cert"]]
    assert lines
    for number, words in enumerate(lines):
        if words[2] == "init":
            (tmp_path / str(number)).mkdir()
            monkeypatch.chdir(tmp_path / str(number))
        call_command(*(word.removeprefix("~/") for word in words), stdout=io.StringIO())
        name = "authority" if words[2] == "init" else words[3]
        assert {path.suffix for path in Path().glob(f"*/{name}.*")} == {".key", ".pem"}


@pytest.mark.slow
def test_the_page_of_transactions(database: Any) -> None:
    with isolate_apps("shop"):

        class Item(models.Model):
            left = models.IntegerField()
            state = models.TextField()

            class Meta:
                app_label = "shop"

        class Payment(models.Model):
            key = models.UUIDField(unique=True)
            amount = models.IntegerField()

            class Meta:
                app_label = "shop"

    with database.schema_editor() as editor:
        editor.create_model(Item)
        editor.create_model(Payment)
    try:
        pk = Item.objects.create(left=10, state="new").pk
        Account.objects.create(pk=pk, name="a", balance=30)
        names = {"Item": Item, "Job": Item, "pk": pk, "F": F, "transaction": transaction}
        names |= {"Payment": Payment, "Account": Account}
        Item.objects.bulk_create(Item(left=0, state="old") for _ in range(1200))
        run("transactions.md", names | {"connection": database})
        assert Item.objects.filter(state="archived").delete()[0] == 1200
        assert Item.objects.values_list("left", "state").get() == (8, "taken")
        assert (Payment.objects.get().amount, Account.objects.get().balance) == (10, 20)
    finally:
        with database.schema_editor() as editor:
            editor.delete_model(Item)
            editor.delete_model(Payment)


@pytest.mark.usefixtures("database")
def test_the_examples_of_read_levels() -> None:
    names: dict[str, Any] = {"Product": Product, "Order": Order, "transaction": transaction, "MIDDLEWARE": []}
    names["shared_task"] = lambda task: SimpleNamespace(delay=Mock(wraps=task))
    names["pk"] = Product.objects.create(price=1, stock=7).pk
    with transaction.atomic():
        names["order"] = Order.objects.create()
        exec("".join(blocks("reads.md", "python")), names)
    assert names["stock"] == 7
    names["send_invoice"].delay.assert_called_once()
    names["dashboard"](None)


@pytest.mark.usefixtures("database")
def test_the_page_of_monitoring(monkeypatch: pytest.MonkeyPatch) -> None:
    # A stand-in for django-prometheus, which does not install beside every supported Django.
    counters = ModuleType("django_prometheus.db.common")
    vars(counters)["DatabaseWrapperMixin"] = type("DatabaseWrapperMixin", (), {})
    monkeypatch.setitem(sys.modules, counters.__name__, counters)
    monkeypatch.setattr(dbapi, "connect", dbapi.connect)  # the page has OpenTelemetry wrap it
    urls: Any = ModuleType("urls")
    run("metrics.md", vars(urls))
    (job,) = yaml.safe_load(blocks("metrics.md", "yaml")[0])["scrape_configs"]
    token = "a token that is long enough"
    eventually(lambda: node_status()["ready"], "the node is ready")
    with override_settings(ROOT_URLCONF=urls, ALLOWED_HOSTS=["testserver"], RAFTSQLITE_STATUS_TOKEN=token):
        client = Client(headers={"Authorization": f"Bearer {token}", "Accept": "application/json"})
        for path in ("/raft/readyz?leader", "/health/", job["metrics_path"]):
            assert client.get(path).status_code == 200, path


@pytest.mark.usefixtures("database")
def test_the_project_serves_the_http_api(tmp_path: Path) -> None:
    urls: Any = ModuleType("urls")
    urls.urlpatterns = []
    exec(blocks("http-api.md", "python")[-1], vars(urls))
    users = tmp_path / "users.json"
    users.write_text(json.dumps([{"username": "*", "perms": ["ready"]}]))
    eventually(lambda: node_status()["ready"], "the node is ready")
    with override_settings(ROOT_URLCONF=urls, ALLOWED_HOSTS=["testserver"], RAFTSQLITE_HTTP_USERS=users):
        assert Client().get("/rqlite/readyz").status_code == 200
        assert Client().get("/rqlite/status").status_code == 401


def test_the_hooks_for_celery(database: Any) -> None:
    names: dict[str, Any] = {"retry": retry, "transaction": transaction, "connection": database}
    names |= {"app": SimpleNamespace(task=lambda task: task), "worker_process_init": Mock()}
    run("processes.md", names)
    database.close()
    names["worker_process_init"].connect.call_args.args[0](sender=None)
    assert database.connection is not None
    names["settle"](1)


@pytest.mark.slow
def test_the_page_of_backups(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Each restore undoes a DELETE. The storage is a folder here; test_object_stores.py has the page's."""
    pytest.importorskip("storages")
    monkeypatch.setattr(backup_finished, "receivers", [])
    names: dict[str, Any] = {"DATABASES": {}}
    run("backup.md", names)
    import_string(names["STORAGES"]["backups"]["BACKEND"])
    settings, _encrypted = names["entries"]
    settings["OPTIONS"]["archive"]["interval"] = 0.1
    settings["OPTIONS"]["timeout"] = 60
    settings["NAME"] = tmp_path / "db.sqlite3"
    monkeypatch.setattr(
        "django_raftsqlite.management.context.configuration_of", lambda alias: configure(alias, settings)
    )
    monkeypatch.chdir(tmp_path)
    Path("srv").mkdir()
    here = {"/srv/backups": "srv"}
    storage = {"BACKEND": "django.core.files.storage.FileSystemStorage", "OPTIONS": {"location": tmp_path / "kept"}}

    def archived(index: int) -> None:
        eventually(lambda: (node.status()["archive"]["index"] or 0) >= index, "the log is archived")

    with override_settings(STORAGES={"backups": storage}):
        node = open_node(configure("default", settings).node)
        try:
            write(node, "CREATE TABLE t (x)")
            write(node, "INSERT INTO t VALUES (7)")
            archived(node.status()["applied_index"])
            for program, *words in commands("backup.md"):
                if program != "manage.py":  # it opens an encrypted backup: see test_encrypted_backups.py
                    continue
                if "production/" in words:  # these need a whole site: see test_site_backups.py
                    continue
                if "--into" in words:
                    here["2026-11-20 14:03 UTC"] = here["2026-11-20T14:03:00Z"]
                elif words[1] == "restore":
                    write(node, "UPDATE t SET x = 7")
                    here["81233"] = str(node.status()["applied_index"])
                    here["2026-11-20T14:03:00Z"] = now().isoformat()
                    time.sleep(0.002)  # the log counts milliseconds
                    write(node, "DELETE FROM t")
                    archived(node.status()["applied_index"])
                    if words[-1].endswith(".sqlite3"):
                        here[words[-1]] = str(next(Path("srv").glob("*.sqlite3")))
                    words.append("--yes")
                call_command(*(here.get(word, word) for word in words), stdout=io.StringIO())
                assert read(node, "SELECT x FROM t") == [(7,)], words
                if "--into" in words:
                    with closing(sqlite3.connect(names["DATABASES"]["past"]["NAME"], uri=True)) as past:
                        assert past.execute("SELECT x FROM t").fetchall() == [(7,)], words
                    Path(words[-1]).unlink()
            names["mail_admins"] = Mock()
            with pytest.raises(CommandError, match="already exists"):
                call_command("raft", "backup", "before-the-migration.sqlite3", stdout=io.StringIO())
            names["mail_admins"].assert_called_once()
        finally:
            close_node(settings["NAME"])
