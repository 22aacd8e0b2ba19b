"""PostgreSQL's type `numeric`: exact arithmetic, with PostgreSQL's number of places in each result.

These functions pass a decimal to each other as text, such as `'2.50'`, or as an integer. A column holds a SQLite
number instead, which is exact for 15 significant digits. `pg1_decimal` and `pg1_number` convert between the forms.
See https://www.postgresql.org/docs/15/datatype-numeric.html.
"""

from __future__ import annotations

import decimal
import math
from collections.abc import Callable
from decimal import ROUND_CEILING, ROUND_FLOOR, ROUND_HALF_UP, Decimal
from functools import lru_cache, partial
from typing import Any, Final

from ...core.exceptions import DataError

STORED_DIGITS: Final = 15
"""The significant digits that a SQLite float keeps."""

_INTEGERS: Final = range(-(2**63), 2**63)
_SIGNIFICANT: Final = 16  # the fewest significant digits of an inexact result
_MAX_PLACES: Final = 1000  # of an inexact result
_MAX_BEFORE_POINT = 131_072
_MAX_AFTER_POINT = 16_383
_OVERFLOW: Final = "value overflows numeric format"


def _context(digits: int) -> decimal.Context:
    """Return a context that does not depend on the application's settings of the module `decimal`."""
    traps = [decimal.InvalidOperation]
    return decimal.Context(digits, ROUND_HALF_UP, decimal.MIN_EMIN, decimal.MAX_EMAX, 1, 0, [], traps)


_EXACT: Final = _context(decimal.MAX_PREC)
_STORED: Final = _context(STORED_DIGITS)
_ROUGH: Final = _context(20)


@lru_cache(maxsize=256)
def _unit(places: int) -> Decimal:
    return Decimal((0, (1,), -places))


def places_of(value: Decimal) -> int:
    """Return the number of digits after the point."""
    return max(0, -int(value.as_tuple().exponent))


def rounded(value: Decimal, places: int, rounding: str = ROUND_HALF_UP) -> Decimal:
    """Round half away from zero, or pad with zeros, to this number of places."""
    return value.quantize(_unit(places), rounding, _EXACT)


def checked(value: Decimal) -> Decimal:
    """Return a decimal that came from outside. Raise DataError if it is not finite, or beyond PostgreSQL's limits."""
    if not value.is_finite():
        raise DataError(f"the decimal {value} is not supported, because SQLite has no such value")
    if value.adjusted() >= _MAX_BEFORE_POINT or places_of(value) > _MAX_AFTER_POINT:
        raise DataError(_OVERFLOW)
    return value


def as_text(value: Decimal) -> str:
    """Write a decimal as PostgreSQL does: without an exponent, and zero without a sign."""
    if value.adjusted() >= _MAX_BEFORE_POINT:
        raise DataError(_OVERFLOW)
    return f"{value if value else value.copy_abs():f}"


def from_sqlite(value: Any, places: int | None = None) -> Decimal:
    """Return the decimal that a SQLite value stands for.

    A float is read with 15 significant digits. A number is then rounded to ``places``, if given. A text keeps its own
    places.
    """
    try:
        found = Decimal(f"{value:.15g}" if type(value) is float else value, _EXACT)
    except (decimal.InvalidOperation, TypeError):
        raise DataError(f"invalid input syntax for type numeric: {value!r:.80}") from None
    if type(value) is str or not found.is_finite():
        return checked(found)
    return rounded(found, places_of(found) if places is None else places)


def to_sqlite(value: Decimal) -> int | float:
    """Return the SQLite number that compares with every stored decimal as ``value`` does.

    That is usually the nearest number. But the float nearest to 0.10000000000000000001 is the one that stands for
    0.1, and the two decimals must not be equal. So the next higher float is returned for it.
    """
    if value.adjusted() < 19 and value == (whole := int(value)) and whole in _INTEGERS:
        return whole
    nearest = float(value)
    short = _STORED.plus(value)
    if short != value and float(short) == nearest:
        return math.nextafter(nearest, math.inf if value > short else -math.inf)
    return nearest


def fitted(value: Decimal, digits: int, places: int) -> Decimal:
    """Round to `numeric(digits, places)`. Raise DataError if the value is too large for that type."""
    value = rounded(value, places)
    if value and value.adjusted() >= digits - places:
        raise DataError(
            f"numeric field overflow: with max_digits={digits} and decimal_places={places}, a value must round to an "
            f"absolute value below 10^{digits - places}"
        )
    return value


def stored(value: Decimal, digits: int | None, places: int | None) -> int | float:
    """Return the number to store in a decimal column. Raise DataError if the column would not keep it exactly."""
    if digits is not None and places is not None:
        value = fitted(value, digits, places)
    number = to_sqlite(value)
    if type(number) is float and from_sqlite(number) != value:
        raise DataError(
            f"the decimal {value} cannot be stored exactly, because SQLite keeps {STORED_DIGITS} significant digits: "
            "round the value, or give the field fewer decimal_places"
        )
    return number


# ---- arithmetic


def _weight(value: Decimal) -> tuple[int, int]:
    """Return the position and the value of the first digit in base 10,000, in which PostgreSQL computes."""
    if not value:
        return 0, 0
    weight = value.adjusted() // 4
    return weight, abs(int(value.scaleb(-4 * weight, _EXACT)))


def _places_for(magnitude: int, *operands: Decimal) -> int:
    """Return the places of an inexact result of about 10 to the power of ``magnitude``."""
    return min(max(_SIGNIFICANT - magnitude, *map(places_of, operands)), _MAX_PLACES)


def _divide(dividend: Decimal, divisor: Decimal) -> Decimal:
    if not divisor:
        raise DataError("division by zero")
    (high, first) = _weight(dividend)
    (low, second) = _weight(divisor)
    places = _places_for(4 * (high - low - (first <= second)), dividend, divisor)
    cut = _EXACT.divide_int(dividend.scaleb(places + 1, _EXACT), divisor)
    return rounded(cut.scaleb(-places - 1, _EXACT), places)


def _remainder(dividend: Decimal, divisor: Decimal) -> Decimal:
    if not divisor:
        raise DataError("division by zero")
    return _EXACT.remainder(dividend, divisor)


def _multiply(first: Decimal, second: Decimal) -> Decimal:
    product = _EXACT.multiply(first, second)
    return rounded(product, _MAX_AFTER_POINT) if places_of(product) > _MAX_AFTER_POINT else product


def _inexact(compute: Callable[[decimal.Context], Decimal], magnitude: int, places: int) -> Decimal:
    """Compute with enough digits, and round. Operands are cut to as many digits, which bounds the time."""
    if magnitude > 2 * _MAX_PLACES + 606:
        raise DataError(_OVERFLOW)
    return rounded(compute(_context(max(magnitude + places, 0) + 30)), places)


def _sqrt(value: Decimal, places: int | None = None) -> Decimal:
    if value < 0:
        raise DataError("cannot take square root of a negative number")
    magnitude = 2 * _weight(value)[0] + 1
    return _inexact(value.sqrt, magnitude, _places_for(magnitude, value) if places is None else places)


def _magnitude_of_exp(exponent: Decimal) -> int:
    return int(max(-1e4, min(1e4, float(exponent) * 0.434294481903252)))


def _exp(value: Decimal) -> Decimal:
    magnitude = _magnitude_of_exp(value)
    return _inexact(value.exp, magnitude, _places_for(magnitude, value))


def _magnitude_of_ln(value: Decimal) -> int:
    if value <= 0:
        raise DataError(f"cannot take logarithm of {'a negative number' if value else 'zero'}")
    if Decimal("0.9") <= value <= Decimal("1.1"):
        return 0 if value == 1 else _EXACT.subtract(value, 1).adjusted()
    return max(0, _ROUGH.ln(value).adjusted())


def _ln(value: Decimal) -> Decimal:
    magnitude = _magnitude_of_ln(value)
    return _inexact(value.ln, magnitude, _places_for(magnitude, value))


def _log(base: Decimal, value: Decimal) -> Decimal:
    magnitude = -_magnitude_of_ln(base) + _magnitude_of_ln(value)
    if base == 1:
        raise DataError("division by zero")
    places = _places_for(magnitude, base, value)
    return _inexact(lambda context: context.divide(value.ln(context), base.ln(context)), magnitude, places)


def _power(base: Decimal, exponent: Decimal) -> Decimal:
    whole = exponent == rounded(exponent, 0)
    if not base and exponent < 0:
        raise DataError("zero raised to a negative power is undefined")
    if base < 0 and not whole:
        raise DataError("a negative number raised to a non-integer power yields a complex result")
    small = whole and -(2**31) <= exponent < 2**31
    if not base:
        return rounded(Decimal(0 if exponent else 1), _places_for(0, base) if small else _SIGNIFICANT)
    magnitude = _magnitude_of_exp(_ROUGH.multiply(_ROUGH.ln(base.copy_abs()), exponent))
    places = _places_for(0, base) if small else _places_for(magnitude, base, exponent)
    return _inexact(lambda context: context.power(base, exponent), magnitude, places)


def _round(value: Decimal, places: Decimal) -> Decimal:
    return rounded(value, max(-_MAX_BEFORE_POINT, min(int(places), _MAX_AFTER_POINT)))


def _variance(count: Decimal, total: Decimal, squares: Decimal, sample: Decimal) -> Decimal | None:
    if count <= sample:
        return None
    spread = _EXACT.subtract(_EXACT.multiply(count, squares), _EXACT.multiply(total, total))
    return _divide(spread, Decimal(int(count) * (int(count) - int(sample)))) if spread > 0 else Decimal(0)


def _stddev(count: Decimal, total: Decimal, squares: Decimal, sample: Decimal) -> Decimal | None:
    variance = _variance(count, total, squares, sample)
    return None if variance is None else _sqrt(variance, places_of(variance))


OPERATIONS: Final[dict[tuple[str, int], Callable[..., Decimal | None]]] = {
    ("add", 2): _EXACT.add,
    ("subtract", 2): _EXACT.subtract,
    ("multiply", 2): _multiply,
    ("divide", 2): _divide,
    ("remainder", 2): _remainder,
    ("power", 2): _power,
    ("log", 2): _log,
    ("round", 2): _round,
    ("abs", 1): Decimal.copy_abs,
    ("sign", 1): lambda value: Decimal((value > 0) - (value < 0)),
    ("ceil", 1): partial(rounded, places=0, rounding=ROUND_CEILING),
    ("floor", 1): partial(rounded, places=0, rounding=ROUND_FLOOR),
    ("sqrt", 1): _sqrt,
    ("exp", 1): _exp,
    ("ln", 1): _ln,
    ("fit", 3): lambda value, digits, places: fitted(value, int(digits), int(places)),
    ("variance", 4): _variance,
    ("stddev", 4): _stddev,
}


def _on_text(operation: Callable[..., Decimal | None]) -> Callable[..., str | None]:
    def compute(*operands: Any) -> str | None:
        result = None if None in operands else operation(*map(from_sqlite, operands))
        return None if result is None else as_text(result)

    return compute


def _extreme(greatest: int, *operands: Any) -> Any:
    return (max if greatest else min)((each for each in operands if each is not None), key=from_sqlite, default=None)


def _total(scaled: int | None, places: int, rest: str | None) -> str | None:
    """Add the two parts of a sum: the small values, which SQLite has added as integers, and the others."""
    if scaled is None:
        return rest
    return as_text(_EXACT.add(Decimal(scaled).scaleb(-places, _EXACT), Decimal(rest or 0)))


# ---- aggregates, which also serve as window functions


class _Sums:
    """The count, the sum and the sum of squares of the values in a frame, from which ``finish`` makes the result."""

    def __init__(self, finish: Callable[..., Decimal | None], *, squares: bool) -> None:
        self._finish = finish
        self._squares = squares
        self._places: dict[int, int] = {}  # how many values have each number of places
        self._total = self._total_of_squares = Decimal(0)

    def step(self, text: Any, sign: int = 1) -> None:
        if text is not None:
            value = from_sqlite(text)
            places = places_of(value)
            self._places[places] = self._places.get(places, 0) + sign
            self._total = _EXACT.fma(value, sign, self._total)
            if self._squares:
                self._total_of_squares = _EXACT.fma(_EXACT.multiply(value, value), sign, self._total_of_squares)

    def inverse(self, text: Any) -> None:
        self.step(text, -1)

    def value(self) -> str | None:
        places = max((places for places, count in self._places.items() if count), default=None)
        if places is None:
            return None
        count = Decimal(sum(self._places.values()))
        result = self._finish(count, rounded(self._total, places), rounded(self._total_of_squares, 2 * places))
        return None if result is None else as_text(result)

    finalize = value


class _Extreme:
    """The greatest or least value in a frame. Of equal values, the last one counts, as on PostgreSQL."""

    def __init__(self, sign: int) -> None:
        self._sign = sign
        # The values that may yet be the result, as (key, text, number of its row). The keys descend, so the first one
        # is the result now.
        self._candidates: list[tuple[Decimal, Any, int]] = []
        self._entered = self._left = 0

    def step(self, text: Any) -> None:
        self._entered += 1
        if text is not None:
            key = _EXACT.multiply(from_sqlite(text), self._sign)
            while self._candidates and self._candidates[-1][0] <= key:
                self._candidates.pop()
            self._candidates.append((key, text, self._entered))

    def inverse(self, _text: Any) -> None:
        self._left += 1
        if self._candidates and self._candidates[0][2] == self._left:
            del self._candidates[0]

    def value(self) -> Any:
        return self._candidates[0][1] if self._candidates else None

    finalize = value


AGGREGATES: Final[dict[str, Callable[[], Any]]] = {
    "pg1_decimal_sum": partial(_Sums, lambda _count, total, _squares: total, squares=False),
    "pg1_decimal_avg": partial(_Sums, lambda count, total, _squares: _divide(total, count), squares=False),
    "pg1_decimal_var_pop": partial(_Sums, partial(_variance, sample=Decimal(0)), squares=True),
    "pg1_decimal_var_samp": partial(_Sums, partial(_variance, sample=Decimal(1)), squares=True),
    "pg1_decimal_stddev_pop": partial(_Sums, partial(_stddev, sample=Decimal(0)), squares=True),
    "pg1_decimal_stddev_samp": partial(_Sums, partial(_stddev, sample=Decimal(1)), squares=True),
    "pg1_decimal_max": partial(_Extreme, 1),
    "pg1_decimal_min": partial(_Extreme, -1),
}

FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    **{(f"pg1_decimal_{name}", count): _on_text(operation) for (name, count), operation in OPERATIONS.items()},
    ("pg1_decimal", 2): lambda value, places: None if value is None else as_text(from_sqlite(value, places)),
    ("pg1_number", 1): lambda value: None if value is None else to_sqlite(from_sqlite(value)),
    ("pg1_decimal_store", 3): lambda value, *size: None if value is None else stored(from_sqlite(value), *size),
    ("pg1_decimal_extreme", -1): _extreme,
    ("pg1_decimal_total", 3): _total,
}
COLLATIONS: Final = {"pg1_decimal": from_sqlite}
