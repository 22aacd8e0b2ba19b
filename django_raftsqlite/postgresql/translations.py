"""The table that maps a class of expression or lookup to the function that writes its SQL."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, TypeAlias

Sql: TypeAlias = tuple[str, Sequence[Any]]
"""SQL in Django's "format" style, and its parameters."""

Translation: TypeAlias = Callable[[Any, Any], "Sql | None"]
"""A function of a node and a compiler that returns the node's SQL, or None to leave the node to Django."""

_table: dict[type, list[Translation]] = {}


def translates(*classes: type, first: bool = False) -> Callable[[Translation], Translation]:
    """Enter the decorated function into the table, for these classes and their subclasses.

    With ``first``, the function is tried before the others of the same class.
    """

    def enter(translation: Translation) -> Translation:
        for each in classes:
            others = _table.get(each, [])
            _table[each] = [translation, *others] if first else [*others, translation]
        return translation

    return enter


_OWN_SQL: Final = frozenset(
    ("as_sql", "as_sqlite", "function", "template", "arg_joiner", "process_lhs", "process_rhs", "get_rhs_op")
)


def stock_bases(node_class: type) -> tuple[type, ...]:
    """Return a class and its bases, up to the first class of a project or a library that writes its own SQL."""
    found = []
    for base in node_class.__mro__:
        found.append(base)
        if not base.__module__.startswith("django.") and not _OWN_SQL.isdisjoint(vars(base)):
            break
    return tuple(found)


def is_customized(node: Any) -> bool:
    """Return whether a node was given its own SQL, as in ``Sum("price", function="TOTAL")``."""
    extra = getattr(node, "extra", None)
    return bool(extra) and hasattr(node, "source_expressions") and not _OWN_SQL.isdisjoint(extra or ())


def translations_of(node_class: type) -> tuple[Translation, ...]:
    """Return the translations to try for a class, the most specific first."""
    return tuple(dict.fromkeys(each for base in stock_bases(node_class) for each in _table.get(base, ())))
