"""The SQL compilers, which treat each node as the table of types and operations says."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from django.core.exceptions import EmptyResultSet
from django.db import ProgrammingError
from django.db.models import DurationField, FilteredRelation, Max, Min, TextField
from django.db.models.constants import OnConflict
from django.db.models.expressions import Col
from django.db.models.fields.related_lookups import RelatedExact
from django.db.models.lookups import Exact, IntegerFieldExact
from django.db.models.sql import compiler as django_compiler
from django.db.models.sql.datastructures import BaseTable
from django.db.models.sql.query import RawQuery
from django.db.models.sql.where import WhereNode

from ...core.common.properties import cached_property
from .. import compiler as plain_compiler
from ..cascades import FollowingChains
from ..prepared.compilers import PreparingDelete, PreparingInsert, PreparingSelect, PreparingUpdate
from . import distinct, marks
from .assignment import assigned, bound
from .authoring import Authoring
from .collation.queries import SortingByKeys
from .containers import is_array
from .expressions import types
from .expressions.by_value import GroupingByValue
from .expressions.formulas import djangos_field, reader
from .expressions.memo import memo, with_memo
from .expressions.rewriting import walk
from .expressions.sql import fill
from .expressions.wide_decimals import as_written
from .grouping import GroupingByKeys, source_of_extremes
from .guards import guarded, in_safe_order, sealed
from .index_terms import with_index_terms
from .inverted.narrowing import Narrowing
from .reader.datatypes import NUMERIC, field_for, field_of_value, kind_of_field
from .reader.own_expressions import name_of_column, reading_within
from .reader.rows import Shape, own_collation
from .reader.tables import with_known_type
from .semi_joins import with_semi_joins
from .shared_compilers import AggregatingExactly, KnowingForms, SelectingExactly, Updating
from .shortcuts import Shortcut
from .translations import Sql

_EQUALITIES = frozenset((Exact, IntegerFieldExact, RelatedExact))
_AS_IN_DJANGO = frozenset((Col, BaseTable))


class Translating(KnowingForms, Authoring, Narrowing, plain_compiler.WithinLimits):
    """The part that all compilers share."""

    query: Any
    connection: Any
    qualify: Any

    def compile(self, node: Any) -> Any:
        if type(node) in _AS_IN_DJANGO:
            return super(plain_compiler.WithinLimits, self).compile(node)
        if _compares_scalars(node):
            return self._equality(node)
        if type(node) is WhereNode and _has_plain_equalities(node):
            return super().compile(node)
        if memo.get() is None or reader.get() is None:
            return reading_within(self, with_memo, Translating.compile, self, node)
        if isinstance(node, WhereNode) and (node is self.query.where or node is getattr(self, "where", None)):
            node = guarded(node, self)
            if not isinstance(self, _Writing):
                node = with_semi_joins(node, self)
            if (indexed := with_index_terms(node, self)) is not node and self.takes(Shortcut.INDEX_TERMS):
                node = indexed
            node = sealed(self.narrowed(node))
        elif node is getattr(self, "having", None) or node is getattr(self, "qualify", None):
            node = in_safe_order(node)
        elif type(node) is FilteredRelation:
            node = sealed(guarded(vars(node)["resolved_condition"], self))
        for translation in marks.translations(node, self):
            if (found := translation(node, self)) is not None:
                self.note_translation(translation)
                return found[0], plain_compiler.Parameters(found[1])
        return super().compile(node)

    def _bound(self, as_sql: Callable[..., Sql], *arguments: Any) -> Sql:
        """Return the result of ``as_sql``, with the parameters that SQLite takes."""
        with self.connection.wrap_database_errors:
            sql, params = as_sql(*arguments)
            return sql, bound(params)

    def converting(self, convert: Callable[..., Any], *arguments: Any) -> Any:
        """Call a function that converts values, and raise the driver's errors from it as Django's."""
        with self.connection.wrap_database_errors:
            return convert(*arguments)

    def finished(self, sql: str, values: Sequence[Any]) -> Sql:
        """Return the kept SQL of a query's shape with its bound values. Note it among ``own_statements``."""
        statement = sql, self.converting(bound, values)
        self.connection.own_statements.append(statement)
        return statement

    def _equality(self, node: Any) -> Any:
        """Return Django's SQL for a column that equals a value, without copying the column as Django does."""
        if hasattr(node, "as_sqlite") or node.bilateral_transforms:  # a library has added that
            return super(plain_compiler.WithinLimits, self).compile(node)
        # No row has an integer beyond 64 bits. Django handles that itself, except for foreign keys.
        if type(node.rhs) is int and not -(2**63) <= node.rhs < 2**63:
            raise EmptyResultSet
        column, _ = self.compile(node.lhs)
        value, params = node.process_rhs(self, self.connection)
        return f"{column} = {value}", plain_compiler.Parameters(params)

    def get_converters(self, expressions: Any) -> Any:
        if type(self.query) is RawQuery:
            return self._converters_of_raw(expressions)
        if all(type(each) is Col or each is None for each in expressions):
            return super().get_converters(expressions)
        return reading_within(self, self._converters_of_computed, expressions)

    def _converters_of_raw(self, columns: Any) -> Any:
        """Leave the numbers and moments of ``raw()`` as the cursor gives them. They need not have a field's type."""
        converters = super().get_converters(columns)
        for place, field in enumerate(self.query.cursor.fields):
            if place in converters and kind_of_field(field) in {*types.MOMENTS, "numeric", "float"}:
                converters[place] = columns[place].get_db_converters(self.connection), columns[place]
        return converters

    def _converters_of_computed(self, expressions: Any) -> Any:
        converters = super().get_converters(expressions)
        for place, (_, node) in converters.items():
            # A site's SQL may make a number of a duration. Django still adds the converter of that field.
            kind = types.type_of(node).kind if isinstance(djangos_field(node), DurationField) else None
            if kind == "float" or (kind in types.NUMBERS and any(map(types.has_known_formula, walk(node)))):
                converters[place] = self.connection.ops.get_db_converters(node), node
        return converters


def _compares_scalars(node: Any) -> bool:
    """Return whether a node says that a simple column equals an integer or a text. No translation changes that."""
    return (
        type(node) in _EQUALITIES
        and type(node.rhs) in {int, str}
        and type(node.lhs) is Col
        and type(types.column_field(node.lhs.output_field)) in types.SIMPLE_FIELDS
    )


def _has_plain_equalities(where: Any) -> bool:
    """Return whether all conditions are of the most frequent kind, which needs no guard and no term for an index."""
    return all(
        type(each) in _EQUALITIES
        and type(each.rhs) is not bool
        and (len(where.children) == 1 or (type(each.lhs) is Col and not hasattr(each.rhs, "as_sql")))
        for each in where.children
    )


class SelectCompiler(
    SelectingExactly, Translating, GroupingByValue, SortingByKeys, GroupingByKeys, plain_compiler.SQLCompiler
):
    """The compiler of SELECT.

    - ``numbers_rows`` marks the inner query of ``distinct(*fields)``, which sets ``order_of_groups``.
    - ``needs_order`` is false for a part of a union whose order cannot matter.
    - ``extra_select`` has the columns that Django adds to sort a DISTINCT.
    - ``is_sorted`` tells whether the SQL has an ORDER BY.
    - ``extremes_from`` is set if each MIN and MAX is a subquery, and holds the FROM and WHERE of those subqueries.
    """

    numbers_rows = False
    order_of_groups = ""
    needs_order = is_sorted = True
    extremes_from: Sql | None = None
    extra_select: Any = ()

    def as_sql(self, with_limits: bool = True, with_col_aliases: bool = False) -> Any:
        return self.authored(self.cheapest, lambda: self._select(with_limits, with_col_aliases))

    def _shapes(self) -> list[Shape]:
        # Another compiler has written the columns of distinct(*fields), or of a filter on a window.
        is_wrapped = bool(self.query.distinct_fields or self.qualify)
        select = self.get_select()[0] if is_wrapped else self.select
        shapes = [self._shape_of(node, alias) for node, _, alias in select]
        if is_wrapped:
            return shapes
        if self.query.combinator:  # the other parts may have other places, or other kinds of numbers
            common = {place: field_for(each) for place, each in self.column_types.items()}
            fields = (common.get(place, each.field) for place, each in enumerate(shapes))
            fields = (NUMERIC if kind_of_field(each) == "numeric" else each for each in fields)
            return [Shape(each.name, field) for each, field in zip(shapes, fields, strict=True)]
        return shapes + [self._shape_of(term.expression, None) for term, _, _ in self.extra_select]

    def _shape_of(self, node: Any, alias: str | None) -> Shape:
        field = field_of_value(node)
        collation = own_collation(node, self) if kind_of_field(field) == "text" else None
        return Shape(name_of_column(node, alias), TextField(db_collation=collation) if collation else field)

    def _select(self, with_limits: bool, with_col_aliases: bool) -> Any:
        query = self.query
        # Django puts a filter on a window around a copy of the query, and then that copy comes here.
        if query.distinct_fields and not (self.numbers_rows or query.combinator or query.where.contains_over_clause):
            return distinct.first_of_each_group(self, self._select, with_limits=with_limits)
        return self._bound(super().as_sql, with_limits, with_col_aliases)

    def pre_sql_setup(self, with_col_aliases: bool = False) -> Any:
        if reader.get() is None:  # a library calls this before as_sql()
            return reading_within(self, self.pre_sql_setup, with_col_aliases)
        self.extremes_from = None
        extra_select, order_by, group_by = super().pre_sql_setup(with_col_aliases)
        self.extra_select = extra_select
        if self.numbers_rows:
            return self._number_rows(order_by, group_by)
        if not (self.needs_order or self.qualify):
            order_by = []
        self.is_sorted = bool(order_by)
        if not order_by and (source := source_of_extremes(self)):
            self.extremes_from = source
            self.where = None
            self.setup_query(with_col_aliases)
        return extra_select, *self.in_index_order(order_by, group_by)

    def compile(self, node: Any) -> Any:
        if type(node) is Col:  # by far the most frequent node, and no translation changes it
            return plain_compiler.WithinLimits.compile(self, node)
        sql = super().compile(node)
        if self.extremes_from and isinstance(node, Min | Max):
            return fill("(SELECT {0} FROM {1})", sql, self.extremes_from)
        return sql

    def get_from_clause(self) -> Any:
        return ([], []) if self.extremes_from else super().get_from_clause()

    def _number_rows(self, order_by: Any, group_by: Any) -> Any:
        if group_by:
            raise NotImplementedError("annotate() + distinct(fields) is not implemented.")
        columns, self.order_of_groups = distinct.numbering_columns(self, order_by)
        self.select = [*self.select, *columns]
        self.query.distinct = False
        self.query.distinct_fields = ()
        return [], [], []

    def get_combinator_sql(self, combinator: str, all: bool) -> Any:
        was_subquery, self.query.subquery = self.query.subquery, True  # then Django puts no parentheses around a part
        try:
            return super().get_combinator_sql(combinator, all)
        finally:
            self.query.subquery = was_subquery

    def _get_combinator_part_sql(self, compiler: Any) -> Any:
        compiler.needs_order = self.selects_exactly or self.query.is_sliced or compiler.query.is_sliced
        sql, params = super()._get_combinator_part_sql(compiler)
        # SQLite allows ORDER BY and LIMIT in a part of a union only within a subquery. But the recursive part of a
        # CTE must not be a subquery. So a part becomes one only if it has to.
        if sql.startswith("(SELECT") and not (compiler.is_sorted or compiler.query.is_sliced):
            return sql[1:-1], params
        return sql if sql.startswith("SELECT") else f"SELECT * FROM {sql}", params


class SQLAggregateCompiler(AggregatingExactly, Translating, django_compiler.SQLAggregateCompiler):
    """The compiler of an aggregate over a subquery."""

    def as_sql(self) -> Any:  # type: ignore[override]
        return self.authored(self._bound, super().as_sql)


class _Writing(Translating):
    """The part that the compilers of writes share."""

    def compile(self, node: Any) -> Any:
        write = super().compile
        if node is not self.query.where:
            return write(node)
        select = f"SELECT 1 FROM {self.connection.ops.quote_name(self.query.get_meta().db_table)} WHERE "
        return self.cheapest(lambda: write(node), lambda sql: (select + sql[0], sql[1]))


class InsertCompiler(_Writing, plain_compiler.InsertingPlainRows):
    """The compiler of INSERT."""

    @cached_property
    def _unique_values(self) -> dict[Any, list[Any]]:
        return {field: [] for field in self.query.unique_fields if self.query.on_conflict == OnConflict.UPDATE}

    def field_as_sql(self, field: Any, placeholder: Any, value: Any) -> Any:
        if placeholder and is_array(field):
            placeholder = None  # it has PostgreSQL's `::type[]`
        return super().field_as_sql(field, placeholder, value)

    def prepare_value(self, field: Any, value: Any) -> Any:
        given = value if type(value) in {str, int} else as_written(field, value)
        prepared = assigned(field, super().prepare_value(field, given), self.connection)
        if self.query.on_conflict and field in self._unique_values:
            self._unique_values[field].append(prepared)
        return prepared

    def as_sql(self) -> Any:  # type: ignore[override]
        self.__dict__.pop("_unique_values", None)
        with self.connection.wrap_database_errors:
            statements = [self.claimed(sql, bound(params)) for sql, params in reading_within(self, super().as_sql)]
        if self.query.on_conflict:
            rows = zip(*self._unique_values.values(), strict=False)
            keys = [row for row in rows if all(isinstance(each, str | int | float | bytes) for each in row)]
            if len(set(keys)) < len(keys):
                raise ProgrammingError("ON CONFLICT DO UPDATE command cannot affect row a second time")
        return statements


def _updated(field: Any, value: Any, connection: Any) -> Any:
    """Return the new value of a column. A site's own SQL is fitted to the column of a project's field too."""
    is_formula = hasattr(value, "resolve_expression") and types.has_known_formula(value)
    return assigned(with_known_type(field, connection) if is_formula else field, value, connection)


class UpdateCompiler(Updating, _Writing, django_compiler.SQLUpdateCompiler):
    """The compiler of UPDATE."""

    assign = staticmethod(_updated)

    def as_sql(self) -> Any:  # type: ignore[override]
        return self.authored(self._bound, self.assigning_sql, super().as_sql)


class DeleteCompiler(FollowingChains, _Writing, django_compiler.SQLDeleteCompiler):
    """The compiler of DELETE."""

    def as_sql(self) -> Any:  # type: ignore[override]
        return self.authored(self._bound, super().as_sql)


# Django finds the compilers by these names.


class SQLCompiler(PreparingSelect, SelectCompiler):
    """The compiler of SELECT, which compiles each shape once."""


class SQLInsertCompiler(PreparingInsert, InsertCompiler):
    """The compiler of INSERT, which compiles each shape once."""


class SQLUpdateCompiler(PreparingUpdate, UpdateCompiler):
    """The compiler of UPDATE, which compiles each shape once."""


class SQLDeleteCompiler(PreparingDelete, DeleteCompiler):
    """The compiler of DELETE, which compiles each shape once."""
