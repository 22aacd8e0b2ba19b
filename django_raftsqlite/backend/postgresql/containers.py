"""The fields whose values are containers, JSONField and ArrayField: their types, and how values are stored and read.

This module does not import ``django.contrib.postgres``, which needs psycopg.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, Final

import django.db
from django.conf import settings
from django.db.models import DurationField, Field, JSONField, Value
from django.db.models.expressions import Col

from ...core import exceptions
from ...core.common.interruptions import suppress
from ..functions import arrays
from ..functions import json as jsonb
from .expressions.formulas import djangos_field
from .expressions.memo import memoized
from .expressions.types import (
    MOMENTS,
    NUMBERS,
    SIMPLE_FIELDS,
    collected_by,
    column_field,
    declared_field,
    passed_on,
    type_of,
    type_of_elements,
    type_of_field,
)

_MOST_DIGITS: Final = 1000
"""The largest precision that a `numeric` may declare."""


class ArrayType(Field):
    """The type of an array in a site's own SQL. Unlike ArrayField, it needs no psycopg."""

    def __init__(self, base_field: Any) -> None:
        super().__init__()
        self.base_field = base_field


def computed(function: Callable[..., Any], *arguments: Any) -> Any:
    """Call the implementation of an SQL function outside of SQL, and raise its DataError as Django's."""
    try:
        return function(*arguments)
    except exceptions.DataError as error:
        raise django.db.DataError(*error.args) from None


def field_of(expression: Any) -> Any:
    """Return the field that defines the type of an expression's values, or None if Django cannot tell."""
    field = declared_field(expression)
    # Django may have taken these from a site's own SQL, such as a call of cardinality() or date_part().
    may_be_wrong = is_container(field) or isinstance(field, DurationField) or type(field) is Field
    if type(expression) is not Col and may_be_wrong:
        field = declared_field(_origin(expression))
    return column_field(field) if isinstance(field, Field | super) else None


@memoized
def _origin(node: Any) -> Any:
    """Return the innermost expression from which a node has both its value and its ``output_field``."""
    return next((_origin(each) for each in passed_on(node) if djangos_field(each) is djangos_field(node)), node)


def is_json(field: Any) -> bool:
    """Return whether a field stores JSON."""
    return type_of_field(field).kind == "json"


def is_array(field: Any) -> bool:
    module = sys.modules.get("django.contrib.postgres.fields.array")
    return isinstance(column_field(field), ArrayType if module is None else (ArrayType, module.ArrayField))


def is_container(field: Any) -> bool:
    """Return whether a field stores JSON or arrays."""
    return type(field) not in SIMPLE_FIELDS and (is_json(field) or is_array(field))


def kind_of(expression: Any) -> str:
    """Return the kind of an expression's type. Unlike :func:`type_of`, this knows arrays."""
    if type(expression) is Col and (kind := type_of_field(expression.output_field).kind) != "other":
        return kind
    if is_container(field := field_of(expression)):
        return "json" if is_json(field) else "array"
    return type_of(expression).kind


def element_field(field: Any) -> Any:
    """Return the field of an array's innermost elements, or the field itself if it is no array."""
    field = column_field(field)
    return element_field(field.base_field) if is_array(field) else field


def element_type(field: Any, connection: Any = None, *, limits: bool = True, cuts: bool = True) -> str:
    """Return the type of an array's elements as the SQL functions for arrays name it, such as "integer(32)".

    Without ``limits``, the name has no size. With ``cuts``, a text that is too long is cut, as by the cast that
    Django writes for each array. Without ``cuts``, such a text is an error.
    """
    field = element_field(field)
    found = type_of_field(field)
    if found.kind in {"datetime", "timestamp"}:
        return datetime_type(connection)
    if limits and found.kind == "integer":
        return f"integer({found.bits})"
    if limits and found.kind == "numeric" and None not in (field.max_digits, field.decimal_places):
        return f"numeric({field.max_digits},{field.decimal_places})"
    if limits and found.kind == "text" and field.max_length and field.get_internal_type() != "TextField":
        return f"{'text' if cuts else 'varchar'}({field.max_length})"
    return "text" if found.kind == "other" else found.kind


def datetime_type(connection: Any) -> str:
    """Return the :func:`element_type` of datetimes, which names the zone in which they are stored."""
    default_zone = "UTC" if settings.USE_TZ else settings.TIME_ZONE
    return f"datetime({connection.timezone_name if connection else default_zone})"


def written_type(array: Any, connection: Any) -> str:
    """Return the :func:`element_type` by which an array expression becomes text or JSON."""
    field = field_of(array)
    found = type_of_elements(array)
    if found.kind == "numeric" and found.places is not None:
        is_declared = found == type_of_field(element_field(field)) and element_field(field).max_digits is not None
        return element_type(field, connection) if is_declared else f"numeric({_MOST_DIGITS},{found.places})"
    if found.kind == "timestamp":
        return "time"  # it is written like a time of day: without a zone, and without zeros at its end
    if found == type_of_field(element_field(field)) or found.kind not in {*NUMBERS, *MOMENTS}:
        return element_type(field, connection)
    return datetime_type(connection) if found.kind == "datetime" else found.kind


def stored_array(prepared: Any, field: Any, *, limits: bool = True) -> str | None:
    """Return the stored text of a result of ``get_db_prep_value()``: a list, None, or PostgreSQL's text."""
    function = arrays.encode if isinstance(prepared, list | tuple) else arrays.from_text
    text: str | None = computed(function, prepared, element_type(field, limits=limits))
    return text


def stored(prepared: Any, field: Any) -> Any:
    """Return what to store for a result of a container's ``get_db_prep_value()``."""
    if is_array(field):
        return stored_array(prepared, field)
    return prepared if type(field) is JSONField else computed(jsonb.canonical, prepared)  # a subclass may dump itself


class ContainerOperations:
    """The part of the database operations that converts JSON and arrays."""

    connection: Any

    def adapt_json_value(self, value: Any, encoder: Any) -> Any:
        if encoder is None:
            with suppress(TypeError):
                return jsonb.canonical_of_plain(value)
        return computed(jsonb.canonical, super().adapt_json_value(value, encoder))  # type: ignore[misc]

    def get_db_converters(self, expression: Any) -> list[Any]:
        if type(expression) is Col and type(expression.output_field).__module__ == Field.__module__:  # a scalar
            return super().get_db_converters(expression)  # type: ignore[misc, no-any-return]
        field = field_of(expression)
        connection = self.connection
        if not is_array(field):
            if hasattr(expression, "base_field") and getattr(expression.base_field, "remote_field", None):
                expression = Value(None, field)  # one element of an array of foreign keys
            return super().get_db_converters(expression)  # type: ignore[misc, no-any-return]
        base = element_field(field)
        name = element_type(field, connection, limits=False)
        element = Value(None, base)
        found = type_of_elements(expression)
        if found.kind in {*NUMBERS, *MOMENTS}:
            steps = self.converters_of(found, collected_by(expression))  # type: ignore[attr-defined]
        else:
            steps = super().get_db_converters(element)  # type: ignore[misc]
        # ArrayField itself calls from_db_value().
        steps += [each for each in base.get_db_converters(connection) if each != getattr(base, "from_db_value", None)]
        first: Any = {"float": float, "binary": bytes.fromhex}.get(found.kind)

        def convert_element(value: Any) -> Any:
            value = first(value) if first else value
            for step in steps:
                value = step(value, element, connection)
            return value

        def convert(text: Any, *_: Any) -> Any:
            if not isinstance(text, str):  # NULL, or the number from a Func that Django takes for an array
                return text
            # Version 0.4.0 copied arrays as PostgreSQL's text.
            values = arrays.decode(text if text[:1] == "[" else computed(arrays.from_text, text, name))
            return arrays.mapped(convert_element, values) if steps or first else values

        return [convert]
