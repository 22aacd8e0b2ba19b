"""Django's SQL compilers, which keep long conditions within SQLite's limits."""

from __future__ import annotations

import uuid
from decimal import Decimal
from itertools import chain
from typing import Any, Final

import django
from django.core.exceptions import EmptyResultSet
from django.db import models
from django.db.models import Aggregate, functions
from django.db.models.expressions import Col, DatabaseDefault
from django.db.models.fields.tuple_lookups import TupleIn
from django.db.models.lookups import Exact, In
from django.db.models.sql import compiler
from django.db.models.sql.where import WhereNode
from django.db.transaction import TransactionManagementError

from ..core.common.authorship import is_djangos

__all__ = ["SQLAggregateCompiler", "SQLCompiler", "SQLDeleteCompiler", "SQLInsertCompiler", "SQLUpdateCompiler"]

_LONGEST_CHAIN: Final = 64
"""The most conditions that are joined by AND or OR without parentheses.

Each adds a level to SQLite's tree of the expression, which may be 1,000 levels deep, including subqueries.
"""
_MAY_BE_LONG: Final[Any] = (WhereNode, Aggregate, TupleIn)
Parameters: Any = tuple if django.VERSION >= (6, 0) else list
"""The type in which Django's own expressions return parameters. Custom lookups add such sequences with `+`."""
_PLAIN_VALUES: Final = frozenset((str, int, float, bool, bytes, memoryview, Decimal, type(None)))
_UUID7: Final = getattr(functions, "UUID7", None) if hasattr(uuid, "uuid7") else None  # Django 6.1, Python 3.14
_KEYS: Final = frozenset((models.ForeignKey, models.OneToOneField))
_AS_STORED: Final = frozenset(
    each
    for each in map(vars(models).get, models.__all__)
    if isinstance(each, type)
    and issubclass(each, models.CharField | models.TextField | models.IntegerField | models.FloatField)
)


class WithinLimits(compiler.SQLCompiler):
    """The part that all compilers share."""

    def compile(self, node: Any) -> Any:
        if type(node) is Col and not hasattr(node, "as_sqlite"):  # by far the most frequent node
            table = node.alias
            column = node.target.column
            is_usual = table and table in self.query.table_map and '"' not in f"{table}{column}"
            if is_usual and Col.as_sql.__module__ == Col.__module__:  # unless a library has replaced the method
                return f'"{table}"."{column}"', Parameters()
            return node.as_sql(self, self.connection)
        if not isinstance(node, _MAY_BE_LONG):
            return super().compile(node)
        if isinstance(node, TupleIn) and node.rhs_is_direct_value() and len(node.rhs) > _LONGEST_CHAIN:
            return self._among_rows(list(node.lhs), node.rhs)
        # Only the conditions of indexes and constraints have no aliases, and their stored SQL must not change.
        return super().compile(regrouped(node) if getattr(self.query, "alias_cols", True) else node)

    def get_converters(self, expressions: Any) -> Any:
        # Django looks for no converters for None. For a column, it would ask the field and each class of operations.
        method = self.connection.ops.get_db_converters
        if method.__module__.startswith("django_raftsqlite.") or is_djangos(method):
            expressions = [None if _needs_no_converter(each) else each for each in expressions]
        return super().get_converters(expressions)

    def _among_rows(self, columns: list[Any], rows: Any) -> Any:
        """Return `(a, b) IN (...)` for many prefetched or composite keys, where Django 5.2 writes an OR for each."""
        rows = [row for row in rows if None not in row]
        if not rows:
            raise EmptyResultSet
        if len(columns) == 1:
            return self.compile(In(columns[0], [value for (value,) in rows]))
        lists = [[self.compile(column) for column in columns]]
        for row in rows:
            lookups: list[Any] = list(map(Exact, columns, row))
            lists.append([each.process_rhs(self, self.connection) for each in lookups])
        names, *values = (f"({', '.join(sql for sql, _ in parts)})" for parts in lists)
        # Without the SELECT, SQLite uses no index.
        sql = f"{names} IN (SELECT * FROM (VALUES {', '.join(values)}))"
        return sql, tuple(each for parts in lists for _, params in parts for each in params)


def _needs_no_converter(node: Any) -> bool:
    """Return whether a node is the column of one of Django's own fields for texts, integers or floats."""
    if type(node) is not Col or type(field := node.output_field) not in _AS_STORED:
        return False
    target = node.target
    if target is not field and (type(target) not in _KEYS or hasattr(target, "from_db_value")):
        return False
    return not hasattr(field, "from_db_value")


def regrouped(node: Any) -> Any:
    """Return a node, or an equivalent one in which a long chain of conditions is divided by parentheses."""
    if isinstance(node, Aggregate) and (condition := regrouped(node.filter)) is not node.filter:
        node = node.copy()
        node.filter = condition  # Django 5.2 does not pass it to compile()
    while isinstance(node, WhereNode) and len(node.children) > _LONGEST_CHAIN:
        starts = range(0, len(node.children), _LONGEST_CHAIN)
        groups: Any = [WhereNode(node.children[start : start + _LONGEST_CHAIN], node.connector) for start in starts]
        node = WhereNode(groups, node.connector, node.negated)
    return node


class InsertingPlainRows(compiler.SQLInsertCompiler):
    """The part that both setups' compilers of INSERT share."""

    def pre_save_val(self, field: Any, obj: Any) -> Any:
        """Generate a UUID7 in Python, so that the ids rise in the order of the rows.

        The SQL function's ids have a random order within a millisecond.
        """
        value: Any = super().pre_save_val(field, obj)
        if _UUID7 is None or not isinstance(field, models.UUIDField):
            return value
        node = value.get_source_expressions()[0] if isinstance(value, DatabaseDefault) else value
        is_plain = type(node) is _UUID7 and not (node.source_expressions or node.extra)
        return vars(uuid)["uuid7"]() if is_plain else value

    def assemble_as_sql(self, fields: Any, value_rows: Any) -> Any:
        """Return each row's placeholders and parameters. Plain values skip Django's several calls for each value."""
        is_plain = _PLAIN_VALUES.issuperset(map(type, chain.from_iterable(value_rows)))
        if is_plain and not any(map(has_own_placeholder, fields)):
            return [("%s",) * len(fields)] * len(value_rows), value_rows
        return super().assemble_as_sql(fields, value_rows)


def has_own_placeholder(field: Any) -> bool:
    """Return whether a write has other SQL than a placeholder for a field's value."""
    return field is None or hasattr(field, "get_placeholder") or hasattr(field, "get_placeholder_sql")


class SQLAggregateCompiler(WithinLimits, compiler.SQLAggregateCompiler):
    """The compiler of an aggregate over a subquery."""


class SQLDeleteCompiler(WithinLimits, compiler.SQLDeleteCompiler):
    """The compiler of DELETE."""


class SQLUpdateCompiler(WithinLimits, compiler.SQLUpdateCompiler):
    """The compiler of UPDATE."""


SQLInsertCompiler = compiler.SQLInsertCompiler


class SQLCompiler(WithinLimits):
    """Refuses select_for_update() outside of a transaction when it is run, not when only its SQL is asked for.

    A transaction that a library began by ``cursor.execute("BEGIN")`` counts, as on Django's own SQLite backend.
    """

    def as_sql(self, *args: Any, **kwargs: Any) -> Any:
        connection = self.connection
        if not self.query.select_for_update or not connection.get_autocommit():
            return super().as_sql(*args, **kwargs)
        # Django would refuse it here. The connection is this thread's, and nothing is executed meanwhile.
        connection.autocommit = False
        try:
            return super().as_sql(*args, **kwargs)
        finally:
            connection.autocommit = True

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        connection = self.connection
        if self.query.select_for_update and connection.get_autocommit() and not connection.connection.in_transaction:
            raise TransactionManagementError("select_for_update cannot be used outside of a transaction.")
        return super().execute_sql(*args, **kwargs)
