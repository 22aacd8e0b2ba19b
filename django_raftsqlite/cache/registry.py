"""The caches of this process, one for each database."""

from __future__ import annotations

from typing import Any

from django.apps import apps
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections

from ..backend.configuration import configure
from ..backend.configuration.purposes import is_routed_to
from ..backend.consistency import before_read
from ..backend.gateway import Registry, gateway, is_standalone_beside_cluster
from ..backend.gateway.connections import has_node, in_tests
from ..core.common.wording import listed
from .process import ProcessCache
from .store import MemoryStore, NodeStore, TestDatabaseStore


def process_cache(alias: str) -> ProcessCache:
    """Return this process's access to the cache in a database. Raises ImproperlyConfigured."""
    return _caches.get(alias)


def _open(alias: str, in_memory: bool) -> ProcessCache:
    wrapper = wrapper_of(alias)
    if in_memory:
        return ProcessCache(alias, MemoryStore())
    on_node = TestDatabaseStore if in_tests() else NodeStore
    return ProcessCache(alias, on_node(alias, gateway(alias), configure(alias, wrapper.settings_dict).reads))


def wrapper_of(alias: str) -> Any:
    """Return this thread's wrapper of a cache's database, without connecting. Raises ImproperlyConfigured."""
    found: Any = connections[alias] if alias in connections.settings else None
    if found is None or not has_node(found):
        raise ImproperlyConfigured(
            f"CACHES: this GroupCache needs the django_raftsqlite database {alias!r}. Add "
            f'DATABASES["{alias}"] = {{"ENGINE": "django_raftsqlite", "OPTIONS": {{"follows": "default"}}}}, or set '
            f'"LOCATION" to another alias; DATABASES has {listed(connections.settings)}.'
        )
    if alias == DEFAULT_DB_ALIAS or (apps.ready and is_routed_to(alias)):
        raise ImproperlyConfigured(
            f'CACHES: "LOCATION" of a GroupCache is {alias!r}, which has the site\'s tables, but a cache needs a '
            'database of its own. Add DATABASES["cache"] = {"ENGINE": "django_raftsqlite", "OPTIONS": {"follows": '
            '"default"}}, and set "LOCATION" to "cache". The cache and its sessions then start empty.'
        )
    if not in_tests() and is_standalone_beside_cluster(alias):
        raise ImproperlyConfigured(
            f"CACHES: the database {alias!r} is standalone, so each machine of the cluster would have its own cache "
            f'and sessions. Set DATABASES["{alias}"] = {{"ENGINE": "django_raftsqlite", "OPTIONS": {{"follows": '
            '"default"}}, and move its old file and .raft directory away on each machine.'
        )
    return found


def _before_read(alias: str, level: str) -> None:
    for _, local in tuple(_caches.opened.values()):
        if not local.store.closed:
            local.marks.before_read(alias, level)


_caches: Registry[ProcessCache] = Registry(_open, lambda local: local.store.closed, disown=lambda _: None)
before_read.append(_before_read)
