"""The lookups and transforms of ArrayField, and ArraySubquery."""

from __future__ import annotations

from typing import Any

from django.contrib.postgres.expressions import ArraySubquery
from django.contrib.postgres.fields import array as array_module
from django.db import NotSupportedError
from django.db.models import Value
from django.db.models.expressions import Col

from ...functions import arrays
from ...functions.text import glob_of_text
from ..containers import field_of, is_array, stored_array
from ..expressions.collecting import collected
from ..expressions.containers import array_operand, element
from ..expressions.json import parameter
from ..expressions.sql import Rewritten, call, fill, joined
from ..expressions.types import type_of
from ..translations import Sql, is_array_constructor, translates

array: Any = array_module  # the type stubs lack most of its classes

_MOST_TESTS = 32
"""A lookup with at most this many elements searches the array's stored text in SQL. More need Python."""
_INDEXED = {"float": "CAST({} AS REAL)", "numeric": "CAST({} AS NUMERIC)", "binary": "unhex({})"}


def constant(node: Any, compiler: Any) -> str | None:
    """Return the stored text of a lookup's right side, or None if that side contains an SQL expression."""
    field = field_of(node.lhs)
    rhs = node.rhs
    if is_array_constructor(rhs):
        if not all(type(each) is Value for each in rhs.get_source_expressions()):
            return None
        rhs = [each.value for each in rhs.get_source_expressions()]
        rhs = [field.base_field.get_db_prep_value(each, compiler.connection, prepared=True) for each in rhs]
    return None if hasattr(rhs, "as_sql") else stored_array(rhs, field)


def _occurs(column: Sql, value: Any, field: Any) -> Sql | None:
    """Return the condition that an array column contains ``value``, as a search in the column's stored text.

    Return None for NULL, for a value of more than 1,000 characters, and for a value whose text could also match
    across the border of two elements.
    """
    text = str(stored_array([value], field, limits=False))[1:-1]
    if value is None or text[:2] in {'",', '"]'} or len(text) > 1000:
        return None
    pattern = f"*[[,]{glob_of_text(text)}[],]*"
    return fill("(instr({0}, {1}) AND {0} GLOB {2})", column, parameter(text), parameter(pattern))


@translates(array.ArrayExact, array.ArrayContains, array.ArrayContainedBy, array.ArrayOverlap)
def _lookup(node: Any, compiler: Any) -> Sql:
    field = field_of(node.lhs)
    text = constant(node, compiler)
    lhs = compiler.compile(node.lhs)
    rhs = array_operand(node.rhs, field, compiler) if text is None else parameter(text)
    if node.lookup_name == "exact":
        return fill("{0} = {1}", lhs, rhs)
    values = arrays.flattened(text) if text is not None and isinstance(node.lhs, Col) else []
    if node.lookup_name == "contained_by":
        exact = fill("pg1_array_contains({1}, {0})", lhs, rhs)
        if not values or is_array(field.base_field):
            return exact
        template = "(({0} = '[]' OR {0} ->> 0 IN {1}) AND {2})"  # most rows fail at their first element
        return fill(template, lhs, call("", *map(parameter, values)), exact) if len(values) < 1000 else exact
    tests = [_occurs(lhs, each, field) for each in values] if len(values) <= _MOST_TESTS else []
    if tests and None not in tests:
        return fill("({0})", joined(" AND " if node.lookup_name == "contains" else " OR ", [*filter(None, tests)]))
    return call(f"pg1_array_{node.lookup_name}", lhs, rhs)


@translates(array.ArrayLenTransform)
def _length(node: Any, compiler: Any) -> Sql:
    return fill("json_array_length({0})", compiler.compile(node.lhs))


@translates(array.IndexTransform)
def _index(node: Any, compiler: Any) -> Sql:
    field = node.output_field
    cast = _INDEXED.get(type_of(node).kind, "{}")
    positions: list[int] = []
    while isinstance(node, array.IndexTransform):
        node, positions = node.lhs, [int(node.index) - 1, *positions]
    if isinstance(node, array.SliceTransform):
        raise NotSupportedError("PostgreSQL takes an index after a slice for a second slice. Use only the index.")
    if is_array(field) or not all(0 <= each < 2**31 for each in positions):
        positions = [2**31 - 1]  # PostgreSQL gives NULL, also for a part of a nested array
    template = f"({{0}} ->> '${''.join(f'[{each}]' for each in positions)}')"
    return fill(cast.format(template), compiler.compile(node))


@translates(array.SliceTransform)
def _slice(node: Any, compiler: Any) -> Sql:
    if isinstance(node.lhs, Col) and node.end is not None and 0 < node.start <= node.end < min(node.start + 8, 2**31):
        elements = ", ".join(f"{{0}} -> {place:d}" for place in range(node.start - 1, node.end))
        return fill(f"(substr({{0}}, 1, 1) || concat_ws(',', {elements}) || ']')", compiler.compile(node.lhs))
    return call("pg1_array_slice", compiler.compile(node.lhs), parameter(node.start), parameter(node.end))


@translates(ArraySubquery)
def _subquery(node: Any, compiler: Any) -> Sql:
    field = field_of(node.query)
    value, _ = element(Rewritten(node, lambda *_: ("value", []), field), compiler)
    # SQLite keeps the order of a subquery for an aggregate whose result depends on it.
    selected = collected(f"json_group_array({value})", field)
    template = f"(WITH pg1_rows(value) AS (%(subquery)s) SELECT {selected} FROM pg1_rows)"
    return node.as_sql(compiler, compiler.connection, template=template)  # type: ignore[no-any-return]
