"""The functions that write the SQL of each class of expression or lookup, where :mod:`.table` asks for one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from importlib import import_module
from typing import Any, Final, TypeAlias

from django.db.models.expressions import Func, RawSQL, Subquery

from ...core.common.authorship import is_djangos

Sql: TypeAlias = tuple[str, Sequence[Any]]
"""SQL in Django's "format" style, and its parameters."""

Translation: TypeAlias = Callable[[Any, Any], "Sql | None"]
"""A function of a node and a compiler that returns the node's SQL, or None to leave it to the next one."""

ORDER: Final = (
    # JSON and arrays come first, because the translations of scalars would take their stored text for text.
    "expressions.collecting",
    "expressions.by_value",
    "expressions.containers",
    "expressions.json",
    # Each of these takes the nodes of its own types.
    "expressions.own_sql",
    "collation.expressions",
    "expressions.float4",
    "expressions.wide_decimals",
    "expressions.quick_decimals",
    "expressions.decimals",
    "expressions.numbers",
    "expressions.days",
    "expressions.times",
    "expressions.now",
    "expressions.text",
    # These convert between the types.
    "expressions.casts",
    "expressions.comparisons",
    "expressions.search",
    # These need psycopg, and are imported when a query first uses django.contrib.postgres.
    "contrib.arrays",
    "contrib.search",
    "contrib.others",
    # This one names the operations that may keep Django's SQL.
    "expressions.unchanged",
)
"""The modules with translations. A node gets the SQL of the first translation that returns any.

The translations of a class are tried before those of its bases, and within one class in the order of this list.
Those of the last module come after all others.
"""

_table: dict[type, list[Translation]] = {}


def _place_in_order(translation: Translation) -> int:
    return ORDER.index(translation.__module__.removeprefix(f"{__package__}."))


def translates(*classes: type) -> Callable[[Translation], Translation]:
    """Register the decorated function for these classes and their subclasses."""

    def enter(translation: Translation) -> Translation:
        for each in classes:
            _table[each] = sorted([*_table.get(each, ()), translation], key=_place_in_order)
        return translation

    return enter


_OWN_SQL: Final = frozenset(
    ("as_sql", "as_sqlite", "function", "template", "arg_joiner", "process_lhs", "process_rhs", "get_rhs_op")
)


@lru_cache(maxsize=4096)
def stock_bases(node_class: type) -> tuple[type, ...]:
    """Return a class and its bases, up to the first class of a project or a library that writes its own SQL."""
    found = []
    for base in node_class.__mro__:
        found.append(base)
        if not is_djangos(base) and not _OWN_SQL.isdisjoint(vars(base)):
            break
    return tuple(found)


def is_customized(node: Any) -> bool:
    """Return whether a node was given its own SQL, as in ``Sum("price", function="TOTAL")``."""
    extra = getattr(node, "extra", None)
    return bool(extra) and isinstance(node, Func | Subquery) and not _OWN_SQL.isdisjoint(extra or ())


def writes_own_sql(node: Any) -> bool:
    """Return whether the SQL of a node comes from a project or a library, and not from Django."""
    return isinstance(node, RawSQL) or stock_bases(node.__class__)[-1] is not object or is_customized(node)


@lru_cache(maxsize=4096)
def translations_of(node_class: type) -> tuple[Translation, ...]:
    """Return the translations to try for a class, in their order."""
    needs_contrib = any(base.__module__.startswith("django.contrib.postgres.") for base in node_class.__mro__)
    for module in ORDER:
        if needs_contrib or not module.startswith("contrib."):
            import_module(f"{__package__}.{module}")
    found = dict.fromkeys(each for base in stock_bases(node_class) for each in _table.get(base, ()))
    return tuple(sorted(found, key=lambda each: _place_in_order(each) == len(ORDER) - 1))
