"""The operators that compare two values, two rows, or a value with a list."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from django.db import models
from django.db.models import lookups

from ..expressions.types import MOMENTS, NUMBERS
from . import datatypes
from .conversions import adopted, common_field, converted, converts, equality_key, resolved
from .datatypes import BOOLEAN, field_of_value, shown
from .errors import invalid, unsupported
from .nodes import Row, Written, all_of, any_of, is_volatile, kind, left_side, negated, repeatable

LOOKUPS: Final[dict[str, Any]] = {
    "=": lookups.Exact,
    "<": lookups.LessThan,
    "<=": lookups.LessThanOrEqual,
    ">": lookups.GreaterThan,
    ">=": lookups.GreaterThanOrEqual,
}
OPERATORS: Final = frozenset((*LOOKUPS, "<>"))


def no_operator(symbol: str, *nodes: Any) -> Exception:
    """Return the error for an operator that PostgreSQL lacks for these operands."""
    if "time" in (kinds := set(map(kind, nodes))) and kinds <= {"time", "duration", *NUMBERS} and symbol in "*/<>=+-":
        return unsupported("a time of day in the place of an interval, unless it is cast to one,")
    *left, right = (shown(kind(each)) for each in nodes)
    return invalid(f"operator does not exist: {' '.join([*left, symbol, right])}")


def _comparable(symbol: str, left: Any, *others: Any) -> list[Any]:
    """Convert the operands of a comparison to a common type, so that the ORM's lookups can compare them.

    Numbers, dates and timestamps keep their types, since the translations of the lookups convert those.
    """
    nodes = [each.length(360) if kind(each) == "months" else each for each in (left, *others)]
    if len(nodes) == 2 and kind(nodes[0]) != kind(nodes[1]) and not {"unknown", "row"} & {*map(kind, nodes)}:
        nodes = [adopted(each, field_of_value(other)) for each, other in zip(nodes, reversed(nodes), strict=True)]
    known = [each for each in nodes if kind(each) not in {"unknown", "other"}]
    for each in known[1:]:
        if not (converts(kind(each), kind(known[0])) or converts(kind(known[0]), kind(each))):
            raise no_operator(symbol, known[0], each)
    field = common_field(nodes, "the compared")
    field = datatypes.JSONB if datatypes.kind_of_field(field) == "json" else field
    # SQLite itself compares a value of an unknown type with a text. A cast would keep it from using an index.
    kept = {*NUMBERS, *MOMENTS, "other"} if field is datatypes.TEXT else {*NUMBERS, *MOMENTS}
    return [resolved(each) if kind(each) in kept else converted(each, field) for each in nodes]


def compare(symbol: str, left: Any, right: Any) -> Any:
    """Return the condition for one of the :data:`OPERATORS`."""
    if isinstance(left, Row) or isinstance(right, Row):
        return _compare_rows(symbol, pairs(left, right))
    left, right = _comparable(symbol, left, right)
    equal = LOOKUPS.get(symbol, lookups.Exact)(left_side(left), right)
    return negated(equal) if symbol == "<>" else equal


def pairs(left: Any, right: Any) -> list[tuple[Any, Any]]:
    """Return the members of two rows, side by side."""
    if not (isinstance(left, Row) and isinstance(right, Row)):
        raise no_operator("=", left, right)
    if len(left.operands) != len(right.operands):
        raise invalid("unequal number of entries in row expressions")
    return list(zip(left.operands, right.operands, strict=True))


def _compare_rows(symbol: str, members: list[tuple[Any, Any]]) -> Any:
    if symbol in {"=", "<>"}:
        equal = all_of([compare("=", *pair) for pair in members])
        return equal if symbol == "=" else negated(equal)
    found = compare(symbol, *members[-1])
    for pair in reversed(members[:-1]):
        first, second = (repeatable(each, "the order of rows") for each in pair)
        # `(a, b) < (c, d)` becomes `a <= c AND (a < c OR b < d)`. The first condition lets SQLite use an index.
        found = all_of([compare(f"{symbol[0]}=", first, second), any_of([compare(symbol[0], first, second), found])])
    return found


def not_distinct(left: Any, right: Any) -> Any:
    """Return the condition for IS NOT DISTINCT FROM."""
    if isinstance(left, Row) or isinstance(right, Row):
        return all_of([not_distinct(*pair) for pair in pairs(left, right)])
    nodes = _comparable("=", left, right)
    field = common_field(nodes, "the compared")
    return Written("({0} IS {1})", BOOLEAN, *(equality_key(each, field) for each in nodes))


def between(value: Any, low: Any, high: Any) -> Any:
    if not is_volatile(value):
        return all_of([compare(">=", value, low), compare("<=", value, high)])
    value, *ends = _comparable("<=", value, low, high)
    return lookups.Range(left_side(value), ends)


def among(value: Any, items: Sequence[Any]) -> Any:
    """Return the condition for `value IN (items)`."""
    if isinstance(value, Row) or len(items) == 1:
        return any_of([compare("=", value if len(items) == 1 else repeatable(value, "IN"), each) for each in items])
    value, *items = _comparable("=", value, *items)
    return lookups.In(left_side(value), items)


def is_null(node: Any, *, is_negated: bool) -> Any:
    if isinstance(node, Row):
        return all_of([is_null(each, is_negated=is_negated) for each in node.operands])
    value = node.rest if kind(node) == "months" else resolved(node)
    # For a constant, Django's IsNull would raise EmptyResultSet or FullResultSet instead of returning SQL.
    if isinstance(value, models.Value):
        return Written("(1)" if is_negated == (value.value is not None) else "(0)", BOOLEAN)
    return lookups.IsNull(left_side(value), not is_negated)


def keys(values: Sequence[Any], columns: Sequence[Any]) -> tuple[list[Any], list[Any]]:
    """Return the two sides of `(values) IN (SELECT columns)`, in the forms that SQLite can compare."""
    if len(values) != len(columns):
        raise invalid(f"subquery has too {'many' if len(columns) > len(values) else 'few'} columns")
    sides = []
    for pair in zip(values, columns, strict=True):
        nodes = _comparable("=", *pair)
        kinds = set(map(kind, nodes))
        field = common_field(nodes, "the compared")
        is_alike = kinds <= {"integer", "numeric"}  # SQLite compares them, and keeps a column's index
        sides.append([equality_key(each, field_of_value(each) if is_alike else field) for each in nodes])
    return [value for value, _ in sides], [column for _, column in sides]
