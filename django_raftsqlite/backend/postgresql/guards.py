"""Lets a condition such as `votes > 0` protect one that can raise, such as `points / votes > 4`.

Django sorts the arguments of ``filter()`` by name, and PostgreSQL tests the cheapest condition first. SQLite tests
conditions in their written order, except that it prefers those for which it has already read the columns.

The protecting condition is a *guard*. The conditions are sorted by their risk of raising. Where SQLite might still
test a guard too late, the risky condition repeats it: `CASE WHEN guard AND (condition) THEN 1 END`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db import models
from django.db.models import expressions, functions
from django.db.models.fields.json import KeyTransform
from django.db.models.functions.datetime import TruncBase
from django.db.models.sql import Query
from django.db.models.sql.where import AND, OR, NothingNode, WhereNode

from .expressions import types
from .expressions.rewriting import indexed
from .expressions.sql import Rewritten, fill
from .index_terms import conditions_of, connects
from .translations import Sql, writes_own_sql

_NEVER_RAISE: Final[Any] = (
    *(WhereNode, NothingNode, Query, models.Lookup, models.Subquery, models.Value, models.When),
    *(expressions.Col, expressions.ColPairs, expressions.Ref, expressions.ExpressionList),
    *(models.ExpressionWrapper, expressions.NegatedExpression, models.Count, *types.CHOOSING),
    *(functions.Lower, functions.Upper, functions.Length, functions.Trim, functions.LTrim, functions.RTrim),
    *(functions.Extract, TruncBase, functions.Now, functions.Collate, KeyTransform),
)
_PARTIAL: Final[Any] = (
    *(functions.ACos, functions.ASin, functions.Exp, functions.Ln, functions.Log, functions.Power, functions.Sqrt),
    functions.Chr,
)
_RANDOM: Final = frozenset(("Random", "RandomUUID", "UUID4", "UUID7"))
_MOST_REPEATED_VALUES: Final = 100


class Risk(NamedTuple):
    """How many operations of a condition can raise. Conditions are sorted by this tuple.

    A guard that also occurs within the condition that it protects never has the higher risk of the two.

    - ``partial`` counts those that fail for ordinary values, such as a division or a cast.
    - ``unknown`` counts those whose SQL is a project's own, or whose result is random.
    - ``extreme`` counts the others, such as a sum, which can only overflow.
    """

    partial: int
    unknown: int
    extreme: int


_NO_RISK: Final = Risk(0, 0, 0)


def in_safe_order(where: Any) -> Any:
    """Return a resolved WhereNode with the least risky conditions first, at all levels, or else the same object."""
    if type(where) is not WhereNode or where.connector not in {AND, OR}:
        return where
    given = [each for child in where.children for each in conditions_of(child, where.connector)]
    ordered = [in_safe_order(each) for each in given]
    if len(ordered) > 1:
        ordered.sort(key=risk_of)
    is_same = all(new is old for new, old in zip(ordered, given, strict=True))
    return where if is_same else WhereNode(ordered, where.connector, where.negated)


def guarded(where: Any, compiler: Any) -> Any:
    """Return a WHERE clause in its safe order, in which SQLite's plan cannot put a guard last."""
    if not compiler.query.alias_cols:
        return where  # the SQL that a schema stores never changes
    where = in_safe_order(where)
    conditions = list(conditions_of(where, AND))
    if len(conditions) < 2 or not any(risk_of(each).partial for each in conditions[1:]):
        return where
    guards = [each for each in conditions if _may_be_repeated(each)]
    return WhereNode([_behind(guards, each, compiler) for each in conditions])


def sealed(where: Any) -> Any:
    """Keep the repeated guards of a finished clause in force. This must follow :func:`guarded`.

    If a clause has the term `kind = 1`, SQLite replaces `kind` by 1 in the other terms. A repeated guard `kind = 1`
    would then always be true. So the clause is wrapped in a COLLATE, beneath which SQLite makes no such replacement,
    but still finds the terms that an index can serve.
    """
    if not any(type(each) is _Guarded for each in conditions_of(where, AND, OR)):
        return where
    clause: Any = Rewritten(where, lambda node, compiler: fill("({0}) COLLATE BINARY", compiler.compile(node)))
    return WhereNode([clause])


def risk_of(condition: Any) -> Risk:
    """Count the operations that can raise in a resolved condition, also within its subqueries."""
    if isinstance(condition, models.Lookup) and _tests_column(condition):  # by far the most frequent condition
        return _NO_RISK
    partial = unknown = extreme = 0
    for node in _nodes(condition):
        if type(node) is expressions.Col:
            continue
        if _is_unknown(node):
            unknown += 1
        elif _is_partial(node):
            partial += 1
        elif not isinstance(node, _NEVER_RAISE):
            extreme += 1
    return Risk(partial, unknown, extreme)


def _tests_column(lookup: Any) -> bool:
    return type(lookup.lhs) is expressions.Col and lookup.rhs_is_direct_value() and not writes_own_sql(lookup)


def _nodes(condition: Any) -> Iterator[Any]:
    """Yield all nodes of a condition, and of its subqueries."""
    rest = [condition]
    while rest:
        yield (node := rest.pop())
        if isinstance(node, Query):
            rest += [node.where, *node.annotation_select.values(), *node.combined_queries]
        elif hasattr(node, "get_source_expressions"):
            rest += [each for each in node.get_source_expressions() if hasattr(each, "as_sql")]


def _is_unknown(node: Any) -> bool:
    if isinstance(node, Query):
        order = node.order_by or (node.get_meta().ordering if node.default_ordering and node.model else ())
        is_plain = all(isinstance(each, str) and each != "?" and each not in node.annotations for each in order or ())
        return bool(not is_plain or node.extra or node.select_for_update)
    if (
        type(node) in {WhereNode, NothingNode}
        or getattr(node, "is_predictable", False)
        or getattr(node, "is_simple", False)
    ):
        return False
    return not hasattr(node, "get_source_expressions") or type(node).__name__ in _RANDOM or writes_own_sql(node)


def _is_partial(node: Any) -> bool:
    if isinstance(node, functions.Cast):
        source = types.type_of(node.source_expressions[0]).kind
        target = types.type_of(node).kind
        return target != "text" and source not in {*types.NUMBERS, *types.MOMENTS, "boolean"}
    if isinstance(node, functions.Mod) or getattr(node, "connector", None) in {"/", "%%"}:
        return not _is_never_zero(node.get_source_expressions()[1])
    if isinstance(node, functions.Substr):
        return not all(type(each) is models.Value for each in node.source_expressions[1:])
    if isinstance(node, models.lookups.Regex):
        return not node.rhs_is_direct_value()
    return isinstance(node, _PARTIAL) or (isinstance(node, expressions.CombinedExpression) and node.connector == "^")


def _is_never_zero(divisor: Any) -> bool:
    if isinstance(divisor, functions.NullIf):
        return types.number_of(divisor.source_expressions[1]) == 0
    return bool(types.number_of(divisor))


# ---- the guards that SQLite might test too late


def _may_be_repeated(condition: Any) -> bool:
    """Return whether a condition is safe and short, and gives the same answer twice."""
    risk = risk_of(condition)
    lists = (each.rhs for each in _nodes(condition) if isinstance(each, models.lookups.In))
    values = sum(len(each) for each in lists if hasattr(each, "__len__"))
    return not (risk.partial or risk.unknown) and values <= _MOST_REPEATED_VALUES


def _behind(guards: list[Any], condition: Any, compiler: Any, *, is_branch: bool = False) -> Any:
    """Return ``condition``, wrapped so that it first repeats the ``guards`` that SQLite might test after it.

    Those are the guards that have a subquery, or read a column that the condition does not. A branch of an OR repeats
    all guards, since SQLite tests the branch first if it finds the branch's rows by an index.
    """
    risk = risk_of(condition)
    if not risk.partial or risk.unknown or condition.contains_aggregate or condition.contains_over_clause:
        return condition
    if connects(condition, AND, OR) and _may_use_index(condition, compiler):
        branches = [_behind(guards, each, compiler, is_branch=True) for each in condition.children]
        return WhereNode(branches, condition.connector)
    columns = _columns(condition)
    late = [each for each in guards if is_branch or not _columns(each) <= columns or _has_subquery(each)]
    return _Guarded(WhereNode(late), condition) if late and not _may_use_index(condition, compiler) else condition


def _columns(node: Any) -> set[tuple[str, Any]]:
    return {(each.alias, each.target.column) for each in _nodes(node) if isinstance(each, expressions.Col)}


def _has_subquery(node: Any) -> bool:
    return any(isinstance(each, Query) for each in _nodes(node))


def _may_use_index(condition: Any, compiler: Any) -> bool:
    """Return whether an index may find a condition's rows, which it could not do within a CASE."""
    if isinstance(condition, WhereNode):
        found = [_may_use_index(each, compiler) for each in condition.children]
        return not condition.negated and (any(found) if condition.connector == AND else all(found))
    if not isinstance(condition, models.Lookup):
        return False
    for side, other in ((condition.lhs, condition.rhs), (condition.rhs, condition.lhs)):
        if isinstance(side, expressions.Col):
            if all(alias != side.alias for alias, _ in _columns(other)) or isinstance(other, Query):
                return True
        elif isinstance(side, expressions.BaseExpression):
            with suppress(EmptyResultSet, FullResultSet):
                if indexed(side, compiler):
                    return True
    return False


class _Guarded(models.Expression):
    """A condition that is tested only where its guards hold. Elsewhere, the same guards beside it reject the row."""

    output_field = models.BooleanField()

    def __init__(self, guards: Any, condition: Any) -> None:
        super().__init__()
        self.guards = guards
        self.condition = condition

    def get_source_expressions(self) -> list[Any]:
        return [self.guards, self.condition]

    def set_source_expressions(self, exprs: Any) -> None:
        self.guards, self.condition = exprs

    def as_sql(self, compiler: Any, connection: Any) -> Any:  # noqa: ARG002 - Django's signature
        condition: Sql = compiler.compile(self.condition)
        try:
            guards = compiler.compile(self.guards)
        except FullResultSet:
            return condition
        # After THEN, SQLite would compute both sides of an AND or an OR.
        return fill("CASE WHEN {0} AND ({1}) THEN 1 END", guards, condition)
