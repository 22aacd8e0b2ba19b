"""Reads a project's own ``Func`` as Django's expressions, if its template is plain arithmetic.

SQLite would accept a template such as `ROUND(%(expressions)s, 2)`, compute it in floats, and lose a cent. Arithmetic
and calls have the same syntax in SQL as in Python, so Python's parser reads them. Nothing is evaluated.
"""

from __future__ import annotations

import ast
import re
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

from django.db import models
from django.db.models import functions
from django.db.models.expressions import CombinedExpression

from ....core.common.authorship import is_djangos

_OPERATORS: Final[dict[type, str]] = {ast.Add: "+", ast.Sub: "-", ast.Mult: "*", ast.Div: "/", ast.Mod: "%%"}
_FUNCTIONS: Final[dict[str, Any]] = {
    **{name.lower(): getattr(functions, name) for name in ("Round", "Ceil", "Floor", "Abs", "Sign", "Mod", "Power")},
    **{name.lower(): getattr(functions, name) for name in ("Coalesce", "NullIf", "Greatest", "Least")},
    **{name.lower(): getattr(models, name) for name in ("Sum", "Avg", "Min", "Max", "Count")},
    "ceiling": functions.Ceil,
    "cast": lambda value, digits=None, places=0: functions.Cast(value, _decimal_field(digits, places)),
    "trunc": lambda value, places=None: _truncated(value, 0 if places is None else places.value),
}
_TO_NUMERIC: Final = re.compile(r"\bas\s+(?:numeric|decimal)\b\s*(?:\(([\d\s,]+)\))?")

INEXACT: Final = re.compile(r"[/%]|\b(?:round|trunc|ceil|ceiling|floor|mod|cast)\s*\(", re.IGNORECASE)
"""The SQL whose result can be off by more than its last digits if SQLite computes it on decimals."""


def _decimal_field(digits: Any, places: Any) -> Any:
    if digits is None:
        return models.DecimalField()
    return models.DecimalField(max_digits=digits.value, decimal_places=getattr(places, "value", places))


def _truncated(value: Any, places: int) -> Any:
    rest = CombinedExpression(value, "%%", models.Value(Decimal(1).scaleb(-places)))
    return functions.Round(CombinedExpression(value, "-", rest, models.DecimalField()), places)


def template_of(node: Any) -> str | None:
    """Return a Func's SQL with `_0`, `_1` and so on for its arguments, or None if a method of its own writes it."""
    if not (is_djangos(node.as_sql) and is_djangos(node.as_sqlite)):
        return None
    if any(getattr(node, name, None) for name in ("distinct", "filter", "order_by")):
        return None
    parts = {"function": node.function, "distinct": "", "filter": "", "order_by": "", **node.extra}
    names = (f"_{place}" for place in range(len(node.source_expressions)))
    parts["expressions"] = parts["field"] = parts.get("arg_joiner", node.arg_joiner).join(names)
    try:
        return str(parts.get("template", node.template) % parts).replace("%%", "%")
    except (KeyError, TypeError, ValueError):
        return None


def plain_call(node: Any) -> str:
    """Return the lower-case name of the function that a Func calls with just its arguments, or else ""."""
    if not isinstance(node, models.Func):
        return ""
    name, _, rest = "".join((template_of(node) or "").split()).partition("(")
    return name.lower() if rest == ",".join(f"_{n}" for n in range(len(node.source_expressions))) + ")" else ""


@lru_cache(maxsize=1024)
def _parsed(template: str) -> tuple[str, ast.expr] | None:
    text = _TO_NUMERIC.sub(r", \1", " ".join(template.lower().split()))
    if "--" in text or not re.fullmatch(r"[\w .,()+*/%-]+", text, re.ASCII):
        return None
    try:
        return text, ast.parse(text, mode="eval").body
    except SyntaxError:
        return None


def _expression(tree: ast.expr, text: str, arguments: dict[str, Any]) -> Any:
    match tree:
        case ast.Name(name):
            return arguments[name]
        case ast.Constant() | ast.UnaryOp(ast.USub(), ast.Constant()):
            digits = text[tree.col_offset : tree.end_col_offset]  # a float would lose the places of 1.50
            return models.Value(int(digits) if digits.lstrip("-").isdigit() else Decimal(digits))
        case ast.UnaryOp(ast.USub(), operand):
            return CombinedExpression(models.Value(0), "-", _expression(operand, text, arguments))
        case ast.BinOp(left, operator, right):
            first, second = (_expression(each, text, arguments) for each in (left, right))
            return CombinedExpression(first, _OPERATORS[type(operator)], second)
        case ast.Call(ast.Name(name), operands):
            return _FUNCTIONS[name](*(_expression(each, text, arguments) for each in operands))
    raise ValueError(text)


def expression_of(node: Any) -> Any:
    """Return the expression that a resolved Func's template means, or None if it is unknown or computes nothing."""
    template = template_of(node) or ""
    computes = INEXACT.search(template) or not set("+-*").isdisjoint(template)
    if not computes or (parsed := _parsed(template)) is None:
        return None
    arguments = {f"_{place}": each for place, each in enumerate(node.source_expressions)}
    try:
        found = _expression(parsed[1], parsed[0], arguments)
    except (ArithmeticError, AttributeError, KeyError, TypeError, ValueError):
        return None  # an unknown name, or a call with other arguments than Django's function takes
    return None if isinstance(found, models.Aggregate) and node.window_compatible else found
