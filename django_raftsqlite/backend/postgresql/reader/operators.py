"""PostgreSQL's operators: which of them exists for which types, and the expression that each stands for."""

from __future__ import annotations

from datetime import timedelta
from typing import Any, Final

from django.db import models
from django.db.models.expressions import CombinedExpression, TemporalSubtraction
from django.db.models.functions import Cast

from ...functions.times import DAY
from ..expressions.search import SearchCall
from ..expressions.types import MOMENTS, NUMBERS
from . import comparisons, containers, datatypes, patterns
from .comparisons import no_operator
from .conversions import as_text, converted
from .datatypes import BOOLEAN, DURATION, FLOAT, INTEGER, TEXT, TSQUERY, TSVECTOR, UNTYPED, field_of_value
from .errors import invalid, unsupported
from .nodes import Months, Written, kind, typed

_ARITHMETIC: Final = {"+": "+", "-": "-", "*": "*", "/": "/", "%": "%%", "^": "^"}
_BITWISE: Final = {"&": "&", "|": "|", "#": "#", "<<": "<<", ">>": ">>"}
_CONNECTORS: Final = _ARITHMETIC | _BITWISE
"""Django's connector for each symbol."""

BINARY: Final = frozenset((*_CONNECTORS, *comparisons.OPERATORS, *patterns.OPERATORS, *containers.OPERATORS, "@@"))
UNARY: Final = frozenset(("+", "-", "~"))

_ON_TIMES: Final = {
    *((symbol, moment, "duration") for symbol in "+-" for moment in (*MOMENTS, "time", "duration")),
    *(("+", "duration", moment) for moment in (*MOMENTS, "time")),
    *(("-", first, second) for first in MOMENTS for second in MOMENTS),
    *(("+", "date", "integer"), ("+", "integer", "date"), ("-", "date", "integer"), ("-", "time", "time")),
    *(("+", "date", "time"), ("+", "time", "date")),
    *((symbol, "duration", number) for symbol in "*/" for number in NUMBERS),
    *(("*", number, "duration") for number in NUMBERS),
}
"""The arithmetic on dates, times and durations, each as its symbol and the kinds of its operands."""


def operate(symbol: str, left: Any, right: Any) -> Any:
    """Return `left symbol right`."""
    if symbol not in BINARY:
        raise unsupported(f"the operator {symbol}")
    if symbol not in {"=", "<>"}:
        _refuse_unlisted_types(symbol, left, right)
    if symbol in comparisons.OPERATORS:
        return comparisons.compare(symbol, left, right)
    if symbol in patterns.OPERATORS:
        return patterns.match(symbol, left, right)
    if symbol == "@@":
        return _search(left, right)
    if symbol == "||":
        return concatenate([left, right])
    if symbol in _CONNECTORS and (symbol, kind(left)) != ("-", "json"):
        return _arithmetic(symbol, left, right)
    return containers.operate(symbol, left, right)


def _refuse_unlisted_types(symbol: str, *nodes: Any) -> None:
    """Refuse an operator that has a meaning of its own for an operand's type, as `<<` has for a network."""
    for node in nodes:
        if isinstance(column := getattr(node, "target", None), datatypes.UnlistedType):
            raise unsupported(f"the operator {symbol} on the type {column.declared_type}")
        if kind(node) == "inet" and symbol in {*_BITWISE, "+", "-", "&&"}:
            raise unsupported(f"the operator {symbol} on an IP address")


def operate_on_one(symbol: str, node: Any) -> Any:
    """Return `symbol node`."""
    if symbol not in UNARY:
        raise unsupported(f"the operator {symbol} before a value")
    found = kind(node)
    if symbol == "~" and found in {"integer", "other"}:
        return Written("(~{0})", field_of_value(node), node)
    if symbol == "-" and found == "months":
        return Months(*(operate_on_one("-", each) for each in node.operands))
    if symbol == "-" and found == "duration":
        return _arithmetic("-", models.Value(timedelta()), node)
    if symbol == "~" or found not in {*NUMBERS, "other"}:
        raise no_operator(symbol, node)
    if symbol == "+":
        return node
    return Written("(-{0})", FLOAT, node) if found == "float" else _arithmetic("-", models.Value(0), node)


def _arithmetic(symbol: str, left: Any, right: Any) -> Any:
    if "months" in {kind(left), kind(right)}:
        return _with_months(symbol, left, right)
    left, right = map(_as_number, (left, right))
    if {kind(left), kind(right)} in ({"other"}, {"other", "integer"}) and symbol not in "^#":
        # SQLite computes with a value of an unknown type, which may be an integer or a float.
        return Written(f"({{0}} {_CONNECTORS[symbol]} {{1}})", UNTYPED, left, right)
    left, right = _beside(symbol, left, right, is_left=True), _beside(symbol, right, left, is_left=False)
    kinds = kind(left), kind(right)
    if not _exists(symbol, *kinds):
        raise no_operator(symbol, left, right)
    if kinds == ("time", "time"):
        return TemporalSubtraction(left, right)
    if kinds in {("date", "time"), ("time", "date")}:
        left, right = (Cast(each, DURATION) if kind(each) == "time" else each for each in (left, right))
    found = typed(CombinedExpression(left, _CONNECTORS[symbol], right))
    return Written(f"({{0}} / {DAY})", INTEGER, found) if kinds == ("date", "date") else found


def _as_number(node: Any) -> Any:
    """Return an operand of arithmetic. SQLite's own CREATE TABLE AS declares a column of decimals as NUM."""
    is_decimal = getattr(getattr(node, "target", None), "declared_type", None) == "num" and kind(node) == "other"
    return converted(node, datatypes.NUMERIC) if is_decimal else node


def _exists(symbol: str, left: str, right: str) -> bool:
    if left not in NUMBERS or right not in NUMBERS:
        return (symbol, left, right) in _ON_TIMES
    if symbol in _BITWISE:
        return left == right == "integer"
    return symbol != "%" or "float" not in {left, right}


def _beside(symbol: str, node: Any, other: Any, *, is_left: bool) -> Any:
    """If ``node`` has no type, give it the one that PostgreSQL chooses from the operator and the other operand."""
    if kind(node) not in {"unknown", "other"}:
        return node
    beside = kind(other)
    if beside in {"unknown", "other"} or (symbol, beside) == ("+", "date"):
        raise invalid(f"operator is not unique: unknown {symbol} {datatypes.shown(beside)}")
    if symbol == "+" and beside in {*MOMENTS, "time"}:
        return converted(node, DURATION)
    if beside == "duration" and (symbol == "*" or (symbol == "/" and not is_left)):
        return converted(node, FLOAT)
    return converted(node, field_of_value(other))


def _with_months(symbol: str, left: Any, right: Any) -> Any:
    if symbol in "+*" and kind(left) == "months" and kind(right) != "months":
        left, right = right, left
    if kind(right) == "months" and symbol == "*" and kind(left) == "integer":
        return Months(*(_arithmetic("*", each, left) for each in right.operands))
    if kind(right) == "months" and symbol in "+-" and kind(left) in MOMENTS:
        months = right.months if symbol == "+" else operate_on_one("-", right.months)
        field = datatypes.DATETIME if kind(left) == "datetime" else datatypes.TIMESTAMP
        return _arithmetic(symbol, containers.call("pg3_add_months", field, left, months), right.rest)
    if symbol in "+-" and {kind(left), kind(right)} <= {"months", "duration"}:
        parts = (each.operands if kind(each) == "months" else (models.Value(0), each) for each in (left, right))
        return Months(*(_arithmetic(symbol, *pair) for pair in zip(*parts, strict=True)))
    raise unsupported(f"this use of the operator {symbol} on an interval with months or years")


def concatenate(nodes: list[Any]) -> Any:
    """Return `a || b`."""
    left, right = nodes
    kinds = {kind(left), kind(right)}
    if "other" in kinds and TSVECTOR in map(field_of_value, nodes):
        return containers.call("pg1_tsvector_concat", TSVECTOR, *(converted(each, TSVECTOR) for each in nodes))
    if "other" in kinds and TSQUERY in map(field_of_value, nodes):
        return containers.call("pg1_tsquery_or", TSQUERY, *(converted(each, TSQUERY) for each in nodes))
    if "array" in kinds or ("json" in kinds and "text" not in kinds):
        return containers.operate("||", left, right)
    if "binary" in kinds and kinds <= {"binary", "unknown"}:
        parts = (converted(each, datatypes.BINARY) for each in nodes)
        return Written("CAST({0} || {1} AS BLOB)", datatypes.BINARY, *parts)
    if kinds.isdisjoint(("text", "unknown", "other")):
        raise no_operator("||", left, right)
    return Written("({0} || {1})", TEXT, *map(as_text, nodes))


def _search(left: Any, right: Any) -> Any:
    """Return `left @@ right`, in which either side may be the query."""
    if kind(left) == "other" and field_of_value(left) is TSQUERY:
        left, right = right, left
    if kind(left) == "text":
        left = SearchCall("to_tsvector", TSVECTOR, left)
    if kind(right) == "text":
        right = SearchCall("plainto_tsquery", TSQUERY, right)
    if not {kind(left), kind(right)} <= {"other", "unknown"}:
        raise no_operator("@@", left, right)
    return containers.call("pg1_ts_match", BOOLEAN, converted(left, TSVECTOR), converted(right, TSQUERY))
