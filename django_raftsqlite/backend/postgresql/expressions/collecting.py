"""The aggregates that PostgreSQL has and SQLite lacks, such as ArrayAgg, and Min and Max of arrays.

Each is one aggregate of SQLite with a conversion around it, which must also go around the OVER clause of a window.
"""

from __future__ import annotations

from typing import Any, Final

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db import NotSupportedError
from django.db.models import Aggregate, Max, Min, OrderBy, TextField, Window
from django.db.models.expressions import OrderByList

from ..containers import element_type, field_of, is_array, is_container, is_json
from ..translations import Sql, translates
from .by_value import collated
from .containers import element
from .json import to_json
from .sql import NO_COLLATION, Rewritten, argument, by_django, fill, refusal, replaced

_FUNCTIONS: Final = {"ARRAY_AGG", "JSONB_AGG", "STRING_AGG", "BOOL_AND", "BOOL_OR", "BIT_AND", "BIT_OR", "BIT_XOR"}
_NOTHING: Final[Sql] = ("", [])


def _name(node: Any) -> str | None:
    """Return the name of PostgreSQL's function, or None unless this module translates the aggregate."""
    if not isinstance(node, Aggregate):
        return None
    name = str(node.function).upper()
    is_extreme = name in {"MIN", "MAX"} and is_container(field_of(node.source_expressions[0]))
    return name if is_extreme or name in _FUNCTIONS else None


def collected(inner: str, field: Any) -> str:
    """Return the template that makes a stored array of a result of `json_group_array()`."""
    name = element_type(field, limits=False)
    if is_array(field):
        return f"pg1_array_stack({inner})"
    return f"pg1_array({inner}, '{name}')" if name in {"float", "numeric", "binary"} else inner


def _parts(node: Any, name: str, compiler: Any) -> tuple[str, Sql, str, Sql]:
    """Return SQLite's aggregate function, its arguments, a template, and the SQL for the template's `{1}`.

    The template converts the aggregate's result, which is its `{0}`.
    """
    source = node.source_expressions[0]
    field = field_of(source)
    if name in {"MIN", "MAX"}:
        return name, compiler.compile(collated(source, field)), NO_COLLATION, _NOTHING
    if name == "JSONB_AGG":
        return "json_group_array", to_json(source, compiler), "nullif({0}, '[]')", _NOTHING
    if name == "ARRAY_AGG":
        return "json_group_array", element(source, compiler), collected("nullif({0}, '[]')", field), _NOTHING
    operand = argument(source, compiler)
    if name.startswith("BOOL_"):
        return "min" if name == "BOOL_AND" else "max", operand, "{0}", _NOTHING
    if name.startswith("BIT_"):
        return "json_group_array", operand, f"pg1_array_bits({{0}}, '{name[4:].lower()}')", _NOTHING
    delimiter = compiler.compile(node.source_expressions[1])
    distinct = "json_group_array", fill("{0} || ''", operand), "pg1_array_join({0}, {1})", delimiter
    # SQLite allows DISTINCT only with one argument.
    return distinct if node.distinct else ("string_agg", fill("{0}, {1}", operand, delimiter), "{0}", _NOTHING)


def _filter(node: Any, compiler: Any) -> Sql:
    try:
        condition = getattr(node.filter, "condition", node.filter)  # Django 6.0 wraps it
        return _NOTHING if condition is None else fill(" FILTER (WHERE {0})", compiler.compile(condition))
    except FullResultSet:
        return _NOTHING
    except EmptyResultSet:
        return " FILTER (WHERE 0)", []


@translates(Aggregate)
def _any_value(node: Any, compiler: Any) -> Sql | None:
    """Write ANY_VALUE as MIN, which skips NULL. Django's function for SQLite takes the first row's value."""
    return by_django(replaced(node, function="MIN"), compiler) if node.function == "ANY_VALUE" else None


@translates(Aggregate, Max, Min, Window)
def _aggregate(whole: Any, compiler: Any) -> Sql | None:
    is_window = isinstance(whole, Window)
    node, window = (whole.source_expression, whole) if is_window else (whole, None)
    if (name := _name(node)) is None:
        return None
    function, arguments, conversion, extra = _parts(node, name, compiler)
    order = getattr(node, "order_by", None)
    source = node.source_expressions[0]
    if window is not None and (node.distinct or order is not None):
        raise NotSupportedError("DISTINCT and ORDER BY are not implemented for an aggregate in a window.")
    if window is not None and node.filter is not None and (getattr(window.frame, "start", None) or 0) > 0:
        # With FILTER, SQLite 3.55 leaves rows out of such a frame.
        raise refusal(f"{name} with a filter in a frame that begins after the current row", "Filter in Python.")
    if node.distinct and is_json(field_of(source)):
        arguments = fill("{0} COLLATE pg1_json", arguments)
        conversion = NO_COLLATION.format(conversion)
    if order is None and node.distinct:  # PostgreSQL finds the distinct values by sorting
        order = OrderByList(OrderBy(source))
    call = fill(
        f"{function}({'DISTINCT ' * node.distinct}{{0}} {{1}}){{2}}",
        arguments,
        _NOTHING if order is None else compiler.compile(order),
        _filter(node, compiler),
    )
    if window is not None:
        written = Rewritten(node, lambda *_: call, TextField())
        window = replaced(window, source_expression=written, output_field=TextField())
        return fill(conversion, compiler.compile(window), extra)
    return fill(conversion, call, extra)
