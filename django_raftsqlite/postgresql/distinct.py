"""``distinct(*fields)``, which SQLite lacks: an inner query numbers the rows of each group, and the first stay."""

from __future__ import annotations

from typing import Any

from django.core.exceptions import EmptyResultSet
from django.db import NotSupportedError, ProgrammingError
from django.db.models.constants import LOOKUP_SEP
from django.db.models.expressions import Col, ColPairs

from .expressions.by_value import sortable
from .expressions.sql import call, fill, is_condition, ordinary
from .translations import Sql


def _columns(node: Any) -> list[Any]:
    return node.get_cols() if isinstance(node, ColPairs) else [node]


def _keys(compiler: Any) -> list[Sql]:
    """Return the SQL of the fields that make a group."""
    query, found = compiler.query, []
    for name in query.distinct_fields:
        if name in query.annotation_select:
            found.append(ordinary(sortable(query.annotation_select[name]), compiler))
            continue
        _, targets, alias, joins, path, _, transform = compiler._setup_joins(
            name.split(LOOKUP_SEP), query.get_meta(), None
        )
        targets, alias, _ = query.trim_joins(targets, joins, path)
        for target in targets:
            found += [ordinary(sortable(each), compiler) for each in _columns(transform(target, alias))]
    return [(sql, list(params)) for sql, params in found]


def _ordering(compiler: Any, order_by: list[Any]) -> list[tuple[Sql, str]]:
    """Return the SQL of each term of the order, and its direction. A term names no column of the result."""
    found: list[tuple[Sql, str]] = []
    for term, _ in order_by:
        for each in _columns(getattr(term.expression, "source", term.expression)):
            copy = term.copy()
            copy.expression = each
            sql, params = compiler.compile(copy)
            value = compiler.ordering_parts.search(sql)[1]
            found.append(
                (
                    (f"({value})" if is_condition(each) and type(each) is not Col else value, list(params)),
                    sql[len(value) :],
                )
            )
    return found


def _joined(parts: list[Sql]) -> Sql:
    sql, params = call("", *parts)
    return sql[1:-1], params


def numbering_columns(compiler: Any, order_by: list[Any]) -> tuple[list[Any], str]:
    """Return the columns to add to the inner query, and the outer query's ORDER BY, which names those columns."""
    keys, ordering = _keys(compiler), _ordering(compiler, order_by)
    values = [value for value, _ in ordering]
    leading = next((place for place, value in enumerate(values) if value not in keys), None)
    if leading is not None and any(key not in values[:leading] for key in keys):
        raise ProgrammingError("SELECT DISTINCT ON expressions must match initial ORDER BY expressions")
    ordering += [(key, " ASC NULLS LAST") for key in keys if key not in values]
    within = [fill(f"{{0}}{direction}", value) for value, direction in ordering if value not in keys]
    window = "PARTITION BY {0} ORDER BY {1}" if within else "PARTITION BY {0}"
    columns = [(None, fill(f"row_number() OVER ({window})", _joined(keys), _joined(within)), "place in group")]
    outer = [(value, direction) for value, direction in ordering if value in keys]
    columns += [(None, value, f"group {place}") for place, (value, _) in enumerate(outer)]
    return columns, ", ".join(f'"group {place}"{direction}' for place, (_, direction) in enumerate(outer))


def _take_columns(compiler: Any, inner: Any) -> None:
    compiler.select = inner.select[: inner.col_count]
    compiler.has_extra_select = False
    for name in ("klass_info", "annotation_col_map", "col_count"):
        setattr(compiler, name, getattr(inner, name))


def first_of_each_group(compiler: Any, *, with_limits: bool) -> Sql:
    """Return the SQL of a query with ``distinct(*fields)``, and set up ``compiler`` for reading its rows."""
    query = compiler.query
    if query.select_for_update:
        raise NotSupportedError("FOR UPDATE is not allowed with DISTINCT clause")
    inner = type(compiler)(query.clone(), compiler.connection, compiler.using, compiler.elide_empty)
    inner.numbers_rows, inner.query.explain_info = True, None
    try:
        sql, params = inner.as_sql(with_limits=False, with_col_aliases=True)
    except EmptyResultSet:
        _take_columns(compiler, inner)  # Django reads them even if it sends no query
        raise
    _take_columns(compiler, inner)
    operations = compiler.connection.ops
    columns = ", ".join(operations.quote_name(alias) for _, _, alias in compiler.select)
    parts = [f'SELECT {columns} FROM ({sql}) WHERE "place in group" = 1 ORDER BY {inner.order_of_groups}']
    if query.explain_info:
        parts.insert(0, operations.explain_query_prefix(query.explain_info.format, **query.explain_info.options))
    if with_limits and query.is_sliced:
        parts.append(operations.limit_offset_sql(query.low_mark, query.high_mark))
    return " ".join(parts), params
