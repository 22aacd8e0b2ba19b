"""The caches of this process, one for each database."""

from __future__ import annotations

from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ..common.wording import listed
from ..consistency import before_read
from ..gateway import Registry, gateway
from ..gateway.connections import has_node, in_tests
from .process import ProcessCache
from .store import MemoryStore, NodeStore, Store, TestDatabaseStore


def process_cache(alias: str) -> ProcessCache:
    """Return this process's view of the cache in a database. Raises ImproperlyConfigured."""
    return _caches.get(alias)


def _open(alias: str, in_memory: bool) -> ProcessCache:
    wrapper_of(alias)
    on_node = TestDatabaseStore if in_tests() else NodeStore
    store: Store = MemoryStore() if in_memory else on_node(alias, gateway(alias))
    if alias in _caches.opened:  # first, so that the new cache adopts the keys that the old one owes
        _caches.opened[alias][1].close()
    return ProcessCache(alias, store)


def wrapper_of(alias: str) -> Any:
    """Return this thread's wrapper of a cache's database, without connecting. Raises ImproperlyConfigured."""
    found: Any = connections[alias] if alias in connections.settings else None
    if found is None or not has_node(found):
        raise ImproperlyConfigured(
            f"CACHES: this GroupCache needs the django_raftsqlite database {alias!r}. Add "
            f'DATABASES["{alias}"] = {{"ENGINE": "django_raftsqlite", "OPTIONS": {{"follows": "default"}}}}, or set '
            f'"LOCATION" to another alias; DATABASES has {listed(connections.settings)}.'
        )
    return found


def _before_read(alias: str, wait: bool) -> None:
    for _, local in tuple(_caches.opened.values()):
        if not local.store.closed:
            local.marks.before_read(alias, wait)


_caches: Registry[ProcessCache] = Registry(_open, lambda local: local.store.closed, ProcessCache.disown)
before_read.append(_before_read)
