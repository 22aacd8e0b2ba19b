"""The operators and constructors of JSON and arrays."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final

from django.db import models
from django.db.models.expressions import Col
from django.db.models.fields import json as keys

from ...functions.json import index_of, key_order
from ..containers import element_type
from ..expressions import containers as stored
from ..expressions.json import to_json
from ..expressions.sql import Rewritten
from . import datatypes
from .comparisons import no_operator
from .conversions import as_text, canonical, common_field, converted, converts, resolved, unified
from .datatypes import BOOLEAN, BUILT_JSONB, INTEGER, JSON, JSONB, TEXT, TEXTS, UNTYPED, field_of_value, kind_of_field
from .errors import invalid, unsupported
from .nodes import Row, Written, kind, left_side, null, repeatable, retyped


def call(function: str, field: Any, *arguments: Any) -> Any:
    """Return a call of a SQL function, SQLite's or this package's, whose result has the type of ``field``."""
    places = ", ".join(f"{{{place}}}" for place in range(len(arguments)))
    return Written(f"{function}({places})", field, *arguments)


# ---- JSON


def _member(document: Any, step: Any) -> Any:
    """Return `document -> step`."""
    whole = canonical(document)
    if kind(step) == "integer":
        if isinstance(step, models.Value):
            return keys.KeyTransform(step.value, _apart(whole), output_field=JSONB)
        return Written("iif({1} ISNULL, NULL, pg1_json_get({0}, {1}))", JSONB, whole, step)
    key = resolved(step)
    if isinstance(key, models.Value) and index_of(key.value) is None and not key.value.replace("_", "").isdigit():
        return keys.KeyTransform(key.value, whole if _has_no_positions(whole) else _apart(whole), output_field=JSONB)
    return call("pg3_json_key", JSONB, whole, key)


def _has_no_positions(node: Any) -> bool:
    is_key = isinstance(node, keys.KeyTransform)
    return not is_key or (index_of(node.key_name) is None and _has_no_positions(node.lhs))


def _apart(node: Any) -> Any:
    """Wrap a KeyTransform, so that a further KeyTransform on it is not merged with it into one JSON path.

    In a path of several steps, a number matches both an array's position and an object's key, as with `#>`. But
    `doc -> 'a' -> 0` must match only the position, and so must not become the path `{a,0}`.
    """
    return retyped(node, JSONB) if isinstance(node, keys.KeyTransform) else node


def text_of(member: Any) -> Any:
    """Return what `->>` makes of the result of `->`."""
    if type(member) is keys.KeyTransform:
        return keys.KeyTextTransform(member.key_name, member.lhs)
    return call("pg1_json_text", TEXT, member)


def at_path(document: Any, path: Any) -> Any:
    return call("pg3_json_path", JSONB, canonical(document), converted(path, TEXTS))


def _like_the_whole(member: Any, document: Any) -> Any:
    return retyped(member, JSON) if kind(document) == "json" and field_of_value(document) is JSON else member


def _has_keys(document: Any, names: Any, *, needs_all: bool) -> Any:
    # PostgreSQL skips the keys that are NULL.
    test = f"pg1_json_has_keys({{0}}, array_remove({{1}}, NULL), {needs_all:d})"
    return Written(f"iif({{1}} ISNULL, NULL, {test})", BOOLEAN, canonical(document), converted(names, TEXTS))


def _without(document: Any, what: Any) -> Any:
    if kind(what) == "array":
        return call("pg3_json_remove_keys", JSONB, canonical(document), what)
    return call("pg3_json_remove", JSONB, canonical(document), resolved(what))


def _without_path(document: Any, path: Any) -> Any:
    return call("pg3_json_remove_path", JSONB, canonical(document), converted(path, TEXTS))


_STEPS: Final = {"text", "integer"}
_JSON_OPERATORS: Final[dict[str, tuple[set[str], Callable[[Any, Any], Any]]]] = {
    "->": (_STEPS, lambda left, right: _like_the_whole(_member(left, right), left)),
    "->>": (_STEPS, lambda left, right: text_of(_member(left, right))),
    "#>": ({"array"}, lambda left, right: _like_the_whole(at_path(left, right), left)),
    "#>>": ({"array"}, lambda left, right: text_of(at_path(left, right))),
    "@>": ({"json"}, lambda left, right: keys.DataContains(left_side(canonical(left)), canonical(right))),
    "<@": ({"json"}, lambda left, right: keys.ContainedBy(left_side(canonical(left)), canonical(right))),
    "?": ({"text"}, lambda left, right: keys.HasKey(left_side(canonical(left)), resolved(right))),
    "?|": ({"array"}, lambda left, right: _has_keys(left, right, needs_all=False)),
    "?&": ({"array"}, lambda left, right: _has_keys(left, right, needs_all=True)),
    "||": ({"json"}, lambda left, right: call("pg3_json_concat", JSONB, canonical(left), canonical(right))),
    "-": ({*_STEPS, "array"}, _without),
    "#-": ({"array"}, _without_path),
}
"""For each operator, the kinds of its right operand, and its function. The left operand is JSON."""
_ARRAY_TESTS: Final = {
    "@>": "pg1_array_contains({0}, {1})",
    "<@": "pg1_array_contains({1}, {0})",
    "&&": "pg1_array_overlap({0}, {1})",
}
OPERATORS: Final = frozenset((*_JSON_OPERATORS, *_ARRAY_TESTS))


def operate(symbol: str, left: Any, right: Any) -> Any:
    """Return the result of one of the :data:`OPERATORS`, of whose operands one is JSON or an array, or may be."""
    kinds = {kind(left), kind(right)}
    if "array" in kinds and "json" not in kinds and symbol in {"||", *_ARRAY_TESTS}:
        return _joined_arrays(left, right) if symbol == "||" else _array_test(symbol, left, right)
    if symbol in _JSON_OPERATORS and converts(kind(left), "json"):
        allowed, function = _JSON_OPERATORS[symbol]
        if any(converts(kind(right), each) for each in allowed):
            return function(left, right)
    raise no_operator(symbol, left, right)


def embedded(node: Any, field: Any) -> Any:
    """Return any value as an argument of SQLite's functions that build JSON of a field's type."""
    if isinstance(node, Row):
        node = _object_of_row(node, field)
    if kind(node) == "numeric":
        return Written("json({0})", UNTYPED, as_text(node))
    if kind(node) == "json" and field_of_value(node) in (field, BUILT_JSONB):
        return Written("json({0})", UNTYPED, node)
    return Rewritten(canonical(node) if kind(node) == "json" else resolved(node), to_json, UNTYPED)


def _object_of_row(row: Row, field: Any) -> Any:
    pairs = zip(map(models.Value, row.names), row.operands, strict=True)
    found = json_object([each for pair in pairs for each in pair], field)
    if not row.is_optional:
        return found
    required = [each for each in row.operands if type(each) is Col and not each.target.null]
    if not required:
        raise unsupported("the JSON of an outer join's row, all of whose columns may be NULL,")
    return Written("iif({0} ISNULL, NULL, {1})", field_of_value(found), required[0], found)


def json_key(node: Any) -> Any:
    """Return any value as the key of an object, which must not be NULL."""
    key = as_text(node)
    return key if isinstance(key, models.Value) else call("pg3_json_label", TEXT, key)


def json_array(values: Sequence[Any], field: Any) -> Any:
    return call("json_array", field, *(embedded(each, field) for each in values))


def json_object(arguments: Sequence[Any], field: Any) -> Any:
    """Return the JSON object for the arguments `key, value, key, value, ...`."""
    if len(arguments) % 2:
        raise invalid("argument list must have even number of elements")
    given = zip(arguments[::2], arguments[1::2], strict=True)
    pairs = [(json_key(key), embedded(value, field)) for key, value in given]
    has_known_keys = all(isinstance(key, models.Value) for key, _ in pairs)
    if field is not JSON and has_known_keys:  # in jsonb, the keys are sorted, and the last of equal ones wins
        by_key = {key.value: (key, value) for key, value in pairs}
        pairs = [by_key[name] for name in sorted(by_key, key=key_order)]
    found = call("json_object", field, *(each for pair in pairs for each in pair))
    return found if field is JSON or has_known_keys else call("pg1_json", JSONB, found)


def json_value(node: Any, field: Any) -> Any:
    """Return `to_jsonb(node)`."""
    value = embedded(node, field)
    if isinstance(node, Row):
        return retyped(value, field)
    return Written("iif({0} ISNULL, NULL, json_quote({1}))", field, repeatable(resolved(node), "to_jsonb()"), value)


# ---- arrays


def array(elements: Sequence[Any], field: Any = None) -> Any:
    """Return `ARRAY[elements]`. ``field`` is the type of the elements, if a cast has given it."""
    if not elements and field is None:
        raise invalid("cannot determine type of empty array")
    if field is None:
        elements, field = unified(elements, "ARRAY")
    if kind_of_field(field) == "array":  # its elements become a further dimension
        return Written("pg1_array({0}, {1})", field, *_listed(elements, field))
    if field is datatypes.NUMERIC and elements:
        as_arrays = [null(datatypes.array_of(field_of_value(each))) for each in elements]
        field = common_field(as_arrays, "ARRAY").base_field  # which has the most places
    return Written("pg1_array({0}, {1})", datatypes.array_of(field), *_listed(elements, field))


def _listed(elements: Sequence[Any], field: Any) -> tuple[Any, Any]:
    name = element_type(field, limits=False)
    return call("json_array", UNTYPED, *map(element, elements)), models.Value(name.partition("(")[0])


def element(node: Any) -> Any:
    """Return a value as an argument of SQLite's functions that build the stored text of an array."""
    return Rewritten(node, stored.element, UNTYPED)


def same_arrays(left: Any, right: Any, symbol: str) -> tuple[Any, Any, Any]:
    """Return two arrays in their common type, and that type."""
    if not all(converts(kind(each), "array") for each in (left, right)):
        raise no_operator(symbol, left, right)
    (left, right), field = unified([left, right], "the arrays'")
    return left, right, field


def _array_test(symbol: str, left: Any, right: Any) -> Any:
    kinds = {kind_of_field(field_of_value(each).base_field) for each in (left, right) if kind(each) == "array"}
    if len(kinds - {"other"}) > 1:  # unlike ||, these convert no elements
        raise no_operator(symbol, left, right)
    return Written(_ARRAY_TESTS[symbol], BOOLEAN, *same_arrays(left, right, symbol)[:2])


def _joined_arrays(left: Any, right: Any) -> Any:
    parts = [each if kind(each) in {"array", "unknown"} else array([each]) for each in (left, right)]
    left, right, field = same_arrays(parts[0], parts[1], "||")
    return call("array_cat", field, left, right)


def element_of(stored_value: Any, field: Any) -> Any:
    """Return an element that SQLite's JSON functions have taken from an array, in the form that a column has."""
    kind_of_element = kind_of_field(field)
    text = {"float": "CAST({0} AS REAL)", "binary": "unhex({0})"}.get(kind_of_element, "{0}")
    return Written(text, field, stored_value)


def subscripted(whole: Any, positions: list[Any]) -> Any:
    """Return `whole[position]...`, for an array or for JSON."""
    if kind(whole) == "json":
        for step in positions:
            whole = _member(whole, step)
        return whole
    if kind(whole) != "array":
        raise invalid(f"cannot subscript type {datatypes.shown(kind(whole))}")
    # Positions count from 1. A lower one is replaced by 2**31 - 1, which no array reaches, and so gives NULL.
    # Too few positions, such as `a[1]` for an array of two dimensions, also give NULL.
    places = range(1, len(positions) + 1)
    steps = [f"'[' || iif({{{place}}} < 1, {2**31 - 1}, {{{place}}} - 1) || ']'" for place in places]
    path = f"'$' || {' || '.join(steps)}"
    operands = [whole, *(_position(each) for each in positions)]
    found = Written(f"iif(json_type({{0}}, {path}) = 'array', NULL, {{0}} ->> ({path}))", UNTYPED, *operands)
    return element_of(found, field_of_value(whole).base_field)


def _position(node: Any) -> Any:
    if not converts(kind(node), "float"):
        raise invalid("array subscript must have type integer")
    return converted(node, INTEGER)


def sliced(whole: Any, start: Any, end: Any) -> Any:
    """Return `whole[start:end]`. Either end may be None."""
    if kind(whole) != "array":
        raise unsupported(f"a slice of the type {datatypes.shown(kind(whole))}")
    first = models.Value(1) if start is None else _position(start)
    last = models.Value(2**31 - 1) if end is None else _position(end)
    text = "iif({1} + {2} ISNULL, NULL, pg1_array_slice({0}, {1}, {2}))"
    return Written(text, field_of_value(whole), whole, first, last)
