"""A SELECT whose clauses have been read, and the ways to write it: as a result, as a table, or as a value.

Those differ in the forms of the columns. A computed decimal passes from one SELECT to the next in its exact form.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Any, Final, NamedTuple

from django.db import models
from django.db.models.expressions import Col

from ..collation.derivation import collation_of, default_collation
from ..expressions import decimals, quick_decimals
from ..expressions.rewriting import walk
from ..expressions.sql import ONLY_VALUE, fill, joined
from ..guards import guarded, risk_of, sealed
from ..translations import Sql
from . import datatypes
from .conversions import resolved
from .datatypes import field_of_value
from .errors import invalid, unsupported
from .nodes import Compiled, Exact, all_of, is_constant, is_exact_form, is_volatile, kind, like, value_sql
from .scopes import Column, Reading, Relation, plain_column, sql_name
from .tables import named

NOTHING: Final[Sql] = ("", [])
_FENCE: Final[Sql] = (" LIMIT -1 OFFSET 0", [])
"""Keeps SQLite from copying a subquery's expressions to each place that uses its columns."""


def name_at(place: int) -> str:
    """Return our SQL's name for a subquery's column, which is also what SQLite calls a column of VALUES."""
    return f"column{place + 1}"


class Shape(NamedTuple):
    """The description of one column of :class:`Rows`. ``field`` stands for its type.

    - ``is_exact``: the column has a decimal's exact form, and not a number.
    - ``is_computed``: it is an expression, and not a plain column.
    - ``is_volatile``: computing it again may give another value, as with `random()`.
    """

    name: str
    field: Any
    is_exact: bool = False
    is_computed: bool = False
    is_volatile: bool = False


class Rows(NamedTuple):
    """The SQL of a query whose columns are named by :func:`name_at`."""

    sql: Sql
    shapes: Sequence[Shape]


def relation_of(shapes: Sequence[Shape], name: str | None, alias: str) -> Relation:
    """Return the relation through which an outer query reads the columns of some rows."""
    columns = [Column(each.name, _node_of(each, alias, place)) for place, each in enumerate(shapes)]
    return Relation(name, alias, columns)


def _node_of(shape: Shape, alias: str, place: int) -> Any:
    if shape.is_computed:
        return computed_column(shape, (f"{sql_name(alias)}.{name_at(place)}", []))
    return plain_column(alias, named(shape.field, name_at(place)))


def computed_column(shape: Shape, sql: Sql) -> Any:
    """Return the node for a subquery's column, given the SQL by which the outer query reads it."""
    if shape.is_exact:
        return Exact(lambda _: sql, shape.field, is_derived=True)
    if isinstance(shape.field, models.JSONField):  # this drops the collation by which DISTINCT has compared it
        sql = fill("({0} || '')", sql)
    collation = getattr(shape.field, "db_collation", None)
    field = field_of_value(Compiled(sql, shape.field))
    return Compiled(sql, field, is_simple=True, is_derived=True, db_collation=collation)


def shape_of(column: Column, compiler: Any) -> Shape:
    """Return the shape in which a subquery passes a value on."""
    name, node = column
    if type(node) is Col:
        return Shape(name, node.target)
    field = field_of_value(node)
    if kind(node) == "text" and (collation := own_collation(node, compiler)):
        field = models.TextField(db_collation=collation)
    return Shape(name, field, is_exact_form(node), is_computed=True, is_volatile=is_volatile(node))


def own_collation(node: Any, compiler: Any) -> str | None:
    """Return the collation of a text, or None if it has the usual one."""
    found = collation_of(compiler, node) or "BINARY"
    return None if found == default_collation(compiler) else found


def passed_on(node: Any, compiler: Any, *, is_exact: bool, is_compared: bool = False) -> Sql:
    """Return the SQL of a subquery's column.

    With ``is_compared``, as for DISTINCT, exact decimals and JSON get a collation that compares them by value.
    """
    if is_exact:
        sql = quick_decimals.exact(node, compiler)
        return fill("CAST({0} AS TEXT) COLLATE pg1_decimal", sql) if is_compared else sql
    sql = value_sql(node, compiler)
    return fill("{0} COLLATE pg1_json", sql) if is_compared and kind(node) == "json" else sql


def result_sql(node: Any, compiler: Any) -> Sql:
    """Return the SQL of a column that only ``results`` reads."""
    return quick_decimals.for_result(node, compiler) if decimals.is_computed(node) else value_sql(node, compiler)


def condition_sql(condition: Any, compiler: Any) -> Sql:
    """Return the SQL of WHERE or HAVING. Conditions keep their order, unless one can raise for ordinary values."""
    where = all_of([condition])
    return value_sql(sealed(guarded(where, compiler)) if risk_of(where).partial else condition, compiler)


def aliased(parts: Sequence[Sql], names: Sequence[str]) -> list[Sql]:
    return [(f"{sql} AS {sql_name(name)}", params) for (sql, params), name in zip(parts, names, strict=True)]


@dataclass(frozen=True)
class Select:
    """The clauses of a SELECT. A union or VALUES is represented as `SELECT * FROM (...)`.

    - ``columns`` may have literals without a type, since an INSERT or a union may give them one.
    - ``beginning`` is the WITH clause, ``limit`` has LIMIT and OFFSET, and ``lock`` stands for FOR UPDATE.
    - ``has_one_row`` says that there is at most one row.
    - ``bare`` has the inner rows of such a `SELECT *`, until a clause is changed. They can be used without it.
    """

    reading: Reading
    columns: Sequence[Column]
    source: Sql | None = None
    where: Any = None
    group_by: Sequence[Any] = ()
    having: Any = None
    order: Sequence[Any] = ()
    is_distinct: bool = False
    beginning: Sql = NOTHING
    limit: Sql = NOTHING
    lock: str = ""
    has_one_row: bool = False
    bare: Rows | None = None

    @classmethod
    def of(cls, rows: Rows, reading: Reading) -> Select:
        """Return `SELECT * FROM (rows)`."""
        alias = reading.new_alias("rows")
        source = fill("({0}) AS {1}", rows.sql, (sql_name(alias), []))
        return cls(reading, relation_of(rows.shapes, None, alias).columns(), source, bare=rows)

    @property
    def nodes(self) -> list[Any]:
        """The values of the columns. A literal without a type is a text."""
        return [resolved(each.node) for each in self.columns]

    def changed(self, **clauses: Any) -> Select:
        return replace(self, **clauses, bare=None)

    def for_new_values(self) -> Select:
        """Return the same rows, from a SELECT whose columns may be converted without any effect on the rows."""
        if not self.is_distinct:
            return self
        outer = Select.of(self.rows(), self.reading)
        both = zip(self.columns, outer.columns, strict=True)
        return outer.changed(columns=[own if kind(own.node) == "unknown" else passed for own, passed in both])

    def sql(self, columns: Sequence[Sql], *, needs_where: bool = False) -> Sql:
        """Return the SELECT of these columns. ``needs_where`` forces a WHERE, as SQLite needs before ON CONFLICT."""
        compiler = self.reading.compiler
        parts = [self.beginning, ("SELECT DISTINCT " if self.is_distinct else "SELECT ", []), joined(", ", columns)]
        parts += [] if columns else [("1", [])]
        if self.source is not None:
            parts.append(fill(" FROM {0}", self.source))
        if self.where is not None or needs_where:
            parts.append(fill(" WHERE {0}", ("1", []) if self.where is None else condition_sql(self.where, compiler)))
        if self.group_by:
            keys = [value_sql(each, compiler) for each in self.group_by if not is_constant(each)]
            parts.append(fill(" GROUP BY {0}", joined(", ", keys or [("NULL", [])])))
        if self.having is not None:
            if not (self.group_by or self.is_total):  # SQLite asks for an aggregate among the columns
                raise unsupported("HAVING without GROUP BY and without an aggregate in the SELECT list")
            parts.append(fill(" HAVING {0}", condition_sql(self.having, compiler)))
        if terms := [compiler.compile(each) for each in self.order if not is_constant(each.expression)]:
            parts.append(fill(" ORDER BY {0}", joined(", ", terms)))
        return joined("", [*parts, self.limit, (self.lock and f" {self.lock}", [])])

    def rows(self) -> Rows:
        """Return the SELECT as a table for another query."""
        if self.bare is not None:
            return self.bare
        compiler = self.reading.compiler
        nodes = self.nodes
        shapes = [shape_of(Column(each.name, node), compiler) for each, node in zip(self.columns, nodes, strict=True)]
        columns = [
            passed_on(node, compiler, is_exact=shape.is_exact, is_compared=self.is_distinct)
            for node, shape in zip(nodes, shapes, strict=True)
        ]
        return Rows(self.computed_once().sql(aliased(columns, list(map(name_at, range(len(columns)))))), shapes)

    def computed_once(self) -> Select:
        """Return the SELECT in a form whose columns SQLite does not copy into an outer query, if that matters."""
        is_fenced = not self.lock and any(map(_must_be_computed_once, self.nodes))
        return self.changed(limit=_with_offset(self.limit)) if is_fenced else self

    def result(self) -> Sql:
        """Return the SELECT as a statement, whose columns have the names and the forms that ``results`` expects."""
        compiler = self.reading.compiler
        nodes = self.nodes
        if self.is_distinct:
            columns = [passed_on(each, compiler, is_exact=is_exact_form(each), is_compared=True) for each in nodes]
        else:
            columns = [result_sql(each, compiler) for each in nodes]
        return self.sql(aliased(columns, [each.name for each in self.columns]))

    def values(self, nodes: Sequence[Any]) -> Sql:
        """Return the SELECT of other values, in the forms that SQLite compares and stores."""
        return self.sql([value_sql(each, self.reading.compiler) for each in nodes])

    def scalar(self, place: int = 0) -> Any:
        """Return the node for a column of a subquery that stands for one row. SQLite would take the first of many."""
        if self.is_distinct or (len(self.columns) > 1 and self.is_total):
            return Select.of(self.rows(), self.reading).scalar(place)
        node = self.nodes[place]
        compiler = self.reading.compiler
        rows = self.sql([passed_on(node, compiler, is_exact=is_exact_form(node))])
        sql = fill("{0}" if self.has_one_row else ONLY_VALUE, fill("({0})", rows))
        collation = own_collation(node, compiler) if kind(node) == "text" else None
        return like(node, sql, is_volatile=self.is_volatile, db_collation=collation)

    @property
    def is_total(self) -> bool:
        """Whether the aggregates among the columns make one row of all rows."""
        return not self.group_by and any(each.node.contains_aggregate for each in self.columns)

    @property
    def is_volatile(self) -> bool:
        """Whether a value, the condition or the order is random."""
        nodes = [*self.nodes, *self.order, *([] if self.where is None else [self.where])]
        return any(map(is_volatile, nodes))


def _must_be_computed_once(node: Any) -> bool:
    """Return whether SQLite must not copy a subquery's column to each place that uses it.

    The copies of a random value would differ. Those of an expression that is computed from another subquery's
    computed column would multiply with each level.
    """
    inner = list(walk(node))
    is_computed_twice = len(inner) > 1 and any(getattr(each, "is_derived", False) for each in inner)
    return is_computed_twice or is_volatile(node)


def _with_offset(limit: Sql) -> Sql:
    if not limit[0]:
        return _FENCE
    return limit if " OFFSET " in limit[0] else fill("{0} OFFSET 0", limit)


def only_column(select: Select) -> Any:
    """Return the value of a subquery that must have one column."""
    if len(select.columns) != 1:
        raise invalid("subquery must return only one column")
    return select.nodes[0]


def exists(select: Select) -> Any:
    rows = select.rows().sql if select.is_distinct or select.is_total else select.sql([])
    return Compiled(fill("EXISTS ({0})", rows), datatypes.BOOLEAN, is_volatile=select.is_volatile)
