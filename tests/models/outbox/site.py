"""The real thing: a site on one machine and a site on three, whose nodes all run in this process."""

from __future__ import annotations

import io
import sqlite3
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from typing import Any
from unittest import mock

import django
from django.conf import settings
from django.core.management import call_command
from django.db import connections, models

from django_raftsqlite import dbapi
from django_raftsqlite.backend.gateway import gateway
from django_raftsqlite.cache import GroupCache
from tests.support.ports import free_ports

from .dictionary import DEFAULT_TIMEOUT

PATIENT = {"timeout": 30, "lease_timeout": 20}
"""Options with which a busy machine causes no errors."""
STALL_SECONDS = 0.05


class Parcel(list[int]):
    """A mutable parameter that an adapter turns into a blob."""


sqlite3.register_adapter(Parcel, bytes)


class Site:
    """The aliases of a site's database and of its cache, on this machine and on another."""

    def __init__(self, database: str, here: str, elsewhere: str) -> None:
        self.database = database
        self.caches = {"here": here, "elsewhere": elsewhere}
        self.threads = ThreadPoolExecutor(3)
        with connections[database].cursor() as cursor:
            cursor.execute("CREATE TABLE sale(id INTEGER PRIMARY KEY)")
            cursor.execute("CREATE TABLE event(id INTEGER PRIMARY KEY, data BLOB NOT NULL)")
        for place in self.caches:
            self.cache("start", place).add("start", 1)

    def cache(self, prefix: str, place: str = "here") -> GroupCache:
        """Return a cache object, as Django makes one for each request."""
        return GroupCache(self.caches[place], {"KEY_PREFIX": prefix, "TIMEOUT": DEFAULT_TIMEOUT})

    def sql(self, text: str, *parameters: Any) -> list[Any]:
        with connections[self.database].cursor() as cursor:
            return cursor.execute(text, parameters).fetchall()

    def transfer(self, which: str) -> None:
        """Make another machine the leader of the ``"cache"`` or of the ``"site"``."""
        alias = self.caches["here"] if which == "cache" else self.database
        call_command("raft", "transfer", "--database", alias, stdout=io.StringIO(), stderr=io.StringIO())

    @contextmanager
    def outage(self, how: str) -> Iterator[None]:
        """Have the cache's writes ``"refused"``, or commit them and leave their outcome ``"unknown"``.

        This replaces a private method, because a real outage takes seconds.
        """
        connection = connections[self.caches["here"]]
        connection.ensure_connection()
        node = connection.connection.node.ordered()
        submit = node.submit_groups

        def fail(*arguments: Any, **options: Any) -> None:
            if how == "refused":
                raise dbapi.Unavailable("no leader", "no leader")
            submit(*arguments, **options)
            raise dbapi.CommitOutcomeUnknown("the leader was lost")

        with mock.patch.object(node, "submit_groups", fail):
            yield

    @contextmanager
    def stalled(self) -> Iterator[None]:
        """Have the site's queued writes take longer than the database's ``timeout``, which this shortens."""
        queue = gateway(self.database).batches
        node = queue.node.ordered()
        submit = node.submit_groups

        def delay(*arguments: Any, **options: Any) -> Any:
            time.sleep(STALL_SECONDS)
            return submit(*arguments, **options)

        with (
            mock.patch.object(node, "submit_groups", delay),
            mock.patch.object(queue, "_timeout", STALL_SECONDS / 10),
        ):
            yield


def configure(folder: Path) -> None:
    """Give Django the databases of both sites. No node starts yet."""
    options = {"default": PATIENT, "cache": PATIENT}
    for name in ("site", "cache"):
        peers = [f"127.0.0.1:{port}" for port in free_ports(3)]
        for number, node in enumerate(peers):
            options[f"{name}{number}"] = {**PATIENT, "node": node, "peers": peers, "secret": "s" * 20}
    settings.configure(
        SECRET_KEY="x" * 50,
        INSTALLED_APPS=["django_raftsqlite"],
        DATABASES={
            alias: {"ENGINE": "django_raftsqlite", "NAME": str(folder / f"{alias}.sqlite3"), "OPTIONS": dict(given)}
            for alias, given in options.items()
        },
    )
    django.setup()


@cache
def one_machine() -> Site:
    return Site("default", "cache", "cache")


@cache
def three_machines() -> Site:
    for name in ("site", "cache"):
        for number in range(3):
            connections[f"{name}{number}"].ensure_open()  # no majority is there yet
    return Site("site0", "cache0", "cache1")


@cache
def event_model() -> Any:
    class Event(models.Model):
        id = models.AutoField(primary_key=True)
        data = models.BinaryField()

        class Meta:
            app_label = "outbox"
            db_table = "event"

    return Event
