"""The SQL compilers of the SQLite setup."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, Final

from django.db import models
from django.db.models import functions
from django.db.models.expressions import Col, DatabaseDefault, Ref
from django.db.models.sql import InsertQuery
from django.db.models.sql import compiler as django_compiler

from .. import compiler as plain_compiler
from ..cascades import FollowingChains
from ..own_sql import running_own
from ..postgresql.containers import computed
from ..postgresql.converters import read_computed
from ..postgresql.expressions import decimals, types
from ..postgresql.expressions.dialects import dialect, in_dialect
from ..postgresql.expressions.long_columns import wide_columns
from ..postgresql.expressions.memo import memo, with_memo
from ..postgresql.expressions.sql import Rewritten, replaced
from ..postgresql.expressions.wide_decimals import as_written
from ..postgresql.shared_compilers import AggregatingExactly, KnowingForms, SelectingExactly, Updating
from ..postgresql.translations import Sql
from ..prepared.compilers import PreparingDelete, PreparingInsert, PreparingSelect, PreparingUpdate
from . import generated, json, marked, stored
from .assignment import assigned
from .dialect import SQLITE
from .expressions import translation, translations_of

_ORDINARY_CONSTANTS: Final = frozenset((int, bool, type(None)))
_SIMPLE_AGGREGATES: Final = frozenset((models.Sum, models.Avg))
_NEVER_DECIMAL: Final = frozenset((models.Count, models.Exists, functions.Lower, functions.Upper, functions.Length))


def _is_ordinary(node: Any) -> bool:
    """Return whether a node is of the most frequent kinds, in which SQLite loses nothing."""
    if isinstance(node, models.Lookup):
        return not hasattr(node.rhs, "as_sql") and _is_simple_column(node.lhs)
    if type(node) is models.OrderBy:
        source = getattr(node.expression, "source", node.expression)
        return type(source) in {Col, models.Count}
    if type(node) is Ref:
        return _is_ordinary_result(node.get_source_expressions()[0])
    if type(node) in _SIMPLE_AGGREGATES:
        return _is_simple_column(node.source_expressions[0]) and not _declares_other_type(node)
    return type(node) is models.Value and type(node.value) in _ORDINARY_CONSTANTS and not _declares_other_type(node)


def _declares_other_type(node: Any) -> bool:
    """Return whether a node has an ``output_field`` whose values may need more than Django's converters."""
    field = vars(node).get("output_field")
    return field is not None and type(field) not in types.SIMPLE_FIELDS


def _is_ordinary_result(node: Any) -> bool:
    """Return whether a selected node plainly is no decimal, so that its type need not be found."""
    if type(node) in _NEVER_DECIMAL:
        return not _declares_other_type(node)
    return type(node) is Col or _is_ordinary(node)


def _is_simple_column(node: Any) -> bool:
    return type(node) is Col and type(types.column_field(node.output_field)) in types.SIMPLE_FIELDS


class Translating(KnowingForms, plain_compiler.WithinLimits):
    """The part that all compilers share. While ``writes_schema`` is set, all nodes get Django's SQL."""

    query: Any
    connection: Any
    writes_schema = False

    def compile(self, node: Any) -> Any:
        if type(node) is Col:
            is_djangos = not (stored.is_generated(node) or generated.is_lossy(node, self.connection))
        else:
            is_djangos = not translations_of(node.__class__)
        if is_djangos or _is_ordinary(node) or not self._translates():
            return super().compile(node)
        if memo.get() is None or dialect.get() is not SQLITE:
            with self.connection.wrap_database_errors:
                return in_dialect(SQLITE, with_memo, Translating.compile, self, node)
        if type(node) is Col:
            found: Sql | None = (stored.as_read if stored.is_generated(node) else generated.computed_again)(
                node, self
            )
        else:
            found = translation(node, self)
        return super().compile(node) if found is None else (found[0], plain_compiler.Parameters(found[1]))

    def _translates(self) -> bool:
        """Return whether the SQL is that of a statement on rows, and neither defines nor validates a schema."""
        query = self.query
        has_rows = (
            query.alias_map or query.combinator or isinstance(query, InsertQuery) or hasattr(query, "inner_query")
        )
        return bool(has_rows and query.alias_cols) and not self.writes_schema

    def converting(self, method: Callable[..., Any], *arguments: Any) -> Any:
        """Call a method under this setup's rules."""
        with self.connection.wrap_database_errors:
            return in_dialect(SQLITE, method, *arguments)

    def finished(self, sql: str, values: Sequence[Any]) -> Sql:
        """Return a template's statement."""
        return sql, tuple(values)

    def get_converters(self, expressions: Any) -> Any:
        converters = super().get_converters(expressions)
        for place, node in enumerate(expressions):
            if node and not _is_ordinary_result(node) and (first := in_dialect(SQLITE, self._converter, node)):
                converters[place] = [first, *node.get_db_converters(self.connection)], node
        return converters

    def _converter(self, node: Any) -> Any:
        """Return the converter that replaces the backend's for a selected expression, or None."""
        kind, places, _ = types.type_of(node)
        if kind == "numeric" and decimals.is_computed(node):
            return partial(read_computed, places)
        if kind == "numeric" and (places is not None or wide_columns(node)):
            return partial(_read_stored, places, bool(wide_columns(node)))
        if marked.is_json(node):
            return marked.read
        if kind in types.MOMENTS[1:] and types.type_of_field(node.output_field).kind == "date":
            return self._read_day
        return None

    def _read_day(self, value: Any, *others: Any) -> Any:
        day = value[:10] if isinstance(value, str) else value
        return self.connection.ops.convert_datefield_value(day, *others)


def _read_stored(places: int | None, is_wide: bool, value: Any, _expression: Any, _connection: Any) -> Any:
    """Convert a decimal that comes from a column, as Django converts the column itself."""
    return None if value is None else computed(stored.read, value, places, is_wide)


class SelectCompiler(SelectingExactly, Translating, plain_compiler.SQLCompiler):
    """The compiler of SELECT. ``gives_result`` is true if Python reads its rows, and no other SQL."""

    gives_result = False
    qualify: Any

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        self.gives_result = True
        if self.query.select or self.query.annotations or self.query.combinator:
            self.query = _with_typed_keys(self.query)
        return super().execute_sql(*args, **kwargs)

    def as_sql(self, *args: Any, **kwargs: Any) -> Any:
        if not (self.query.annotations or self.query.combinator or self.column_types):
            return super().as_sql(*args, **kwargs)
        return self.converting(partial(super().as_sql, *args, **kwargs))

    def pre_sql_setup(self, with_col_aliases: bool = False) -> Any:
        found = super().pre_sql_setup(with_col_aliases)
        if self.qualify:
            self.qualify = marked.with_keys_compared_within(self.qualify)
        return found

    def _column(self, node: Any, common: types.Type | None) -> Any:
        return None if common is None and _is_ordinary_result(node) else super()._column(node, common)

    def _differing_columns(self) -> dict[int, types.Type]:
        """Return the union's columns that need a common type.

        Unlike in the PostgreSQL setup, integers beside floats stay integers, and a column that the first part
        declares as text is not converted.
        """
        declared = [types.type_of_field(types.declared_field(node)) for node, _, _ in self.select]
        differing = super()._differing_columns().items()
        return {
            place: found
            for place, found in differing
            if found != types.FLOAT and declared[place : place + 1] != [types.TEXT]
        }

    def _grouped_as_number(self, node: Any, sql: Any, alias: str | None) -> Any:
        return (node, sql, alias) if _is_ordinary_result(node) else super()._grouped_as_number(node, sql, alias)

    def get_select(self, with_col_aliases: bool = False) -> Any:
        select, *others = super().get_select(with_col_aliases)
        if self.gives_result and not self.query.combinator:
            select = [(node, self._for_result(node) or sql, alias) for node, sql, alias in select]
        return select, *others

    def _for_result(self, node: Any) -> Any:
        """Return other SQL for a column that only its converter reads, or None."""
        if type(node) is Col:
            return stored.unrounded(node, self) if stored.is_generated(node) and self._lists_rows() else None
        return json.for_result(node, self) if json.is_key(node) else None

    def _lists_rows(self) -> bool:
        """Return whether the query merges no rows, and is not put into another query."""
        query = self.query
        is_merging = query.distinct or query.combinator or query.group_by is not None
        return self.gives_result and not (is_merging or query.where.contains_over_clause)

    def _order_by_pairs(self) -> Any:
        """Let an index sort by a generated decimal, if no further term decides between equal ones."""
        pairs = list(super()._order_by_pairs())
        column = pairs[-1][0].expression if pairs else None
        if stored.is_generated(column) and self._lists_rows():
            pairs[-1] = replaced(pairs[-1][0], expression=Rewritten(column, stored.unrounded)), False
        return pairs


def _with_typed_keys(query: Any) -> Any:
    """Return a query whose selected keys of JSON keep their types. A key that is selected directly needs no mark."""
    columns = [each for each in (*query.select, *query.annotation_select.values()) if type(each) is not Col]
    is_direct = all(map(json.is_key, filter(marked.is_json, columns))) and not query.combinator
    if is_direct and not (columns and query.where.contains_over_clause):
        return query
    return marked.with_marked_columns(query)


class SQLAggregateCompiler(AggregatingExactly, Translating, django_compiler.SQLAggregateCompiler):
    """The compiler of an aggregate over a subquery."""

    def as_sql(self) -> Any:  # type: ignore[override]
        marked.compare_keys_in_subquery(self.query)
        return self.converting(super().as_sql)


class InsertCompiler(Translating, plain_compiler.InsertingPlainRows):
    """The compiler of INSERT."""

    def pre_save_val(self, field: Any, obj: Any) -> Any:
        """Spell out a default that the schema's own SQL may store wrongly. Django 6 would leave it to the schema."""
        value: Any = super().pre_save_val(field, obj)
        if isinstance(value, DatabaseDefault) and not _has_plain_default(field):
            return value.get_source_expressions()[0]
        return value

    def prepare_value(self, field: Any, value: Any) -> Any:
        given = as_written(field, value) if isinstance(value, float) else value
        return assigned(field, super().prepare_value(field, given), self.connection)

    def as_sql(self) -> Any:  # type: ignore[override]
        return self.converting(super().as_sql)


def _has_plain_default(field: Any) -> bool:
    """Return whether a field's ``db_default`` is a constant that needs no rounding."""
    return type(field) in types.SIMPLE_FIELDS and not hasattr(field.db_default, "resolve_expression")


class UpdateCompiler(Updating, Translating, django_compiler.SQLUpdateCompiler):
    """The compiler of UPDATE."""

    assign = staticmethod(assigned)

    def as_sql(self) -> Any:  # type: ignore[override]
        return self.converting(self.assigning_sql, super().as_sql)


class DeleteCompiler(FollowingChains, Translating, django_compiler.SQLDeleteCompiler):
    """The compiler of DELETE."""

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        with running_own(self.connection):  # in a migration, only the ORM's DELETE has the foreign keys' actions
            return super().execute_sql(*args, **kwargs)


# Django finds the compilers by these names.


class SQLCompiler(PreparingSelect, SelectCompiler):
    """The compiler of SELECT, which compiles each shape once."""


class SQLInsertCompiler(PreparingInsert, InsertCompiler):
    """The compiler of INSERT, which compiles each shape once."""


class SQLUpdateCompiler(PreparingUpdate, UpdateCompiler):
    """The compiler of UPDATE, which compiles each shape once."""


class SQLDeleteCompiler(PreparingDelete, DeleteCompiler):
    """The compiler of DELETE, which compiles each shape once."""
