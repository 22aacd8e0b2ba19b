"""Values for decimal fields that have more digits than SQLite keeps."""

from __future__ import annotations

import math
from decimal import Decimal
from typing import Any

from django.db import models
from django.db.models import lookups

from ...functions import long_decimals
from ...functions.decimals import checked, from_sqlite, rounded, to_sqlite
from ..translations import Sql, translates
from . import decimals, types
from .long_columns import is_wide, wide_columns
from .sql import COMPARISONS, by_django, replaced


def rounds(connection: Any) -> bool:
    """Return whether an alias rounds the decimals that SQLite cannot store exactly, instead of refusing them."""
    return connection.settings_dict["OPTIONS"].get("round_decimals") is True


def _at_places(field: Any, value: Decimal) -> Decimal:
    return checked(value) if field.decimal_places is None else rounded(checked(value), int(field.decimal_places))


def shortened(field: Any, value: Decimal) -> Decimal:
    """Round a decimal to its field's places, and then to 15 digits."""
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
    if not (node.rhs_is_direct_value() and compiler.query.alias_cols) or not (columns := wide_columns(node.lhs)):
        return None
    if decimals.is_computed(node.lhs):
        return None
    field = types.column_field(columns[0].output_field)
    floats = {field.to_python(each): each for each in given_floats(node)}

    def stored(value: Any) -> Any:
        if not isinstance(value, Decimal) or _at_places(field, value) != value:
            return value
        if rounds(compiler.connection):
            return shortened(field, value)
        return long_decimals.read(floats[value], None) if value in floats else value

    given = list(node.rhs) if isinstance(node, lookups.In | lookups.Range) else [node.rhs]
    values = list(map(stored, given))
    if all(isinstance(each, Decimal) for each in values if each is not None) and not all(map(_fits, values)):
        return by_django(_with_neighbours(node, values), compiler)
    rhs = values if isinstance(node, lookups.In | lookups.Range) else values[0]
    return None if values == given else by_django(replaced(node, rhs=rhs), compiler)


def _fits(value: Decimal | None) -> bool:
    return value is None or long_decimals.fits(checked(value))


def _with_neighbours(node: Any, values: list[Any]) -> Any:
    """Return an equivalent lookup that has only constants which SQLite can hold exactly.

    Any other constant would be rounded to a float, which might equal a row's value although the constant does not. So
    a limit is replaced by the next storable value above or below it, and an IN list drops such constants.
    """
    if isinstance(node, lookups.In):
        return replaced(node, rhs=list(filter(_fits, values)))
    least = values[0] and long_decimals.ceiling(values[0])
    greatest = values[-1] and long_decimals.floor(values[-1])
    if isinstance(node, lookups.Exact | lookups.Range):
        return lookups.Range(node.lhs, [least, greatest])
    return replaced(node, rhs=least if isinstance(node, lookups.GreaterThanOrEqual | lookups.LessThan) else greatest)
