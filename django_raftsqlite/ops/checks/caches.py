"""System checks of CACHES: those that are in a Raft group."""

from __future__ import annotations

from collections.abc import Iterator

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.utils.module_loading import import_string

from ...backend.configuration.purposes import may_be_ours
from ...core.common.interruptions import raise_if_interruption


def of_caches() -> Iterator[checks.CheckMessage]:
    """What is wrong with each cache that is a GroupCache; no node is opened."""
    if not may_be_ours(settings.CACHES):
        return
    from ...cache.backend import group_caches  # noqa: PLC0415 - only for a project with this cache
    from ...cache.registry import wrapper_of  # noqa: PLC0415

    for alias, location in group_caches().items():
        given = settings.CACHES[alias]
        try:
            import_string(given["BACKEND"])(location, given)
            wrapper_of(location)
        except ImproperlyConfigured as error:
            text = str(error).removeprefix("CACHES: ")
            yield checks.Error(f'CACHES["{alias}"]: {text}', id="raftsqlite.E013")


def is_a(path: str, kind: type) -> bool:
    """Return whether a dotted path names that class or a subclass of it."""
    try:
        found = import_string(path)
        return isinstance(found, type) and issubclass(found, kind)
    except Exception as error:  # Django reports a class that cannot be imported, if the site ever needs it
        raise_if_interruption(error)
    return False
