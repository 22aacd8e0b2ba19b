"""The stored forms that an alias with ``OPTIONS["compatibility"] = "postgresql"`` has for some kinds of field."""

from __future__ import annotations

from decimal import Decimal
from functools import partial
from typing import Any

from ..postgresql.containers import element_type, is_array, is_json
from ..postgresql.functions import arrays, decimals
from ..postgresql.functions import json as jsonb
from .codecs import SQLITE_DIGITS, Codec, Convert, codec_for


def is_compatible(connection: Any) -> bool:
    """Return whether a connection has the setting."""
    return getattr(connection, "compatibility", None) == "postgresql"


def codec_of(field: Any, connection: Any) -> Codec | None:
    """Return the codec for one side of a copy, if the setting gives the values of ``field`` another form."""
    if is_array(field):
        kind, is_sqlite = element_type(field, connection), connection.vendor == "sqlite"
        # The common form is PostgreSQL's text, in which an alias without the setting may also hold an array.
        return Codec(
            (lambda text: arrays.as_text(text, kind) if text[:1] == "[" else text) if is_sqlite else None,
            partial(arrays.from_text, element_type=kind) if is_compatible(connection) else None,
            partial(arrays.from_text, element_type=element_type(field, limits=False)),
        )
    if is_json(field):
        codec = codec_for("jsonb", None)
        store: Convert = jsonb.canonical
    elif field.get_internal_type() == "DecimalField" and field.decimal_places is not None:
        codec = codec_for(f"numeric({field.max_digits},{field.decimal_places})", None)
        store = partial(_store_decimal, field.decimal_places)
    else:
        return None
    return codec._replace(to_sqlite=store) if is_compatible(connection) else codec


def _store_decimal(places: int, value: Decimal) -> float:
    if not value.is_finite():
        raise ValueError("SQLite has no such decimal")
    return decimals.to_sqlite(SQLITE_DIGITS.plus(decimals.rounded(value, places)))
