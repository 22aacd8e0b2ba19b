"""Tools for composing SQL from the SQL of operands."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import lru_cache
from string import Formatter
from typing import Any, Final

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db import NotSupportedError, models
from django.db.models import lookups
from django.db.models.expressions import Col, CombinedExpression, ExpressionList, Ref

from ...compiler import regrouped
from ..translations import Sql
from .dialects import dialect
from .types import declared_field, with_branches

Writer = Callable[[Any, Any], Sql]
"""A function that returns the SQL of a node, given the node and a compiler."""

NO_COLLATION: Final = "({0} COLLATE BINARY)"
"""A template that keeps the collation of a call's argument from applying to the expressions around the call."""

RANDOM_UUID: Final = (
    "lower(hex(randomblob(6)) || 4 || substr(hex(randomblob(2)), 2) || substr('89ab', 1 + (random() & 3), 1)"
    " || substr(hex(randomblob(8)), 2))"
)
"""The SQL of a UUID of version 4."""

ONLY_VALUE: Final = (
    '(WITH "the rows"("the value") AS {0} '
    'SELECT CASE count(*) WHEN 0 THEN NULL WHEN 1 THEN "the value" ELSE pg1_too_many_rows() END FROM "the rows")'
)
"""The template for a subquery that stands for one value. It fails for several rows; SQLite would take the first."""

OPERATORS: Final[dict[type, str]] = {
    lookups.GreaterThan: ">",
    lookups.GreaterThanOrEqual: ">=",
    lookups.LessThan: "<",
    lookups.LessThanOrEqual: "<=",
}
INEQUALITIES: Final[Any] = (*OPERATORS, lookups.Range)
COMPARISONS: Final = (lookups.Exact, lookups.In, *INEQUALITIES)

_SKIP_NULL: Any = (models.Avg, models.Count, models.Max, models.Min, models.Sum, models.StdDev, models.Variance)
_MAX_REPEATED: Final = 400
"""The most characters of SQL that may be written twice. The limit keeps nested expressions from doubling forever."""


def ordinary(node: Any, compiler: Any) -> Sql:
    """Return a node's SQL, in parentheses if the node is a condition."""
    sql, params = compiler.compile(node)
    return f"({sql})" if type(node) is not Col and is_condition(node) else sql, params


def is_condition(node: Any) -> bool:
    """Return whether a node declares a boolean result."""
    return isinstance(declared_field(node), models.BooleanField)


def argument(node: Any, compiler: Any, write: Writer = ordinary) -> Sql:
    """Return the SQL of a function's argument, even if Django knows the argument's value without a query."""
    try:
        return write(node, compiler)
    except EmptyResultSet:
        value = getattr(node, "empty_result_set_value", NotImplemented)
        if value is NotImplemented:
            raise
        return write(models.Value(value), compiler)
    except FullResultSet:
        return write(models.Value(True), compiler)


@lru_cache(maxsize=1024)
def _places(template: str) -> tuple[int, ...]:
    return tuple(int(name) for _, name, _, _ in Formatter().parse(template) if name)


def fill(template: str, *parts: Sql) -> Sql:
    """Put parts into a template with `{0}`, `{1}` and so on. A part may occur several times, or not at all."""
    params = [each for place in _places(template) for each in parts[place][1]]
    return template.format(*(sql for sql, _ in parts)), params


def joined(separator: str, parts: Sequence[Sql]) -> Sql:
    return separator.join(sql for sql, _ in parts), [each for _, params in parts for each in params]


def call(function: str, *parts: Sql) -> Sql:
    sql, params = joined(", ", parts)
    return f"{function}({sql})", params


def is_repeatable(nodes: list[Any], *parts: Sql) -> bool:
    """Return whether operands may be written several times, because they are short, cheap and not random."""
    return sum(len(sql) for sql, _ in parts) <= _MAX_REPEATED and all(map(_is_simple, nodes))


def _is_simple(node: Any) -> bool:
    if isinstance(node, CombinedExpression | models.ExpressionWrapper | models.functions.Cast):
        return all(map(_is_simple, node.get_source_expressions()))
    return isinstance(node, Col | Ref | models.Value) or getattr(node, "is_simple", False)


def replaced(node: Any, **attributes: Any) -> Any:
    """Return a copy of a node with other values for some attributes."""
    copy = node.copy()
    for name, value in attributes.items():
        setattr(copy, name, value)
    return copy


def by_django(node: Any, compiler: Any) -> Sql:
    """Return the SQL that Django writes for a node. The node's children are translated as usual."""
    node = regrouped(node)
    found: Sql = getattr(node, "as_sqlite", node.as_sql)(compiler, compiler.connection)
    return found


def by_branch(node: Any, compiler: Any, write: Writer) -> Sql:
    """Return Django's SQL for a node such as Case, with ``write`` for each branch."""
    found: Sql = with_branches(node, lambda each: Rewritten(each, write)).as_sql(compiler, compiler.connection)
    return found


class PartitionKey(models.Func):
    """An expression in a window's PARTITION BY clause. :mod:`.by_value` translates it."""


def over(window: Any, compiler: Any, write: Writer) -> Sql:
    """Return a Window, with ``write`` for the function before OVER."""
    copy = window.copy()
    source = window.source_expression.copy()
    if isinstance(declared_field(source), models.DecimalField):
        source.output_field = models.FloatField()  # or Django puts a CAST between the function and OVER
    if isinstance(source, _SKIP_NULL) and (condition := source.get_source_expressions()[1]) is not None:
        # With FILTER, SQLite 3.55 leaves rows out of a frame that begins after the current row.
        value = source.source_expressions[0]
        condition = getattr(condition, "condition", condition)
        chosen = models.Case(models.When(condition, then=value), output_field=declared_field(value))
        source.source_expressions = [chosen]
        source.filter = None
    copy.source_expression = Rewritten(source, write)
    if window.partition_by is not None:
        copy.partition_by = ExpressionList(*map(PartitionKey, window.partition_by.get_source_expressions()))
    found: Sql = copy.as_sql(compiler, compiler.connection)
    return found


def refusal(what: str, advice: str) -> NotSupportedError:
    """Return the error for a query to which PostgreSQL's answer is not known."""
    return NotSupportedError(f"{dialect.get().name}, {what} is not supported. {advice}")


class Rewritten(models.Expression):
    """A resolved node whose SQL a given function writes, for use as the child of one of Django's nodes."""

    def __init__(self, node: Any, write: Writer, output_field: Any = None) -> None:
        super().__init__(output_field)
        self.node = node
        self.write = write
        self.empty_result_set_value = getattr(node, "empty_result_set_value", NotImplemented)

    def _resolve_output_field(self) -> Any:
        return declared_field(self.node)

    def get_source_expressions(self) -> list[Any]:
        return [self.node]

    def set_source_expressions(self, exprs: Any) -> None:
        (self.node,) = exprs

    def as_sql(self, compiler: Any, connection: Any) -> Any:  # noqa: ARG002 - Django's signature
        return self.write(self.node, compiler)
