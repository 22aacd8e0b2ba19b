"""The caches of this process, one for each database."""

from __future__ import annotations

import os
import threading
from typing import Any

from django.core.exceptions import ImproperlyConfigured
from django.db import connections

from ..common.wording import listed
from ..configuration import TEST
from ..consistency import before_read
from ..gateway import gateway, keep_for_ever
from ..gateway.connections import has_node, in_tests
from .memory import MemoryStore
from .process import ProcessCache
from .store import NodeStore, Store, TestDatabaseStore

_mutex = threading.Lock()
_caches: dict[str, ProcessCache] = {}


def process_cache(alias: str) -> ProcessCache:
    """Return this process's view of the cache in a database. Raises ImproperlyConfigured."""
    return _current(alias) or _open(alias)


def _current(alias: str) -> ProcessCache | None:
    local = _caches.get(alias)
    # A test runner puts another database in the place of this one.
    return local if local is not None and local.name is _name_of(alias) and not local.store.closed else None


def _open(alias: str) -> ProcessCache:
    with _mutex:
        if (local := _current(alias)) is not None:  # another thread was first, and may have sent something
            return local
        wrapper = wrapper_of(alias)
        store: Store
        if not in_tests():
            store = NodeStore(alias, gateway(alias))
        elif wrapper.settings_dict.get(TEST):
            store = TestDatabaseStore(alias, gateway(alias))
        else:  # nothing may reach the site's own cache
            store = MemoryStore()
        if alias in _caches:
            _caches[alias].close()
        local = _caches[alias] = ProcessCache(alias, store, _name_of(alias))
        return local


def wrapper_of(alias: str) -> Any:
    """This thread's wrapper of the database in which a cache is, not connected. Raises ImproperlyConfigured."""
    found: Any = connections[alias] if alias in connections.settings else None
    if found is None or not has_node(found):
        raise ImproperlyConfigured(
            f"CACHES: this GroupCache needs the django_raftsqlite database {alias!r}. Add "
            f'DATABASES["{alias}"] = {{"ENGINE": "django_raftsqlite", "OPTIONS": {{"follows": "default"}}}}, or set '
            f'"LOCATION" to another alias; DATABASES has {listed(connections.settings)}.'
        )
    return found


def _name_of(alias: str) -> object:
    settings_dict = connections.settings[alias]
    return None if in_tests() and not settings_dict.get(TEST) else settings_dict["NAME"]


def _before_read(alias: str, wait: bool) -> None:
    for local in tuple(_caches.values()):
        if not local.store.closed:
            local.marks.before_read(alias, wait)


def _forget_in_child() -> None:
    """A forked child has a node of its own; what its parent has sent, the parent knows."""
    global _mutex, _caches  # noqa: PLW0603 - it may be held by a thread that does not exist here
    _mutex = threading.Lock()
    for local in _caches.values():
        local.disown()
    keep_for_ever(_caches)
    _caches = {}


before_read.append(_before_read)
os.register_at_fork(after_in_child=_forget_in_child)
