"""What the project keeps in a database: caches, files or the tables of models.

The settings are read without importing a backend, since the backends import the configuration.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from django.apps import apps
from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, router

FOREIGN = ("django.", "storages.", "whitenoise.")
"""Backends in these packages are no subclasses of GroupCache or GroupStorage. Any other backend may be one."""


def may_be_ours(backends: Mapping[str, Mapping[str, Any]]) -> bool:
    """Return whether ``CACHES`` or ``STORAGES`` may use this package. If not, nobody needs to import that service."""
    return any(not str(each.get("BACKEND")).startswith(FOREIGN) for each in backends.values())


def holds_cache(alias: str) -> bool:
    """Return whether a cache uses this database."""
    return settings.configured and any(
        (cache.get("LOCATION") or "cache") == alias and not str(cache.get("BACKEND")).startswith(FOREIGN)
        for cache in settings.CACHES.values()
    )


def holds_files(alias: str) -> bool:
    """Return whether a storage keeps its files in this database."""
    return settings.configured and any(
        (storage.get("OPTIONS") or {}).get("database", "files") == alias
        and not str(storage.get("BACKEND")).startswith(FOREIGN)
        for storage in settings.STORAGES.values()
    )


def holds_models(alias: str) -> bool:
    """Return whether a database has the project's tables, and so needs ``migrate``.

    Django assumes that every database has them. A separate database for a cache, a storage or a channel layer has
    them only if a router sends a model there.
    """
    layers = getattr(settings, "CHANNEL_LAYERS", {}).values()
    holds_messages = any((layer.get("CONFIG") or {}).get("database") == alias for layer in layers)
    if alias == DEFAULT_DB_ALIAS or not (holds_cache(alias) or holds_files(alias) or holds_messages):
        return True
    return is_routed_to(alias)


def is_routed_to(alias: str) -> bool:
    """Return whether the routers send the writes of a model to this database."""
    return any(router.db_for_write(model) == alias for model in apps.get_models())


def only_caches(alias: str) -> bool:
    """Return whether a database was set up for a cache and nothing else, and so needs no backup."""
    return alias != DEFAULT_DB_ALIAS and holds_cache(alias) and not holds_files(alias)
