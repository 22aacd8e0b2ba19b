"""Adapts a SELECT that orders texts by a collation.

Such a query sorts by each text's *sort key*, a computed value whose plain order is the collation's order. A
*companion* is an index on the sort keys of another index's columns.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.db import models
from django.db.models import lookups
from django.db.models.sql.where import AND, WhereNode

from ...functions.collation import EN_US
from ..expressions.rewriting import walk
from ..expressions.sql import INEQUALITIES, Rewritten, replaced
from ..grouping import sorted_by
from ..index_terms import conditions_of, indexes_of, is_column, lead_an_index
from ..shortcuts import Shortcut
from .derivation import collation_of, deciding_column, is_text
from .expressions import by_keys, sort_key


class SortingByKeys:
    """A mixin for the SELECT compiler. ``_has_keys`` says whether a union's ORDER BY has a term with a collation."""

    query: Any
    connection: Any
    select: Any
    where: Any
    compile: Any
    takes: Any
    _parts: list[Any]
    _has_keys = False

    def get_order_by(self) -> Any:
        order_by = super().get_order_by()  # type: ignore[misc]
        if self.query.combinator:
            if self.select and any(is_text(term.expression) for term, _ in order_by):
                order_by = list(self._by_all_parts(order_by))
            self._has_keys = any(collation_of(self, term.expression) for term, _ in order_by)
        return order_by

    def _by_all_parts(self, order_by: list[Any]) -> Iterator[Any]:
        """Yield a union's order with the collations that later parts name. Django looks only at the first part."""
        self.get_combinator_sql(self.query.combinator, self.query.combinator_all)  # which finds the parts' columns
        columns = {alias: column for (_, _, alias), *column in zip(self.select, *self._parts, strict=False)}
        for term, (sql, params, is_ref) in order_by:
            nodes = [node for node, _, _ in columns.get(getattr(term.expression, "refs", None), ())]
            if nodes and (deciding := deciding_column(nodes, self.connection)) is not nodes[0]:
                collated = replaced(term, expression=replaced(term.expression, source=deciding))
                yield collated, (*self.compile(collated), is_ref)
            else:
                yield term, (sql, params, is_ref)

    def get_combinator_sql(self, combinator: str, all: bool) -> Any:
        parts, params = super().get_combinator_sql(combinator, all)  # type: ignore[misc]
        return ["SELECT * FROM (", *parts, ")"] if self._has_keys else parts, params  # a union sorts only by columns

    def get_extra_select(self, order_by: Any, select: Any) -> Any:
        """Keep SELECT DISTINCT from selecting the sort keys of ORDER BY, which it would compute for each row."""
        if self.query.distinct:
            selected = [node for node, _, _ in select]
            order_by = [
                (term, self._without_key(term, sql))
                for term, sql in order_by
                if not (collation_of(self, term.expression) and term.expression in selected)
            ]
        return super().get_extra_select(order_by, select)  # type: ignore[misc]

    def _without_key(self, term: Any, sql: Any) -> Any:
        """Return the SQL that DISTINCT selects for an ORDER BY term: the text itself, in place of its sort key."""
        if sql[2] or collation_of(self, term.expression) != EN_US:
            return sql
        text, params = self.compile(term.expression)
        return f"{text} ASC", params, False

    def in_index_order(self, order_by: list[Any], group_by: list[Any]) -> Any:
        order_by, group_by = super().in_index_order(order_by, group_by)  # type: ignore[misc]
        if not self.connection.collation or self.query.combinator:
            return order_by, group_by
        columns = [sorted_by(term) for term, _ in order_by]
        if not (compared := self._compared_columns(columns)):
            return order_by, group_by
        if group_by:
            group_by = self._grouped_by_keys(columns, group_by)
        return self._for_companions(order_by, compared) if Shortcut.INDEX_TERMS.is_on else order_by, group_by

    def _for_companions(self, order_by: list[Any], compared: list[Any]) -> list[Any]:
        """Adapt WHERE and the order so that a companion can serve them, and return the new order.

        SQLite does not know that `name = 'a'` fixes the sort key of `name` too. So an equality of the keys is added
        where an index needs it, and a column that equals a constant is dropped from the order.
        """
        equalities = list(filter(self._is_equality, map(_as_equality, conditions_of(self.where, AND))))
        if needed := [each for each in equalities if _precedes(each.lhs, compared)]:
            terms: list[Any] = [Rewritten(each, by_keys, models.BooleanField()) for each in needed]
            self.where = WhereNode([*conditions_of(self.where, AND), *terms])
        fixed = [each.lhs for each in equalities if isinstance(each.rhs, str)]
        order_by = [(term, sql) for term, sql in order_by if sorted_by(term) not in fixed]
        if self._lists_values and order_by and self._has_key(sorted_by(order_by[0][0])):
            # The plain index leads from one value to the next. A plus keeps SQLite from reading a whole companion.
            term, (sql, *rest) = order_by[0]
            order_by[0] = term, (f"+{sql}", *rest)
        return order_by

    @property
    def _lists_values(self) -> bool:
        return bool(self.query.distinct and self.query.high_mark is None and not self.query.default_cols)

    def _has_key(self, node: Any) -> bool:
        """Return whether a node is a column that sorts by the sort key of ``OPTIONS["collation"]``."""
        return is_column(node) and collation_of(self, node) == EN_US

    def _is_equality(self, node: Any) -> bool:
        """Return whether a condition says that a column with a sort key equals a text, or another such column."""
        if type(node) is not lookups.Exact or node.bilateral_transforms:
            return False
        return self._has_key(node.lhs) and (isinstance(node.rhs, str) or self._has_key(node.rhs))

    def _grouped_by_keys(self, columns: list[Any], group_by: list[Any]) -> list[Any]:
        """Return the GROUP BY terms, as sort keys if the query has a LIMIT and is ordered by its grouped columns.

        SQLite can then read the groups in order from a companion, and stop at the LIMIT.
        """
        columns = columns[: len(group_by)]
        if self.query.high_mark is None or not columns or not all(map(is_column, columns)):
            return group_by
        grouped = {self.select[int(sql) - 1][1][0] if sql.isdecimal() else sql for sql, _ in group_by}
        if grouped != {self.compile(each)[0] for each in columns} or not lead_an_index(columns[:1], self.where):
            return group_by
        if self.where and not any(each.target.unique for each in columns):
            # SQLite may find the rows through an index for WHERE, instead of the companion. It would then compute a
            # sort key for every row, rather than one for each group.
            return group_by
        return [self.compile(sort_key(each, self)) for each in columns] if self.takes(Shortcut.GROUPING) else group_by

    def _compared_columns(self, order: list[Any]) -> list[Any]:
        """Return the columns whose keys the query sorts or compares."""
        compared = [each.lhs for each in conditions_of(self.where, AND) if isinstance(each, INEQUALITIES)]
        for node in self.query.annotation_select.values():
            extremes = (each for each in walk(node) if isinstance(each, models.Min | models.Max))
            compared += (each.source_expressions[0] for each in extremes)
        return list(filter(self._has_key, (*order, *compared)))


def _as_equality(node: Any) -> Any:
    """Return the `exact` lookup for an `in` with one text, or else the condition itself."""
    if type(node) is not lookups.In or not node.rhs_is_direct_value() or node.bilateral_transforms:
        return node
    values = [each for each in node.rhs if each is not None]
    if not values or not all(isinstance(each, str) and each == values[0] for each in values):
        return node
    equality: Any = lookups.Exact(node.lhs, node.lhs)
    equality.rhs = values[0]  # the field has prepared it already
    return equality


def _precedes(column: Any, others: list[Any]) -> bool:
    """Return whether some index lists ``column`` before one of ``others``.

    The companion of an index on (a, b) serves `WHERE a = 'x' ORDER BY b` only if WHERE also fixes the sort key of a.
    """
    name = column.target.name
    later = {each.target.name for each in others if each.alias == column.alias}
    keys = indexes_of(column.target.model).keys if later else ()
    return any(name in key and not later.isdisjoint(key[key.index(name) + 1 :]) for key in keys)
