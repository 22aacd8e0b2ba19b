"""Values for decimal fields that have more digits than SQLite keeps."""

from __future__ import annotations

import math
from decimal import Decimal
from typing import Any

from django.db import models
from django.db.models import lookups
from django.db.models.expressions import Col

from ...functions.decimals import STORED_DIGITS, checked, from_sqlite, rounded, to_sqlite
from ..translations import Sql, translates
from . import types
from .rewriting import may_rewrite
from .sql import COMPARISONS, by_django


def is_wide(field: Any) -> bool:
    """Return whether a field allows decimals that SQLite cannot hold."""
    return isinstance(field, models.DecimalField) and int(field.max_digits or 99) > STORED_DIGITS


def rounds(connection: Any) -> bool:
    """Return whether an alias rounds such decimals, instead of refusing them."""
    return connection.settings_dict["OPTIONS"].get("round_decimals") is True


def _at_places(field: Any, value: Decimal) -> Decimal:
    return checked(value) if field.decimal_places is None else rounded(checked(value), int(field.decimal_places))


def shortened(field: Any, value: Decimal) -> Decimal:
    """Round a decimal to its field's places, and then to the digits that SQLite keeps."""
    return from_sqlite(to_sqlite(_at_places(field, value)))


def as_written(field: Any, value: Any) -> Any:
    """Replace a float by the decimal that it prints as, if Django's expansion of the float would not fit."""
    if not is_wide(field):
        return value
    if type(value) is models.Case:  # as in bulk_update()
        return types.with_branches(value, lambda each: as_written(field, each))
    if type(value) is models.Value and isinstance(value.value, float) and value.output_field is field:
        return models.Value(as_written(field, value.value), field)
    if not isinstance(value, float) or not math.isfinite(value):
        return value
    expanded = _at_places(field, field.context.create_decimal_from_float(value))
    return value if shortened(field, expanded) == expanded else Decimal(float.__repr__(value))


def given_floats(lookup: Any) -> set[float]:
    """Return the floats among a lookup's arguments, which Django has since expanded to decimals."""
    given = lookup._constructor_args[0][-1:]
    given = given[0] if given and isinstance(given[0], list | tuple | set) else given
    return {each for each in given if isinstance(each, float)}


@translates(*COMPARISONS)
def lookup_as_stored(node: Any, compiler: Any) -> Sql | None:
    """Compare with a value as it would be stored, so that it finds its row wherever it does on PostgreSQL."""
    if type(node.lhs) is not Col or not is_wide(field := node.lhs.target):
        return None
    if not (node.rhs_is_direct_value() and may_rewrite(compiler)):
        return None

    def stored(value: Any) -> Any:
        if not isinstance(value, Decimal) or _at_places(field, value) != value:
            return value
        short = shortened(field, value)
        was_float = float(short) in floats
        return short if was_float or rounds(compiler.connection) else value

    floats = given_floats(node)
    copy = node.copy()
    copy.rhs = list(map(stored, node.rhs)) if isinstance(node, lookups.In | lookups.Range) else stored(node.rhs)
    return None if copy.rhs == node.rhs else by_django(copy, compiler)
