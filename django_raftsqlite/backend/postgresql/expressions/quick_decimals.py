"""The forms of a `numeric` in a query, in which only rare rows call Python. See ``decimals`` for the forms."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

from django.db import models
from django.db.models import functions
from django.db.models.expressions import Col, CombinedExpression, Ref

from ...functions.decimals import OPERATIONS, STORED_DIGITS
from ..translations import Sql, translates
from . import decimals, quick_times, types
from .decimals import is_computed, literal
from .rewriting import as_stored, either, once, remembered, rewrite, rewritten, unless, walk
from .sql import COMPARISONS, by_branch, call, fill
from .totals import Rows
from .types import type_of, unwrapped
from .units import fitted, nearest, rounded, units_of


@translates(CombinedExpression, functions.Abs, functions.Cast, functions.Ceil, functions.Floor, functions.Round)
@translates(models.Sum, models.Avg, models.Window, Ref)
@rewrite
def quick_number(node: Any, compiler: Any) -> Sql | None:
    if isinstance(node, Ref) and not decimals.refers_to_exact(node, compiler):
        return None
    return _nearest(node, compiler) if is_computed(node) else None


@remembered
def _nearest(node: Any, compiler: Any) -> Sql | None:
    found = nearest(node, compiler)
    return found and unless(found[1], call("pg1_number", decimals.exact(node, compiler)), found[0])


@translates(*COMPARISONS)
def with_long_constant(node: Any, compiler: Any) -> Sql | None:
    """Use the stored SQL, which computes in Python, if a computed decimal is compared with a long constant.

    A constant is long if it has more than 15 digits, as an average that an earlier query returned may have.
    """
    if type(node.lhs) is Col:
        return None
    values = node.rhs if isinstance(node.rhs, list | tuple) else [getattr(node.rhs, "value", node.rhs)]
    digits = [str(each).replace(".", "").strip("-0") for each in values if isinstance(each, Decimal | float)]
    if any(len(each) > STORED_DIGITS for each in digits) and is_computed(node.lhs):
        return rewritten(node, compiler, as_stored)
    return None


def as_float(node: Any, compiler: Any) -> Sql | None:
    """Return a computed `numeric` as a float."""
    if found := units_of(node, compiler):
        slow = call("pg1_float", decimals.exact(node, compiler))
        return unless(found.rare, slow, fill("({0} + 0.0)", found.number))
    return None


def as_integer(node: Any, compiler: Any, bits: int) -> Sql | None:
    """Return a `numeric` as an integer."""
    if found := rounded(node, compiler, 0):
        slow = call("pg1_integer", decimals.exact(node, compiler), literal(bits))
        return unless(found.limited(2 ** (bits - 1) - 1).rare, slow, fill("CAST({0} AS INTEGER)", found.sql))
    return None


def for_column(node: Any, compiler: Any, field: Any, store: str) -> Sql | None:
    """Return the number to assign to a decimal field. The template ``store`` does so with an exact form."""
    if found := fitted(node, compiler, field):
        return unless(found.rare, fill(store, decimals.to_decimal(node, compiler)), found.number)
    has_subquery = any(isinstance(each, models.sql.Query) for each in walk(node))
    if not has_subquery or type_of(node).kind != "numeric" or None in (field.max_digits, field.decimal_places):
        return None
    places = int(field.decimal_places)
    number = f"round({{0}} * 1e{places}) / 1e{places}"
    whole = min(int(field.max_digits), STORED_DIGITS) - places
    rare = f"length({{0}}) > {STORED_DIGITS} OR {number} <> {{0}} + 0 OR abs({{0}}) >= 1e{whole}"
    return once(f"iif({rare}, {store}, {number})", exact(node, compiler))


def _passes_on(node: Any) -> bool:
    return isinstance(node, models.Case | functions.Coalesce) and is_computed(node)


def exact(node: Any, compiler: Any) -> Sql:
    node = unwrapped(node)
    if _passes_on(node):
        return by_branch(node, compiler, exact)
    if type_of(node) == types.UNKNOWN and getattr(node, "value", None) is not None:
        return decimals.to_decimal(node, compiler)  # a branch's text must not pass for postfix notation
    needs_text = type_of(node).kind == "numeric" and not isinstance(node, models.Value)
    if needs_text and (found := units_of(node, compiler)):
        return unless(found.rare, decimals.exact(node, compiler), found.text)
    return decimals.exact(node, compiler)


def for_result(node: Any, compiler: Any) -> Sql:
    """Return a column that only its converter reads: a number where that is exact, or a text for :func:`finished`."""
    node = unwrapped(node)
    is_total = isinstance(node, models.Sum | models.Window)  # postfix notation has each of its sums only once
    if type_of(node).places is not None and not is_total and (found := units_of(node, compiler)):
        return unless(found.rare, decimals.exact(node, compiler), found.number)
    return _postfix(node, compiler)


def _postfix(node: Any, compiler: Any) -> Sql:
    """Return operands, followed by the operations that the converter has yet to do: `1.00 3 divide`.

    A quotient has more digits than SQLite holds. Unlike a function in SQL, the converter sees only the returned rows,
    and need not wait for the interpreter's lock.
    """
    node = unwrapped(node)
    if isinstance(node, models.Value) or type_of(node).kind != "numeric":
        return exact(node, compiler)
    if not is_computed(node):
        return _operand(node, compiler)
    rows = Rows.of(node, compiler, models.Sum, models.Avg)
    if rows and (total := rows.total) and total.rest is None:
        found, *higher = (fill(f"{{0}} || 'e{-places}'", count) for count, places in total.parts)
        for each in higher:
            found = _then(found, each, "add")
        if total.varying:
            found = _then(found, total.varying, "round")
        return _then(found, rows.count(), "divide") if isinstance(rows.aggregate, models.Avg) else found
    if type(node) is CombinedExpression and node.connector in {"+", "-", "*", "/"}:
        found = _then(_postfix(node.lhs, compiler), _postfix(node.rhs, compiler), decimals.OPERATORS[node.connector])
        if node.connector != "/" or types.number_of(node.rhs):
            return found
        if divisor := units_of(node.rhs, compiler):  # a division by zero must fail the statement itself
            return unless(either(divisor.rare, fill("{0} = 0", divisor.sql)), decimals.exact(node, compiler), found)
    if isinstance(node, functions.Extract) and (microseconds := quick_times.epoch(node, compiler)):
        return fill("({0} || 'e-6')", microseconds)
    if _passes_on(node):
        return by_branch(node, compiler, _postfix)
    return _operand(node, compiler)


def _operand(node: Any, compiler: Any) -> Sql:
    found = units_of(node, compiler)
    if found is None or found.varying:
        return exact(node, compiler)
    text = fill(f"CAST({{0}} AS INTEGER) || 'e-{found.places}'", found.sql)
    return unless(found.rare, decimals.exact(node, compiler), text)


def _then(first: Sql, second: Sql, operation: str) -> Sql:
    return fill(f"(({{0}}) || ' ' || ({{1}}) || ' {operation}')", first, second)


def finished(postfix: str) -> Decimal:
    """Compute the postfix notation that a query has returned."""
    stack: list[Any] = []
    for word in postfix.split():
        if operation := OPERATIONS.get((word, 2)):
            stack[-2:] = [operation(*stack[-2:])]
        else:
            stack.append(Decimal(word))
    found: Decimal = stack[0]
    return found or found.copy_abs()
