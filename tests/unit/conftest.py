"""Django set up with the test project's settings, and a test database for those who ask for it."""

from __future__ import annotations

import atexit
import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from functools import cache
from pathlib import Path
from typing import Any

import pytest
from asgiref.sync import SyncToAsync

from tests.support import setups
from tests.support.deadlines import scaled

ROOT = Path(__file__).resolve().parents[2]
TESTPROJECT = ROOT / "testproject"

_data = tempfile.mkdtemp(prefix="raftsqlite-unit-")
atexit.register(shutil.rmtree, _data, ignore_errors=True)
sys.path.insert(0, str(TESTPROJECT))
_environment = {"DJANGO_SETTINGS_MODULE": "project.settings", "TESTPROJECT_DATA": _data}
os.environ.update(_environment)

import django  # noqa: E402 - after its settings are named

django.setup()
for _name in _environment:
    del os.environ[_name]  # read by now, and nothing for the processes that other tests start

from django.conf import settings as project  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import connection, connections  # noqa: E402
from django.test.utils import setup_databases, teardown_databases  # noqa: E402

from django_raftsqlite.core.node.registry import close_nodes  # noqa: E402

project.PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher", *project.PASSWORD_HASHERS]


@pytest.fixture(scope="session")
def _test_database() -> Iterator[None]:
    old_config = setup_databases(verbosity=0, interactive=False, serialized_aliases=set())
    yield
    teardown_databases(old_config, verbosity=0)


@contextmanager
def _as_default(settings: dict[str, Any]) -> Iterator[None]:
    """Give the default alias these settings, in this thread and in new ones."""
    usual = connections["default"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(connections.settings, "default", settings)
        del connections["default"]
        try:
            yield
        finally:
            connection.close()
            connections["default"] = usual


@pytest.fixture(scope="session")
def _settings_of(_test_database: None) -> Callable[[str], dict[str, Any]]:
    """Gives the settings of a migrated test database in another setup. The schemas of the setups differ."""

    @cache
    def make(name: str) -> dict[str, Any]:
        path, options = f"{_data}/test_{name}.sqlite3", {**setups.RECOMMENDED[name]}
        settings = {**connection.settings_dict, "NAME": path, "OPTIONS": options}
        with _as_default(settings):
            call_command("migrate", verbosity=0)
        return settings

    return make


@pytest.fixture(autouse=True)
def _chosen_setup(request: pytest.FixtureRequest, setup_name: str) -> Iterator[None]:
    """Applies the mark `setups` to the fixture `database`."""
    is_other = setup_name != "postgresql" and "database" in request.fixturenames
    with _as_default(request.getfixturevalue("_settings_of")(setup_name)) if is_other else nullcontext():
        yield


@pytest.fixture
def database(_test_database: None) -> Iterator[Any]:
    """The default connection to a migrated test database, whose shop and ledger are empty."""
    from ledger.models import Account, Event
    from shop.models import Order, OrderLine, Product

    # The thread of sync_to_async() outlives each test, and the node of its connections may have closed since.
    if SyncToAsync.single_thread_executor._threads:
        SyncToAsync.single_thread_executor.submit(connections.close_all).result(scaled(30))
    yield connection
    connection.close()
    for model in (OrderLine, Order, Product, Account, Event):
        if model.objects.exists():  # a read costs far less than a transaction
            model.objects.all().delete()
    connections.close_all()


@pytest.fixture
def elsewhere() -> Callable[[Callable[[], Any]], Any]:
    """Calls a function in another thread, which has a connection of its own, and gives its result or error."""

    def call(function: Callable[[], Any]) -> Any:
        outcome: dict[str, Any] = {}

        def run() -> None:
            try:
                outcome["value"] = function()
            except BaseException as error:
                outcome["error"] = error
            finally:
                connections.close_all()

        thread = threading.Thread(target=run)
        thread.start()
        thread.join(scaled(30))
        assert not thread.is_alive(), "the other thread hangs"
        if "error" in outcome:
            raise outcome["error"]
        return outcome["value"]

    return call


@pytest.fixture(scope="session", autouse=True)
def _close_nodes() -> Iterator[None]:
    yield
    close_nodes()
