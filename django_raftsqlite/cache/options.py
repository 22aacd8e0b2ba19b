"""The settings of a GroupCache."""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from importlib import import_module
from typing import Any, Literal

from django.core.exceptions import ImproperlyConfigured

from ..common.wording import listed

MIB = 1024 * 1024
MAX_BYTES = 64 * MIB
"""The default size of a cache in the database."""
MAX_VALUE_BYTES = 8 * MIB
"""The default size of the largest value."""

SESSIONS = "django.contrib.sessions."
"""The key prefix of Django's own session engines."""

NAMES = ("wait", "MAX_BYTES", "MAX_VALUE_BYTES", "MAX_ENTRIES", "CULL_FREQUENCY")


def read_options(given: Mapping[str, Any]) -> tuple[bool | Literal["sessions"] | None, int, int]:
    """Check a cache's ``OPTIONS``, and return "wait", MAX_BYTES and MAX_VALUE_BYTES. Raises ImproperlyConfigured."""
    for name in given:
        if name not in NAMES:
            raise ImproperlyConfigured(f"CACHES: GroupCache has no option {name!r}, only {listed(NAMES)}.")
    wait = given.get("wait")
    if not isinstance(wait, bool | None) and wait != "sessions":
        raise _wrong("wait", wait, 'True, False or "sessions", or leave it out')
    size = given.get("MAX_BYTES", MAX_BYTES)
    if type(size) is not int or size < MIB:
        raise _wrong("MAX_BYTES", size, f"a number of bytes, at least {MIB}")
    largest = given.get("MAX_VALUE_BYTES", min(MAX_VALUE_BYTES, size))
    if type(largest) is not int or not 0 < largest <= size:
        raise _wrong("MAX_VALUE_BYTES", largest, f'a number of bytes up to OPTIONS["MAX_BYTES"], which is {size}')
    return wait, size, largest


def _wrong(name: str, value: object, expected: str) -> ImproperlyConfigured:
    return ImproperlyConfigured(f'CACHES: OPTIONS["{name}"] of a GroupCache is {value!r}: use {expected}.')


def alias_of(location: object) -> str:
    return str(location or "cache")


@cache
def session_keys(engine: str) -> tuple[tuple[str, ...], ...]:
    """Return the key prefixes of all sessions, of those in no database, and of those that Django's own code saves."""
    standard, store = import_module(f"{SESSIONS}backends.cache").SessionStore, import_module(engine).SessionStore
    prefix = getattr(store, "cache_key_prefix", SESSIONS)
    only_here = (prefix,) if prefix and issubclass(store, standard) else ()
    # Django's save() creates a session with add(), so its set() only ever changes one.
    return (SESSIONS, prefix), only_here, only_here if store.save is standard.save else ()
