"""The table that maps a class of expression or lookup to the function that writes its SQL."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, TypeAlias

Sql: TypeAlias = tuple[str, Sequence[Any]]
"""SQL in Django's "format" style, and its parameters."""

Translation: TypeAlias = Callable[[Any, Any], "Sql | None"]
"""A function of a node and a compiler that returns the node's SQL, or None to leave the node to Django."""

_table: dict[type, list[Translation]] = {}


def translates(*classes: type) -> Callable[[Translation], Translation]:
    """Enter the decorated function into the table, for these classes and their subclasses."""

    def enter(translation: Translation) -> Translation:
        for each in classes:
            _table.setdefault(each, []).append(translation)
        return translation

    return enter


def translations_of(node_class: type) -> tuple[Translation, ...]:
    """Return the translations to try for a class, the most specific first.

    The search ends at a class of the project or of a library that writes its own SQL.
    """
    found: list[Translation] = []
    for base in node_class.__mro__:
        found += _table.get(base, ())
        if not base.__module__.startswith("django.") and not {"as_sql", "as_sqlite"}.isdisjoint(vars(base)):
            break
    return tuple(found)
