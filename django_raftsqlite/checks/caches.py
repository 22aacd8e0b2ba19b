"""System checks of CACHES: those that are in a Raft group."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import DEFAULT_DB_ALIAS, connections
from django.utils.module_loading import import_string

from ..common.interruptions import raise_if_interruption
from ..configuration import configure
from ..configuration.purposes import may_be_ours
from ..configuration.purposes import only_caches as only_caches  # noqa: PLC0414 - this is its older path
from ..middleware import SessionConsistencyMiddleware

IN_THE_CACHE = ("django.contrib.sessions.backends.cache", "django.contrib.sessions.backends.cached_db")


def of_caches() -> Iterator[checks.CheckMessage]:
    """What is wrong with each cache that is a GroupCache; no node is opened."""
    if not may_be_ours(settings.CACHES):
        return
    from ..cache.backend import group_caches  # noqa: PLC0415 - only for a project with this cache
    from ..cache.registry import wrapper_of  # noqa: PLC0415

    for alias, location in group_caches().items():
        given = settings.CACHES[alias]
        try:
            import_string(given["BACKEND"])(location, given)
            wrapper_of(location)
        except ImproperlyConfigured as error:
            text = str(error).removeprefix("CACHES: ")
            yield checks.Error(f'CACHES["{alias}"]: {text}', id="raftsqlite.E013")
            continue
        if location == DEFAULT_DB_ALIAS:
            yield checks.Warning(
                f'CACHES["{alias}"]["LOCATION"] is {location!r}, the main database: writes to the cache '
                "will make the site's transactions conflict and run again more often.",
                hint='Give the cache its own database: see the page "Cache".',
                id="raftsqlite.W017",
            )
        sessions = alias == settings.SESSION_CACHE_ALIAS and settings.SESSION_ENGINE in IN_THE_CACHE
        if sessions and given.get("OPTIONS", {}).get("wait") is False:
            yield checks.Error(
                f'CACHES["{alias}"]["OPTIONS"]["wait"] is False, but this cache holds sessions: users will be '
                "logged out when their next request reaches another node.",
                hint='Remove "wait", or set it to "sessions" so that only writes of sessions wait.',
                id="raftsqlite.E014",
            )
        elif sessions and IN_THE_CACHE[0] == settings.SESSION_ENGINE and _may_miss_sessions(location):
            yield checks.Error(
                f'CACHES["{alias}"] holds sessions on several nodes, but MIDDLEWARE lacks '
                "SessionConsistencyMiddleware: users will be logged out when they reach a node that lags.",
                hint='Add "django_raftsqlite.middleware.SessionConsistencyMiddleware" above SessionMiddleware.',
                id="raftsqlite.E014",
            )


def is_a(path: str, kind: type) -> bool:
    """Return whether a dotted path names that class or a subclass of it."""
    try:
        found = import_string(path)
        return isinstance(found, type) and issubclass(found, kind)
    except Exception as error:  # Django reports a class that cannot be imported, if the site ever needs it
        raise_if_interruption(error)
    return False


def _may_miss_sessions(alias: str) -> bool:
    """Whether a request can reach a node that does not have its session yet, and will not wait for it."""
    with suppress(ImproperlyConfigured):  # which the checks of DATABASES report
        alone = configure(alias, connections.settings[alias]).node.closed
        return not alone and not any(is_a(path, SessionConsistencyMiddleware) for path in settings.MIDDLEWARE)
    return False
