"""Sessions in the cache: who has logged in stays so, whichever node the next request reaches."""

from __future__ import annotations

import asyncio
import os
import shutil
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from django.contrib.auth import login, logout
from django.contrib.auth.models import User
from django.contrib.sessions.backends import cached_db
from django.contrib.sessions.backends.base import UpdateError
from django.contrib.sessions.backends.cache import SessionStore
from django.core.cache import cache, caches
from django.db import OperationalError, connections
from django.http import HttpRequest, HttpResponse
from django.test import Client, override_settings
from django.urls import path

from django_raftsqlite import errors
from django_raftsqlite.backend.configuration import TEST, configure
from django_raftsqlite.backend.gateway import Freshness, Gateway
from django_raftsqlite.backend.gateway.batches import Sender
from django_raftsqlite.cache.process import ProcessCache
from django_raftsqlite.cache.statements import SET
from django_raftsqlite.cache.store import NodeStore
from django_raftsqlite.core import exceptions
from django_raftsqlite.core.node.registry import close_node, open_node
from django_raftsqlite.ops.validation import check_settings
from tests.support.nodes import eventually, read
from tests.support.ports import free_ports

pytestmark = pytest.mark.slow

CACHE = {"BACKEND": "django_raftsqlite.cache.GroupCache", "LOCATION": "cache"}
LOGINS = int(os.environ.get("RAFTSQLITE_LOGINS", "40"))


def enter(request: HttpRequest) -> HttpResponse:
    login(request, User.objects.get(username="anna"), "django.contrib.auth.backends.ModelBackend")
    return HttpResponse()


def leave(request: HttpRequest) -> HttpResponse:
    logout(request)
    return HttpResponse()


def who(request: HttpRequest) -> HttpResponse:
    return HttpResponse(str(request.user))


def count(request: HttpRequest) -> HttpResponse:
    cache.add("visits", 0)
    return HttpResponse(cache.incr("visits"))


def page(request: HttpRequest) -> HttpResponse:
    """What a page does with a cache."""
    cache.set("a", 1)
    cache.set_many({"b": 1, "c": 2})
    cache.touch("b")
    cache.delete("c")
    return HttpResponse(f"{cache.get_or_set('d', 4)} {cache.get('a', '')}".strip())


urlpatterns = [
    path("enter/", enter),
    path("leave/", leave),
    path("who/", who),
    path("page/", page),
    path("count/", count),
]


class InProcessMachines:
    """One site on three machines: their nodes are a group, and a load balancer sends requests to one of them."""

    def __init__(self, folder: Path, timeout: float) -> None:
        peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
        self._machines = [
            {
                **connections.settings["default"],
                "NAME": str(folder / f"cache{number}.sqlite3"),
                "OPTIONS": {"node": address, "peers": peers, "secret": "s" * 16, "timeout": timeout},
                TEST: False,
            }
            for number, address in enumerate(peers)
        ]
        self.nodes = [
            open_node(replace(configure("cache", machine).node, durable=False, reluctant=False))
            for machine in self._machines
        ]
        for node in self.nodes:
            node.backend()
        self.send_to(0)

    def send_to(self, number: int) -> None:
        """The next request arrives there."""
        connections.settings["cache"] = self._machines[number % 3]
        if hasattr(connections._connections, "cache"):
            del connections["cache"]

    def close(self) -> None:
        for node in self.nodes:
            close_node(node.config.name)
        connections.settings.pop("cache", None)
        if hasattr(connections._connections, "cache"):
            del connections["cache"]


@contextmanager
def running(folder: Path, timeout: float = 30.0) -> Iterator[InProcessMachines]:
    site = InProcessMachines(folder, timeout)
    try:
        eventually(lambda: all(node.status()["ready"] for node in site.nodes), "the cluster is founded")
        with override_settings(CACHES={"default": CACHE}):
            assert cache.add("ready", 1)
        yield site
    finally:
        site.close()


@pytest.fixture(scope="module")
def site(_test_database: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessMachines]:
    with running(tmp_path_factory.mktemp("site")) as site:
        yield site


@pytest.fixture(autouse=True)
def _pages(database: Any) -> Iterator[None]:
    User.objects.get_or_create(username="anna")
    with override_settings(
        ROOT_URLCONF=__name__, CACHES={"default": CACHE}, SESSION_ENGINE="django.contrib.sessions.backends.cache"
    ):
        yield


BARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.contrib.auth.middleware.AuthenticationMiddleware",
]


def refuse(*_arguments: Any, **_options: Any) -> Any:
    raise exceptions.Unavailable("this node lags", "too slow")


@override_settings(MIDDLEWARE=BARE)
def test_who_logs_in_on_one_machine_is_known_on_the_next(site: InProcessMachines) -> None:
    client = Client()
    for number in range(LOGINS):
        client.cookies.clear()  # a new session, which no node can have from before
        site.send_to(number)
        client.get("/enter/")
        site.send_to(number + 1)
        assert client.get("/who/").content == b"anna", number
        if number % 4 == 3:
            client.get("/leave/")
            site.send_to(number + 2)
            assert client.get("/who/").content == b"AnonymousUser", number


@pytest.mark.parametrize("ignore", [False, True])
@pytest.mark.parametrize(
    ("ours", "status"), [([], 500), (["django_raftsqlite.middleware.SessionConsistencyMiddleware"], 503)]
)
def test_a_node_that_lags_fails_and_neither_fakes_nor_loses_a_logout(
    site: InProcessMachines, ours: list[str], status: int, ignore: bool
) -> None:
    """Django takes a session that cannot be read for one that has ended, and deletes its cookie."""
    options = {"default": {**CACHE, "OPTIONS": {"IGNORE_EXCEPTIONS": ignore}}}
    with override_settings(MIDDLEWARE=ours + BARE, CACHES=options):
        client = Client(raise_request_exception=False)
        client.get("/enter/")
        site.send_to(1)
        with mock.patch.object(site.nodes[1], "await_current", refuse):
            for page in ("/who/", "/leave/"):
                response = client.get(page)
                assert response.status_code == status
                assert "sessionid" not in response.cookies
            session = SessionStore(client.cookies["sessionid"].value)
            with pytest.raises(errors.Unavailable):
                asyncio.run(session.aload())
            assert session.session_key
        assert client.get("/who/").content == b"anna"


def test_a_page_that_waits_for_its_writes_gets_no_cookie(site: InProcessMachines) -> None:
    response = Client().get("/page/")
    assert response.content == b"4 1"
    assert not response.cookies
    assert not response.has_header("Vary")


def test_a_session_that_is_deleted_while_it_is_saved_stays_deleted(site: InProcessMachines) -> None:
    session = SessionStore()
    session.create()
    get = cache.get

    def get_before_a_logout(key: str) -> Any:
        found = get(key)
        SessionStore(session.session_key).delete()
        return found

    with mock.patch.object(caches["default"], "get", get_before_a_logout), pytest.raises(UpdateError):
        session.save()
    assert cache.get(session.cache_key) is None


def test_cached_db_still_fills_the_cache_with_set(site: InProcessMachines) -> None:
    with override_settings(SESSION_ENGINE=cached_db.__name__, CACHES={"default": CACHE}):
        session = cached_db.SessionStore()
        session["user"] = "anna"
        session.save()
        assert cache.get(session.cache_key) == {"user": "anna"}


def test_cached_db_does_not_hide_a_write_that_left_the_old_session_in_the_cache(site: InProcessMachines) -> None:
    with override_settings(SESSION_ENGINE=cached_db.__name__, CACHES={"default": CACHE}):
        session = cached_db.SessionStore()
        session.create()
        with mock.patch.object(Sender, "execute", refuse), pytest.raises(errors.Unavailable):
            session.save()


def test_who_is_only_counted_gets_no_cookie(site: InProcessMachines) -> None:
    """Else no page with a counter could be kept by a proxy."""
    response = Client().get("/count/")
    assert response.content == b"1"
    assert not response.cookies
    assert not response.has_header("Vary")


def test_a_machine_that_lost_its_disk_swallows_neither_a_logout_nor_a_deletion(tmp_path: Path) -> None:
    with running(tmp_path, timeout=5.0) as site:
        assert cache.add("price", 10)
        configs = [node.config for node in site.nodes]
        for config in configs:
            close_node(config.name)
        shutil.rmtree(configs[0].folder)
        for file in tmp_path.glob(f"{configs[0].name.name}*"):
            file.unlink()

        for call in (
            lambda: cache.delete("price"),
            lambda: SessionStore().delete("s" * 32),
            lambda: cache.incr("price"),
        ):
            with pytest.raises(OperationalError, match="never caught up"):
                call()
        with pytest.raises(errors.Unavailable):
            cache.get("price")
        connection = connections["cache"]
        connection.cursor().close()
        with pytest.raises(OperationalError, match="never caught up"):
            connection.cursor().execute("SELECT count(*) FROM raftsqlite_cache")

        site.nodes[1:] = [open_node(config) for config in configs[1:]]
        for node in site.nodes[1:]:
            node.backend()
        eventually(lambda: site.nodes[1].status()["ready"], "the others have a leader")
        keys = partial(read, site.nodes[1], "SELECT key FROM raftsqlite_cache ORDER BY key")
        eventually(lambda: open_node(configs[0]).status()["ready"], "the machine has caught up")
        assert cache.get("price") == 10
        assert keys() == [(":1:price",), (":1:ready",)]
        with closing(connection):
            assert connection.cursor().execute("PRAGMA foreign_keys").fetchall() == [(1,)]


def test_machines_that_make_their_first_writes_together_all_succeed(tmp_path: Path) -> None:
    with closing(InProcessMachines(tmp_path, 30.0)) as site:
        stores = [NodeStore("cache", Gateway(node), Freshness("current")) for node in site.nodes]

        def write(number: int) -> int:
            statements = [(SET, ("", f"{number} {each}", None, 0, 0, 1)) for each in range(2)]
            return len(ProcessCache("cache", stores[number]).write(statements, marked=False))

        with ThreadPoolExecutor() as pool:
            assert list(pool.map(write, range(3))) == [2, 2, 2]


@pytest.mark.parametrize(
    ("cache", "ids"),
    [
        (CACHE, []),
        ({"BACKEND": CACHE["BACKEND"]}, []),
        ({**CACHE, "LOCATION": ["a", "b"]}, ["raftsqlite.E013"]),
        ({**CACHE, "OPTIONS": {"wait": False}}, ["raftsqlite.E013"]),
        ({**CACHE, "LOCATION": "nowhere"}, ["raftsqlite.E013"]),
        ({**CACHE, "OPTIONS": {"wait": "sessions"}}, ["raftsqlite.E013"]),
        ({**CACHE, "OPTIONS": {"wait": True}}, []),
        ({**CACHE, "LOCATION": "default"}, ["raftsqlite.E013"]),
        ({"BACKEND": "django.core.cache.backends.locmem.LocMemCache"}, []),
    ],
)
def test_settings_that_were_removed_or_name_no_group_are_found(
    monkeypatch: pytest.MonkeyPatch, cache: dict[str, Any], ids: list[str]
) -> None:
    monkeypatch.setitem(connections.settings, "cache", connections.settings["default"])
    with override_settings(CACHES={"default": cache}, SESSION_ENGINE="django.contrib.sessions.backends.cache"):
        assert [message.id for message in check_settings() if "CACHES" in str(message.msg)] == ids
