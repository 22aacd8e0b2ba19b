"""Forms of GROUP BY, MIN and MAX with which SQLite can walk an index and stop early."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db import models
from django.db.models.expressions import Col, ColPairs, CombinedExpression, Ref
from django.db.models.sql.datastructures import Join
from django.db.models.sql.where import WhereNode

from ...core.sqlite.text import has_keyword
from .expressions.sql import fill
from .expressions.types import type_of
from .index_terms import is_column, lead_an_index
from .shortcuts import Shortcut
from .translations import Sql, writes_own_sql

_PURE = (
    models.Func,
    models.Case,
    models.When,
    models.Lookup,
    models.ExpressionWrapper,
    CombinedExpression,
    WhereNode,
)


def key_columns(node: Any) -> list[Any]:
    """Return the columns of a composite key, or else the node itself."""
    return node.get_cols() if isinstance(node, ColPairs) else [node]


def sorted_by(term: Any) -> Any:
    """Return the expression of an OrderBy, also if that names a selected column."""
    return getattr(term.expression, "source", term.expression)


def _inputs(node: Any) -> Iterator[Any]:
    """Yield the columns, aggregates and opaque expressions from which an expression is computed."""
    if isinstance(node, Ref):
        yield from _inputs(*node.get_source_expressions())
    elif isinstance(node, _PURE) and not isinstance(node, models.Aggregate) and not writes_own_sql(node):
        if not (sources := node.get_source_expressions()):
            yield node  # such as Random
        for each in sources:
            yield from _inputs(each)
    elif type(node) is not models.Value:
        yield from key_columns(node)


def _is_determined(node: Any, aliases: set[str]) -> bool:
    """Return whether an expression depends only on the rows of these tables."""
    return all(type(each) is Col and each.alias in aliases for each in _inputs(node))


def has_real_key(model: Any, table: Any) -> bool:
    """Return whether the model's primary key is sure to be unique in ``table``.

    That holds for a managed model's own table. A view or a CTE may have several rows with one key.
    """
    meta = model._meta.concrete_model._meta
    return bool(meta.managed and meta.db_table == table.table_name)


def _primary_key_among(columns: list[Any], table: Any) -> list[Any]:
    """Return the columns of a table's primary key if all of them are given, or else none."""
    if not columns or not has_real_key(model := columns[0].target.model, table):
        return []
    given = {each.target: each for each in columns}
    fields = model._meta.pk_fields
    return [given[field] for field in fields] if given.keys() >= set(fields) else []


def _joins_one_row(join: Any) -> bool:
    if type(join) is not Join or join.filtered_relation is not None:
        return False
    field = join.join_field
    return isinstance(field, models.ForeignKey | models.OneToOneRel) and has_real_key(field.related_model, join)


def rows_and_condition(compiler: Any) -> tuple[Sql, Sql] | None:
    """Return the SQL of FROM and of WHERE, for use in a subquery. Return None if the rows are random or none."""
    try:
        condition = ("1", []) if compiler.where is None else compiler.compile(compiler.where)
    except FullResultSet:
        condition = ("1", [])
    except EmptyResultSet:
        return None
    if any(has_keyword(condition[0], name) for name in ("RAND", "RANDOM")):
        return None
    tables, params = compiler.get_from_clause()
    return (" ".join(tables), params), condition


class GroupingByKeys:
    """The part of the compiler of SELECT that groups by no more columns than it must.

    - ``_keys`` holds the columns of the one primary key by which the query groups, if there is such a key.
    - ``_single`` holds the aliases of the tables that have one row in each group.
    """

    query: Any
    where: Any
    compile: Any
    takes: Any
    _keys: tuple[Any, ...] = ()
    _single: set[str]

    def collapse_group_by(self, expressions: Any, having: Any) -> list[Any]:  # noqa: ARG002 - Django's signature
        """Leave out of GROUP BY the expressions that a grouped primary key determines.

        `GROUP BY book.id, book.title` becomes `GROUP BY book.id`. SQLite takes the title from any row of the group.
        """
        columns = [column for each in expressions for column in key_columns(each) if is_column(column)]
        keys = []
        self._single = set()
        for alias, table in self.query.alias_map.items():
            if table.parent_alias in self._single and _joins_one_row(table):
                self._single.add(alias)
            elif key := _primary_key_among([each for each in columns if each.alias == alias], table):
                keys += key
                self._single.add(alias)
        if not keys:
            return list(expressions)
        others = [each for each in expressions if not _is_determined(each, self._single)]
        if not others and len({each.alias for each in keys}) == 1:
            self._keys = tuple(keys)
        return [*keys, *others]

    def in_index_order(self, order_by: list[Any], group_by: list[Any]) -> tuple[list[Any], list[Any]]:
        """Give a sliced query's ORDER BY and GROUP BY the same terms, so that SQLite can stop at the slice's end.

        For example, `GROUP BY id ORDER BY name` becomes `GROUP BY name, id ORDER BY name, id`, if `name` leads an
        index and cannot be NULL. Other queries get both lists back unchanged.
        """
        if not (self._keys and order_by) or self.query.high_mark is None or self.query.distinct:
            return order_by, group_by
        columns = [sorted_by(term) for term, _ in order_by]
        is_sorted_by_row = all(is_column(each) and each.alias == self._keys[0].alias for each in columns)
        if not is_sorted_by_row or not lead_an_index(columns[:1], self.where):
            return order_by, group_by
        if any(each.target.null for each in columns) or not self.takes(Shortcut.GROUPING):
            return order_by, group_by  # GROUP BY cannot put NULL last
        missing = [key for key in self._keys if key.target not in {each.target for each in columns}]
        added = [models.OrderBy(key, descending=order_by[-1][0].descending) for key in missing]
        order_by = [*order_by, *((term, (*self.compile(term), False)) for term in added)]
        return order_by, [self.compile(each) for each in (*columns, *missing)]


def _is_extreme_of_index(node: Any, compiler: Any) -> bool:
    """Return whether a node is a minimum or maximum that SQLite finds at an end of an index of the query's table."""
    if type(node) not in {models.Min, models.Max} or node.filter or writes_own_sql(node):
        return False
    (column,) = node.source_expressions
    if type_of(column).kind in {"json", "inet", "other"} or not lead_an_index([column], compiler.where):
        return False
    return column.alias in compiler.query.alias_map  # and not of an outer query


def source_of_extremes(compiler: Any) -> Sql | None:
    """Return FROM and WHERE if a query selects only several minima and maxima of indexed columns, or else None.

    SQLite takes an extreme from the end of an index only if a SELECT has no other aggregate. So the compiler writes
    each one as a subquery with this FROM and WHERE: `SELECT (SELECT MIN(a) FROM t), (SELECT MAX(a) FROM t)`.
    """
    query = compiler.query
    if query.default_cols or not query.annotations or query.group_by is not None or query.select_for_update:
        return None
    inputs = [each for node, _, _ in compiler.select for each in _inputs(node)]
    if len(inputs) < 2 or query.count_active_tables() != 1 or compiler.having or compiler.qualify:
        return None
    if not all(_is_extreme_of_index(node, compiler) for node in inputs):
        return None
    found = rows_and_condition(compiler) if compiler.takes(Shortcut.GROUPING) else None
    return found and fill("{0} WHERE {1}", *found)
