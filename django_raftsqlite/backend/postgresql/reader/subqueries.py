"""A subquery or an array as a set of values: IN, ANY, ALL and ARRAY()."""

from __future__ import annotations

from typing import Any

from ..expressions.collecting import collected
from ..expressions.sql import fill
from . import comparisons, containers, datatypes, operators, set_functions
from .conversions import condition, converted, converts
from .datatypes import BOOLEAN, UNTYPED, field_of_value, kind_of_field
from .errors import invalid, unsupported
from .nodes import Compiled, Row, Written, kind, negated, value_sql
from .rows import Select, only_column
from .scopes import Reading


def among(value: Any, select: Select) -> Any:
    """Return `value IN (select)`."""
    select = select.for_new_values()
    values, columns = comparisons.keys(value.operands if isinstance(value, Row) else [value], select.nodes)
    rows = Compiled(fill("({0})", select.values(columns)), UNTYPED)
    places = ", ".join(f"{{{place}}}" for place in range(1, len(values) + 1))
    return Written(f"({places if len(values) == 1 else f'({places})'} IN {{0}})", BOOLEAN, rows, *values)


def quantified(symbol: str, value: Any, select: Select, *, is_all: bool) -> Any:
    """Return `value symbol ANY (select)`, or the same with ALL."""
    if (symbol, is_all) in {("=", False), ("<>", True)}:
        return negated(among(value, select)) if is_all else among(value, select)
    if value.contains_over_clause or value.contains_aggregate:
        raise unsupported(f"an aggregate or a window function before {symbol} {'ALL' if is_all else 'ANY'}")
    rows = Select.of(select.rows(), select.reading)
    member = Row(rows.nodes) if isinstance(value, Row) else only_column(rows)
    test = condition(operators.operate(symbol, value, member), "ANY")
    # ANY is true if one test is true, else NULL if one is NULL, else false. So NULL ranks as 0.5, and the highest
    # rank decides. `ALL (test)` is computed as `NOT ANY (NOT test)`.
    result = value_sql(negated(test) if is_all else test, select.reading.compiler)
    ranks = rows.sql([fill("ifnull({0}, 0.5)", result)])
    best = fill("CASE ({0} ORDER BY 1 DESC LIMIT 1) WHEN 1 THEN 1 WHEN 0.5 THEN NULL ELSE 0 END", ranks)
    found = Compiled(best, BOOLEAN)
    return negated(found) if is_all else found


def elements(array: Any, beside: Any, reading: Reading) -> Select:
    """Return the elements of the array after ANY or ALL. A literal gets the type of the value ``beside`` it."""
    if not converts(kind(array), "array"):
        raise invalid("op ANY/ALL (array) requires array on right side")
    if kind(array) != "array":
        element = datatypes.TEXT if kind(beside) == "unknown" else field_of_value(beside)
        array = converted(array, datatypes.array_of(datatypes.NUMERIC if kind(beside) == "numeric" else element))
    # With NULL in place of the array, each comparison is NULL.
    source, relation = set_functions.unnest(reading, Written("ifnull({0}, '[null]')", field_of_value(array), array))
    return Select(reading, relation.columns()[:1], source)


def array_of(select: Select) -> Any:
    """Return `ARRAY(select)`. SQLite keeps a subquery's order for an aggregate whose result depends on it."""
    rows = Select.of(select.rows(), select.reading)
    value = only_column(rows)
    field = field_of_value(value)
    element = value_sql(containers.element(value), select.reading.compiler)
    gathered = fill(collected("json_group_array({0})", field), element)
    whole = field if kind_of_field(field) == "array" else datatypes.array_of(field)
    return Compiled(fill("({0})", rows.sql([gathered])), whole, is_volatile=select.is_volatile)
