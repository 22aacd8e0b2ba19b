"""Reads a generated time or JSON value by computing it again, if the schema's SQL loses a part of it.

A schema has Django's SQL, which drops a cast's microseconds, and stores the number 12 for the JSON text "12".
"""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from django.db import connections
from django.db.models.expressions import Col
from django.db.models.sql import Query
from django.db.models.sql.constants import LOUTER

from ..postgresql.expressions import types
from ..postgresql.expressions.sql import fill, ordinary
from ..postgresql.translations import Sql
from . import json, times
from .assignment import converted
from .schemas import as_in_schema

_MAY_LOSE: Final = times.KINDS - {"date"} | {"json"}


def is_lossy(node: Any, connection: Any) -> bool:
    """Return whether a node is a generated column that may hold another value than its expression has in a query."""
    field: Any = node.target if type(node) is Col else None
    return bool(getattr(field, "generated", False)) and _is_lossy(field.model, field.name, connection.alias)


@lru_cache(maxsize=1024)
def _is_lossy(model: Any, name: str, alias: str) -> bool:
    field = model._meta.get_field(name)
    if (kind := types.type_of_field(field).kind) not in _MAY_LOSE:
        return False
    query, expression = _resolved(field)
    if kind == "json":
        return json.is_key(expression)
    compiler = query.get_compiler(connection=connections[alias])
    return ordinary(expression, compiler)[0] != as_in_schema(expression, compiler)[0]


def _resolved(field: Any) -> tuple[Query, Any]:
    query = Query(field.model)
    query.get_initial_alias()
    return query, field.expression.resolve_expression(query, allow_joins=False)


def computed_again(column: Col, compiler: Any) -> Sql:
    """Return SQL that computes a generated column's expression again, in place of its lossy stored value."""
    field: Any = column.target
    query, expression = _resolved(field)
    sql = converted(expression.relabeled_clone({query.base_table: column.alias}), compiler, field.output_field)
    if getattr(compiler.query.alias_map.get(column.alias), "join_type", None) != LOUTER:
        return fill("({0})", sql)
    key = field.model._meta.pk_fields[0].get_col(column.alias)
    return fill("iif({0} IS NULL, NULL, {1})", compiler.compile(key), sql)


def returning(fields: Any, connection: Any) -> Sql | None:
    """Return the clause RETURNING if one of its fields is lossy, or else None."""
    columns = [field.get_col(field.model._meta.db_table) for field in fields]
    if not any(is_lossy(each, connection) for each in columns):
        return None
    query = Query(fields[0].model)
    query.get_initial_alias()
    compiler = query.get_compiler(connection=connection)
    parts = [compiler.compile(each) for each in columns]
    return f"RETURNING {', '.join(sql for sql, _ in parts)}", tuple(each for _, params in parts for each in params)
