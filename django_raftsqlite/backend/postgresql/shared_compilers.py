"""The parts that the compilers of both setups have: exact decimals in results, and checked values in an UPDATE."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, Final

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db.models import IntegerField, Value
from django.db.models.expressions import Col, Ref
from django.db.models.sql.compiler import PositionRef

from ...core.common.properties import cached_property
from ...core.sqlite.text import has_keyword, masked
from .assignment import Assigning
from .converters import converters_of
from .expressions import decimals, quick_decimals, types
from .expressions.casts import coerced
from .expressions.containers import refuse_mixed_arrays
from .expressions.long_columns import wide_columns
from .expressions.memo import with_memo
from .expressions.sql import fill, ordinary, replaced
from .shortcuts import Shortcut, shortcuts_that_are_off
from .translations import Sql

_CONSTANTS: Final = frozenset(("NULL", "0", "%s"))
"""The SQL that Django selects in place of an expression whose value it knows."""


class KnowingForms:
    """The part of every compiler that tells the translations in which forms its query needs values."""

    query: Any
    connection: Any

    @cached_property
    def row_sets(self) -> list[Any]:
        """The subqueries that stand for a set of rows, not for one value."""
        return []

    @property
    def selects_exactly(self) -> bool:
        """Whether the query selects computed decimals in their exact form; see :mod:`~.expressions.decimals`."""
        return getattr(self.query, "selects_exactly", False)

    def options(self) -> object:
        """Return what the SQL of a listed query depends on, apart from its shape."""
        return self.connection.collation, shortcuts_that_are_off()

    def kind_of_field(self, field: Any) -> str:
        return types.type_of_field(field).kind


@contextmanager
def _selecting_exactly(*queries: Any) -> Iterator[None]:
    # The flag is set only for the block. Other callers build on a query's SQL, and need ordinary numbers in it.
    for query in queries:
        query.selects_exactly = True
    try:
        yield
    finally:
        for query in queries:
            query.selects_exactly = False


class SelectingExactly(KnowingForms):
    """The part of the compiler of SELECT that returns computed decimals with all their digits.

    ``column_types`` has, for a union and its parts, the common type of each column whose parts differ.
    """

    connection: Any
    select: Any
    column_types: dict[int, types.Type] = {}

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        if not (self.query.annotations or self.query.combinator or self.query.extra):
            return super().execute_sql(*args, **kwargs)  # type: ignore[misc]
        with _selecting_exactly(self.query):
            return super().execute_sql(*args, **kwargs)  # type: ignore[misc]

    def get_select(self, with_col_aliases: bool = False) -> Any:
        select, *others = super().get_select(with_col_aliases)  # type: ignore[misc]
        if self.selects_exactly or self.column_types:
            for place, (node, _, alias) in enumerate(select):
                with suppress(EmptyResultSet, FullResultSet):
                    if sql := with_memo(self._column, node, self.column_types.get(place)):
                        select[place] = (node, sql, alias)
        return select, *others

    def _column(self, node: Any, common: types.Type | None) -> Any:
        """Return the SQL of a selected column, or None if Django's is right."""
        if common is not None and common.kind == "numeric":
            return fill("{0} COLLATE pg1_decimal", decimals.exact_text(node, self))
        if common is not None:
            return ordinary(coerced(node, common), self)
        if type(node) is Col or not (self.selects_exactly and decimals.is_computed(node)):
            return None
        if self.query.distinct and types.type_of(node).places is None:
            return fill("{0} COLLATE pg1_decimal", decimals.exact_text(node, self))
        if not Shortcut.EXPRESSIONS.is_on:
            return decimals.exact(node, self)
        is_final = not (self.query.distinct or self.query.subquery)
        return (quick_decimals.for_result if is_final else quick_decimals.exact)(node, self)

    def _order_by_pairs(self) -> Any:
        pairs = super()._order_by_pairs()  # type: ignore[misc]
        if not self.query.annotations or self.query.combinator:
            return pairs
        return [(self._with_known_column(term), is_ref) for term, is_ref in pairs]

    def _with_known_column(self, term: Any) -> Any:
        reference = term.expression
        if type(reference) is not PositionRef:
            return term
        (source,) = reference.get_source_expressions()
        known = self.as_key(source)
        return term if known is source else replaced(term, expression=replaced(reference, source=known))

    def as_key(self, selected: Any) -> Any:
        """Return what sorts and groups like a selected expression: the expression, or NULL for a constant column.

        Django selects a constant for a sum with an empty filter, for example. Compiling that sum again for an order
        would raise EmptyResultSet, and the query would find no rows.
        """
        is_constant = any(node is selected and sql in _CONSTANTS for node, (sql, _), _ in self.select)
        return Value(None, IntegerField()) if is_constant and type(selected) is not Value else selected

    def get_group_by(self, select: Any, order_by: Any) -> Any:
        if self.selects_exactly and self.query.group_by is not None:
            select = [self._grouped_as_number(*column) for column in select]
        return super().get_group_by(select, order_by)  # type: ignore[misc]

    def _grouped_as_number(self, node: Any, sql: Sql, alias: str | None) -> tuple[Any, Sql, str | None]:
        """Hide a computed decimal's alias, or Django would group by the position of the exact form."""
        if not decimals.is_computed(node):
            return node, sql, alias
        named = () if self.query.group_by is True else self.query.group_by
        if any(isinstance(each, Ref) and vars(each)["refs"] == alias for each in named):
            node = Value(None)  # Django has this term, and would add the outer columns of a subquery
        return node, sql, None

    def get_combinator_sql(self, combinator: str, all: bool) -> Any:
        self._parts: list[Any] = []
        found = super().get_combinator_sql(combinator, all)  # type: ignore[misc]
        if not self.column_types and (differing := self._differing_columns()):
            self.column_types = differing
            found = super().get_combinator_sql(combinator, all)  # type: ignore[misc]
        return found

    def _get_combinator_part_sql(self, compiler: Any) -> Any:
        compiler.column_types = self.column_types
        found = super()._get_combinator_part_sql(compiler)  # type: ignore[misc]
        self._parts += getattr(compiler, "_parts", [compiler.select])
        return found

    def _differing_columns(self) -> dict[int, types.Type]:
        found = {}
        for place, column in enumerate(zip(*self._parts, strict=False)):
            nodes = [node for node, _, _ in column]
            refuse_mixed_arrays(nodes)
            each_type = {types.type_of(node) for node in nodes}
            common = types.common_type(each_type)
            if common.kind == "numeric":
                differ = len(each_type) > 1 or len({bool(wide_columns(node)) for node in nodes}) > 1
                if self.selects_exactly and (differ or any(map(decimals.is_computed, nodes))):
                    found[place] = common
            elif len(each_type) > 1 and common.kind in {"float", *types.MOMENTS}:
                found[place] = common
        return found

    def get_converters(self, expressions: Any) -> Any:
        converters = super().get_converters(expressions)  # type: ignore[misc]
        for place, common in self.column_types.items():
            if place < len(expressions):
                node = expressions[place]
                converters[place] = (
                    converters_of(common, self.connection.ops) + node.get_db_converters(self.connection),
                    node,
                )
        return converters


class AggregatingExactly(KnowingForms):
    """The part of the compiler of an aggregate over a subquery that keeps all digits of computed decimals."""

    def as_sql(self) -> Any:
        inner = self.query.inner_query
        with _selecting_exactly(*([] if inner.combinator else [self.query, inner])):
            return super().as_sql()  # type: ignore[misc]

    def compile(self, node: Any) -> Any:
        if any(node is each for each in self.query.annotation_select.values()) and decimals.is_computed(node):
            return decimals.exact(node, self)
        return super().compile(node)  # type: ignore[misc]


class Updating:
    """The part of the compiler of UPDATE that checks the new values, and computes them from the old rows."""

    query: Any
    connection: Any
    assign: Callable[[Any, Any, Any], Any]

    def to_store(self, field: Any, value: Any) -> Any:
        """Return a field's new value as it is stored."""
        return Assigning(field, self.assign).get_db_prep_save(value, self.connection)

    def assigning_sql(self, as_sql: Callable[[], Any]) -> Any:
        """Return the result of ``as_sql``, in which each new value has passed ``assign``."""
        values = self.query.values
        self.query.values = [(Assigning(field, self.assign), model, value) for field, model, value in values]
        try:
            sql, params = as_sql()
            return _reading_old_rows(sql), params
        finally:
            self.query.values = values


def _reading_old_rows(sql: str) -> str:
    """Keep a subquery in SET from seeing the rows that the statement has already changed.

    With a FROM clause, SQLite computes all new values before it changes the first row.
    """
    if not has_keyword(sql, "SELECT"):
        return sql
    depth = 0
    end = len(sql)
    for found in re.finditer(r"[()]| WHERE | RETURNING ", masked(sql)):
        depth += {"(": 1, ")": -1}.get(found[0], 0)
        if depth == 0 and len(found[0]) > 1:
            end = found.start()
            break
    if not has_keyword(sql[:end], "SELECT"):
        return sql
    return f"{sql[:end]} FROM (SELECT 1){sql[end:]}"
