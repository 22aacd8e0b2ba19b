"""Arithmetic on integers and floats that fails where PostgreSQL's does, instead of giving NULL or another type."""

from __future__ import annotations

import math
import operator
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from ...core.exceptions import DataError, ProgrammingError
from . import decimals

INTEGER_NAMES: Final = {16: "smallint", 32: "integer", 64: "bigint"}
"""PostgreSQL's integer types by their bits."""

_OPERATORS: Final[dict[str, Callable[[Any, Any], Any]]] = {
    "+": operator.add,
    "-": operator.sub,
    "*": operator.mul,
    "/": operator.truediv,
    "abs": lambda value, _: abs(value),
}


def in_range(value: int, bits: int) -> int:
    """Return an integer. Raise DataError if it needs more bits."""
    if not -(1 << bits - 1) <= value < 1 << bits - 1:
        raise DataError(f"{INTEGER_NAMES[bits]} out of range")
    return value


def _as_integer(value: Any, bits: int) -> int | None:
    """Round a float half to even, and a decimal, which is a text, half away from zero."""
    if value is None:
        return None
    if isinstance(value, float):
        value = round(value) if math.isfinite(value) else 1 << bits
    elif not isinstance(value, int):
        value = int(decimals.rounded(decimals.from_sqlite(value), 0))
    return in_range(value, bits)


def as_float(value: Any) -> float | None:
    """Return the float that is nearest to a decimal."""
    if value is None:
        return None
    exact = decimals.from_sqlite(value)
    nearest = float(exact)
    if math.isinf(nearest) or (exact and not nearest):
        raise DataError(f"{exact:.3e} is out of range for type double precision")
    return nearest


def _integer_arithmetic(first: Any, symbol: str, second: Any, bits: int) -> int | None:
    if first is None or second is None:
        return None
    if not (isinstance(first, int) and isinstance(second, int)):
        raise DataError(f"{first!r:.40} {symbol} {second!r:.40}: an operand is declared an integer, and is none")
    if symbol in {"<<", ">>"}:
        second %= max(bits, 32)
        shifted = first << second if symbol == "<<" else first >> second
        return int(shifted + (1 << bits - 1)) % (1 << bits) - (1 << bits - 1)
    if symbol not in {"/", "mod"}:
        return in_range(_OPERATORS[symbol](first, second), bits)
    if not second:
        raise DataError("division by zero")
    quotient = abs(first) // abs(second) * (-1 if (first < 0) != (second < 0) else 1)
    return in_range(quotient, bits) if symbol == "/" else first - quotient * second


def _float_arithmetic(first: Any, symbol: str, second: Any) -> float | None:
    if first is None or second is None:
        return None
    if symbol == "/" and not second:
        raise DataError("division by zero")
    result = _OPERATORS[symbol](float(first), float(second))
    finite = math.isfinite(first) and math.isfinite(second)
    return _float_result(result, finite, symbol in {"*", "/"} and finite and bool(first and second))


def _float_result(result: float | None, finite: bool, nonzero: bool) -> float:
    """Return a result. Raise DataError if it is not ``finite`` or ``nonzero``, as the exact result is."""
    if result is None or math.isnan(result):
        raise DataError("the result is NaN, which is not supported, because SQLite has no such value")
    if finite and math.isinf(result):
        raise DataError("value out of range: overflow")
    if nonzero and not result:
        raise DataError("value out of range: underflow")
    return result


def _check_domain(name: str, value: float, other: float) -> None:
    if name == "sqrt" and value < 0:
        raise DataError("cannot take square root of a negative number")
    if name == "ln" and value <= 0:
        raise DataError(f"cannot take logarithm of {'a negative number' if value else 'zero'}")
    if (name in {"acos", "asin"} and abs(value) > 1) or (name in {"sin", "cos", "tan", "cot"} and math.isinf(value)):
        raise DataError("input is out of range")
    if name == "power" and not value and other < 0:
        raise DataError("zero raised to a negative power is undefined")
    if name == "power" and value < 0 and math.isfinite(other) and other % 1:
        raise DataError("a negative number raised to a non-integer power yields a complex result")


def _mathematics(name: str, value: Any, other: Any = 0.0) -> float | None:
    """Compute a function of the C library. Members compare these by the SQL name `pg1_<name>`, as they do `sin`."""
    if value is None or other is None:
        return None
    _check_domain(name, value, other)
    if name == "cot":
        return 1 / tangent if (tangent := math.tan(value)) else math.copysign(math.inf, value)
    try:
        result = math.pow(value, other) if name == "power" else _UNARY[name](value)
    except OverflowError:
        result = math.inf
    finite = math.isfinite(value) and math.isfinite(other)
    never_zero = name == "exp" or (name in {"power", "degrees", "radians"} and value != 0)
    return _float_result(result, finite, finite and never_zero)


_RADIANS_PER_DEGREE: Final = 0.017453292519943295
_UNARY: Final[dict[str, Callable[[float], float]]] = {
    **{name: getattr(math, name) for name in ("acos", "asin", "cos", "exp", "sin", "sqrt", "tan")},
    "ln": math.log,
    "degrees": lambda value: value / _RADIANS_PER_DEGREE,
    "radians": lambda value: value * _RADIANS_PER_DEGREE,
}


class _Spread:
    """The variance of the floats in a frame, by the method of Youngs and Cramer, which PostgreSQL uses too."""

    def __init__(self, sample: int, *, root: bool) -> None:
        self._sample = sample
        self._root = root
        self._values: list[float] = []
        self._sums = 0.0, 0.0, 0.0  # of the first values, so that a growing frame need not add those again

    def step(self, value: Any) -> None:
        if value is not None:
            self._values.append(value)

    def inverse(self, value: Any) -> None:
        if value is not None:
            del self._values[0]
            self._sums = 0.0, 0.0, 0.0

    def value(self) -> float | None:
        if len(self._values) <= self._sample:
            return None
        count, total, squares = self._sums
        for value in self._values[int(count) :]:
            count += 1.0
            total += value
            if count > 1.0:
                distance = value * count - total
                squares += distance * distance / (count * (count - 1.0))
        self._sums = count, total, squares
        variance = _float_result(squares + (total - total), True, False) / (count - self._sample)
        return math.sqrt(variance) if self._root else variance

    finalize = value


def _extreme(greatest: int, *values: Any) -> Any:
    return (max if greatest else min)((each for each in values if each is not None), default=None)


def _too_many_rows() -> None:
    raise ProgrammingError("more than one row returned by a subquery used as an expression")


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    **{(f"pg1_{name}", 1): partial(_mathematics, name) for name in (*_UNARY, "cot")},
    ("pg1_power", 2): partial(_mathematics, "power"),
    ("pg1_integer", 2): _as_integer,
    ("pg1_integer", 4): _integer_arithmetic,
    ("pg1_float", 1): as_float,
    ("pg1_float", 3): _float_arithmetic,
    ("pg1_extreme", -1): _extreme,
    ("pg1_too_many_rows", 0): _too_many_rows,
}
AGGREGATES: Final[dict[str, Callable[[], Any]]] = {
    "pg1_var_pop": partial(_Spread, 0, root=False),
    "pg1_var_samp": partial(_Spread, 1, root=False),
    "pg1_stddev_pop": partial(_Spread, 0, root=True),
    "pg1_stddev_samp": partial(_Spread, 1, root=True),
}
