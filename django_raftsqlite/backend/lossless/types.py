"""The types of expressions in the SQLite setup.

An expression is a decimal only if it declares one or is made from one. In the PostgreSQL setup, the literal 1.5 and
the average of integers are decimals too.
"""

from __future__ import annotations

import re
from typing import Any, Final

from django.db import models
from django.db.models import functions
from django.db.models.expressions import Col, CombinedExpression
from django.db.models.functions.datetime import TruncBase

from ..postgresql.expressions import decimals, types
from ..postgresql.expressions.sql import Rewritten, is_condition
from ..postgresql.expressions.types import BIGINT, DURATION, FLOAT, NUMERIC, OTHER, Type, type_of
from ..postgresql.translations import writes_own_sql

_KEEP_INTEGERS: Final = (functions.Ceil, functions.Floor, functions.Sign, models.Sum)
_IRRATIONAL: Final = (functions.Exp, functions.Ln, functions.Log, functions.Sqrt)
_COMPUTED_EXACTLY: Final = frozenset(("integer", "numeric", "unknown", "other"))
_PLAIN_NUMBER: Final = re.compile(r"-?[0-9]+(\.[0-9]+)?")
_BITWISE: Final = frozenset(("&", "|", "#", "<<", ">>"))
_KEEP_TYPES: Final = (CombinedExpression, functions.Abs, functions.Mod, *_KEEP_INTEGERS)


def has_own_column(field: Any) -> bool:
    """Return whether a project's decimal field chooses its column's type, for example to store text."""
    column = types.column_field(field)
    return isinstance(column, models.DecimalField) and type(column).db_type is not models.Field.db_type


def computes_decimal(node: Any) -> bool:
    """Return whether a node computes a decimal, whose nearest number may lack some of its digits."""
    return decimals.is_computed(node) and type(node) is not models.Value and not _is_float_constant(node)


def retyped(node: Any, found: Type) -> Type:
    """Return a node's type in the SQLite setup. ``found`` is its type in the PostgreSQL setup."""
    if (found.kind == "numeric" and has_own_column(types.declared_field(node))) or reads_time_as_number(node):
        return OTHER
    if (found == types.UNKNOWN and _is_word(node)) or (found.kind == "numeric" and _chooses_text(node)):
        return types.TEXT
    if type(node) in {Col, models.Value, Rewritten}:
        return BIGINT if found.kind == "integer" else found
    if writes_own_sql(node) and types.formula_of(node) is None:
        return _of_own_sql(node, found)
    if isinstance(node, TruncBase | functions.Extract) or (found.kind == "timestamp" and cuts_to_day(node)):
        found = types.type_of_field(types.declared_field(node))
    if found == DURATION or found.kind in types.NUMBERS:
        return _of_count(node, found)
    return found


def _is_word(node: Any) -> bool:
    """Return whether a node is a constant text that is no number. It stays a text, whatever stands beside it."""
    return isinstance(value := getattr(node, "value", None), str) and not _PLAIN_NUMBER.fullmatch(value)


def _chooses_text(node: Any) -> bool:
    """Return whether a choice is declared a text, and one of its branches is a constant text such as "007"."""
    if not isinstance(node, types.CHOOSING) or types.type_of_field(types.declared_field(node)) != types.TEXT:
        return False
    return any(isinstance(getattr(each, "value", None), str) for each in types.branches(node))


def cuts_to_day(node: Any) -> bool:
    """Return whether a node declares a date plus a duration to be a date."""
    if type(node) is not models.ExpressionWrapper or not isinstance(node.expression, CombinedExpression):
        return False
    return types.type_of_field(node.output_field).kind == "date" and type_of(node.expression).kind == "timestamp"


def reads_time_as_number(node: Any) -> bool:
    """Return whether a node declares a date plus a number to be a number. SQLite computes with the year then."""
    if type(node) is not models.ExpressionWrapper or type(inner := node.expression) is not CombinedExpression:
        return False
    return type_of(inner).kind == "date" and types.type_of_field(types.declared_field(node)).kind in types.NUMBERS


def _of_count(node: Any, found: Type) -> Type:
    """Return the type of a number or a duration.

    SQLite stores a duration as a number of microseconds. So a number may be declared a duration, and the reverse.
    """
    declared = types.type_of_field(types.declared_field(node))
    if found != DURATION:
        return DURATION if declared == DURATION else _of_number(node, found)
    if declared.kind == "integer":
        return OTHER  # it may have a fraction
    return FLOAT if declared.kind in types.NUMBERS else DURATION


def _of_own_sql(node: Any, found: Type) -> Type:
    """Return the type of a project's SQL, which may give a float where it declares an integer or a time."""
    if found.kind == "numeric" and not isinstance(node, models.Func | models.Subquery):
        return NUMERIC
    if found.kind == "numeric" and not _has_exact_kinds(getattr(node, "source_expressions", [])):
        return FLOAT
    return OTHER if found.kind in {"integer", "time", *types.MOMENTS} else found


def _has_exact_kinds(operands: list[Any]) -> bool:
    return all(type_of(each).kind in _COMPUTED_EXACTLY for each in operands)


def _of_number(node: Any, found: Type) -> Type:
    passed_on = types.passed_on(node)
    operands = passed_on or (node.get_source_expressions() if hasattr(node, "get_source_expressions") else [])
    operands = [each for each in operands if each is not None and not is_condition(each)]
    kinds = {type_of(each).kind for each in operands}
    if found.kind == "integer":
        return OTHER if "other" in kinds and (passed_on or isinstance(node, _KEEP_TYPES)) else BIGINT
    if getattr(node, "connector", None) in _BITWISE:
        return BIGINT
    if found.kind == "numeric" and (exact := _of_decimal(node, found, operands)):
        return exact
    return BIGINT if kinds == {"integer"} and isinstance(node, _KEEP_INTEGERS) else FLOAT


def _of_decimal(node: Any, found: Type, operands: list[Any]) -> Type | None:
    """Return the type of a node that is a decimal on PostgreSQL, or None if the SQLite setup leaves it inexact."""
    if isinstance(node, functions.Cast):  # SQLite's cast ignores the field's sizes
        source = type_of(operands[0]) if operands else OTHER
        return source if source.kind == "numeric" else NUMERIC
    if types.rule_for(types.WRAPPED, node):
        return None if any(type_of(each) == OTHER for each in operands) or not _has_exact_kinds(operands) else found
    return found if _is_decimal(node, operands) and _can_be_exact(node, operands) else None


def _can_be_exact(node: Any, operands: list[Any]) -> bool:
    """Return whether a node can be computed as an exact decimal.

    A root or a logarithm cannot. Nor can an operation on a text or a float, which is left to SQLite.
    """
    kinds = [type_of(each).kind for each in operands]
    if isinstance(node, functions.Power) or getattr(node, "connector", None) == "^":
        return kinds[0] in {"integer", "numeric"} and type_of(operands[-1]).places == 0
    if isinstance(node, functions.Round | functions.Mod):
        return {*kinds} <= {"integer", "numeric"}
    return _has_exact_kinds(operands) and not isinstance(node, _IRRATIONAL)


def _is_decimal(node: Any, operands: list[Any]) -> bool:
    """Return whether a node declares a decimal, or is made from one. PostgreSQL also takes 1.5 for a decimal."""
    if isinstance(types.declared_field(node), models.DecimalField):
        return True
    return any(type_of(each).kind == "numeric" and not _is_float_constant(each) for each in operands)


def _is_float_constant(node: Any) -> bool:
    if unwrap := types.rule_for(types.WRAPPED, node):
        return _is_float_constant(unwrap(node))
    return type(node) is models.Value and not isinstance(types.declared_field(node), models.DecimalField)
