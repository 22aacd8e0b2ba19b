"""The settings of a GroupCache."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from django.core.exceptions import ImproperlyConfigured

from ..core.common.wording import listed

MIB = 1024 * 1024
MAX_BYTES = 64 * MIB
"""The default size of a cache in the database."""
MAX_VALUE_BYTES = 8 * MIB
"""The default size of the largest value."""

NAMES = ("IGNORE_EXCEPTIONS", "MAX_BYTES", "MAX_VALUE_BYTES", "MAX_ENTRIES", "CULL_FREQUENCY")


class Options(NamedTuple):
    """A cache's ``OPTIONS``, except for those that Django reads."""

    ignore_exceptions: bool
    max_bytes: int
    max_value_bytes: int


def read_options(given: Mapping[str, Any]) -> Options:
    """Check and return a cache's ``OPTIONS``. Raises ImproperlyConfigured."""
    for name in given:
        if name not in {*NAMES, "wait"}:
            raise ImproperlyConfigured(f"CACHES: GroupCache has no option {name!r}, only {listed(NAMES)}.")
    if (wait := given.get("wait")) is not None and wait is not True:
        raise ImproperlyConfigured(
            f'CACHES: OPTIONS["wait"] of a GroupCache is {wait!r}, but every write now waits until it is stored. '
            "Delete the option, and use set_many() to write many keys at once."
        )
    ignore = given.get("IGNORE_EXCEPTIONS", False)
    if not isinstance(ignore, bool):
        raise _wrong("IGNORE_EXCEPTIONS", ignore, "True or False")
    size = given.get("MAX_BYTES", MAX_BYTES)
    if type(size) is not int or size < MIB:
        raise _wrong("MAX_BYTES", size, f"a number of bytes, at least {MIB}")
    largest = given.get("MAX_VALUE_BYTES", min(MAX_VALUE_BYTES, size))
    if type(largest) is not int or not 0 < largest <= size:
        raise _wrong("MAX_VALUE_BYTES", largest, f'a number of bytes up to OPTIONS["MAX_BYTES"], which is {size}')
    return Options(ignore, size, largest)


def _wrong(name: str, value: object, expected: str) -> ImproperlyConfigured:
    return ImproperlyConfigured(f'CACHES: OPTIONS["{name}"] of a GroupCache is {value!r}: use {expected}.')


def alias_of(location: object) -> str:
    return str(location or "cache")
