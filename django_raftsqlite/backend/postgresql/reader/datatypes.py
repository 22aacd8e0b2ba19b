"""PostgreSQL's types as Django's fields. Each type has one field here, so types can be compared by identity."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from django.db import models

from ..containers import ArrayType, element_field, field_of, is_array, kind_of
from ..expressions import float4, search, types


class Timestamp(models.DateTimeField):
    """The type `timestamp`, which has no time zone."""

    postgresql_type = types.TIMESTAMP


class TimeWithZone(models.TimeField):
    """The type of CURRENT_TIME: a time of day in the connection's zone."""


class PlainJson(models.JSONField):
    """The type `json`. Unlike that of `jsonb`, its text need not be canonical, and psycopg parses it."""


class BuiltJsonb(models.JSONField):
    """The `jsonb` that a function has built. Its text is canonical, except that decimals keep their last zeros."""


class Real(models.FloatField):
    """The type `real`; see :mod:`~..expressions.float4`."""

    is_real = True


class UnlistedType(models.Field):
    """The type of a column that is declared as one of :data:`UNLISTED`, or as an `inet` that no field knows."""

    declared_type = ""


class SearchType(models.Field):
    """The type `tsvector` or `tsquery`, which is the field's name."""


SMALLINT: Final[Any] = models.SmallIntegerField()
INTEGER: Final[Any] = models.IntegerField()
BIGINT: Final[Any] = models.BigIntegerField()
FLOAT: Final[Any] = models.FloatField()
REAL: Final[Any] = Real()
TEXT: Final[Any] = models.TextField()
BOOLEAN: Final[Any] = models.BooleanField()
BINARY: Final[Any] = models.BinaryField()
UUID: Final[Any] = models.UUIDField()
INET: Final[Any] = models.GenericIPAddressField()
DATE: Final[Any] = models.DateField()
DATETIME: Final[Any] = models.DateTimeField()
TIMESTAMP: Final[Any] = Timestamp()
TIME: Final[Any] = models.TimeField()
TIME_WITH_ZONE: Final[Any] = TimeWithZone()
DURATION: Final[Any] = models.DurationField()
JSONB: Final[Any] = models.JSONField()
BUILT_JSONB: Final[Any] = BuiltJsonb()
JSON: Final[Any] = PlainJson()
TSVECTOR: Final[Any] = SearchType(name="tsvector")
TSQUERY: Final[Any] = SearchType(name="tsquery")
UNTYPED: Final[Any] = models.Field()
"""Stands for a type that is not known, such as the result of a project's function. Its kind is "other"."""


@lru_cache(maxsize=1024)
def numeric(places: int | None, digits: int | None = None) -> Any:
    """Return the type `numeric`. With None for ``places``, their number varies from row to row."""
    return models.DecimalField(max_digits=digits, decimal_places=places)


@lru_cache(maxsize=1024)
def array_of(element: Any) -> Any:
    return ArrayType(element)


NUMERIC: Final = numeric(None)
TEXTS: Final = array_of(TEXT)

NAMED: Final[dict[str, Any]] = {
    "int2": SMALLINT,
    "int4": INTEGER,
    "int8": BIGINT,
    "numeric": NUMERIC,
    "float4": REAL,
    "float8": FLOAT,
    "text": TEXT,
    "bool": BOOLEAN,
    "bytea": BINARY,
    "uuid": UUID,
    "inet": INET,
    "date": DATE,
    "timestamptz": DATETIME,
    "timestamp": TIMESTAMP,
    "time": TIME,
    "interval": DURATION,
    "jsonb": JSONB,
    "json": JSON,
    "tsvector": TSVECTOR,
    "tsquery": TSQUERY,
}
"""The types by the names that the parser gives them."""
UNLISTED: Final = frozenset(
    (
        *("bit", "varbit", "bpchar", "char", "citext", "name", "money", "timetz", "cidr", "macaddr", "oid", "xid"),
        *("box", "circle", "line", "lseg", "path", "point", "polygon", "hstore", "jsonpath", "ltree", "record"),
        *("xml", "daterange", "int4range", "int8range", "numrange", "tsrange", "tstzrange"),
    )
)
"""The other types of PostgreSQL and of its usual extensions."""

_INTEGERS: Final = {16: SMALLINT, 32: INTEGER, 64: BIGINT}
_BY_KIND: Final = {types.type_of_field(each).kind: each for each in NAMED.values() if type(each) is not PlainJson}
_OF_OWN_CLASSES: Final = {TimeWithZone: TIME_WITH_ZONE, PlainJson: JSON, BuiltJsonb: BUILT_JSONB, SearchType: None}
_SHOWN: Final = {
    "float": "double precision",
    "binary": "bytea",
    "datetime": "timestamp with time zone",
    "duration": "interval",
    "json": "jsonb",
    "other": "unknown",
}


def field_for(found: types.Type) -> Any:
    """Return the field of a scalar type. The kind "unknown", which a string literal has, gives ``TEXT``."""
    if found.kind == "integer":
        return _INTEGERS[found.bits]
    if found.kind == "numeric":
        return numeric(found.places)
    return {"unknown": TEXT, "other": UNTYPED}.get(found.kind) or _BY_KIND[found.kind]


def field_of_value(node: Any) -> Any:
    """Return the field of an expression's type."""
    declared = field_of(node)
    if type(declared) in _OF_OWN_CLASSES:
        return _OF_OWN_CLASSES[type(declared)] or NAMED[declared.name]
    if is_array(declared):
        element = field_for(types.type_of_elements(node))
        return array_of(_OF_OWN_CLASSES.get(type(element_field(declared))) or element)
    if kind_of(node) == "json":
        return JSONB
    found = NAMED.get(search.search_type(declared) or "") or field_for(types.type_of(node))
    return REAL if found is FLOAT and float4.is_real(node) else found


def kind_of_field(field: Any) -> str:
    """Return the kind of a field's type: a key of the table's ``KINDS``, or "other"."""
    return "array" if is_array(field) else types.type_of_field(field).kind


def shown(kind: str) -> str:
    """Return PostgreSQL's name for a kind of type."""
    return _SHOWN.get(kind, kind)


def name_of_type(field: Any) -> str:
    """Return a name for one of this module's fields, such as "numeric:2[]". :func:`type_named` is the inverse."""
    if is_array(field):
        return f"{name_of_type(field.base_field)}[]"
    if isinstance(field, models.DecimalField) and field.decimal_places is not None:
        return f"numeric:{field.decimal_places}"
    field = JSONB if field is BUILT_JSONB else field
    return next((name for name, each in NAMED.items() if each is field), "unknown")


def type_named(name: str) -> Any:
    if name.endswith("[]"):
        return array_of(type_named(name.removesuffix("[]")))
    base, _, places = name.partition(":")
    return numeric(int(places)) if places.isdecimal() else NAMED.get(base, UNTYPED)
