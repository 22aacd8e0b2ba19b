"""Empties the caches after a restore, because their values describe rows that no longer exist."""

from __future__ import annotations

from collections.abc import Mapping

from django.db import DEFAULT_DB_ALIAS, connections

from ..backend.gateway import gateway
from ..storage.history import group_storages
from .backend import group_caches
from .registry import process_cache, wrapper_of
from .statements import CLEAR_ALL_PASSING, SET_MARK


def caches_to_empty(restored: str) -> dict[str, str]:
    """Return the alias of each GroupCache that a restore of a database outdates, by its name in ``CACHES``.

    A restore of uploaded files, or of a cache's own database, outdates none. Raises ImproperlyConfigured.
    """
    locations = group_caches()
    if restored in group_storages() or (restored != DEFAULT_DB_ALIAS and restored in locations.values()):
        return {}
    return {name: wrapper_of(alias).alias for name, alias in locations.items() if alias != restored}


def empty_caches(restored: str, locations: Mapping[str, str]) -> list[str]:
    """Empty the caches that :func:`caches_to_empty` has named, and return their names in ``CACHES``.

    Sessions and locks stay. Raises django.db's exceptions.
    """
    for alias in sorted(set(locations.values())):
        with connections[alias].wrap_database_errors:
            mark = (SET_MARK, (restored, *gateway(restored).position()))
            process_cache(alias).write([(CLEAR_ALL_PASSING, ()), mark], marked=False)
    return list(locations)
