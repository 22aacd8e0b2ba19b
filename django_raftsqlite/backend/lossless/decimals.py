"""The SQL for exact decimals, where the SQLite setup differs from the PostgreSQL setup.

Where SQLite's own operation has no result, as for a division by zero, this SQL gives NULL instead of an error.
"""

from __future__ import annotations

from typing import Any

from django.db.models import functions
from django.db.models.expressions import CombinedExpression

from ..postgresql.expressions import decimals, quick_decimals, types
from ..postgresql.expressions.long_columns import wide_columns
from ..postgresql.expressions.rewriting import may_repeat, repeating
from ..postgresql.expressions.sql import NO_COLLATION, Writer, argument, call, fill, ordinary
from ..postgresql.expressions.types import type_of
from ..postgresql.translations import Sql
from . import json
from .stored import is_stored
from .types import computes_decimal

_FINITE = "nullif(nullif({0}, 9e999), -9e999)"
_IS_PLAIN = "{0} GLOB '*[0-9]' AND substr({0}, 1 + ({0} GLOB '-*')) NOT GLOB '*[^0-9.]*' AND {0} NOT GLOB '*.*.*'"


def exact_form(node: Any) -> Writer | None:
    """Return the function that writes a computed decimal, or None if the PostgreSQL setup's is right."""
    if types.formula_of(node) is not None:
        return None
    if isinstance(node, functions.Cast):
        return _cast
    symbol = node.connector if isinstance(node, CombinedExpression) else None
    if symbol in {"/", "%%"} or isinstance(node, functions.Mod):
        return _division
    return _power if symbol == "^" or isinstance(node, functions.Power) else None


def with_repeated(template: str, node: Any, sql: Sql) -> Sql | None:
    """Fill a template that repeats a node. Return None if the node can be neither repeated nor computed once."""
    return repeating(template, [node], sql) or (fill(template, sql) if may_repeat(node) else None)


def _division(node: Any, compiler: Any) -> Sql:
    dividend, divisor = node.get_source_expressions()
    second = argument(divisor, compiler, decimals.exact)
    if not types.number_of(divisor):
        second = fill(NO_COLLATION, fill("nullif(CAST({0} AS TEXT) COLLATE pg1_decimal, '0')", second))
    name = "divide" if getattr(node, "connector", None) == "/" else "remainder"
    return call(f"pg1_decimal_{name}", argument(dividend, compiler, decimals.exact), second)


def _power(node: Any, compiler: Any) -> Sql:
    operands = [argument(each, compiler, decimals.exact) for each in node.get_source_expressions()]
    template = "iif(abs(power({0}, {1})) < 9e999, pg1_decimal_power({0}, {1}), NULL)"
    return repeating(template, node.get_source_expressions(), *operands) or fill(template, *operands)


def _cast(node: Any, compiler: Any) -> Sql:
    return argument(json.as_scalar(node.source_expressions[0]), compiler, _as_decimal)


def _as_decimal(node: Any, compiler: Any) -> Sql:
    """Return a node as an exact decimal.

    As in SQLite's cast, a text such as '12abc' gives 12. But a text that is a plain number keeps all its digits.
    """
    kind = type_of(node).kind
    if kind == "numeric":
        return decimals.exact(node, compiler)
    sql = ordinary(node, compiler)
    converted = f"pg1_decimal({_FINITE.format('CAST({0} AS NUMERIC)')}, NULL)"
    if kind not in {"text", "unknown"}:
        return fill(converted, sql)
    template = f"iif({_IS_PLAIN}, pg1_decimal({{0}}, NULL), {converted})"
    return with_repeated(template, node, sql) or fill(converted, sql)


def as_text(node: Any, compiler: Any) -> Sql:
    """Return a computed decimal with all its digits. As in SQLite, its fraction ends in no zero."""
    sql = fill("CAST({0} AS TEXT)", quick_decimals.exact(node, compiler))
    return with_repeated("iif(instr({0}, '.'), rtrim(rtrim({0}, '0'), '.'), {0})", node, sql) or sql


def stored_as_text(node: Any, compiler: Any) -> Sql:
    """Return the text of a stored decimal, with the digits that Django reads from it.

    A plain cast will not do, since newer versions of SQLite also print the digits of a float's rounding error.
    """
    digits = "iif(CAST(SHORT AS REAL) = {0}, SHORT, pg1_text('float', {0}))" if wide_columns(node) else "SHORT"
    real = f"iif({{0}} = CAST({{0}} AS INTEGER), CAST({{0}} AS INTEGER), {digits})"
    template = f"iif(typeof({{0}}) = 'real', {real}, {{0}})".replace("SHORT", "printf('%%!.15g', {0})")
    sql = ordinary(node, compiler)
    return with_repeated(template, node, sql) or sql


def text_writer(node: Any) -> Writer | None:
    """Return the function that writes a decimal for use as a text, or None if the node is no decimal."""
    if computes_decimal(node):
        return as_text
    return stored_as_text if is_stored(node) else None


def as_integer(node: Any, compiler: Any) -> Sql:
    """Drop the fraction of a decimal. SQLite casts the exact text to an integer directly, and so loses no digit."""
    return fill("CAST({0} AS INTEGER)", quick_decimals.exact(node, compiler))
