"""Finds the decimals that a generated field or a constraint gets wrong, since a schema computes in floats.

A float's error does no harm in a result that is rounded to its field's places when it is read. It does harm where
the schema compares or cuts the result: 0.10 + 0.20 is read as 0.30, but a constraint finds it greater than 0.30.
"""

from __future__ import annotations

import math
from typing import Any, Final, NamedTuple

from django.db import models
from django.db.models import functions, lookups
from django.db.models.expressions import CombinedExpression

from ..postgresql.expressions import decimals, types
from ..postgresql.expressions.dialects import in_dialect
from ..postgresql.expressions.long_columns import is_wide
from ..postgresql.expressions.rewriting import walk
from ..postgresql.expressions.types import type_of
from .dialect import SQLITE


class Fault(NamedTuple):
    """The end of a sentence about a part of a schema, and what to do."""

    what: str
    remedy: str


_DIVIDES: Final = Fault(
    "divides a decimal. In a schema, SQLite computes 10.00 / 4 as 2.",
    'Write a constant with a point, such as Decimal("4.0"), or Cast() the divisor to a FloatField.',
)
_REMAINDER: Final = Fault(
    "takes the remainder of a decimal. In a schema, SQLite computes 5.50 % 2 as 1, and Mod(0.15, 0.05) as 0.05.",
    'Use Mod() with a whole divisor, as in Mod(Round(F("price") * 100), 5).',
)
_DECIDES: Final = Fault(
    "compares or cuts a computed decimal. In a schema, SQLite computes 0.10 + 0.20 as 0.30000000000000004.",
    'First round it to all its places, as in Round(F("net") + F("tax"), 2). In place of a quotient, use a product.',
)
_ROUNDS: Final = Fault(
    "rounds a decimal. In a schema, SQLite rounds some halves down, such as 1.005 to 1.00.",
    "A generated field needs no Round() to be read at its decimal_places. To round halves up, round whole cents, "
    'as in Round(Round(F("price") * F("rate") * 100, 6)) / Decimal("100.0").',
)
_TOO_LONG: Final = Fault(
    "may have more than 15 digits, and SQLite would drop the others.", "Give its output_field max_digits=15 or less."
)
_DECIDING: Final = (models.Lookup, functions.Ceil, functions.Floor, functions.Sign, functions.NullIf, functions.Mod)


def fault_of(node: Any, field: Any) -> Fault | None:
    """Return the first fault of a resolved expression. ``field`` is the output of a generated one, or else None."""
    return in_dialect(SQLITE, _first_fault, node, field)


def _first_fault(node: Any, field: Any) -> Fault | None:
    if found := next(filter(None, map(_of_node, walk(node))), None):
        return found
    if is_wide(field) and any(isinstance(each, CombinedExpression) and _has_fraction(each) for each in walk(node)):
        return _TOO_LONG
    return _DECIDES if _keeps_error(field) and _is_inexact(node) else None


def _keeps_error(field: Any) -> bool:
    return types.type_of_field(field).kind not in {"numeric", "float"}


def _of_node(node: Any) -> Fault | None:
    if type(node) is CombinedExpression and node.connector in {"/", "%%"} and type_of(node).kind == "numeric":
        has_point = any("." in str(types.number_of(types.unwrapped(each))) for each in _operands(node))
        return _REMAINDER if node.connector == "%%" else None if has_point else _DIVIDES
    if isinstance(node, functions.Round):
        return _ROUNDS if _may_miss_half(node) else None
    if isinstance(node, functions.Mod) and _has_fraction(node.source_expressions[1]):
        return _REMAINDER
    return _DECIDES if _decides(node) and any(map(_is_inexact, _operands(node))) else None


def _operands(node: Any) -> list[Any]:
    found = node.get_source_expressions()
    if isinstance(node, lookups.In | lookups.Range):
        listed = node.rhs if isinstance(node.rhs, list | tuple) else getattr(node.rhs, "source_expressions", ())
        found = [node.lhs, *listed]
    return [each for each in found if isinstance(each, models.expressions.BaseExpression)]


def _decides(node: Any) -> bool:
    if isinstance(node, functions.Cast):
        return _keeps_error(node.output_field)
    return isinstance(node, _DECIDING) and not isinstance(node, lookups.IsNull) and not _tests_sign(node)


def _tests_sign(node: Any) -> bool:
    """Return whether a node compares the result of one operation with zero, which floats get right."""
    if not isinstance(node, models.Lookup) or getattr(node.rhs, "value", node.rhs) != 0:
        return False
    left = types.unwrapped(node.lhs)
    return isinstance(left, CombinedExpression) and not any(map(_is_inexact, _operands(left)))


def _has_fraction(node: Any) -> bool:
    found = type_of(node)
    constant = types.number_of(node)
    return found.kind == "numeric" and found.places != 0 and (constant is None or constant != int(constant))


def _may_miss_half(node: Any) -> bool:
    """Return whether a Round() may round a half down, because the float lies just below that half.

    A float holds 0.5 exactly, but not 0.005. So dropping places is safe only from an exact value to a whole number.
    """
    source = node.source_expressions[0]
    places = types.number_of(node.source_expressions[1])
    had = _places(source)
    if not decimals.is_computed(node) or type_of(source).kind != "numeric" or (places is not None and places >= had):
        return False
    return places != 0 or _is_inexact(source)


def _places(node: Any) -> float:
    """Return the most places that a decimal can need. A product with 100 needs two fewer."""
    node = types.unwrapped(node)
    if type(node) is CombinedExpression and node.connector == "*":
        return _places(node.lhs) + _places(node.rhs)
    if type(node) is CombinedExpression and node.connector in {"+", "-"}:
        return max(_places(node.lhs), _places(node.rhs))
    if (constant := types.number_of(node)) is not None:
        return -int(constant.normalize().as_tuple().exponent)
    if isinstance(node, types.CHOOSING):
        return max(map(_places, types.branches(node)))
    places = type_of(node).places
    return math.inf if places is None else places


def _is_inexact(node: Any) -> bool:
    """Return whether a decimal may differ from the float that is nearest to it."""
    if not isinstance(node, models.expressions.BaseExpression) or not decimals.is_computed(node):
        return False
    if isinstance(node, functions.Round | functions.Ceil | functions.Floor | functions.Sign):
        return False
    operands = types.passed_on(node) or _operands(node)
    computes = isinstance(node, CombinedExpression | functions.Mod) and not _only_scales(node)
    return (computes and any(map(_has_fraction, operands))) or any(map(_is_inexact, operands))


def _only_scales(node: Any) -> bool:
    """Return whether a node multiplies by a power of two, which floats do exactly."""
    factors = map(types.number_of, _operands(node)) if getattr(node, "connector", None) == "*" else ()
    return any(abs(math.frexp(each or 0)[0]) == 0.5 for each in factors)
