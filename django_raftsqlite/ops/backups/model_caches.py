"""Empties Django's caches of content types and sites in each process, once the database has been replaced.

Django reads these caches before it builds a query, and has no hook there. So the managers' methods are wrapped.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from contextlib import suppress
from functools import wraps
from typing import Any

from django.db import connections

from ...backend.configuration.read_only import original_of
from ...backend.consistency import used_databases
from ...backend.gateway import Gateway
from ...backend.gateway.connections import has_node, snapshot
from ...core.exceptions import Error

_METHODS = {
    ("contenttypes", "ContentTypeManager"): ("get_by_natural_key", "get_for_id", "get_for_model", "get_for_models"),
    ("sites", "SiteManager"): ("get_current",),
}
_lineages: dict[tuple[int, str], bytes] = {}
"""The lineage whose rows each cache holds, by the cache's id and the alias. All threads share it."""


def watch_model_caches() -> None:
    """Wrap the methods of the managers that the project uses, unless they are wrapped."""
    for (app, name), methods in _METHODS.items():
        manager = getattr(sys.modules.get(f"django.contrib.{app}.models"), name, None)
        for method in methods if manager is not None else ():
            if not hasattr(getattr(manager, method), "checks_lineage"):
                setattr(manager, method, _checked(getattr(manager, method)))


def _checked(method: Callable[..., Any]) -> Callable[..., Any]:
    @wraps(method)
    def checked(manager: Any, *args: Any, **kwargs: Any) -> Any:
        alias = manager.db
        key = (id(getattr(manager, "_cache", None)), alias)
        lineage = _lineage(alias)
        if lineage is not None and _lineages.get(key) != lineage:
            manager.clear_cache()
            _lineages[key] = lineage
        try:
            return method(manager, *args, **kwargs)
        finally:
            if lineage is not None and _lineages[key] != lineage:  # another thread has seen another database
                manager.clear_cache()

    checked.checks_lineage = True  # type: ignore[attr-defined]
    return checked


def _lineage(alias: str) -> bytes | None:
    """Return the lineage that a query would read, or None if this process reads no node under that alias."""
    used = used_databases.get(alias) or used_databases.get(original_of(connections.settings.get(alias, {})) or alias)
    with suppress(Error):
        if used and has_node(connection := connections[alias]):  # a thread may have replaced it
            if seen := snapshot(connection):
                return seen.lineage
            driver = connection.connection  # which finds the node much faster than its path does
            node = Gateway.find(used) if driver is None or driver.unusable else Gateway(driver.node)
            return None if node is None else node.position().lineage
    return None
