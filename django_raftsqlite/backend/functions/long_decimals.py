"""Decimals of 16 or 17 digits. A float stands for the shortest decimal that is nearer to it than to any other float.

The functions in ``decimals`` read only 15 digits of a float, and so drop the error of a sum that was made in floats.
A column whose places need more digits is read here.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from decimal import ROUND_CEILING, ROUND_HALF_UP, Decimal
from typing import Any, Final

from ...core.exceptions import DataError
from .decimals import STORED_DIGITS, fitted, from_sqlite, places_of, rounded, to_sqlite


def is_long(number: Any, places: int | None) -> bool:
    """Return whether a stored value is a float that has more than 15 digits at these places."""
    if type(number) is not float or not math.isfinite(number):
        return False
    return places is None or abs(number) >= float(f"1e{STORED_DIGITS - places}")


def read(number: Any, places: int | None, rounding: str = ROUND_HALF_UP) -> Decimal:
    """Return the decimal that a column's value stands for."""
    found = Decimal(repr(number).removesuffix(".0")) if is_long(number, places) else from_sqlite(number)
    return rounded(found, places_of(found) if places is None else places, rounding)


def fits(value: Decimal) -> bool:
    """Return whether SQLite can store a decimal as a number from which :func:`read` gives the same value back."""
    number = to_sqlite(value)
    return math.isfinite(number) and read(number, None) == value


def ceiling(value: Decimal) -> Decimal:
    """Return the least decimal that fits and is not below ``value``. A value beyond all floats stays."""
    if fits(value) or math.isinf(number := float(value)):
        return value
    if 2**52 <= abs(number) < 2**63:  # a column holds these as integers
        return rounded(value, 0, ROUND_CEILING)
    found = read(number, None)
    return found if found > value else Decimal(repr(math.nextafter(number, math.inf)))


def floor(value: Decimal) -> Decimal:
    """Return the greatest decimal that fits and is not above ``value``."""
    return ceiling(value.copy_negate()).copy_negate()


def stored(value: Decimal, digits: int | None, places: int | None) -> int | float:
    """Return the number to store in a decimal column. Raise DataError if another value would be read from it."""
    if digits is not None and places is not None:
        value = fitted(value, digits, places)
    if not fits(value):
        raise DataError(
            f"the decimal {value} cannot be stored exactly, because SQLite keeps {STORED_DIGITS} significant digits, "
            "and more only of some values: round the value, or give the field fewer decimal_places"
        )
    return to_sqlite(value)


FUNCTIONS: Final[dict[tuple[str, int], Callable[..., Any]]] = {
    ("pg3_decimal_store", 3): lambda value, *size: None if value is None else stored(from_sqlite(value), *size),
}
