"""The functions that write the SQL of each class of expression or lookup, where :mod:`.table` asks for one."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from importlib import import_module
from typing import Any, Final, TypeAlias, cast

from django.db.models import expressions
from django.db.models.expressions import BaseExpression, Func, RawSQL, Subquery, Window
from django.db.models.lookups import PostgresOperatorLookup
from django.db.models.sql import Query
from django.db.models.sql.where import ExtraWhere

from ...core.common.authorship import is_djangos
from .tried_packages import RIGHT_WITHOUT_AS_SQLITE

Sql: TypeAlias = tuple[str, Sequence[Any]]
"""SQL in Django's "format" style, and its parameters."""

Translation: TypeAlias = Callable[[Any, Any], "Sql | None"]
"""A function of a node and a compiler that returns the node's SQL, or None to leave it to the next one."""

ORDER: Final = (
    # A site's own SQL may decide what a whole comparison means.
    "expressions.own_sql",
    # JSON and arrays come next, because the translations of scalars would take their stored text for text.
    "expressions.collecting",
    "expressions.by_value",
    "expressions.containers",
    "expressions.json",
    # Each of these takes the nodes of its own types.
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


class OwnCondition(ExtraWhere):
    """A condition in SQL that this package has written for SQLite."""


_NO_VALUES: Final[Any] = (
    *(Query, expressions.Col, expressions.Ref, expressions.OrderBy, expressions.When, expressions.Star),
    *(expressions.ExpressionList, expressions.OrderByList, expressions.WindowFrame),
)
"""The nodes whose SQL is a name or a part of the syntax. A library's subclass of one keeps its SQL."""


def is_sites(node: Any) -> bool:
    """Return whether a node is a value or a condition whose SQL a project or a library has written."""
    if type(node) is Window:
        return is_sites(node.get_source_expressions()[0])
    return _is_sites_class(node.__class__) or (is_customized(node) and not is_array_constructor(node))


@lru_cache(maxsize=4096)
def _is_sites_class(node_class: type) -> bool:
    if node_class.__module__.startswith("django_raftsqlite.") or issubclass(node_class, _NO_VALUES):
        return False
    if issubclass(node_class, RawSQL | ExtraWhere):
        return True
    is_own = stock_bases(cast(Any, node_class))[-1] is not object or has_sql_for_postgresql(node_class)
    return is_own and issubclass(node_class, BaseExpression)


def is_array_constructor(node: Any) -> bool:
    """Return whether a node is `ARRAY[...]`, which Django builds for a list in a lookup."""
    return type(node) is Func and node.extra == {"function": "ARRAY", "template": "%(function)s[%(expressions)s]"}


def has_sql_for_postgresql(node_class: Any) -> bool:
    """Return whether a project or a library has given a class SQL that is only for PostgreSQL."""
    method = getattr(node_class, "as_postgresql", None)
    if method is None or method is getattr(node_class, "as_sql", None):
        return False
    is_operator = method is PostgresOperatorLookup.as_postgresql and not is_djangos(node_class)
    return not is_djangos(method) or (is_operator and "postgres_operator" in vars(node_class))


def has_sql_for_sqlite(node_class: Any) -> bool:
    """Return whether a project or a library has said which SQL a class has on SQLite."""
    if f"{node_class.__module__}.{node_class.__qualname__}" in RIGHT_WITHOUT_AS_SQLITE:
        return True
    owner = next((base for base in node_class.__mro__ if "as_sqlite" in vars(base)), None)
    if owner is None:
        return False
    return not (is_djangos(owner) and is_djangos(node_class.as_sqlite)) or node_class.as_sqlite is node_class.as_sql


@lru_cache(maxsize=4096)
def translations_of(node_class: type) -> tuple[Translation, ...]:
    """Return the translations to try for a class, in their order."""
    needs_contrib = any(base.__module__.startswith("django.contrib.postgres.") for base in node_class.__mro__)
    for module in ORDER:
        if needs_contrib or not module.startswith("contrib."):
            import_module(f"{__package__}.{module}")
    found = dict.fromkeys(each for base in stock_bases(node_class) for each in _table.get(base, ()))
    return tuple(sorted(found, key=lambda each: _place_in_order(each) == len(ORDER) - 1))
