"""One table lists the packages. Each row has a trial, and the page, the check and `raft assess` follow it."""

from __future__ import annotations

import inspect
import runpy
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock
from uuid import UUID

import pytest
from django.apps import apps
from django.db import connections
from django.db.models import CharField, UUIDField
from django.test import override_settings

from django_raftsqlite import dbapi
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.ops.checks import packages
from django_raftsqlite.ops.copying import watson
from django_raftsqlite.ops.copying.engines import Postgresql, Sqlite
from django_raftsqlite.ops.packages import conditions
from django_raftsqlite.ops.packages.table import PACKAGES, Package, Result
from tests.django_suite import orm_packages
from tests.packages.trials import all_trials
from tests.support.pages import DOCS
from tests.support.sites import Site

ROWS = {each.name: each for each in PACKAGES}
IN_A_CLUSTER = NodeConfig(Path("/nowhere/db.sqlite3"), "127.0.0.1:1", ("127.0.0.1:1", "127.0.0.1:2"))
POSTGRESQL: Any = SimpleNamespace(compatibility="postgresql", node=IN_A_CLUSTER)
SQLITE: Any = SimpleNamespace(compatibility="sqlite", node=IN_A_CLUSTER)
FAULTY = [each for each in PACKAGES if each.fault]
# These need more than a setting's value. test_tools.py and `make packages` follow their advice.
NEED_CODE = ("django-prometheus", "opentelemetry-instrumentation-psycopg")


def reported(package: Package, monkeypatch: pytest.MonkeyPatch, **configurations: Any) -> list[Any]:
    """Return the check's messages about a package, in a project that uses it and GroupCache."""
    monkeypatch.setattr(apps, "is_installed", lambda name: bool(name) and name == package.app)
    monkeypatch.setattr(dbapi, "connect", inspect.unwrap(dbapi.connect))  # a test of the manual may have traced it
    for module in package.modules[:1]:
        monkeypatch.setitem(sys.modules, module, SimpleNamespace())
    with override_settings(CACHES={"default": {"BACKEND": "django_raftsqlite.cache.GroupCache"}}):
        return [each for each in packages.of_project(configurations) if each.id == package.check_id]


def test_each_row_has_a_trial_and_each_trial_or_suite_a_row() -> None:
    assert [each.name for each in PACKAGES] == sorted(all_trials())
    assert orm_packages.PACKAGES.keys() <= ROWS.keys()
    assert all(all_trials()[each.name].is_copied for each in PACKAGES if each.after_copy)


def test_the_page_is_what_the_table_says() -> None:
    page = runpy.run_path(str(DOCS / "generate_packages.py"))["page"]()
    assert (DOCS / "packages.md").read_text() == page, "run `make docs`, and commit docs/packages.md"


@pytest.mark.parametrize("package", FAULTY, ids=lambda each: each.name)
def test_a_fault_is_an_error_only_where_the_package_uses_this_backend(package: Package, monkeypatch: Any) -> None:
    (message,) = reported(package, monkeypatch, default=POSTGRESQL)
    assert message.is_serious() and f'"{package.check_id}"' in message.hint
    assert bool(reported(package, monkeypatch, default=SQLITE)) == package.fault.in_both_setups
    assert reported(package, monkeypatch, cache=POSTGRESQL) == []


@pytest.mark.parametrize(
    "name", [each.name for each in FAULTY if each.result is Result.NEEDS_A_SETTING and each.name not in NEED_CODE]
)
def test_the_settings_in_the_hint_end_the_error(name: str, monkeypatch: Any) -> None:
    (message,) = reported(ROWS[name], monkeypatch, default=POSTGRESQL)
    advised: dict[str, Any] = {}
    exec("\n".join(line.strip() for line in message.hint.splitlines() if line.startswith(" ")), {}, advised)
    with override_settings(**advised):
        assert reported(ROWS[name], monkeypatch, default=POSTGRESQL) == []


@pytest.mark.parametrize(
    "guessing", ["wagtail.search.backends.database", "modelsearch.backends.database.SearchBackend"]
)
def test_no_search_backend_of_wagtail_may_guess(guessing: str, monkeypatch: Any) -> None:
    server = {"BACKEND": "wagtail.search.backends.elasticsearch8"}
    for backends, count in (({"default": server}, 0), ({"default": server, "spare": {"BACKEND": guessing}}, 1)):
        with override_settings(WAGTAILSEARCH_BACKENDS=backends):
            assert len(reported(ROWS["wagtail"], monkeypatch, default=POSTGRESQL)) == count


def test_only_a_cluster_must_keep_its_imports_in_a_shared_place(monkeypatch: Any) -> None:
    alone = SimpleNamespace(compatibility="sqlite", node=NodeConfig(IN_A_CLUSTER.name, "localhost", ("localhost",)))
    assert reported(ROWS["django-import-export"], monkeypatch, default=alone) == []
    in_memory = {"default": {"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}}
    for name, is_shared in (("TempFolderStorage", False), ("CacheStorage", False), ("MediaStorage", True)):
        with override_settings(
            IMPORT_EXPORT_TMP_STORAGE_CLASS=f"import_export.tmp_storages.{name}", CACHES=in_memory
        ):
            assert conditions.imports_are_shared(["default"]) == is_shared


def test_each_alias_that_dbbackup_covers_needs_the_connector(monkeypatch: Any) -> None:
    monkeypatch.setattr(conditions, "aliases_and_mirrors", lambda: ["default", "shard"])
    monkeypatch.setitem(connections.settings, "shard", {"ENGINE": "django_raftsqlite"})
    ours = {"CONNECTOR": "django_raftsqlite.management.dbbackup.Connector"}
    for chosen, count in (
        ({"DBBACKUP_CONNECTORS": {"default": ours}}, 1),
        ({"DBBACKUP_CONNECTORS": {"default": ours}, "DBBACKUP_DATABASES": ["default"]}, 0),
        ({"DBBACKUP_CONNECTORS": {"default": ours, "shard": ours}}, 0),
    ):
        with override_settings(**chosen):
            assert len(reported(ROWS["django-dbbackup"], monkeypatch, default=SQLITE)) == count


def test_a_copy_respells_only_the_keys_that_watson_takes_for_uuids(monkeypatch: Any) -> None:
    def model(name: str, pk: Any) -> Any:
        return SimpleNamespace(_meta=SimpleNamespace(app_label="shop", model_name=name, pk=pk))

    monkeypatch.setattr(apps, "get_models", lambda: [model("note", UUIDField()), model("code", CharField())])
    source = SimpleNamespace(run=lambda _: [(1, "shop", "note"), (2, "shop", "code")])
    index: Any = SimpleNamespace(engine=source, columns=["object_id", "content_type_id", "title"])
    key = UUID(int=0xABC)
    theirs = [(str(key), 1, "a"), (str(key), 2, "a text key"), ("17", 1, "an earlier key")]
    ours = watson.respelling(index, Mock(Sqlite))(theirs)
    assert ours == [(key.hex, 1, "a"), *theirs[1:]]
    assert watson.respelling(index, Mock(Postgresql))(ours) == theirs


@pytest.mark.slow
def test_assess_names_each_used_package_and_fails_for_a_missing_setting(tmp_path: Path) -> None:
    settings = """
SECRET_KEY, INSTALLED_APPS = "x", ["django_raftsqlite", "watson", "guardian"]
DATABASES = {"default": {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "HOST": "127.0.0.1"}}
"""
    site = Site(tmp_path, "base", files={"base.py": settings, "watson/__init__.py": "", "guardian/__init__.py": ""})
    site.use("old")
    said = site.manage("raft", "assess", status=1)
    assert "(raftsqlite.E063.django-watson)" in said and "WATSON_BACKEND = " in said
    assert f"django-guardian {ROWS['django-guardian'].version} works." in said and "manage.py buildwatson" in said
    assert "wagtail" not in said
