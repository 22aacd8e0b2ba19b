"""The rule for when quicker SQL may replace the SQL that a schema stores, and tools for writing such SQL.

An expression can have two forms of SQL. The *stored* form is the one in indexes, constraints and generated columns,
and never changes. A query may get a quicker form instead, a *rewrite*. But SQLite uses an index on an expression only
if the query repeats the index's text. So a query keeps the stored form of each expression that a declared index has.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import wraps
from typing import Any, Final, TypeVar, cast
from weakref import WeakKeyDictionary

from django.core.exceptions import EmptyResultSet, FieldError, FullResultSet
from django.db import NotSupportedError, models
from django.db.models.expressions import Col, Ref
from django.utils import timezone

from ..shortcuts import Shortcut
from ..translations import Sql, Translation, is_customized
from .memo import memoized
from .sql import Rewritten, Writer, fill, ordinary

_T = TypeVar("_T")
_UNPREDICTABLE: Final = frozenset(("Func", "Aggregate", "RawSQL", "ExtraWhere", "Random", "UUID4", "UUID7"))
_MAX_CHARACTERS = 20_000
_MAX_PARAMETERS = 200
_PLAIN_TEXT: Final = re.compile(r"[\w .:+/-]{0,40}", re.ASCII)
_index_texts: WeakKeyDictionary[Any, dict[str, str]] = WeakKeyDictionary()


def may_rewrite(compiler: Any) -> bool:
    """Return whether a compiler writes a statement that reads rows, and not a part of a schema."""
    query = compiler.query
    reads_rows = query.alias_cols and (query.alias_map or hasattr(query, "inner_query"))
    return bool(reads_rows) and not getattr(compiler, "writes_stored_sql", False) and Shortcut.EXPRESSIONS.is_on


def rewritten(node: Any, compiler: Any, quick: Translation, stored: Writer = ordinary) -> Sql | None:
    """Return the SQL that ``quick`` writes for a node in a query, or None if no rewrite applies.

    If an index has the node, return the index's SQL instead. ``stored`` writes the node's stored form.
    """
    if not may_rewrite(compiler) or is_deep(node):
        return None
    try:
        found = quick(node, compiler)
        return found and (indexed(node, compiler, stored) or found)
    except (EmptyResultSet, FullResultSet):
        return None


def rewrite(quick: Translation) -> Translation:
    """Make the decorated translation subject to this module's rule."""
    return wraps(quick)(lambda node, compiler: rewritten(node, compiler, quick))


def remembered(function: Callable[[Any, Any], _T]) -> Callable[[Any, Any], _T]:
    """Call the decorated function once for each node of a compiler. A query needs an aggregate in several forms."""

    @wraps(function)
    def recall(node: Any, compiler: Any) -> _T:
        forms = compiler.selects_exactly, bool(getattr(compiler, "extremes_from", None))
        state = forms, may_rewrite(compiler), timezone.get_current_timezone_name()
        key = (function, id(node), state)
        known = vars(compiler).setdefault("remembered", {})
        if key not in known:
            known[key] = function(node, compiler), node  # the node is kept, so that its id is not used again
        return cast("_T", known[key][0])

    return recall


def as_stored(node: Any, compiler: Any, write: Writer = ordinary) -> Sql:
    """Return a node's SQL without any rewrite."""
    before = getattr(compiler, "writes_stored_sql", False)
    compiler.writes_stored_sql = True
    try:
        return write(node, compiler)
    finally:
        compiler.writes_stored_sql = before


def indexed(node: Any, compiler: Any, write: Writer = ordinary) -> Sql | None:
    """Return a node's SQL as an index has it, or None if no index has it.

    The values are written into the SQL, since a parameter would not match the index's text.
    """
    columns = [each for each in walk(node) if isinstance(each, Col)]
    model = getattr(columns[0].target, "model", None) if columns else None
    if model is None or node.contains_aggregate or not (indexes := _index_text(model, compiler.connection)):
        return None
    sql, params = as_stored(node, compiler, write)
    try:
        text = sql % tuple(map(compiler.connection.schema_editor().quote_value, params))
    except ValueError:  # no index can have such a value
        return None
    table = compiler.compile(columns[0])[0].removesuffix(compiler.connection.ops.quote_name(columns[0].target.column))
    stored = text.replace(table, "")
    if f'" ((CAST(({stored}) AS NUMERIC)))' in indexes:  # Django casts an index's only decimal expression
        text = f"CAST(({text}) AS NUMERIC)"
    return (text.replace("%", "%%"), []) if stored in indexes else None


def _index_text(model: Any, connection: Any) -> str:
    """Return the SQL of a model's indexes that have expressions or conditions."""
    texts = _index_texts.setdefault(model, {})
    if connection.alias not in texts:
        unique = (each for each in model._meta.constraints if isinstance(each, models.UniqueConstraint))
        editor = connection.schema_editor(collect_sql=True)
        statements = []
        for index in (*model._meta.indexes, *unique):
            if index.expressions or index.condition:
                # A migration runs in the default time zone, and cannot have built an index that fails here.
                with timezone.override(None), suppress(NotSupportedError, FieldError):
                    statements.append(str(index.create_sql(model, editor)))
        texts[connection.alias] = "\n".join(statements)
    return texts[connection.alias]


def _children(node: Any) -> list[Any]:
    if isinstance(node, Col | Ref) or not hasattr(node, "get_source_expressions"):
        return []
    return [each for each in node.get_source_expressions() if each is not None]


def walk(node: Any) -> Iterator[Any]:
    """Yield a node and all nodes whose SQL it contains, except those within a subquery."""
    rest = [node]
    while rest:
        yield (each := rest.pop())
        rest += reversed(_children(each))


@memoized
def _depth(node: Any) -> int:
    return 1 + max(map(_depth, _children(node)), default=-1)


def is_deep(node: Any, levels: int = 10) -> bool:
    """Return whether a node has too many levels for a rewrite, whose SQL grows faster than the node."""
    return _depth(node) > levels


def may_repeat(node: Any) -> bool:
    """Return whether a node may be computed several times, as it has no subquery, raw SQL or randomness."""
    return all(_is_known(each) and not isinstance(each, models.sql.Query) for each in walk(node))


def _is_known(node: Any) -> bool:
    if getattr(node, "is_predictable", False) or getattr(node, "is_simple", False):
        return True
    is_djangos = type(node).__module__.startswith("django.db.") and type(node).__name__ not in _UNPREDICTABLE
    return (is_djangos or isinstance(node, Rewritten | Col)) and not is_customized(node)


def is_short(*parts: Sql) -> bool:
    """Return whether SQL may be written several times without nearing SQLite's limits."""
    return all(len(sql) <= _MAX_CHARACTERS and len(params) <= _MAX_PARAMETERS for sql, params in parts)


def once(template: str, *parts: Sql) -> Sql:
    """Fill a template so that each part is computed once. No part may be an aggregate or a window."""
    names = [f'"#{place}"' for place in range(len(parts))]
    columns = ", ".join(f"{{{place}}} AS {name}" for place, name in enumerate(names))
    return fill(f"(SELECT {template.format(*names)} FROM (SELECT {columns}))", *parts)


def repeating(template: str, nodes: list[Any], *parts: Sql) -> Sql | None:
    """Fill a template that repeats the SQL of some nodes. Return None if one call of Python is the better way."""
    inner = [each for node in nodes for each in walk(node)]
    if not any(map(_depends_on_row, inner)):
        return None  # SQLite computes a constant only once
    if all(isinstance(node, Col | Ref | models.Value | models.functions.Now) for node in nodes):
        return fill(template, *parts)
    if not any(node.contains_aggregate or node.contains_over_clause for node in nodes):
        return once(template, *parts) if all(map(_is_known, inner)) else None  # raw SQL may hide an aggregate
    found = with_literals(fill(template, *parts))
    return found if all(map(may_repeat, nodes)) and is_short(found) else None


def _depends_on_row(node: Any) -> bool:
    return isinstance(node, Col | Ref | models.sql.Query | models.Aggregate) or getattr(node, "is_derived", False)


def with_literals(part: Sql) -> Sql:
    """Write the parameters that are integers or short, plain texts into the SQL.

    SQLite computes a repeated aggregate only once, provided that it has no parameters.
    """
    sql, params = part
    spellings = []
    remaining = []
    # In a subquery's ORDER BY or GROUP BY, a bare integer would name a column.
    integer = "({} + 0)" if " BY " in sql.partition("SELECT ")[2] else "({})"
    for value in params:
        if isinstance(value, int) and abs(value) < 2**63:
            spellings.append(integer.format(int(value)))
        elif type(value) is str and _PLAIN_TEXT.fullmatch(value):
            spellings.append(f"'{value}'")
        else:
            spellings.append("%s")
            remaining.append(value)
    return sql.replace("%%", "%%%%") % tuple(spellings), remaining


def either(*conditions: Sql | None) -> Sql | None:
    """Return the disjunction of those conditions that are given, or None if none is."""
    found = None
    for each in filter(None, conditions):
        found = fill("{0} OR {1}", found, each) if found and found != each else each
    return found


def unless(rare: Sql | None, slow: Sql, fast: Sql) -> Sql:
    """Return the SQL that computes ``slow`` in the rare rows, and ``fast`` in all others."""
    return fast if rare is None else fill("iif({0}, {1}, {2})", rare, slow, fast)
