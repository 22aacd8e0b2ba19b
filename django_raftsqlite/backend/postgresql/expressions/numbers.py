"""Operators and functions on integers and floats.

SQLite gives NULL for a division by zero, and a float when an integer overflows. So simple operands are tested in SQL,
and only a suspicious row calls the function that raises PostgreSQL's error. A query does the same for nested
arithmetic and for aggregates. Other operands always call the function.
"""

from __future__ import annotations

from typing import Any, Final, NamedTuple

from django.db import models
from django.db.models import functions
from django.db.models.expressions import Col, CombinedExpression

from ...compiler import regrouped
from ..translations import Sql, translates
from . import float4, types
from .casts import as_float, coerced, within
from .rewriting import either, is_short, may_repeat, repeating, rewritten, unless, with_literals
from .sql import argument, call, fill, is_repeatable, ordinary, refusal
from .types import FLOAT, Type, rule_for, type_of

_MAX_INNER_TESTS: Final = 4
"""The most tested operators that the operands of another test may contain, as each test repeats its operands."""

_MATHEMATICS: Final[dict[type, str]] = {
    **{
        each: f"pg1_{each.__name__.lower()}"
        for each in (*types.TRIGONOMETRIC, functions.Exp, functions.Ln, functions.Power, functions.Sqrt)
    },
    # SQLite's own give PostgreSQL's answer for every float.
    **{each: each.__name__.lower() for each in (functions.ATan, functions.ATan2, functions.Ceil, functions.Floor)},
}


def _on_integers(nodes: list[Any], symbol: str, first: Sql, second: Sql, target: Type) -> Sql:
    name = symbol.replace("%%", "mod")
    fast = f"({{0}} {symbol} {{1}})"
    slow = f"pg1_integer({{0}}, '{name}', {{1}}, {target.bits})"
    divides = symbol in {"/", "%%"}
    if symbol == "#":
        return call("BITXOR", first, second)
    if symbol in {"&", "|"} or (divides and types.number_of(nodes[1]) not in {None, 0, -1}):
        return fill(fast, first, second)
    if symbol in {"<<", ">>"} or not is_repeatable(nodes, first, second):
        return fill(slow, first, second)
    suspicious = "{1} IN (0, -1)" if divides else f"{fast} NOT {within(target.bits)}"
    return fill(f"CASE WHEN {suspicious} THEN {slow} ELSE {fast} END", first, second)


def _on_floats(nodes: list[Any], symbol: str, first: Sql, second: Sql) -> Sql:
    if symbol == "^":
        return call("pg1_power", first, second)
    if symbol not in {"+", "-", "*", "/"}:
        raise refusal(f"the operator {symbol[0]} on floats", "PostgreSQL lacks it too. For a remainder, use Mod().")
    fast = f"({{0}} {symbol} {{1}})"
    slow = f"pg1_float({{0}}, '{symbol}', {{1}})"
    if not is_repeatable(nodes, first, second):
        return fill(slow, first, second)
    least = "0" if symbol in {"+", "-"} else "1e-300"  # only a product or a quotient can underflow
    usual = f"abs({fast}) BETWEEN {least} AND 1e308"
    return fill(f"CASE WHEN {usual} THEN {fast} WHEN {{0}} NOTNULL AND {{1}} NOTNULL THEN {slow} END", first, second)


class _Arithmetic(NamedTuple):
    """The SQL of an expression with nested operators.

    - ``fast`` uses SQLite's own operators.
    - ``slow`` calls the Python functions, which raise PostgreSQL's errors.
    - ``suspicious`` is true for the rows in which the two may differ. It is None if there is no operator.
    """

    fast: Sql
    slow: Sql
    suspicious: Sql | None = None


def _is_arithmetic(node: Any, kind: str) -> bool:
    if type(node) is not CombinedExpression or type_of(node).kind != kind:
        return False
    if any(type_of(each).kind not in types.NUMBERS for each in (node.lhs, node.rhs)):
        return False
    if kind == "float":
        return node.connector in {"+", "-", "*", "/"} and not float4.is_real(node)
    return node.connector in {"+", "-", "*", "/", "%%"}


def _arithmetic(node: Any, compiler: Any, kind: str) -> _Arithmetic:
    if type(node) in {models.ExpressionWrapper, functions.Cast}:
        (inner,) = node.get_source_expressions()
        if type_of(inner) == type_of(node) and _is_arithmetic(inner, kind):
            node = inner
    if not _is_arithmetic(node, kind):
        sql = as_float(node, compiler) if kind == "float" else ordinary(node, compiler)
        return _Arithmetic(sql, sql)
    first, second = (_arithmetic(each, compiler, kind) for each in (node.lhs, node.rhs))
    symbol = node.connector
    bits = type_of(node).bits
    fast = f"({{0}} {symbol} {{1}})"
    if kind == "integer":
        slow = f"pg1_integer({{0}}, '{symbol.replace('%%', 'mod')}', {{1}}, {bits})"
        test = "{1} IN (0, -1)" if symbol in {"/", "%%"} else f"{fast} NOT {within(bits)}"
    else:
        slow = f"pg1_float({{0}}, '{symbol}', {{1}})"
        test = f"ifnull(abs({fast}) > 1e308, {{0}} NOTNULL AND {{1}} NOTNULL)"
        if symbol in {"*", "/"}:
            test += f" OR {fast} = 0 AND {{0}} <> 0 AND {{1}} <> 0"
    suspicious = either(first.suspicious, second.suspicious, fill(test, first.fast, second.fast))
    return _Arithmetic(fill(fast, first.fast, second.fast), fill(slow, first.slow, second.slow), suspicious)


def _tested_together(node: Any, compiler: Any) -> Sql | None:
    """Test all operators of an expression in one condition, so that nesting does not multiply the SQL."""
    kind = type_of(node).kind
    if not _is_arithmetic(node, kind) or not may_repeat(node):
        return None
    found = _arithmetic(node, compiler, kind)
    if found.fast[0].count(f"pg1_{kind}(") > _MAX_INNER_TESTS:
        return None
    sql = unless(found.suspicious, found.slow, found.fast)
    if node.contains_aggregate or node.contains_over_clause:
        sql = with_literals(sql)
    return sql if is_short(sql) else None


@translates(CombinedExpression, functions.Mod)
def checked_operator(node: Any, compiler: Any) -> Sql | None:
    target = type_of(node)
    is_function = isinstance(node, functions.Mod)
    nodes = types.operands(node) if is_function else [node.lhs, node.rhs]
    if target.kind not in {"integer", "float"} or types.common_type(map(type_of, nodes)).kind not in types.NUMBERS:
        return None
    is_simple = target != FLOAT and all(isinstance(each, Col | models.Value) for each in nodes)
    if not is_simple and (quick := rewritten(node, compiler, _tested_together)):
        return quick

    def write(operand: Any, compiler: Any) -> Sql:
        return as_float(operand, compiler) if target == FLOAT else ordinary(coerced(operand, target), compiler)

    if is_function:
        symbol = "%%"
        parts = [argument(each, compiler, write) for each in nodes]
    else:
        symbol = node.connector
        parts = [write(each, compiler) for each in nodes]
    if target == FLOAT:
        return _on_floats(nodes, symbol, parts[0], parts[1])
    return _on_integers(nodes, symbol, parts[0], parts[1], target)


@translates(*_MATHEMATICS)
def checked_function(node: Any, compiler: Any) -> Sql | None:
    if type_of(node) != FLOAT:
        return None
    return call(
        rule_for(_MATHEMATICS, node), *(argument(each, compiler, as_float) for each in node.source_expressions)
    )


@translates(functions.Sign)
def _sign(node: Any, compiler: Any) -> Sql | None:
    return fill("CAST(sign({0}) AS REAL)", argument(node.lhs, compiler)) if type_of(node) == FLOAT else None


@translates(functions.Abs)
def _absolute(node: Any, compiler: Any) -> Sql | None:
    target = type_of(node)
    if target.kind != "integer":
        return None
    sql = argument(node.lhs, compiler)
    slow = f"pg1_integer({{0}}, 'abs', 0, {target.bits})"
    tested = f"CASE WHEN {{0}} < {1 - (1 << target.bits - 1)} THEN {slow} ELSE abs({{0}}) END"
    if is_repeatable([node.lhs], sql):
        return fill(tested, sql)
    return rewritten(node, compiler, lambda *_: repeating(tested, [node.lhs], sql)) or fill(slow, sql)


@translates(models.StdDev, models.Variance)
def _spread(node: Any, compiler: Any) -> Sql | None:
    if type_of(node).kind == "numeric":
        return None
    found: Sql = regrouped(node).as_sql(compiler, compiler.connection, function=f"pg1_{node.function.lower()}")
    return found
