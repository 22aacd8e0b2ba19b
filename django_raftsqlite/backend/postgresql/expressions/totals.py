"""Aggregates and windows of decimals, which SQLite computes on their units.

A sum of 64 bits could overflow, so large counts are cut into groups of digits, and each group has its own sum.
A group has 12 digits. Python then puts the sums together. ``units`` explains counts and rare rows.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Final, NamedTuple

from django.core.exceptions import EmptyResultSet
from django.db import models

from ....core.common.properties import cached_property
from ..shortcuts import Shortcut
from ..translations import Sql, is_customized
from . import decimals
from .decimals import exact, literal
from .rewriting import either, is_short, may_repeat, remembered, unless, with_literals
from .sql import NO_COLLATION, call, fill, over
from .types import rule_for, type_of, unwrapped
from .units import FRACTIONS, MAX_ROWS, RULES, Units, fraction_of, places_in, units_of

_DIGITS: Final = 12
_GROUP: Final[int] = 10**_DIGITS
_NULL: Final = literal(None)
_CLASSES: Final = (*decimals.AGGREGATES, models.Max, models.Min)
_IN_PYTHON: Final[dict[type, Any]] = {each: decimals.EXACT_FORMS[each] for each in (*_CLASSES, models.Window)}


class Total(NamedTuple):
    """A sum in parts, each of which is the SQL of an aggregate.

    - ``parts`` are sums of integers, each with its number of places. The least significant comes first.
    - ``rest`` is the sum of the rare rows, which Python computes, or None if ``parts`` cover all rows.
    - ``varying`` computes the number of places that PostgreSQL shows, if that depends on the rows.
    """

    parts: list[tuple[Sql, int]]
    rest: Sql | None
    varying: Sql | None

    @property
    def exact(self) -> Sql:
        found = self.rest or _NULL
        for count, places in self.parts:
            found = call("pg1_decimal_total", count, literal(places), found)
        return call("pg1_decimal_round", found, self.varying) if self.varying else found


def _groups(units: Units) -> list[tuple[Sql, int]]:
    """Return the groups of digits of a count, each with its places."""
    count = fill("CAST({0} AS INTEGER)", units.sql)
    if units.bound <= _GROUP:
        return [(count, units.places)]
    low = fill(f"{{0}} %% {_GROUP}", count)
    high = fill(f"{{0}} / {_GROUP}", count)
    return [(low, units.places), (high, units.places - _DIGITS)]


class Rows:
    """The rows of an aggregate or of a window's frame, over which other functions can be computed instead."""

    def __init__(self, node: Any, compiler: Any) -> None:
        self._node = node
        self._compiler = compiler
        self.aggregate = getattr(node, "source_expression", node)
        self._source = unwrapped(self.aggregate.source_expressions[0])
        self._condition = decimals.condition_of(self.aggregate, compiler)
        self.units = units_of(self._source, compiler)

    @staticmethod
    def of(node: Any, compiler: Any, *classes: Any) -> Rows | None:
        """Return the rows of a node that is such an aggregate, or such a window. Otherwise, return None."""
        aggregate = getattr(node, "source_expression", node)
        if aggregate is not node and not may_repeat(node):
            return None  # each part of a sum must see the same frame
        if isinstance(aggregate, classes) and not (aggregate.distinct or is_customized(aggregate)):
            with suppress(EmptyResultSet):
                return _rows(node, compiler)
        return None

    def _computed(self, function: str, value: Sql, only: Sql | None = None) -> Sql:
        where = self._condition or only
        if self._condition and only:
            where = fill("{0} AND ({1})", self._condition, only)
        if self._node is self.aggregate:
            return with_literals(decimals.filtered(call(function, value), where))
        sql = call(function, call("iif", where, value, _NULL) if where else value)  # see `over` on FILTER
        return with_literals(over(self._node, self._compiler, lambda *_: sql))

    @cached_property
    def _slow(self) -> Sql:
        return exact(self._source, self._compiler)

    def count(self) -> Sql:
        """Return the number of values."""
        if self.units and not self.units.rare:
            return self._computed("count", self.units.rough or self.units.sql)
        return self._computed("count", self._compiler.compile(self._source))

    @cached_property
    def total(self) -> Total | None:
        """The sum of the values, or None if only Python can add them."""
        return self._sum(self.units, self._slow) if self.units else self._sum_of_quotients()

    def squares(self, units: Units) -> Total:
        """Return the sum of the squares."""
        return self._sum(units.times(units), call("pg1_decimal_multiply", self._slow, self._slow))

    def _sum(self, units: Units, slow: Sql) -> Total:
        groups = _groups(units)
        shown = units.varying and fill("iif({0} NOTNULL, {1}, NULL)", units.sql, units.varying)
        # With many places, the rare rows may be most rows, and cutting them costs more than Python's aggregate.
        if units.rare is None or units.bound > _GROUP**3 or units.places > 8:
            return self._with_rest(groups, shown, units.rare, slow)
        # Python's aggregate would be called even where no row is rare. To avoid it, the rare rows' values are cut
        # into groups of digits too, and go into SQLite's sums.
        if units.bound > _GROUP**2:
            groups.append((fill("0 * ({0})", groups[0][0]), units.places - 2 * _DIGITS))  # NULL where the count is
        parts = []
        for group, places in groups:
            digits = fill(f"pg1_decimal_multiply({{0}}, '1e{places}')", slow)
            if places != groups[-1][1]:
                digits = call("pg1_decimal_remainder", digits, literal(_GROUP))
            value = unless(units.rare, fill("CAST({0} AS INTEGER)", digits), group)
            parts.append((self._computed("sum", value), places))
        return Total(parts, None, shown and self._computed("max", unless(units.rare, places_in(slow), shown)))

    def _with_rest(self, groups: list[tuple[Sql, int]], shown: Sql | None, rare: Sql | None, slow: Sql) -> Total:
        return Total(
            [(self._computed("sum", unless(rare, _NULL, group)), places) for group, places in groups],
            rare and self._computed("pg1_decimal_sum", slow, rare),
            shown and self._computed("max", unless(rare, places_in(slow), shown)),
        )

    def _sum_of_quotients(self) -> Total | None:
        """Add quotients of 12, 16 or 20 places by long division, ten places at a time."""
        is_quotient = getattr(self._source, "connector", None) == "/"
        fraction = fraction_of(self._source, self._compiler) if is_quotient else None
        if fraction is None or any(each.places > 8 or each.varying for each in fraction):
            return None  # a quotient has at least the places of its operands
        dividend = fraction[0].padded(fraction[1].places)
        divisor = fraction[1].limited(4 * 10**8)
        one = 10**divisor.places
        shift = dividend.places - divisor.places
        operands = [fill("CAST({0} AS INTEGER)", each.sql) for each in (dividend, divisor)]
        operands.append(fill(f"abs({{0}} / ({{1}} * 1e{shift}))", dividend.rough or dividend.sql, divisor.sql))
        # PostgreSQL drops four places whenever the dividend's first digit in base 10,000 passes the divisor's.
        digit = f"iif(abs({{1}}) < {one}, {one}, iif(abs({{1}}) < {one * 10**4}, {one * 10**4}, {one * 10**8}))"
        border = f"(abs({{1}}) * 10000 / {digit} + 1) * {digit} * {10**shift}"
        drops = f"iif({{2}} BETWEEN 3 AND 9000, 1, (abs({{0}}) * 10000 >= {border}) + (abs({{0}}) >= {border}))"
        other_places = (
            f"abs({{1}}) NOT BETWEEN {2 * one}e-4 AND {9 * one}e7 OR {{2}} NOT BETWEEN 3e-4 AND 9e7 "
            f"AND ({{0}} <> 0 OR {digit} <> {one * 10**4})"
        )
        carried = f"{{0}} %% {{1}} * {10 ** (10 - shift)}"
        halves = f"{carried} %% {{1}} * {2 * 10**10} / {{1}}"
        roundings = " ".join(f"WHEN {n} THEN round({halves} / 2e{4 * n}) * 1e{4 * n}" for n in (1, 0, 2))
        templates = {20: f"CAST(CASE {drops} {roundings} END AS INTEGER)", 10: f"{carried} / {{1}}"}
        whole = dividend._replace(sql=fill("({0} / {1})", *operands), places=shift)
        groups = [*((fill(template, *operands), places) for places, template in templates.items()), *_groups(whole)]
        rare = either(dividend.rare, divisor.rare, fill(other_places, *operands))
        if not is_short(groups[0][0]):
            return None
        return self._with_rest(groups, fill(f"20 - 4 * {drops}", *operands), rare, self._slow)

    def sum_in_units(self, units: Units) -> Units:
        """Return the sum as one count."""
        total = self.total
        assert total is not None
        count = total.parts[-1][0]
        for lower, _ in reversed(total.parts[:-1]):
            count = fill(f"({{0}} * {_GROUP} + {{1}})", count, lower)
        rare = total.rest and fill("{0} NOTNULL", total.rest)
        return Units(count, units.places, units.bound * MAX_ROWS, rare, total.varying).limited()

    def extreme(self, units: Units) -> tuple[Units, Sql]:
        """Return the greatest or least value in units, and in the exact form."""
        function = self.aggregate.function
        usual = Units(self._computed(function, unless(units.rare, _NULL, units.sql)), units.places, units.bound)
        if units.rare is None:
            return usual, usual.text
        value = fill("CAST({0} AS TEXT) COLLATE pg1_decimal", self._slow)
        rest = fill(NO_COLLATION, self._computed(function, value, units.rare))
        both = call("pg1_decimal_extreme", literal(function == "MAX"), usual.text, rest)
        return usual._replace(rare=fill("{0} NOTNULL", rest)), both


@remembered
def _rows(node: Any, compiler: Any) -> Rows:
    return Rows(node, compiler)


def _units(node: Any, compiler: Any) -> Units | None:
    rows = Rows.of(node, compiler, models.Sum, models.Max, models.Min) if may_repeat(node) else None
    if rows is None or rows.units is None:
        return None
    if isinstance(rows.aggregate, models.Sum):
        return rows.sum_in_units(rows.units)
    return None if type_of(node).places is None else rows.extreme(rows.units)[0]


def _mean(node: Any, compiler: Any) -> tuple[Units, Units] | None:
    rows = Rows.of(node, compiler, models.Avg) if may_repeat(node) else None
    if rows is None or rows.units is None:
        return None
    total = rows.sum_in_units(rows.units)
    return (total, Units(rows.count(), 0, MAX_ROWS)) if is_short(total.sql) else None


def _from_totals(rows: Rows) -> Sql | None:
    aggregate = rows.aggregate
    units = rows.units
    if isinstance(aggregate, models.Max | models.Min):
        return rows.extreme(units)[1] if units and type_of(aggregate).places is not None else None
    if (total := rows.total) is None:
        return None
    if isinstance(aggregate, models.Sum):
        return total.exact
    if isinstance(aggregate, models.Avg):
        return call("pg1_decimal_divide", total.exact, rows.count())
    function = "pg1_decimal_stddev" if isinstance(aggregate, models.StdDev) else "pg1_decimal_variance"
    sample = literal(aggregate.function.endswith("SAMP"))
    return units and call(function, rows.count(), total.exact, rows.squares(units).exact, sample)


def _exact(node: Any, compiler: Any) -> Sql:
    rows = Rows.of(node, compiler, *_CLASSES) if Shortcut.EXPRESSIONS.is_on else None
    found: Sql = (rows and _from_totals(rows)) or rule_for(_IN_PYTHON, node)(node, compiler)
    return found


decimals.EXACT_FORMS.update(dict.fromkeys(_IN_PYTHON, _exact))
RULES.update(dict.fromkeys((models.Sum, models.Max, models.Min, models.Window), _units))
FRACTIONS.update(dict.fromkeys((models.Avg, models.Window), _mean))
