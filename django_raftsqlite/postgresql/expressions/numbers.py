"""Operators and functions on integers and floats.

SQLite gives NULL for a division by zero, and a float when an integer overflows. So simple operands are tested in SQL,
and only a suspicious row calls the function that raises PostgreSQL's error. Other operands always call the function.
"""

from __future__ import annotations

from typing import Any, Final

from django.db import models
from django.db.models import functions
from django.db.models.expressions import CombinedExpression

from ..translations import Sql, translates
from . import float4, types
from .casts import as_float, coerced, within
from .sql import argument, call, fill, is_repeatable, ordinary, refusal
from .types import FLOAT, Type, rule_for, type_of

_MATHEMATICS: Final[dict[type, str]] = {
    **{each: f"pg1_{each.__name__.lower()}" for each in types.TRIGONOMETRIC},
    **{
        each: f"pg1_{each.__name__.lower()}"
        for each in (functions.Exp, functions.Ln, functions.Power, functions.Sqrt)
    },
    # SQLite's own give PostgreSQL's answer for every float.
    **{each: each.__name__.lower() for each in (functions.ATan, functions.ATan2, functions.Ceil, functions.Floor)},
}


def _on_integers(nodes: list[Any], symbol: str, first: Sql, second: Sql, target: Type) -> Sql:
    name = symbol.replace("%%", "mod")
    fast, slow = f"({{0}} {symbol} {{1}})", f"pg1_integer({{0}}, '{name}', {{1}}, {target.bits})"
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
    fast, slow = f"({{0}} {symbol} {{1}})", f"pg1_float({{0}}, '{symbol}', {{1}})"
    if not is_repeatable(nodes, first, second):
        return fill(slow, first, second)
    least = "0" if symbol in {"+", "-"} else "1e-300"  # only a product or a quotient can underflow
    usual = f"abs({fast}) BETWEEN {least} AND 1e308"
    return fill(f"CASE WHEN {usual} THEN {fast} WHEN {{0}} NOTNULL AND {{1}} NOTNULL THEN {slow} END", first, second)


@translates(CombinedExpression, functions.Mod)
def _operator(node: Any, compiler: Any) -> Sql | None:
    target, is_function = type_of(node), isinstance(node, functions.Mod)
    nodes = types.operands(node) if is_function else [node.lhs, node.rhs]
    if target.kind not in {"integer", "float"} or types.common_type(map(type_of, nodes)).kind not in types.NUMBERS:
        return None
    if target == FLOAT and float4.is_real(node):
        return None

    def write(operand: Any, compiler: Any) -> Sql:
        return as_float(operand, compiler) if target == FLOAT else ordinary(coerced(operand, target), compiler)

    if is_function:
        symbol, parts = "%%", [argument(each, compiler, write) for each in nodes]
    else:
        symbol, parts = node.connector, [write(each, compiler) for each in nodes]
    if target == FLOAT:
        return _on_floats(nodes, symbol, parts[0], parts[1])
    return _on_integers(nodes, symbol, parts[0], parts[1], target)


@translates(*_MATHEMATICS)
def _function(node: Any, compiler: Any) -> Sql | None:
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
    sql, slow = argument(node.lhs, compiler), f"pg1_integer({{0}}, 'abs', 0, {target.bits})"
    if not is_repeatable([node.lhs], sql):
        return fill(slow, sql)
    return fill(f"CASE WHEN {{0}} < {1 - (1 << target.bits - 1)} THEN {slow} ELSE abs({{0}}) END", sql)


@translates(models.StdDev, models.Variance)
def _spread(node: Any, compiler: Any) -> Sql | None:
    if type_of(node).kind == "numeric":
        return None
    found: Sql = node.as_sql(compiler, compiler.connection, function=f"pg1_{node.function.lower()}")
    return found
