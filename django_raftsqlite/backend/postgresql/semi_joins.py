"""Lets a query start from an ``Exists()`` that finds few rows. SQLite would run that subquery for each outer row.

The added term `outer.key IN (SELECT inner.key ...)` follows from the ``Exists()``, so it changes no answer.
"""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from django.db.models import Exists, Lookup, lookups
from django.db.models.sql import Query
from django.db.models.sql.datastructures import BaseTable, Join
from django.db.models.sql.where import AND, WhereNode

from ...core.exceptions import Error
from ..gateway import Gateway
from .expressions.rewriting import may_repeat
from .expressions.sql import fill
from .expressions.types import type_of
from .index_terms import conditions_of, is_column, lead_an_index, with_index_terms
from .probing import FEW_ROWS, Probe
from .shortcuts import Shortcut
from .translations import OwnCondition


def with_semi_joins(where: Any, compiler: Any) -> Any:
    """Return a WHERE clause with the added terms, or the same object if it gets none."""
    conditions = list(conditions_of(where, AND))
    subqueries = [each.lhs.query for each in conditions if _is_exists(each)]
    if not subqueries or compiler.query.select_for_update or not compiler.may_take(Shortcut.SEMI_JOINS):
        return where
    others = [each for each in conditions if _is_filter(each, compiler.query)]
    terms: list[Any] = [term for each in subqueries if _is_plain(each) and (term := _term(each, compiler, others))]
    return WhereNode([*conditions, *terms]) if terms and compiler.takes(Shortcut.SEMI_JOINS) else where


def _is_exists(node: Any) -> bool:
    return type(node) is lookups.Exact and type(node.lhs) is Exists and node.rhs is True and not node.lhs.extra


def _is_plain(query: Any) -> bool:
    """Return whether a subquery has a row only if its own tables have one that meets its conditions."""
    tables = all(type(each) in {BaseTable, Join} and not each.filtered_relation for each in query.alias_map.values())
    is_reshaped = query.combinator or query.distinct or query.group_by is not None or query.where.contains_aggregate
    return type(query) is Query and tables and not (is_reshaped or query.extra_tables)


def _is_filter(node: Any, query: Any) -> bool:
    """Return whether a condition only compares the query's own columns with constants, and so cannot fail."""
    if type(node) is WhereNode:
        return all(_is_filter(each, query) for each in node.children)
    if not isinstance(node, Lookup) or not node.rhs_is_direct_value() or not may_repeat(node):
        return False
    if isinstance(node.rhs, list | tuple) and any(hasattr(each, "as_sql") for each in node.rhs):
        return False
    column = node.lhs.lhs if getattr(node.lhs, "lookup_name", None) in {"date", "year"} else node.lhs
    return is_column(column) and column.alias in query.alias_map


def _keys(query: Any, outer_query: Any) -> tuple[Any, Any] | None:
    """Return the inner and the outer column that a subquery equates, if an index finds the outer one."""
    outer_aliases = outer_query.alias_map.keys() - query.alias_map
    for node in conditions_of(query.where, AND):
        if isinstance(node, lookups.Exact) and is_column(inner := node.lhs) and is_column(outer := node.rhs):
            correlates = inner.alias in query.alias_map and outer.alias in outer_aliases and may_repeat(node)
            # Texts may have collations, and IN would take the other side's.
            is_key = {type_of(inner).kind, type_of(outer).kind} in ({"integer"}, {"uuid"})
            if correlates and is_key and lead_an_index([outer], None):
                return inner, outer
    return None


def _term(query: Any, compiler: Any, others: list[Any]) -> OwnCondition | None:
    """Return the IN term for a subquery, or None if it would not help.

    It helps if indexes find the subquery's rows, and the outer query's own filters (``others``) do not already reduce
    that query to FEW_ROWS by an index.
    """
    filters = [each for each in conditions_of(query.where, AND) if _is_filter(each, query)]
    if not filters or (keys := _keys(query, compiler.query)) is None:
        return None
    inner = query.get_compiler(connection=compiler.connection)
    inner.takes = compiler.may_take  # the term is not correlated, and is tried with the outer query
    condition = with_index_terms(WhereNode(filters), inner)
    others = [with_index_terms(each, compiler) for each in others]
    with suppress(Error), Gateway.behind(compiler.connection).reading() as reader:  # the query reports an outage
        is_narrow = Probe(compiler, reader, others).finds_at_most(FEW_ROWS)
        if not is_narrow and Probe(inner, reader, [condition]).indexed_select:
            tables, params = inner.get_from_clause()
            rows = fill("{0} WHERE {1}", (" ".join(tables), params), inner.compile(condition))
            sql, values = fill(
                "{0} IN (SELECT {1} FROM {2})", compiler.compile(keys[1]), inner.compile(keys[0]), rows
            )
            return OwnCondition([sql], values)
    return None
