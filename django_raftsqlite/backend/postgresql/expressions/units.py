"""Decimals as whole numbers of their last place, such as cents, with which SQLite computes exactly.

The price 12.34 is a *count* of 1234 *units* of 0.01. Counts are exact up to 15 digits. A row for which that does not
suffice, or which divides by zero, for example, is *rare*. The SQL tests for rare rows, and calls Python only for
them.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from fractions import Fraction
from functools import partial
from typing import Any, Final, NamedTuple

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db import models
from django.db.models import functions
from django.db.models.expressions import Col, CombinedExpression, Ref

from ...functions.decimals import STORED_DIGITS
from ..translations import Sql
from . import types
from .decimals import column_bound, is_computed, literal, may_hold_anything
from .dialects import dialect
from .float4 import is_real
from .rewriting import either, is_deep, is_short, may_repeat, repeating
from .sql import Rewritten, call, fill, ordinary
from .types import number_of, rule_for, type_of, unwrapped

LIMIT: Final[int] = 10**STORED_DIGITS - 1
"""The greatest count with which the SQL computes: 15 digits, which a float holds exactly."""
MAX_ROWS: Final = 10**10
"""The number of rows that an aggregate is assumed not to exceed, for the bounds of sums and counts."""
PLACES_IN: Final = "max(length({0}) - instr({0} || '.', '.'), 0)"
_MAX_BRANCHES: Final = 30


class Units(NamedTuple):
    """A decimal as a count, which ``sql`` computes, of units of 10 to the power of minus ``places``.

    - ``bound`` is the greatest absolute count that the types of the columns allow.
    - ``rare`` is true for the rows that need Python. In all other rows, the count is exact and within :data:`LIMIT`.
    - ``varying`` computes the number of places that PostgreSQL shows, if that is not always ``places``.
    - ``rough`` is the count without its roundings, which is quicker to test against a limit.
    """

    sql: Sql
    places: int
    bound: float
    rare: Sql | None = None
    varying: Sql | None = None
    rough: Sql | None = None

    @property
    def shown(self) -> Sql:
        return self.varying or literal(self.places)

    @property
    def number(self) -> Sql:
        return fill(f"({{0}} / 1e{self.places})", self.sql) if self.places else self.sql

    @property
    def rough_number(self) -> Sql:
        return fill(f"({{0}} / 1e{self.places})", self.rough or self.sql)

    @property
    def text(self) -> Sql:
        text = fill(f"printf('%%.{self.places}f', {{0}} + 0.0)", self.number)
        if self.varying:
            # A quotient shows more places than a float has, and those are zeros.
            digits = f"min({{1}}, {self.places}), {{0}} + 0.0"
            zeros = f"max({{1}} - {self.places}, 0)"
            text = fill(f"printf('%%.*f%%.*s', {digits}, {zeros}, hex(zeroblob(256)))", self.number, self.varying)
        return fill("iif({0} NOTNULL, {1}, NULL)", self.sql, text)

    def limited(self, limit: int = LIMIT) -> Units:
        """Return the same units, with the rows whose absolute count exceeds ``limit`` added to the rare ones."""
        if self.bound <= limit:
            return self
        beyond = fill(f"{{0}} NOT BETWEEN -{limit}.0 AND {limit}.0", self.rough or self.sql)
        return self._replace(rare=either(self.rare, beyond))

    def padded(self, places: int) -> Units:
        """Return the same value in units of at least so many places."""
        if places <= self.places:
            return self
        factor = 10 ** (places - self.places)
        return self.times(Units(literal(factor), places - self.places, factor))._replace(varying=self.shown)

    def times(self, other: Units) -> Units:
        """Return the product."""
        return Units(
            fill("({0} * {1})", self.sql, other.sql),
            self.places + other.places,
            max(self.bound, 1) * max(other.bound, 1),
            either(self.rare, other.rare),
            (self.varying or other.varying) and fill("({0} + {1})", self.shown, other.shown),
            fill("({0} * {1})", self.rough or self.sql, other.rough or other.sql),
        ).limited()


def aligned(*parts: Units) -> list[Units]:
    """Return the decimals in the same unit: that of the one with the most places."""
    return [each.padded(max(part.places for part in parts)) for each in parts]


def units_of(node: Any, compiler: Any) -> Units | None:
    """Return an integer or a `numeric` in units, or None if only Python can compute it."""
    node = unwrapped(node)
    if type(node) is models.Value and node.value is None:
        return Units(literal(None), 0, 0)
    kind, places, _ = type_of(node)
    if kind not in {"integer", "numeric"} or (places or 0) >= STORED_DIGITS or is_deep(node):
        return None
    rule = rule_for(RULES, node) if type(node) is models.Value or is_computed(node) else _given
    try:
        found = rule(node, compiler) if rule else None
    except (EmptyResultSet, FullResultSet):
        return None
    if found is None or found.places >= STORED_DIGITS or not is_short(found.sql, found.rare or found.sql):
        return None
    return found._replace(varying=None) if places == found.places else found


def _constant(node: Any, _compiler: Any) -> Units | None:
    constant = number_of(node)
    places = type_of(node).places
    if constant is None or places is None:
        return None
    numerator, denominator = constant.as_integer_ratio()
    count = numerator * 10**places // denominator
    return Units(("%s", [count]), places, abs(count)) if abs(count) <= LIMIT else None


def _given(node: Any, compiler: Any) -> Units | None:
    """Return a node whose number is exact, such as a column."""
    kind, places, _ = type_of(node)
    if places is None or not may_repeat(node):
        return None
    sql = ordinary(node, compiler)
    if kind == "integer":
        if may_hold_anything(node):
            return Units(sql, 0, math.inf, fill("typeof({0}) = 'real'", sql)).limited()
        return Units(sql, 0, _bound(node)).limited()
    return _scaled(sql, places, _bound(node) * 10**places - 1)


def _scaled(number: Sql, places: int, bound: float) -> Units:
    rough = fill(f"({{0}} * 1e{places})", number)
    count = fill(dialect.get().even_count or "round(({0} * {1}))", number, (f"1e{places}", []))
    return Units(count, places, bound, rough=rough).limited()


def _bound(node: Any) -> float:
    if isinstance(node, models.Count | functions.Extract):
        return MAX_ROWS
    if (constant := number_of(node)) is not None:
        return abs(float(constant)) + 1
    if unwrap := rule_for(types.WRAPPED, node):
        return _bound(unwrap(node))
    if isinstance(node, types.CHOOSING):
        return max(
            (_bound(each) for each in types.branches(node) if getattr(each, "value", 0) is not None), default=1
        )
    _, places, bits = type_of(node)
    bound = column_bound(node, bits, places or 0) if bits or isinstance(node, Col) else math.inf
    return bound if bound < 1e30 else math.inf


def places_in(text: Sql) -> Sql:
    """Return the number of places of an exact form."""
    return fill(PLACES_IN, text)


def _reference(node: Any, compiler: Any) -> Units | None:
    """Return a column of a subquery in FROM, which has the exact form."""
    sql = node.as_sql(compiler, compiler.connection)
    places = type_of(node).places
    if places is not None:
        return _scaled(sql, places, math.inf)
    source = units_of(node.source, compiler) if compiler.selects_exactly else None
    return source and _scaled(sql, source.places, source.bound)._replace(varying=places_in(sql))


def _operator(node: Any, compiler: Any) -> Units | None:
    if node.connector == "/":
        return _terminating(node, compiler)
    first = units_of(node.lhs, compiler) if node.connector in {"+", "-", "*", "%%"} else None
    if first is None or (second := units_of(node.rhs, compiler)) is None:
        return None
    if node.connector == "*":
        return first.times(second)
    first, second = aligned(first, _as_divisor(second, node.rhs) if node.connector == "%%" else second)
    count = fill(f"({{0}} {node.connector} {{1}})", first.sql, second.sql)
    rare = either(first.rare, second.rare)
    shown = call("max", first.shown, second.shown)
    return Units(count, first.places, first.bound + second.bound, rare, shown).limited()


def _absolute(node: Any, compiler: Any) -> Units | None:
    found = units_of(node.lhs, compiler)
    return found and found._replace(sql=fill("abs({0} + 0.0)", found.sql), rough=None)


def _choice(node: Any, compiler: Any, convert: Callable[[Any, Any], Units | None] = units_of) -> Units | None:
    """Return a node that chooses a branch. A branch that is not reached must not be tested, since it may fail."""
    branches = types.branches(node)
    if len(branches) > _MAX_BRANCHES or not may_repeat(node):
        return None
    parts = aligned(*filter(None, (convert(each, compiler) for each in branches)))
    if len(parts) < len(branches):
        return None
    counts = [each.sql for each in parts]
    rare = either(*(each.rare for each in parts))
    places = parts[0].places
    bound = max(each.bound for each in parts)
    if isinstance(node, models.Case):
        case = partial(_case, node, compiler)
        rare = rare and case([each.rare or literal(0) for each in parts])
        return Units(case(counts), places, bound, rare, case([each.shown for each in parts]))
    count = _chosen(node, compiler, counts)
    rare = parts[-1].rare
    shown = parts[-1].shown
    for each in reversed(parts[:-1]):
        if rare and isinstance(node, functions.Coalesce):
            rare = fill("iif({0} ISNULL, {1}, 0)", each.sql, rare)
        rare = either(each.rare, rare)
        shown = fill("iif({0} = {1}, {2}, {3})", each.sql, count, each.shown, shown)
    return Units(count, places, bound, rare, shown)


def _chosen(node: Any, compiler: Any, counts: list[Sql]) -> Sql:
    """Return the count that a function chooses among those of its arguments."""
    if not isinstance(node, functions.Greatest | functions.Least):
        return call(node.function, *counts)
    function, neutral = ("max", "-9e999") if isinstance(node, functions.Greatest) else ("min", "9e999")
    if not compiler.connection.features.greatest_least_ignores_nulls:
        return call(function, *counts)
    extreme = call(function, *(fill(f"ifnull({{0}}, {neutral})", each) for each in counts))
    return fill(f"nullif({{0}}, {neutral})", extreme)


def _case(node: Any, compiler: Any, results: list[Sql]) -> Sql:
    branches = (Rewritten(node, partial(lambda sql, *_: sql, each)) for each in results)
    found: Sql = types.with_branches(node, lambda _: next(branches)).as_sql(compiler, compiler.connection)
    return found


# ---- quotients and rounding


def _as_divisor(units: Units, node: Any) -> Units:
    return units if number_of(node) else units._replace(rare=either(units.rare, fill("{0} = 0", units.sql)))


def _terminating(node: Any, compiler: Any) -> Units | None:
    """Return the quotient by a constant such as 100 or 4, whose inverse has at most three places, or else None.

    It is computed as a product: x / 4 is x * 0.25.
    """
    divisor = number_of(node.rhs)
    if not divisor or not 1 <= divisor < 10_000:
        return None
    inverse = 1 / Fraction(divisor)
    places = next((each for each in range(1, 4) if 10**each % inverse.denominator == 0), None)
    if places is None or (dividend := units_of(node.lhs, compiler)) is None:
        return None
    # PostgreSQL shows 16 places from this count on, and four fewer for each further factor of 10,000.
    border = (int(divisor) + 1) * 10**dividend.places
    factor = int(inverse * 10**places)
    steps = [f"WHEN {{0}} < {border}e{power} THEN {20 - power}" for power in range(-16, 16, 4) if border > 10**-power]
    shown = fill(f"CASE WHEN {{0}} = 0 THEN 20 {' '.join(steps)} ELSE 4 END", call("abs", dividend.sql))
    shown = call("max", shown, dividend.shown, literal(type_of(node.rhs).places))
    return dividend.times(Units(literal(factor), places, factor))._replace(varying=shown)


def fraction_of(node: Any, compiler: Any) -> tuple[Units, Units] | None:
    """Return the dividend and the divisor of a quotient or an average, or None for another node."""
    node = unwrapped(node)
    rule = rule_for(FRACTIONS, node) if is_computed(node) else None
    return rule(node, compiler) if rule else None


def _fraction(node: Any, compiler: Any) -> tuple[Units, Units] | None:
    if node.connector == "/":
        dividend = units_of(node.lhs, compiler)
        divisor = units_of(node.rhs, compiler)
        return (dividend, _as_divisor(divisor, node.rhs)) if dividend and divisor else None
    for quotient, factor in ((node.lhs, node.rhs), (node.rhs, node.lhs)):
        # A percentage has the digits of its quotient.
        if node.connector == "*" and number_of(factor) == 100 and (found := fraction_of(quotient, compiler)):
            return found[0].times(Units(literal(100), 0, 100)), found[1]
    return None


def rounded(node: Any, compiler: Any, places: int, function: str = "round") -> Units | None:
    """Return a number, rounded to some places by SQLite's `round`, `ceil` or `floor`."""
    if not 0 <= places < STORED_DIGITS or is_deep(node):
        return None
    if type_of(node) == types.TEXT:
        return _parsed(node, compiler, places)
    if exact := units_of(node, compiler):
        if exact.places <= places:
            return exact.padded(places)._replace(varying=None)
        dropped = exact.places - places
        count = fill(f"{function}({{0}} / 1e{dropped})", exact.sql)
        return Units(count, places, exact.bound / 10**dropped + 1, exact.rare)
    if fraction := fraction_of(node, compiler):
        return _rounded_fraction(unwrapped(node), fraction, places, function)
    if rule_for(RULES, node) is _choice and is_computed(node) and not isinstance(node, functions.NullIf):
        found: Units | None = _choice(node, compiler, partial(rounded, places=places, function=function))
        return found and found._replace(varying=None)
    return _rounded_estimate(node, compiler, places) if function == "round" else None


def _rounded_fraction(node: Any, fraction: tuple[Units, Units], places: int, function: str) -> Units:
    """Round a quotient, which PostgreSQL first rounds to 17 digits or more, and SQLite to a float.

    Neither of these can reach or cross a half, because a dividend of 15 digits keeps the quotient further from it.
    """
    dividend = fraction[0].padded(fraction[1].places + places)
    divisor = fraction[1].padded(dividend.places - places)
    # Django's Round casts a declared float, such as an average of integers, to 15 places first.
    divisor = divisor.limited(LIMIT // 10 ** (places + 1))
    count = fill(f"{function}({{0}} / ({{1}} + 0.0))", dividend.sql, divisor.sql)
    by_constant = getattr(node, "connector", None) == "/" and number_of(node.rhs)
    bound = dividend.bound / divisor.bound + 1 if by_constant else dividend.bound
    return Units(count, places, bound, either(dividend.rare, divisor.rare))


def _rounded_estimate(node: Any, compiler: Any, places: int) -> Units | None:
    if (estimate := _estimate(node, compiler)) is None:
        return None
    # Below this size, the error is less than 1/10,000 of the last place.
    large = fill(f"{{0}} + 1 > 1e{9 - places}", estimate.size)
    near_half = fill(f"abs({{0}} * 1e{places + 4}) %% 10000 BETWEEN 4999 AND 5000", estimate.value)
    count = fill(f"round({{0}} * 1e{places})", estimate.value)
    return Units(count, places, estimate.bound * 10**places + 1, either(estimate.rare, large, near_half))


class _Estimate(NamedTuple):
    """A float whose error is below 1e-13 of ``size``, except in the rare rows. ``bound`` is the greatest size."""

    value: Sql
    size: Sql
    bound: float
    rare: Sql | None


def _estimate(node: Any, compiler: Any) -> _Estimate | None:
    """Estimate a float's decimal, or arithmetic on quotients."""
    node = unwrapped(node)
    if type_of(node) == types.FLOAT and may_repeat(node) and not is_real(node):
        value = ordinary(node, compiler)
        bound = math.inf
        rare = None
    elif exact := units_of(node, compiler):
        value = exact.rough_number
        bound = exact.bound / 10**exact.places
        rare = exact.rare
    elif fraction := fraction_of(node, compiler):
        dividend, divisor = fraction
        value = fill("({0} / {1})", dividend.rough_number, divisor.rough_number)
        bound = dividend.bound * 10 ** (divisor.places - dividend.places)
        rare = either(dividend.rare, divisor.rare)
    elif type(node) is CombinedExpression and is_computed(node) and node.connector in {"+", "-", "*"}:
        first = _estimate(node.lhs, compiler)
        second = _estimate(node.rhs, compiler)
        if first is None or second is None:
            return None
        value = fill(f"({{0}} {node.connector} {{1}})", first.value, second.value)
        rare = either(first.rare, second.rare)
        if node.connector == "*":
            return _Estimate(value, fill("({0} * {1})", first.size, second.size), first.bound * second.bound, rare)
        return _Estimate(value, fill("({0} + {1})", first.size, second.size), first.bound + second.bound, rare)
    else:
        return None
    return _Estimate(value, call("abs", value), max(bound, 1), rare) if is_short(value) else None


def nearest(node: Any, compiler: Any) -> tuple[Sql, Sql | None] | None:
    """Return the number that is nearest to a `numeric`, and the condition for the rare rows in which it is not."""
    if exact := units_of(node, compiler):
        return exact.number, exact.rare
    if fraction := fraction_of(node, compiler):
        dividend, divisor = aligned(*fraction)
        return fill("({0} / ({1} + 0.0))", dividend.sql, divisor.sql), either(dividend.rare, divisor.rare)
    return None


def _round(node: Any, compiler: Any) -> Units | None:
    places = number_of(node.source_expressions[1])
    return None if places is None else rounded(node.lhs, compiler, int(places))


UNUSUAL_TEXT: Final = f"length({{0}}) > {STORED_DIGITS} OR printf('%%.*f', {PLACES_IN}, {{0}} + 0.0) <> {{0}}"
"""The template that tells whether a text is anything else than a short decimal in its plain spelling."""


def _parsed(node: Any, compiler: Any, places: int) -> Units | None:
    sql = ordinary(node, compiler)
    scaled = f"round({{0}} * 1e{places})"
    rare = f"({UNUSUAL_TEXT} OR {PLACES_IN} > {places} OR abs({scaled}) > {LIMIT})"
    found = repeating(rare, [node], sql) if may_repeat(node) else None
    return found and Units(fill(scaled, sql), places, math.inf, found)


def fitted(node: Any, compiler: Any, field: Any) -> Units | None:
    """Return a number as a decimal field holds it. A row that overflows the field is rare."""
    if field.max_digits is None or field.decimal_places is None:
        return units_of(node, compiler)
    found = rounded(node, compiler, int(field.decimal_places))
    limit = 10 ** min(int(field.max_digits), 99) - 1
    if found and limit < LIMIT:
        found = found.limited(limit)
    return found and found._replace(bound=min(found.bound, limit))


def _cast(node: Any, compiler: Any) -> Units | None:
    (source,) = node.source_expressions
    if dialect.get().exact_form(node):  # that cast does not round
        return units_of(source, compiler)
    return fitted(source, compiler, types.column_field(node.output_field))


RULES: Final[dict[type, Callable[[Any, Any], Units | None]]] = {
    **dict.fromkeys((models.Case, functions.Coalesce, functions.Greatest, functions.Least), _choice),
    functions.NullIf: _choice,
    CombinedExpression: _operator,
    functions.Abs: _absolute,
    functions.Round: _round,
    functions.Ceil: lambda node, compiler: rounded(node.lhs, compiler, 0, "ceil"),
    functions.Floor: lambda node, compiler: rounded(node.lhs, compiler, 0, "floor"),
    functions.Cast: _cast,
    models.Value: _constant,
    Ref: _reference,
}
FRACTIONS: Final[dict[type, Callable[[Any, Any], tuple[Units, Units] | None]]] = {CombinedExpression: _fraction}
"""For each class of computed node, the function that gives its units or its fraction. ``totals`` adds aggregates."""
