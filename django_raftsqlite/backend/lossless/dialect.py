"""The rules under which the SQLite setup uses the translations of the PostgreSQL setup."""

from __future__ import annotations

from typing import Any, Final

from ..postgresql.expressions.dialects import Dialect
from .decimals import exact_form
from .types import retyped

# Django reads a column by rounding it to 15 digits, and then half to even. The first step matters only near a half.
# The second is _TO_EVEN: a float near 3 * 2**51 has no bits left for a fraction, so adding that number and
# subtracting it again rounds to a whole number, half to even.
_TO_EVEN: Final = f"+ {3 * 2**51}.0 - {3 * 2**51}.0"
_EVEN_COUNT: Final = (
    f"(iif({{0}} * {{1}} {_TO_EVEN} - {{0}} * {{1}} NOT BETWEEN -0.4 AND 0.4, "
    f"pg1_number(pg1_number({{0}}) * {{1}}), {{0}} * {{1}}) {_TO_EVEN})"
)


def _formula_of(node: Any) -> Any:
    from ..postgresql.reader.arithmetic import arithmetic_of  # noqa: PLC0415 - most sites have no such node

    return arithmetic_of(node)


SQLITE: Final = Dialect("On this database", retyped, _EVEN_COUNT, exact_form, _formula_of)
