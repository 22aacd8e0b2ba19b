"""The functions that give rows, such as `unnest()`.

Each builder returns the SQL of an item of FROM, and a relation with that item's columns. The last column numbers the
rows, for WITH ORDINALITY. Its node is None if the function does not support that.
"""

from __future__ import annotations

from datetime import timedelta
from functools import partial
from typing import Any, Final

from django.db import DataError, models

from ..expressions.sql import call, fill
from ..translations import Sql
from . import comparisons, containers, datatypes, operators
from .conversions import converted, unified
from .datatypes import BIGINT, JSON, JSONB, TEXT, UNTYPED, field_of_value, kind_of_field
from .errors import invalid, unsupported
from .moments import interval
from .nodes import Compiled, Written, is_volatile, kind, value_sql
from .parameters import integer_of, value_of
from .rows import Select, Shape, computed_column, name_at, relation_of
from .scopes import Column, Reading, Relation, sql_name
from .signatures import Signatures

Source = tuple[Sql, Relation]


def _walk(reading: Reading, function: str, node: Any) -> tuple[Sql, str]:
    """Return the call of one of SQLite's functions that walk through JSON, and its quoted alias."""
    alias = sql_name(reading.new_alias("each"))
    return fill(f"{function}({{0}}) AS {{1}}", value_sql(node, reading.compiler), (alias, [])), alias


def _column(alias: str, name: str) -> Any:
    return Compiled((f"{alias}.{name}", []), UNTYPED, is_simple=True)


def _place(alias: str) -> Column:
    return Column("ordinality", Written("({0} + 1)", BIGINT, _column(alias, "key")))


def unnest(reading: Reading, array: Any) -> Source:
    field = field_of_value(array).base_field
    source, alias = _walk(reading, "json_each", Written("pg3_array_flat({0})", UNTYPED, array))
    value = containers.element_of(_column(alias, "value"), field)
    return source, Relation(None, None, [Column("unnest", value), _place(alias)])


def _side_by_side(reading: Reading, *arrays: Any) -> Source:
    """Return `unnest()` of several arrays."""
    texts = containers.call("json_array", UNTYPED, *(Written("({0} || '')", UNTYPED, each) for each in arrays))
    source, alias = _walk(reading, "json_each", containers.call("pg3_array_zip", UNTYPED, texts))
    columns = []
    for place, array in enumerate(arrays):
        value = Written(f"({{0}} ->> {place})", UNTYPED, _column(alias, "value"))
        columns.append(Column("unnest", containers.element_of(value, field_of_value(array).base_field)))
    return source, Relation(None, None, [*columns, _place(alias)])


def _members(expected: str, field: Any, reading: Reading, document: Any) -> Source:
    """Return the elements of a JSON array, or the keys and values of an object. ``field`` is the values' type."""
    checked = Written(f"pg3_json_expect({{0}}, '{expected}')", JSONB, document)
    source, alias = _walk(reading, "json_each", checked)
    value = Written("({0} -> {1})", JSONB, _column(alias, "json"), _column(alias, "fullkey"))
    value = containers.text_of(value) if field is TEXT else Written("{0}", field, value)
    if expected == "array":
        return source, Relation(None, None, [Column("value", value), _place(alias)])
    key = Written("{0}", TEXT, _column(alias, "key"))
    return source, Relation(None, None, [Column("key", key), Column("value", value), Column("ordinality", None)])


def _keys(reading: Reading, document: Any) -> Source:
    source, relation = _members("object", JSONB, reading, document)
    key, _, place = relation.columns()
    return source, Relation(None, None, [Column("jsonb_object_keys", key.node), place])


def lateral(select: Select) -> Source:
    """Return a LATERAL subquery.

    In SQLite's FROM, only a function sees the items before it. So the rows travel as JSON, through `json_each()`.
    """
    reading = select.reading
    rows = select.rows()
    alias = sql_name(reading.new_alias("lateral"))
    ways = [_WAYS_THROUGH_JSON.get(kind_of_field(each.field), _AS_IT_IS) for each in rows.shapes]
    packed = call("json_array", *((pack.format(name_at(place)), []) for place, (pack, _) in enumerate(ways)))
    source = fill("json_each((SELECT json_group_array({0}) FROM ({1}))) AS {2}", packed, rows.sql, (alias, []))
    columns = []
    for place, (shape, (_, unpack)) in enumerate(zip(rows.shapes, ways, strict=True)):
        value = unpack.format(f"({alias}.value ->> {place})")
        columns.append(Column(shape.name, computed_column(shape, (value, []))))
    return source, Relation(None, None, columns)


_AS_IT_IS: Final = ("{0}", "{0}")
_WAYS_THROUGH_JSON: Final = {
    # The concatenation keeps SQLite from embedding a text that one of its JSON functions has made.
    **dict.fromkeys(("text", "json", "array"), ("{0} || ''", "{0}")),
    "binary": ("iif({0} ISNULL, NULL, hex({0}))", "unhex({0})"),
    "float": ("pg1_text('float', {0})", "pg1_parse('float', {0})"),
}
"""For some kinds, two templates: one packs a stored value for `json_array()`, and the other unpacks it again."""


def _series(reading: Reading, start: Any, stop: Any, step: Any = None) -> Source:
    if any(is_volatile(each) for each in (start, stop)):
        raise unsupported("generate_series() with a random bound")
    (start, stop), field = unified([start, stop], "generate_series")
    if kind(start) == "date":
        field = datatypes.DATETIME
        start, stop = (converted(each, field) for each in (start, stop))
    if kind(start) not in {"integer", "datetime", "timestamp"} or (step is None and kind(start) != "integer"):
        raise unsupported("generate_series() of anything but integers, or of moments with a step,")
    step = models.Value(1) if step is None else step
    if kind(step) == "unknown":
        step = _step_of(step, field)
    alias = reading.new_alias("series")
    shapes = [Shape("generate_series", field, is_computed=True), Shape("ordinality", BIGINT)]
    relation = relation_of(shapes, None, alias)
    following = operators.operate("+", relation.columns()[0].node, step)
    if kind(following) != kind(start):
        raise invalid("function generate_series() does not exist for these types")
    within = "<=" if _rises(step) else ">="
    parts = (start, comparisons.compare(within, start, stop), following, comparisons.compare(within, following, stop))
    template = (
        "(WITH RECURSIVE {4}(column1, column2) AS (SELECT {0}, 1 WHERE {1} "
        "UNION ALL SELECT {2}, column2 + 1 FROM {4} WHERE {3}) SELECT * FROM {4}) AS {4}"
    )
    return fill(template, *(value_sql(each, reading.compiler) for each in parts), (sql_name(alias), [])), relation


def _step_of(literal: Any, field: Any) -> Any:
    text = literal.value_now()
    if text is None:
        return literal
    return models.Value(integer_of(literal, "a step")) if kind_of_field(field) == "integer" else interval(text)


def _rises(step: Any) -> bool:
    parts = step.operands if kind(step) == "months" else [step]
    sizes = [value_of(each, "a step of generate_series()") for each in parts]
    if not all(isinstance(each, int | timedelta) for each in sizes):
        raise unsupported("a step of generate_series() that is NULL, or no integer and no interval,")
    signs = {size > type(size)() for size in sizes if size}
    if not signs:
        raise DataError("step size cannot equal zero")
    if len(signs) > 1:
        raise unsupported("a step of generate_series() whose months and days differ in sign")
    return bool(signs.pop())


FUNCTIONS: Final[dict[str, Signatures]] = {
    "unnest": {"array": unnest, "array array array ...": _side_by_side},
    "generate_series": dict.fromkeys(("any any", "any any any"), _series),
    "jsonb_array_elements": {"json": partial(_members, "array", JSONB)},
    "json_array_elements": {"json": partial(_members, "array", JSON)},
    "jsonb_array_elements_text": {"json": partial(_members, "array", TEXT)},
    "json_array_elements_text": {"json": partial(_members, "array", TEXT)},
    "jsonb_each": {"json": partial(_members, "object", JSONB)},
    "jsonb_each_text": {"json": partial(_members, "object", TEXT)},
    "jsonb_object_keys": {"json": _keys},
}
