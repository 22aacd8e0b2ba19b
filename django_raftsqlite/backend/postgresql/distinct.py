"""``distinct(*fields)``, which is PostgreSQL's DISTINCT ON, and which SQLite lacks.

Rows with equal values of those fields (the *keys*) form a group. An inner query numbers the rows of each group with
`row_number()`, and the outer query keeps those with the number 1.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.db import NotSupportedError, ProgrammingError
from django.db.models.constants import LOOKUP_SEP
from django.db.models.expressions import Col
from django.db.models.sql.where import WhereNode

from ...core.sqlite.text import has_keyword
from .collation.expressions import sort_key
from .expressions.by_value import sortable
from .expressions.sql import fill, is_condition, joined, ordinary, replaced
from .grouping import has_real_key, key_columns, rows_and_condition, sorted_by
from .index_terms import is_column, lead_an_index
from .shortcuts import Shortcut
from .translations import OwnCondition, Sql


def _keys(compiler: Any) -> list[Any]:
    """Return the expressions that make a group."""
    query = compiler.query
    found = []
    for name in query.distinct_fields:
        if name in query.annotation_select:
            found.append(sortable(compiler.as_key(query.annotation_select[name])))
            continue
        _, targets, alias, joins, path, _, transform = compiler._setup_joins(
            name.split(LOOKUP_SEP), query.get_meta(), None
        )
        targets, alias, _ = query.trim_joins(targets, joins, path)
        for target in targets:
            found += [sortable(each) for each in key_columns(transform(target, alias))]
    return found


def _ordering(compiler: Any, order_by: list[Any]) -> list[tuple[Sql, str]]:
    """Return the SQL of each term of the order, and its direction. A selected alias is written out in full."""
    found: list[tuple[Sql, str]] = []
    for term, _ in order_by:
        for each in key_columns(sorted_by(term)):
            sql, params = compiler.compile(replaced(term, expression=each))
            value = compiler.ordering_parts.search(sql)[1]
            direction = sql[len(value) :]
            if is_condition(each) and type(each) is not Col:
                value = f"({value})"
            found.append(((value, list(params)), direction))
    return found


def _with_all_keys(ordering: list[tuple[Sql, str]], keys: list[Sql]) -> list[tuple[Sql, str]]:
    """Return the order with any missing keys added at its end.

    As on PostgreSQL, raise ProgrammingError if another term would then come before a key.
    """
    values = [value for value, _ in ordering]
    leading = next((place for place, value in enumerate(values) if value not in keys), None)
    if leading is not None and any(key not in values[:leading] for key in keys):
        raise ProgrammingError("SELECT DISTINCT ON expressions must match initial ORDER BY expressions")
    return ordering + [(key, " ASC NULLS LAST") for key in keys if key not in values]


def _place_in_group(keys: list[Sql], within: list[Sql]) -> Sql:
    window = "PARTITION BY {0} ORDER BY {1}" if within else "PARTITION BY {0}"
    return fill(f"row_number() OVER ({window})", joined(", ", keys), joined(", ", within))


def numbering_columns(compiler: Any, order_by: list[Any]) -> tuple[list[Any], str]:
    """Return the columns to add to the inner query, and the outer query's ORDER BY, which names those columns."""
    nodes = _keys(compiler)
    ordering = _ordering(compiler, order_by)
    compiled = (ordinary(sort_key(each, compiler), compiler) for each in nodes)
    keys: list[Sql] = [(sql, list(params)) for sql, params in compiled]
    ordering = _with_all_keys(ordering, keys)
    within = [fill(f"{{0}}{direction}", value) for value, direction in ordering if value not in keys]
    columns = [(None, _place_in_group(keys, within), "place in group")]
    outer = [(value, direction) for value, direction in ordering if value in keys]
    columns += [(None, value, f"group {place}") for place, (value, _) in enumerate(outer)]
    order_of_groups = [f'"group {place}"{direction}' for place, (_, direction) in enumerate(outer)]
    groups = [nodes[keys.index(value)] for value, _ in outer]
    take = compiler.may_take if _has_only_one_plan(compiler.query, groups, order_by) else compiler.takes
    if _can_look_up_groups(compiler, groups, within) and take(Shortcut.DISTINCT):
        _keep_first_rows(compiler, [sql for (sql, _), _ in outer], order_of_groups, within)
    return columns, ", ".join(order_of_groups)


def _can_look_up_groups(compiler: Any, keys: list[Any], within: list[Sql]) -> bool:
    """Return whether it is right and promising to find the first row of each group through an index."""
    query = compiler.query
    if any(has_keyword(sql, "OVER") for sql, _ in (*within, *(sql for _, sql, _ in compiler.select))):
        return False  # a window sees the other rows too
    if not all(is_column(each) and each.alias == query.base_table for each in keys):
        return False
    # Few rows share a foreign key, so for a slice its index will do.
    indexed = keys[:1] if query.high_mark is not None and keys[0].target.is_relation else keys
    if not lead_an_index(indexed, compiler.where):
        return False
    return has_real_key(query.model, query.alias_map[query.base_table]) and not query.get_meta().is_composite_pk


def _has_only_one_plan(query: Any, keys: list[Any], order_by: list[Any]) -> bool:
    """Return whether one index has the groups and the order within them, and no condition offers another index."""
    ordered = [sorted_by(term) for term, _ in order_by[len(keys) :][:1]]
    is_alone = not query.where and query.count_active_tables() == 1
    return is_alone and lead_an_index(keys, None) and lead_an_index([*keys, *ordered], None)


def _groups(rows: Sql, condition: Sql, keys: list[str], order: list[str], limit: str) -> Sql:
    """Return the SELECT of the keys of the first groups."""
    if limit and len(keys) > 1:  # SQLite stops early only if one index has all keys, so limit the first key first
        rows = fill('({0}) AS "the first" CROSS JOIN {1}', _groups(rows, condition, keys[:1], order[:1], limit), rows)
        condition = fill('({0}) AND {1} IS "the first"."group 0"', condition, (keys[0], []))
    named = ", ".join(f'{key} AS "group {place}"' for place, key in enumerate(keys))
    template = f"SELECT DISTINCT {{0}} FROM {{1}} WHERE {{2}} ORDER BY {', '.join(order)} {limit}"
    return fill(template, (named, []), rows, condition)


def _keep_first_rows(compiler: Any, keys: list[str], order_of_groups: list[str], within: list[Sql]) -> None:
    """Restrict the inner query to the first row of each group, up to the end of the slice."""
    query = compiler.query
    if (source := rows_and_condition(compiler)) is None:
        return
    rows, condition = source
    groups = _groups(*source, keys, order_of_groups, compiler.connection.ops.limit_offset_sql(0, query.high_mark))
    pk = compiler.compile(query.get_meta().pk.get_col(query.base_table))
    equal = " AND ".join(f'{key} IS "the groups"."group {place}"' for place, key in enumerate(keys))
    first = fill("SELECT {0} FROM {1} WHERE ({2}) AND {3}", pk, rows, condition, (equal, []))
    if within:
        first = fill("{0} ORDER BY {1}", first, joined(", ", within))
    template = '({0}) AND {1} IN (SELECT ({2} LIMIT 1) FROM ({3}) AS "the groups")'
    sql, params = fill(template, condition, pk, first, groups)
    first_rows: Any = OwnCondition([sql], params)
    compiler.where = WhereNode([first_rows])


def first_of_each_group(compiler: Any, as_sql: Callable[..., Sql], *, with_limits: bool) -> Sql:
    """Return the SQL of a query with ``distinct(*fields)``, and set up ``compiler`` for reading its rows."""
    query = compiler.query
    if query.select_for_update:
        raise NotSupportedError("FOR UPDATE is not allowed with DISTINCT clause")
    # The copy shares the joins with the query, where libraries look for the tables that the SQL reads.
    inner = object.__new__(type(query))
    vars(inner).update(vars(query), explain_info=None)
    if not with_limits:
        inner.clear_limits()
    compiler.query = inner
    compiler.numbers_rows = True
    try:
        sql, params = as_sql(with_limits=False, with_col_aliases=True)
    finally:
        compiler.query = query
        compiler.numbers_rows = False
        compiler.has_extra_select = False
        if compiler.select is not None:  # Django reads the columns even if it sends no query
            compiler.select = compiler.select[: compiler.col_count]
    operations = compiler.connection.ops
    columns = ", ".join(operations.quote_name(alias) for _, _, alias in compiler.select or ())
    parts = [f'SELECT {columns} FROM ({sql}) WHERE "place in group" = 1 ORDER BY {compiler.order_of_groups}']
    if query.explain_info:
        parts.insert(0, operations.explain_query_prefix(query.explain_info.format, **query.explain_info.options))
    if with_limits and query.is_sliced:
        parts.append(operations.limit_offset_sql(query.low_mark, query.high_mark))
    return " ".join(parts), params
