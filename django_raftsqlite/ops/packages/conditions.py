"""Tells from a project's settings whether a package has what it needs. None of these imports the package."""

from __future__ import annotations

from collections.abc import Sequence

from django.conf import settings
from django.db import DEFAULT_DB_ALIAS, connections

from ... import dbapi
from ...backend.nodes import aliases_and_mirrors

_LOCAL_CACHES = (".DummyCache", ".FileBasedCache", ".LocMemCache")


def never(_aliases: Sequence[str]) -> bool:
    return False


def cachalot_is_on(aliases: Sequence[str]) -> bool:
    """Return whether the site has chosen the aliases to cache, or has added their engine to the supported ones."""
    engines = getattr(settings, "CACHALOT_ADDITIONAL_SUPPORTED_DATABASES", ())
    is_supported = any(connections.settings[alias]["ENGINE"] in engines for alias in aliases)
    is_chosen = not isinstance(getattr(settings, "CACHALOT_DATABASES", ""), str)
    return (is_supported or is_chosen) and _accepts_the_cache("CACHALOT_CACHE", "cachalot.W001")


def dbbackup_has_connector(aliases: Sequence[str]) -> bool:
    """Return whether each alias has our connector, or one of the project's own. dbbackup asks no router."""
    covered = set(aliases_and_mirrors()).intersection(getattr(settings, "DBBACKUP_DATABASES", connections))
    by_alias = getattr(settings, "DBBACKUP_CONNECTORS", {})
    by_engine = getattr(settings, "DBBACKUP_CONNECTOR_MAPPING", {})
    chosen = (
        by_alias.get(alias, {}).get("CONNECTOR") or by_engine.get(connections.settings[alias]["ENGINE"])
        for alias in covered.union(aliases)
    )
    return all(each and not each.startswith("dbbackup.") for each in chosen)


def imports_are_shared(_aliases: Sequence[str]) -> bool:
    """Return whether django-import-export keeps its files elsewhere than in one machine's folder or memory."""
    chosen = getattr(settings, "IMPORT_EXPORT_TMP_STORAGE_CLASS", "TempFolderStorage")
    name = chosen.rpartition(".")[2] if isinstance(chosen, str) else chosen.__name__
    if name == "CacheStorage":
        return not settings.CACHES.get("default", {}).get("BACKEND", "").endswith(_LOCAL_CACHES)
    return name != "TempFolderStorage"


def linter_has_rules(_aliases: Sequence[str]) -> bool:
    return getattr(settings, "MIGRATION_LINTER_OPTIONS", {}).get("sql_analyser") == "postgresql"


def queries_are_counted(aliases: Sequence[str]) -> bool:
    classes = (each for alias in aliases for each in type(connections[alias]).__mro__)
    return any(each.__module__.startswith("django_prometheus.") for each in classes)


def queries_are_traced(_aliases: Sequence[str]) -> bool:
    return hasattr(dbapi.connect, "__wrapped__")


def ratelimit_accepts_the_cache(_aliases: Sequence[str]) -> bool:
    return _accepts_the_cache("RATELIMIT_USE_CACHE", "django_ratelimit.W001")


def _accepts_the_cache(setting: str, warning: str) -> bool:
    """Return whether the cache that a setting names is not ours, or the package's warning of it is silenced."""
    cache = settings.CACHES.get(getattr(settings, setting, "default"), {})
    return not cache.get("BACKEND", "").startswith("django_raftsqlite.") or warning in settings.SILENCED_SYSTEM_CHECKS


def watson_is_chosen(_aliases: Sequence[str]) -> bool:
    """Return whether the site names a backend, and not one that guesses or that needs PostgreSQL."""
    chosen = getattr(settings, "WATSON_BACKEND", "watson.backends.Adaptive")
    return not chosen.startswith(("watson.backends.Adaptive", "watson.backends.Postgres"))


def search_is_chosen(setting: str, aliases: Sequence[str]) -> bool:
    """Return whether no search backend of Wagtail's kind is the one that guesses. It looks at the default alias."""
    backends = {"default": {}, **getattr(settings, setting, {})}
    names = (each.get("BACKEND", ".backends.database") for each in backends.values())
    guesses = any(name.removesuffix(".SearchBackend").endswith(".backends.database") for name in names)
    return not guesses or DEFAULT_DB_ALIAS not in aliases
