"""The SQL functions that compute PostgreSQL's answers. No module here imports Django.

Every node registers these functions, whatever its settings. Logs and schemas name them, and are replayed years later
and on other versions of Python. So the results of a released function never change: a correction gets a new name,
which begins with `pg2_` instead of `pg1_`. For the same reason, no function may use Python's Unicode tables.

A function reports a bad value by raising DataError, and a case that is not implemented by raising NotSupportedError,
both from :mod:`django_raftsqlite.core.exceptions`. The application gets Django's exception of the same name.

- ``decimals``, ``numbers``, ``times``, ``text``, ``json`` and ``arrays`` compute with those types.
- ``long_decimals`` stores and reads the decimals of 16 or 17 digits.
- ``casts`` converts from and to text, and ``regex`` and ``quick_regex`` translate regular expressions.
- ``intervals``, ``formats``, ``number_formats``, ``json_edits``, ``text_edits`` and ``percentiles`` have the
  functions `pg3_*`, which raw SQL needs. ``nulls`` and ``sure_patterns`` serve them.
- ``search``, ``trigrams`` and ``unaccent`` serve ``django.contrib.postgres``, and share ``words``.
- ``collation`` computes the keys by which text sorts under a locale.
- ``everyday`` has those that keep PostgreSQL's names. A project may replace them, so they are registered apart.
- ``unicode`` reads the frozen tables in ``data``.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from . import (
    arrays,
    casts,
    collation,
    decimals,
    formats,
    intervals,
    json,
    json_edits,
    long_decimals,
    number_formats,
    numbers,
    percentiles,
    quick_regex,
    regex,
    search,
    text,
    text_edits,
    times,
    trigrams,
    unaccent,
)

if TYPE_CHECKING:
    from ...core.sqlite.determinism.functions import FunctionRegistry

_MODULES = (
    *(arrays, casts, collation, decimals, json, long_decimals, numbers, search, text, times, trigrams, unaccent),
    *(formats, intervals, json_edits, number_formats, percentiles, text_edits),
)


def register(registry: FunctionRegistry) -> None:
    """Register the modules' FUNCTIONS, AGGREGATES and COLLATIONS, each of which is a sort key, on one connection."""
    for module in _MODULES:
        for (name, count), function in module.FUNCTIONS.items():
            registry.create_function(name, count, function, deterministic=True)
    for name, prepared in (("pg1_regex", regex.prepared), ("pg2_regex", quick_regex.prepared)):
        registry.create_function(name, 3, regex.matcher(prepared, registry.search_seconds), deterministic=True)
    for (name, count), function in text_edits.searching_functions(registry.search_seconds).items():
        registry.create_function(name, count, function, deterministic=True)
    for name, aggregate in (decimals.AGGREGATES | numbers.AGGREGATES).items():
        registry.create_window_function(name, 1, aggregate)
    for module in (arrays, casts, collation, decimals, json):
        for name, key in module.COLLATIONS.items():
            registry.create_collation(name, partial(_compare, key))


def _compare(key: Callable[[str], Any], left: str, right: str) -> int:
    one = key(left)
    other = key(right)
    return int(one > other) - int(one < other)
