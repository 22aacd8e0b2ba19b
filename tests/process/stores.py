"""A load that records what it stores in rows, the cache, sessions and uploads, and what it reads there.

It names no read level. The processes need :mod:`.stores_settings`.
"""

from __future__ import annotations

import random
from importlib import import_module
from typing import Any

from django.conf import settings
from django.contrib.sessions.backends.base import CreateError, SessionBase, UpdateError
from django.core.cache import cache
from django.core.files.base import ContentFile
from django.core.files.storage import default_storage
from ledger.models import Series

from tests.support.history import PRESENT, Get, Put

from . import histories
from .histories import Histories, Undone
from .keys import STORES, registers_at, store_of

LONG_SECONDS = 86_400
LARGE_UPLOADS, LARGE_BYTES = 0.1, 300_000
"""The share of uploads that take several writes, and their size."""


class Rows:
    alias = "default"

    def put(self, key: str, value: str) -> None:
        Series.objects.bulk_create(
            [Series(name=key, items=value)], update_conflicts=True, unique_fields=["name"], update_fields=["items"]
        )

    def delete(self, key: str) -> None:
        Series.objects.filter(name=key).delete()

    def get(self, key: str) -> str | None:
        return Series.objects.filter(name=key).values_list("items", flat=True).first()

    def exists(self, key: str) -> bool:
        return Series.objects.filter(name=key).exists()


class Cache:
    alias = "cache"

    def put(self, key: str, value: str) -> None:
        cache.set(key, value, LONG_SECONDS)

    def delete(self, key: str) -> None:
        cache.delete(key)

    def get(self, key: str) -> str | None:
        return cache.get(key)

    def exists(self, key: str) -> bool:
        return cache.has_key(key)


class Sessions:
    alias = "cache"

    def put(self, key: str, value: str) -> None:
        session = self._session(key)
        session._session_cache = {"value": value}  # loading a missing session would give it another key
        try:
            session.save(must_create=not session.exists(key))
        except (CreateError, UpdateError) as error:
            raise Undone("another process has created or deleted the session") from error

    def delete(self, key: str) -> None:
        self._session(key).delete()

    def get(self, key: str) -> str | None:
        return self._session(key).load().get("value")

    def exists(self, key: str) -> bool:
        return self._session(key).exists(key)

    def _session(self, key: str) -> SessionBase:
        return import_module(settings.SESSION_ENGINE).SessionStore(key)


class Uploads:
    alias = "files"

    def put(self, key: str, value: str) -> None:
        if default_storage.save(key, ContentFile(self._content(value))) != key:
            raise Undone("the name was taken, so the file got another")

    def delete(self, key: str) -> None:
        default_storage.delete(key)

    def get(self, key: str) -> str | None:
        try:
            with default_storage.open(key) as file:
                content = file.read()
        except FileNotFoundError:
            return None
        value = content.partition(b"\n")[0].decode()
        assert content == self._content(value), f"{key} is not the file that {value} has saved"
        return value

    def exists(self, key: str) -> bool:
        return default_storage.exists(key)

    def _content(self, value: str) -> bytes:
        chance = random.Random(value)
        return f"{value}\n".encode() + chance.randbytes(LARGE_BYTES if chance.random() < LARGE_UPLOADS else 100)


_STORES = dict(zip(STORES, (Rows(), Cache(), Sessions(), Uploads()), strict=True))


def stored(key: str) -> str | None:
    """Return the value of a key, from the store that the key names."""
    store = _STORES[store_of(key)]
    with histories.at_level(None, using=store.alias):
        return store.get(key)


def _presence(key: str) -> str | None:
    store = _STORES[store_of(key)]
    with histories.at_level(None, using=store.alias):
        return PRESENT if store.exists(key) else None


class Stores:
    """The recorded operations on the four stores that the threads of one process run."""

    def __init__(self, recorded: Histories) -> None:
        self._histories = recorded

    def write(self, text: str, rng: random.Random) -> None:
        """Put a value into one key of each store, or delete the key."""
        for store in rng.sample(STORES, len(STORES)):
            key = rng.choice(registers_at(self._histories.seconds(), store))
            self._write(f"{text}.{store}", key, deletes=rng.random() < 0.35)

    def read(self, text: str, rng: random.Random, store: str) -> None:
        """Read one key of a store: mostly one that is in use, and else any that has been."""
        seconds = self._histories.seconds() * (1 if rng.random() < 0.8 else rng.random())
        self._read(text, rng.choice(registers_at(seconds, store)), whole=rng.random() < 0.7)

    def _write(self, text: str, key: str, *, deletes: bool) -> None:
        store = _STORES[store_of(key)]

        def run(_answers: dict[int, Any]) -> None:
            if deletes:
                store.delete(key)
            else:
                store.put(key, text)

        if self._histories.connected(text, store.alias):
            self._histories.run(text, [Put(key, None if deletes else text)], run, how="")

    def _read(self, text: str, key: str, *, whole: bool) -> None:
        def run(answers: dict[int, Any]) -> None:
            answers[0] = stored(key) if whole else _presence(key)

        if self._histories.connected(text, _STORES[store_of(key)].alias):
            self._histories.run(text, [Get(key)], run, how="" if whole else "exists")
