"""What the code of a case calls. SQL comes with ``%s`` for each parameter or operand."""

from __future__ import annotations

import re
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from django.contrib.postgres.fields import ArrayField
from django.db import connection, models, transaction
from django.db.models import Aggregate, Func, Lookup, OuterRef, Q, Subquery, Transform, Value, functions
from django.db.models.expressions import RawSQL
from django.db.models.fields.json import KT
from psycopg.types.json import Jsonb

from ..databases import rolled_back
from .models import Maker, Part, Tally

NAMES: dict[str, Any] = {**vars(functions), **vars(models), "UTC": UTC, "BERLIN": ZoneInfo("Europe/Berlin")}
"""The global names of a case's code."""
NAMES |= {each.__name__: each for each in (date, datetime, time, timedelta, Decimal, UUID, ArrayField, RawSQL, Jsonb)}
NAMES |= {"KT": KT, "parts": Part.objects.order_by("id")}


def way(function: Callable[..., Any]) -> Callable[..., Any]:
    NAMES[function.__name__] = function
    return function


class Unordered(list[Any]):
    """Rows whose order is not defined."""


@way
def ordered(sql: str, params: Any, collect: Callable[[Any], Any] = list) -> dict[str, Any]:
    with connection.cursor() as cursor:
        cursor.execute(sql, params)
        names = cursor.description and [each[0] for each in cursor.description]
        found = collect(cursor.fetchall()) if names else None
        return {"rows": found, "columns": names, "rowcount": cursor.rowcount}


@way
def rows(sql: str, params: Any) -> dict[str, Any]:
    return ordered(sql, params, Unordered)


@way
def classes(sql: str, params: Any) -> dict[str, Any]:
    """Return only the types and zones of a row, whose values change."""
    return ordered(sql, params, lambda found: [(type(each), str(getattr(each, "tzinfo", ""))) for each in found[0]])


@way
def locked(sql: str, params: Any) -> dict[str, Any]:
    with transaction.atomic():
        return ordered(sql, params)


@way
def viewed(definition: str, its_params: Any, sql: str, params: Any) -> dict[str, Any]:
    """Return the rows of a query on a view that exists only for it."""
    with rolled_back():
        rows(definition, its_params)
        return rows(sql, params)


def _tables() -> dict[str, Any]:
    return {
        "part": list(Part.objects.order_by("id").values()),
        "maker": list(Maker.objects.order_by("id").values()),
        "tally": Unordered(Tally.objects.values("code", "hits", "total", "note", "touched")),
    }


@way
def written(sql: str, params: Any) -> dict[str, Any]:
    with rolled_back():
        answer = rows(sql, params)
        return _tables() | answer


@way
def many(sql: str, params: Any) -> dict[str, Any]:
    with rolled_back(), connection.cursor() as cursor:
        cursor.executemany(sql, params)
        return _tables() | {"rowcount": cursor.rowcount}


@way
def objects(sql: str, params: Any) -> list[Any]:
    found = Part.objects.raw(sql, params)
    return [{name: value for name, value in vars(each).items() if name != "_state"} for each in found]


@way
def ids(queryset: Any) -> list[int]:
    return list(queryset.values_list("id", flat=True))


@way
def selected(expression: Any) -> list[Any]:
    return list(Part.objects.order_by("id").annotate(x=expression).values_list("x", flat=True))


@way
def updated(**values: Any) -> dict[str, Any]:
    with rolled_back():
        count = Part.objects.update(**values)
        return {"part": list(Part.objects.order_by("id").values(*values)), "rowcount": count}


@way
def deleted(queryset: Any) -> dict[str, Any]:
    with rolled_back():
        count, _ = queryset.delete()
        return {"part": ids(Part.objects.order_by("id")), "rowcount": count}


@way
def selecting(sql: str, params: Any) -> dict[str, Any]:
    return {"select": {"x": sql}, "select_params": params}


@way
def restricting(sql: str, params: Any) -> dict[str, Any]:
    return {"where": [sql], "params": params}


@way
def only_sql(sql: str, _operands: Any) -> str:
    return sql


def _pieces(sql: str) -> list[str]:
    """Return the texts around the placeholders."""
    return re.sub("%[%s]", lambda found: "\0" if found[0] == "%s" else "%%", sql).split("\0")


def _operand(value: Any) -> Any:
    if isinstance(value, Jsonb):
        return Value(value.obj, models.JSONField())
    if isinstance(value, list):
        field = Value(value[0] if value else 0).output_field
        is_decimal = isinstance(field, models.DecimalField)  # Django cannot cast to an array of them without places
        return Value(value, ArrayField(models.DecimalField(max_digits=9, decimal_places=3) if is_decimal else field))
    return value if hasattr(value, "resolve_expression") else Value(value)


def _declared(sql: str) -> dict[str, str] | None:
    """Return the attributes with which ``Func`` itself writes this SQL, if there are any."""
    if call := re.fullmatch(r"(\w+)\(%s(, %s)*\)", sql):
        return {"function": call[1]}
    pieces = _pieces(sql)
    if len(pieces) < 2 or len(set(pieces[1:-1])) > 1:
        return None
    template = "%(expressions)s".join(each.replace("%", "%%") for each in (pieces[0], pieces[-1]))
    return {"template": template} | ({"arg_joiner": pieces[1]} if len(pieces) > 2 else {})


def _joined(sql: str, compiled: list[tuple[str, Any]]) -> tuple[str, list[Any]]:
    first, *others = _pieces(sql)
    text = first + "".join(operand + piece for (operand, _), piece in zip(compiled, others, strict=True))
    return text, [each for _, params in compiled for each in params]


@way
def func(sql: str, operands: list[Any], field: Any = None) -> Func:
    """Return a ``Func`` with ``function=`` if that is enough, else with ``template=``, else with an ``as_sql()``."""
    if declared := _declared(sql):
        return Func(*map(_operand, operands), output_field=field, **declared)
    return by_method("as_sql", sql, operands, field)


@way
def by_method(method: str, sql: str, operands: list[Any], field: Any) -> Func:
    """Return a ``Func`` whose method of that name compiles the operands, and writes the SQL around them."""

    def write(self: Any, compiler: Any, connection: Any, **_: Any) -> tuple[str, list[Any]]:
        return _joined(sql, [compiler.compile(each) for each in self.get_source_expressions()])

    return type("Own", (Func,), {method: write})(*map(_operand, operands), output_field=field)


@way
def calling(**context: str) -> Callable[..., Any]:
    """Return an ``as_postgresql()`` that gives ``as_sql()`` another function or template."""
    return lambda self, compiler, connection, **_: self.as_sql(compiler, connection, **context)


@way
def for_postgresql(sql: str, operands: list[Any], field: Any) -> Func:
    if declared := _declared(sql):
        return type("Own", (Func,), {"as_postgresql": calling(**declared)})(
            *map(_operand, operands), output_field=field
        )
    return by_method("as_postgresql", sql, operands, field)


@way
def lookup(method: str, sql: str, **attributes: Any) -> type:
    def write(self: Any, compiler: Any, connection: Any) -> tuple[str, list[Any]]:
        return _joined(sql, [self.process_lhs(compiler, connection), self.process_rhs(compiler, connection)])

    return type("Own", (Lookup,), {"lookup_name": "own", method: write, **attributes})


@way
def transform(sql: str, field: Any = None, **attributes: Any) -> type:
    """Return a ``Transform`` whose operand takes the place of each placeholder."""
    uses = len(_pieces(sql)) - 1

    def write(self: Any, compiler: Any, connection: Any) -> tuple[str, list[Any]]:
        return _joined(sql, [compiler.compile(self.lhs)] * uses)

    attributes |= _declared(sql) if uses == 1 else {"as_sql": write}
    return type(
        "Own", (Transform,), {"lookup_name": "own", **attributes} | ({"output_field": field} if field else {})
    )


@way
def own(name: str, registered: type, value: Any, then: str = "") -> Q:
    """Register a lookup or transform on a field, in place of the last one, and return a condition that uses it."""
    Part._meta.get_field(name).register_lookup(registered)
    return Q(**{f"{name}__own__{then}".removesuffix("__"): value})


@way
def aggregate(**attributes: Any) -> type:
    return type("Own", (Aggregate,), {"name": "Own", "allow_distinct": True, **attributes})


@way
def children(operand: Any) -> Any:
    return Part.objects.filter(parent=OuterRef("id")).order_by("id").values(v=operand)


@way
def subquery(template: str, queryset: Any, field: Any) -> Subquery:
    return type("Own", (Subquery,), {"template": template})(queryset, output_field=field)
