"""Gets from a site's own expression the SQL that it would write for PostgreSQL.

The expression is given a compiler and a connection that stand for PostgreSQL's. That compiler writes no SQL for an
operand. It writes a name, by which the reader then finds the operand with its type. For example,
``Func(Lower("name"), function="initcap")`` gives the text `initcap("raftsqlite operand 0")`.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from django.conf import settings
from django.db import models
from django.db.backends.base.operations import BaseDatabaseOperations
from django.db.models import expressions
from django.db.models.fields.tuple_lookups import Tuple
from django.db.models.sql import Query
from django.db.models.sql.where import NothingNode, WhereNode

from ....core.sqlite.text import quoted
from ...compiler import Parameters
from ..translations import Sql
from .values import JsonText

_PARTS_OF_SYNTAX: Final[Any] = (
    *(WhereNode, NothingNode, Query, Tuple, models.OrderBy, models.When, expressions.ColPairs, expressions.Star),
    *(expressions.ExpressionList, expressions.OrderByList, expressions.WindowFrame),
)
"""The nodes that are no single value, and so must write their SQL."""
_NEWER_PARTS: Final = frozenset(("AggregateFilter", "AggregateOrderBy", "StringAggDelimiter"))

_OPERATORS: Final = {
    "exact": "= %s",
    "iexact": "= UPPER(%s)",
    "regex": "~ %s",
    "iregex": "~* %s",
    **{name: f"{symbol} %s" for name, symbol in (("gt", ">"), ("gte", ">="), ("lt", "<"), ("lte", "<="))},
    **dict.fromkeys(("contains", "startswith", "endswith"), "LIKE %s"),
    **dict.fromkeys(("icontains", "istartswith", "iendswith"), "LIKE UPPER(%s)"),
}
_PATTERN_OPERATORS: Final = {
    f"{prefix}{name}": f"LIKE {template.replace('{}', operand)}"
    for name, template in (
        ("contains", "'%%' || {} || '%%'"),
        ("startswith", "{} || '%%'"),
        ("endswith", "'%%' || {}"),
    )
    for prefix, operand in (("", "{}"), ("i", "UPPER({})"))
}
_TYPES: Final = {
    "BinaryField": "bytea",
    "DateTimeField": "timestamp with time zone",
    "DecimalField": lambda data: (
        "numeric" if data["max_digits"] is None else "numeric({max_digits}, {decimal_places})".format_map(data)
    ),
    "DurationField": "interval",
    "FloatField": "double precision",
    "GenericIPAddressField": "inet",
    "JSONField": "jsonb",
    "UUIDField": "uuid",
    "BigAutoField": "bigint",
    "PositiveBigIntegerField": "bigint",
    "PositiveIntegerField": "integer",
    "PositiveSmallIntegerField": "smallint",
}
"""The types of columns that Django's backend for SQLite names otherwise."""


class _StandIn:
    """Has the attributes that it is given, and those of ``real`` otherwise."""

    def __init__(self, real: Any, **attributes: Any) -> None:
        vars(self).update(attributes, real=real)

    def __getattr__(self, name: str) -> Any:
        return getattr(vars(self)["real"], name)


def _same(value: Any, *_: Any) -> Any:
    return value


def _lookup_cast(lookup_type: str, _internal_type: str | None = None) -> str:
    sql = "%s::text" if lookup_type.removeprefix("i") in {"contains", "startswith", "endswith", "regex"} else "%s"
    return "UPPER(%s::text)" if lookup_type in {"iexact", "icontains", "istartswith", "iendswith"} else sql


_EXTRACTS: Final = {
    "week_day": "EXTRACT(DOW FROM {}) + 1",
    "iso_week_day": "EXTRACT(ISODOW FROM {})",
    "second": "FLOOR(EXTRACT(SECOND FROM {}))",
}


def _in_zone(sql: str, params: Any, zone: str | None) -> tuple[str, tuple[Any, ...]]:
    return (f"{sql} AT TIME ZONE %s", (*params, zone)) if zone and settings.USE_TZ else (sql, tuple(params))


def _part(unit: str, sql: str, params: Any, zone: str | None = None) -> tuple[str, tuple[Any, ...]]:
    if not unit.isidentifier():
        raise ValueError(f"Invalid lookup type: {unit!r}")
    sql, params = _in_zone(sql, params, zone)
    return _EXTRACTS.get(unit, f"EXTRACT({unit.replace('_', '')} FROM {{}})").format(sql), params


def _truncated(unit: str, sql: str, params: Any, zone: str | None = None) -> tuple[str, tuple[Any, ...]]:
    sql, params = _in_zone(sql, params, zone)
    return f"DATE_TRUNC(%s, {sql})", (unit, *params)


def _local(type_name: str, sql: str, params: Any, zone: str | None) -> tuple[str, tuple[Any, ...]]:
    sql, params = _in_zone(sql, params, zone)
    return f"({sql})::{type_name}", params


def _difference(field_type: str, left: Sql, right: Sql) -> tuple[str, tuple[Any, ...]]:
    sql = f"({left[0]} - {right[0]})"
    return f"(interval '1 day' * {sql})" if field_type == "DateField" else sql, (*left[1], *right[1])


_ON_TIMES: Final[dict[str, Any]] = {
    **dict.fromkeys(("date_extract_sql", "datetime_extract_sql", "time_extract_sql"), _part),
    **dict.fromkeys(("date_trunc_sql", "datetime_trunc_sql"), _truncated),
    "time_trunc_sql": lambda *arguments: _local("time", *_truncated(*arguments), None),
    "datetime_cast_date_sql": partial(_local, "date"),
    "datetime_cast_time_sql": partial(_local, "time"),
    "subtract_temporals": _difference,
}
"""The operations that a subclass of Extract or Trunc calls through ``super().as_sql()``."""


class Recorder(_StandIn):
    """The compiler that stands for PostgreSQL's, with its ``connection``.

    - ``operands`` has each operand by the parts of the name that stands for it.
    - ``queries`` has each of the ORM's subqueries by the name of the table that stands for it.
    - ``is_inlined`` tells whether an operand has a site's own SQL too, which then goes into the text, not a name.
    """

    def __init__(self, compiler: Any, is_inlined: Callable[[Any], bool], vendor: str = "postgresql") -> None:
        real = compiler.connection
        kinds = ("date", "datetime", "time", "decimal")
        operations = _StandIn(
            real.ops,
            **{f"adapt_{kind}field_value": _same for kind in kinds},
            adapt_json_value=lambda value, encoder: JsonText(json.dumps(value, cls=encoder)),
            **_ON_TIMES,
            check_expression_support=_same,
            combine_expression=lambda *parts: BaseDatabaseOperations.combine_expression(real.ops, *parts),
            compiler=lambda _name: self._compiler_of,
            lookup_cast=_lookup_cast,
            cast_char_field_without_max_length="varchar",
            cast_data_types={},
        )
        native = {"has_native_uuid_field": True, "has_native_duration_field": True}
        features = _StandIn(real.features, is_postgresql_16=False, **native)
        connection = _StandIn(
            real,
            vendor=vendor,
            ops=operations,
            features=features,
            operators=_OPERATORS,
            pattern_ops=_PATTERN_OPERATORS,
            data_types=real.data_types | _TYPES,
        )
        super().__init__(compiler, connection=connection)
        self.operands: dict[tuple[str, ...], Any] = {}
        self.queries: dict[str, Any] = {}
        self._is_inlined = is_inlined

    def write(self, node: Any) -> Sql:
        """Return the SQL that a node writes itself."""
        method = getattr(node, "as_postgresql", None)
        found: Sql = (method or node.as_sql)(self, self.connection)
        return found

    def compile(self, node: Any) -> Any:
        """Return what stands for an operand. Callers add the parameters of several operands with `+`."""
        is_syntax = isinstance(node, _PARTS_OF_SYNTAX) or type(node).__name__ in _NEWER_PARTS
        if is_syntax or type(node) in {models.Value, models.Subquery} or self._is_inlined(node):
            sql, params = self.write(node)
            return sql, Parameters(params)
        name: Any
        if type(node) is expressions.Col and not {*'"%'} & {*f"{node.alias}{node.target.column}"}:
            name = (node.target.column,) if node.alias is None else (node.alias, node.target.column)
        else:
            name = (operand_name(len(self.operands)),)
        self.operands[name] = node
        return ".".join(map(quoted, name)), Parameters()

    def _compiler_of(self, query: Any, *_: Any, **_options: Any) -> Any:
        name = f"raftsqlite rows {len(self.queries)}"
        self.queries[name] = query

        def as_sql(*_: Any, **_options: Any) -> tuple[str, tuple[()]]:
            # This raises EmptyResultSet where the site's expression, or Django's around it, expects that.
            query.clone().get_compiler(connection=self.real.connection).as_sql()
            return f"SELECT * FROM {quoted(name)}", ()

        return _StandIn(query.get_compiler(connection=self.real.connection), as_sql=as_sql)


def operand_name(place: int) -> str:
    return f"raftsqlite operand {place}"
