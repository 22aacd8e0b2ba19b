"""Empties the caches after a restore, because their values describe rows that no longer exist."""

from __future__ import annotations

from django.db import DEFAULT_DB_ALIAS, connections

from ..gateway import gateway
from .backend import group_caches
from .registry import process_cache
from .statements import CLEAR_ALL_PASSING, SET_MARK


def empty_caches(restored: str) -> list[str]:
    """Empty every GroupCache after a restore of a database, and return their names in ``CACHES``.

    Sessions and locks stay. A restore of a cache's own database does not concern the other caches. Raises
    django.db's exceptions.
    """
    locations = group_caches()
    if restored != DEFAULT_DB_ALIAS and restored in locations.values():
        return []
    emptied = set()
    for alias in sorted(set(locations.values()) - {restored}):
        with connections[alias].wrap_database_errors:
            mark = (SET_MARK, (restored, *gateway(restored).position()))
            if process_cache(alias).execute([(CLEAR_ALL_PASSING, ()), mark], marked=False) is not None:
                emptied.add(alias)
    return [name for name, alias in locations.items() if alias in emptied]
