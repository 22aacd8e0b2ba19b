"""What a text demands of its parameters, whose types and values only each execution tells."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from types import NoneType
from typing import Any, Final, NamedTuple

from ....core.common.properties import cached_property
from ...functions.collation import en_us
from ...raw_refusal import refused
from ..assignment import refuse_nan, target_of
from .numbers import LARGEST_PARAMETER, has_no_float, is_long
from .scopes import kind_of
from .values import NO_USE, Use, spelled

_PLAIN: Final[frozenset[type]] = frozenset((str, float, bytes, bool, NoneType))
_NUMBERS: Final = frozenset(("integer", "float", "numeric"))


@dataclass
class Parameter:
    """What one text does with a parameter.

    - ``uses`` has the columns with which it is compared, or to which it is assigned.
    - ``refused`` has the classes that it may not have.
    - ``is_exact`` says that PostgreSQL computes with a float's digits as with a decimal.
    - ``is_unchecked`` says that it is a part of arithmetic that has no check for an overflow.
    """

    uses: list[Use] = field(default_factory=list)
    refused: tuple[type, ...] = ()
    is_exact: bool = False
    is_unchecked: bool = False

    @cached_property
    def passing(self) -> frozenset[type]:
        """The classes whose values need neither a check nor another spelling, apart from NaN."""
        found = _PLAIN.difference(self.refused, [float] if self.is_exact else [])
        return found.intersection(*map(_passing, self.uses))

    @cached_property
    def bound(self) -> int:
        """The size below which an integer needs neither a check nor another spelling."""
        if int in self.refused:
            return 0
        return min([LARGEST_PARAMETER, *map(_bound, self.uses)])

    def value(self, value: Any, sql: str, connection: Any) -> Any:
        """Return what to give SQLite for a value. Raise RefusedSql or DataError."""
        if isinstance(value, self.refused):
            raise refused(sql, f"a parameter ({type(value).__name__}) that SQLite treats in another way there")
        if isinstance(value, float):
            refuse_nan(value)
        first, *others = (spelled(value, use, connection) for use in self.uses or (NO_USE,))
        if any(each != first for each in others):
            raise refused(sql, "one parameter for columns that spell its value in different ways")
        if self.is_exact and isinstance(value, float) and has_no_float(value):
            raise refused(sql, "a computation with a parameter such as 0.1, which is a decimal on PostgreSQL")
        if self.is_unchecked and isinstance(value, int) and abs(value) >= LARGEST_PARAMETER:
            raise refused(sql, "a computation with a parameter of over 62 bits, which could overflow into a float")
        return first


def _passing(use: Use) -> set[type]:
    kind = kind_of(use.field)
    if kind == "other":
        return set(_PLAIN)
    if use.is_assigned:
        return {NoneType, bool} if kind == "boolean" else {NoneType}
    if kind in _NUMBERS:
        return {NoneType, float, str} if use.is_converted else {NoneType, float}
    return {NoneType, {"text": str, "boolean": bool, "binary": bytes}.get(kind, NoneType)}


def _bound(use: Use) -> int:
    kind = kind_of(use.field)
    if not use.is_assigned or kind == "other":
        return LARGEST_PARAMETER
    return 1 << target_of(use.field).bits - 1 if kind == "integer" else 0


class Peers(NamedTuple):
    """Parameters and constants that are compared with each other, while no column tells their type.

    ``is_sorted`` says that their order counts, and that the ORM sorts text as in English. ``are_numbers`` says
    that a constant makes a number of each text.
    """

    keys: tuple[int | str, ...]
    constants: tuple[str | Decimal, ...]
    is_sorted: bool
    are_numbers: bool

    def check(self, given: Iterable[Any], sql: str) -> None:
        """Raise RefusedSql if SQLite could compare the constants and the ``given`` values in another way."""
        values = [each for each in (*self.constants, *given) if each is not None]
        texts = [str.__str__(each) for each in values if isinstance(each, str) and not self.are_numbers]
        days = {isinstance(each, datetime) for each in values if isinstance(each, date)}
        if 0 < len(texts) < len(values) or len(days) > 1:
            raise refused(sql, "a comparison of values of different types, of which SQLite converts none")
        if any(isinstance(each, Decimal) and is_long(each) for each in values):
            raise refused(sql, "a comparison of decimals with more digits than SQLite keeps")
        if self.is_sorted and sorted(texts) != sorted(texts, key=en_us):
            raise refused(sql, "an order of texts that are in no column, which SQLite compares by code points")
