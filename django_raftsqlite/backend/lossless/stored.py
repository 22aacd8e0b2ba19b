"""Compares a stored decimal as the value that is read from it.

A column may hold 0.30000000000000004 where 0.30 is read: Django's own backend may have stored that, and a generated
column still does. `price = 0.30` would miss such a row. So a constant is replaced by the range of all floats that are
read as that constant. An index can serve the range.
"""

from __future__ import annotations

import json
import math
from decimal import MAX_PREC, ROUND_CEILING, ROUND_HALF_EVEN, Context, Decimal
from typing import Any, Final

from django.db import models
from django.db.models import lookups
from django.db.models.expressions import Col

from ..functions import long_decimals
from ..functions.decimals import STORED_DIGITS, checked, from_sqlite, rounded, to_sqlite
from ..postgresql.expressions import decimals, types, wide_decimals
from ..postgresql.expressions.long_columns import is_wide, wide_columns
from ..postgresql.expressions.rewriting import may_repeat, walk
from ..postgresql.expressions.sql import OPERATORS, Rewritten, by_django, fill, joined, ordinary, replaced
from ..postgresql.expressions.types import type_of
from ..postgresql.translations import Sql
from .types import has_own_column

_MOST_POWERS: Final = 400
_MOST_RANGES: Final = 50
_FEW_RANGES: Final = 4
"""The most constants of an `in` lookup that each get a range. With more, SQLite may prefer to scan the table."""
_EXACT: Final = Context(MAX_PREC)
_SHORT: Final = Context(STORED_DIGITS, ROUND_CEILING)


def read(value: Any, places: int | None, wide: bool = False) -> Decimal:
    """Return the decimal that is read from a stored number. Only a wide column has more than 15 digits."""
    if wide or places is None:
        return long_decimals.read(value, places, ROUND_HALF_EVEN)
    return rounded(from_sqlite(value), places, ROUND_HALF_EVEN)


def is_stored(node: Any) -> bool:
    """Return whether a node is a decimal column, or passes on the number of one."""
    if not isinstance(node, models.expressions.BaseExpression) or isinstance(node, models.Value):
        return False
    kind, places, _ = type_of(node)
    return kind == "numeric" and places is not None and not decimals.is_computed(node)


def is_generated(node: Any) -> bool:
    """Return whether a node is a decimal column that the schema computes. The compiler gives it as it is read."""
    if type(node) is not Col or not getattr(node.target, "generated", False):
        return False
    kind, places, _ = types.type_of_field(node.target)
    return kind == "numeric" and places is not None and not has_own_column(node.target)


def unrounded(node: Any, compiler: Any) -> Sql:
    """Return a stored decimal as an index has it."""
    return by_django(node, compiler) if is_generated(node) else ordinary(node, compiler)


def lookup(node: Any, compiler: Any, indexed: Sql | None) -> Sql | None:
    """Return a comparison of a stored decimal with constants. ``indexed`` is its SQL in an index, if there is one."""
    values = _constants(node, rounds=wide_decimals.rounds(compiler.connection))
    if values is None:
        return None
    if isinstance(node, lookups.In) and len(values) > (_FEW_RANGES if may_repeat(node.lhs) else 1):
        return _among(node, compiler, values)
    return _within_ranges(node, indexed or unrounded(node.lhs, compiler), values)


def between_borders(node: Any, lhs: Sql, most_units: int) -> Sql | None:
    """Compare an inexact float with constants, or return None if the lookup has others, or too long ones."""
    kind, places, _ = type_of(node.lhs)
    values = _constants(node) if kind == "numeric" and places is not None else None
    if values is None or len(values) > _MOST_RANGES:
        return None
    is_short = all(_EXACT.scaleb(each.copy_abs(), places or 0) < most_units for each in values)
    return _within_ranges(node, lhs, values) if is_short else None


# ---- constants


def is_beyond_floats(node: Any) -> bool:
    """Return whether a lookup has a decimal such as 1e999, which SQLite takes for infinity or zero."""
    given = node.rhs if isinstance(node.rhs, list | tuple) else [node.rhs]
    return any(isinstance(each, Decimal) and abs(each.adjusted()) > _MOST_POWERS for each in given)


def _constants(node: Any, *, rounds: bool = False) -> list[Decimal] | None:
    """Return the numbers with which a lookup compares, or None if it has anything else."""
    field = types.column_field(types.declared_field(node.lhs))
    prepares = getattr(type(field), "get_db_prep_value", None)
    if is_beyond_floats(node) or node.bilateral_transforms or prepares is not models.DecimalField.get_db_prep_value:
        return None
    if not isinstance(node, lookups.In | lookups.Range):
        given = [node.rhs]
    elif node.rhs_is_direct_value():
        given = [each for each in node.rhs if each is not None or isinstance(node, lookups.Range)]
    else:
        return None
    given = [types.number_of(each) if type(each) is models.Value else each for each in given]
    if not given or not all(isinstance(each, Decimal | int) for each in given):
        return None
    floats = {field.to_python(each): read(each, None) for each in wide_decimals.given_floats(node)}
    values = [checked(Decimal(floats.get(each, each) if is_wide(field) else each)) for each in given]
    return [_as_rounded(field, each) for each in values] if rounds else values


def _as_rounded(field: Any, value: Decimal) -> Decimal:
    """Return a constant as ``round_decimals`` stores it, unless it has more places than its field."""
    fits = field.decimal_places is not None and rounded(value, int(field.decimal_places)) == value
    return wide_decimals.shortened(field, value) if fits else value


def _within_ranges(node: Any, lhs: Sql, values: list[Decimal]) -> Sql:
    places = type_of(node.lhs).places or 0
    border = _wide_border if wide_columns(node.lhs) else _border
    least = [("%s", [border(each, places)]) for each in values]
    greatest = [("%s", [-border(each.copy_negate(), places)]) for each in values]
    if symbol := types.rule_for(OPERATORS, node):
        return fill(f"{{0}} {symbol} {{1}}", lhs, least[0] if symbol in {">=", "<"} else greatest[0])
    ranges = [(least[0], greatest[1])] if isinstance(node, lookups.Range) else zip(least, greatest, strict=True)
    return fill("({0})", joined(" OR ", [fill("{0} BETWEEN {1} AND {2}", lhs, *each) for each in ranges]))


def _border(value: Decimal, places: int) -> float:
    """Return the least number that is read as ``value`` or more."""
    if value.adjusted() >= STORED_DIGITS:  # such a number is stored as an integer, which is read with all its digits
        whole = to_sqlite(rounded(value, 0, ROUND_CEILING))
        return float(whole) if whole == -(2**63) else whole  # which the caller may negate
    value = rounded(value, places, ROUND_CEILING)
    short = _SHORT.subtract(value, Decimal((0, (5,), -places - 1)))
    if rounded(short, places, ROUND_HALF_EVEN) < value:
        short = _SHORT.next_plus(short)
    middle = float(_EXACT.multiply(_EXACT.add(short, _SHORT.next_minus(short)), Decimal("0.5")))
    return middle if read(middle, places) >= value else math.nextafter(middle, math.inf)


def _wide_border(value: Decimal, places: int) -> float:
    """Return the least number that is read as ``value`` or more from a wide column."""
    value = rounded(value, places, ROUND_CEILING)
    limit = Decimal((0, (1,), STORED_DIGITS - places))
    if limit.copy_negate() < value <= limit or 2**52 <= value.copy_abs() < 2**63:
        return _border(value, places)
    number = float(_EXACT.subtract(value, Decimal((0, (5,), -places - 1))))
    near = math.nextafter(number, -math.inf), number, math.nextafter(number, math.inf)
    return next((each for each in near if math.isfinite(each) and read(each, places, True) >= value), number)


def _among(node: Any, compiler: Any, values: list[Decimal]) -> Sql:
    """Compare with many constants. If the column has an index, that first finds the numbers which are near one."""
    numbers = [to_sqlite(each) for each in values if long_decimals.fits(each)]
    left = Rewritten(node.lhs, as_read, models.Field())
    found = by_django(replaced(node, lhs=left, rhs=numbers), compiler)
    if type(node.lhs) is not Col or not _leads_index(field := node.lhs.target):
        return found
    quote = compiler.connection.ops.quote_name
    column = f'"#row".{quote(field.column)}'
    rows = f'json_each(%s) AS "#given" CROSS JOIN {quote(field.model._meta.db_table)} AS "#row"'
    near = _near((column, []), "=", ('"#given".value', []), type_of(node.lhs).places)
    candidates = fill("SELECT {0} FROM {1} WHERE {2}", (column, []), (rows, [json.dumps(numbers)]), near)
    return fill("({0} IN ({1}) AND {2})", unrounded(node.lhs, compiler), candidates, found)


def _leads_index(field: Any) -> bool:
    meta = field.model._meta
    whole = (each for each in (*meta.indexes, *meta.constraints) if getattr(each, "condition", None) is None)
    keys = [*meta.unique_together, *(getattr(each, "fields", ()) for each in whole)]
    is_first = any(names and names[0].removeprefix("-") == field.name for names in keys)
    return bool(meta.managed and (field.unique or field.db_index or is_first))


# ---- expressions


def with_expression(node: Any, compiler: Any) -> Sql | None:
    """Compare two decimals, of which at least one is a column. Keys and subqueries pass on a number unchanged."""
    sides = node.lhs, node.rhs
    if isinstance(node, lookups.In | lookups.Range) or node.rhs_is_direct_value() or not any(map(_is_column, sides)):
        return None
    is_generated = any(_is_column(each) and each.target.generated for each in sides)
    if not is_generated and not all(_is_column(each) or _is_exact(each) for each in sides):
        return None
    lhs, rhs = (Rewritten(each, as_read) if _is_column(each) else each for each in sides)
    return _narrowed(node, compiler, by_django(replaced(node, lhs=lhs, rhs=rhs), compiler))


def _narrowed(node: Any, compiler: Any, found: Sql) -> Sql:
    """Add the conditions by which an index of either column can serve a comparison."""
    sides = node.lhs, node.rhs
    symbol = types.rule_for(OPERATORS, node) or "="
    for column, other, sign in ((*sides, symbol), (*sides[::-1], symbol.translate(str.maketrans("<>", "><")))):
        if _is_column(column) and may_repeat(other) and column.alias not in _aliases(other):
            places = min(type_of(each).places or 0 for each in sides if _is_column(each))
            near = _near(unrounded(column, compiler), sign, unrounded(other, compiler), places)
            found = fill("({0} AND {1})", near, found)
    return found


def _is_column(node: Any) -> bool:
    return type(node) is Col and is_stored(node) and not (node.target.primary_key or node.target.is_relation)


def _is_exact(node: Any) -> bool:
    return decimals.is_computed(node) or type_of(node).kind == "integer"


def _aliases(node: Any) -> set[str]:
    return {each.alias for each in walk(node) if isinstance(each, Col)}


def _near(column: Sql, symbol: str, other: Sql, places: int | None) -> Sql:
    """Return a condition that an index serves, and that holds wherever the comparison of the read values does."""
    margin = f"(2e-{places} + abs({{1}} * 1e-13))"
    limits = {">": f"{{0}} >= {{1}} - {margin}", "<": f"{{0}} <= {{1}} + {margin}"}
    return fill(limits.get(symbol[0]) or " AND ".join(limits.values()), column, other)


def as_read(node: Any, compiler: Any) -> Sql:
    """Return a stored decimal as the number that is read from it."""
    sql = unrounded(node, compiler)
    places = type_of(node).places or 0
    found = decimals.as_read(node, sql, places)
    if type(node) is Col and is_wide(types.column_field(node.target)):
        is_long = f"typeof({{0}}) = 'real' AND abs({{0}}) BETWEEN 1e{STORED_DIGITS - places} AND 1e308"
        exact = f"pg1_decimal_round(pg1_text('float', {{0}}), {places})"
        found = fill(f"iif({is_long}, pg1_number({exact}), {{1}})", sql, found)
    return fill("CAST({0} AS NUMERIC)", found)
