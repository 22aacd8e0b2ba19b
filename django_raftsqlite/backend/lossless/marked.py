"""Carries the value of a JSON key through subqueries, unions, windows and choices, with its type.

Django's SQL gives a key's text without quotes, and Django then reads the text "12" as a number. So a text that could
pass for JSON is *marked*: it gets a NUL character at its end, which :func:`read` removes again. The mark does not
change where the text is sorted.
"""

from __future__ import annotations

import json
from typing import Any, Final

from django.db import models
from django.db.models import functions, lookups
from django.db.models.expressions import Ref
from django.db.models.sql import Query

from ..postgresql.expressions import types
from ..postgresql.expressions.rewriting import walk
from ..postgresql.expressions.sql import Rewritten, fill, ordinary, replaced
from ..postgresql.translations import Sql, writes_own_sql
from .json import is_key, located

_MARKED: Final = (
    "CASE json_type({0}, {1}) "
    "WHEN 'text' THEN ({0} ->> {1}) || iif(json_valid({0} ->> {1}, 2) OR instr({0} ->> {1}, char(0)), char(0), '') "
    "WHEN 'integer' THEN iif(typeof({0} ->> {1}) = 'real', {0} -> {1}, {0} ->> {1}) "
    "WHEN 'real' THEN {0} ->> {1} ELSE {0} -> {1} END"
)
_WRAPPERS: Final = (models.ExpressionWrapper, models.Subquery, models.Window)


def is_json(node: Any) -> bool:
    """Return whether a node is of the type JSON, and no mere column."""
    return type(node) is not models.expressions.Col and isinstance(types.declared_field(node), models.JSONField)


def marked(node: Any) -> Any:
    """Return a node in which the keys that give its value are marked, or the same object if there are none."""
    if not is_json(node):
        return node
    if is_key(node):
        return Rewritten(node, lambda key, compiler: fill(_MARKED, *located(key, compiler)))
    if isinstance(node, Query):
        return with_marked_columns(node)
    if writes_own_sql(node) or isinstance(node, functions.NullIf):
        return node
    if isinstance(node, types.CHOOSING):
        copy = types.with_branches(node, marked)
        return node if _are_same(types.branches(copy), types.branches(node)) else copy
    if isinstance(node, _WRAPPERS):
        inner, *others = node.get_source_expressions()
        if (changed := marked(inner)) is not inner:
            node = node.copy()
            node.set_source_expressions([changed, *others])
    return node


def with_marked_columns(query: Any) -> Any:
    """Return a query that selects marked keys, or the same object if it selects no key."""
    if query.combinator:
        parts = tuple(map(with_marked_columns, query.combined_queries))
        if _are_same(parts, query.combined_queries) or not any(map(is_json, _columns(query.combined_queries[0]))):
            return query
        if not query.combinator_all and len(set(map(_count_json_columns, parts))) > 1:
            return query  # a marked key would not equal another part's plain text
        query = query.clone()
        query.combined_queries = parts
        return query
    columns = list(map(marked, _columns(query)))
    if _are_same(columns, _columns(query)):
        return query
    query = query.clone()
    count = len(query.select)
    query.select = tuple(columns[:count])
    query.annotations.update(zip(query.annotation_select, columns[count:], strict=True))
    query.set_annotation_mask(query.annotation_select_mask)  # which makes Django read the annotations again
    return query


def _columns(query: Any) -> list[Any]:
    return [*query.select, *query.annotation_select.values()]


def _count_json_columns(query: Any) -> int:
    columns = _columns(query.combined_queries[0] if query.combinator else query)
    return sum(isinstance(types.declared_field(each), models.JSONField) for each in columns)


def _are_same(first: Any, second: Any) -> bool:
    return all(one is other for one, other in zip(first, second, strict=True))


def with_keys_compared_within(condition: Any) -> Any:
    """Return a filter on windows whose lookups of keys are columns of the inner query, which has their documents."""
    lookups_of_keys = filter(_needs_documents, condition.leaves())
    wrapped = {each: _is_true(models.ExpressionWrapper(each, models.BooleanField())) for each in lookups_of_keys}
    return condition.replace_expressions(wrapped)


def _needs_documents(node: Any) -> bool:
    """Return whether a node is a lookup of a key, or compares an expression with JSON that may be selected marked."""
    if not isinstance(node, models.Lookup):
        return False
    return is_key(node.lhs) or (not node.rhs_is_direct_value() and any(map(is_json, (node.lhs, node.rhs))))


def compare_keys_in_subquery(query: Any) -> None:
    """Move the lookups of keys from the aggregates over a subquery into that subquery, which has their documents."""
    inner = query.inner_query
    moved: dict[Any, Any] = {}
    for node in () if inner.combinator else (each for total in query.annotations.values() for each in walk(total)):
        if isinstance(node, models.Lookup) and type(node.lhs) is Ref and node.rhs_is_direct_value():
            (source,) = node.lhs.get_source_expressions()
            if is_key(source) and node not in moved:
                name = f"__key{len(moved)}"
                lookup = source.get_lookup(node.lookup_name)(source, node.rhs)  # a key has lookups of its own
                inner.add_annotation(models.ExpressionWrapper(lookup, models.BooleanField()), name)
                moved[node] = _is_true(Ref(name, inner.annotations[name]))
    for name, total in query.annotations.items():
        query.annotations[name] = total.replace_expressions(moved)
    query.set_annotation_mask(query.annotation_select_mask)  # which makes Django read the annotations again


def _is_true(node: Any) -> Any:
    return lookups.Exact(node, True)


def read(value: Any, _expression: Any, _connection: Any) -> Any:
    """Convert a selected value to the text of JSON, which its field then reads."""
    if isinstance(value, str):
        return json.dumps(value[:-1]) if value.endswith("\0") else value
    return json.dumps(value) if isinstance(value, int | float) else value


def comparison(node: Any, compiler: Any) -> Sql | None:
    """Compare a key with another key, or with those of a subquery."""
    if node.rhs_is_direct_value() or (rhs := marked(node.rhs)) is node.rhs or (lhs := marked(node.lhs)) is node.lhs:
        return None
    if isinstance(node, lookups.In):
        rows = lookups.In.process_rhs(replaced(node, rhs=rhs), compiler, compiler.connection)
        return fill("{0} IN {1}", ordinary(lhs, compiler), rows)
    return fill("{0} = {1}", ordinary(lhs, compiler), ordinary(rhs, compiler))
