"""The table of the expressions and lookups whose SQL differs from Django's in the SQLite setup."""

from __future__ import annotations

import math
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final

from django.db import models
from django.db.models import functions, lookups
from django.db.models.expressions import Col, CombinedExpression, DurationExpression, Ref, TemporalSubtraction
from django.db.models.fields.json import KeyTransformExact, KeyTransformIn
from django.db.models.sql import Query

from ..functions.decimals import checked, to_sqlite
from ..postgresql.expressions import (
    casts,
    comparisons,
    decimals,
    numbers,
    quick_decimals,
    times,
    types,
    wide_decimals,
)
from ..postgresql.expressions.now import present_time
from ..postgresql.expressions.rewriting import is_short, may_repeat, repeating
from ..postgresql.expressions.sql import (
    COMPARISONS,
    PartitionKey,
    Rewritten,
    argument,
    by_django,
    call,
    fill,
    ordinary,
    replaced,
)
from ..postgresql.expressions.types import BIGINT, FLOAT, MOMENTS, NUMBERS, type_of
from ..postgresql.expressions.units import MAX_ROWS
from ..postgresql.translations import Sql, Translation, is_customized, stock_bases, writes_own_sql
from . import json, schemas, stored
from .assignment import as_count, check_constant, text_as_integer
from .types import computes_decimal

_ARITHMETIC: Final = frozenset(("+", "-", "*", "/", "%%"))
_MOST_REPEATED: Final = 1_000
"""The most characters of a call that is written twice. The limit keeps nested calls from doubling forever."""


# ---- numbers


def _decimal(node: Any, compiler: Any) -> Sql | None:
    """Compute a decimal exactly."""
    if not decimals.is_computed(node):
        return None
    write = {Ref: decimals.reference_number, models.Window: decimals.window}
    return quick_decimals.quick_number(node, compiler) or (types.rule_for(write, node) or decimals.number)(
        node, compiler
    )


def _constant(node: Any, compiler: Any) -> Sql | None:
    check_constant(node.value)
    return decimals.number(node, compiler) if _declares_decimal(node) else None


def _declares_decimal(node: Any) -> bool:
    return isinstance(types.declared_field(node), models.DecimalField) and type_of(node).kind in NUMBERS


def _formula(node: Any, compiler: Any) -> Sql | None:
    formula = types.formula_of(node)
    return None if formula is None else ordinary(formula, compiler)


def _operator(node: Any, compiler: Any) -> Sql | None:
    """Fail where SQLite gives NULL for a division by zero, a float for a large integer, or 0 for a text."""
    if type(node) is not CombinedExpression or node.connector not in {"^", *_ARITHMETIC}:
        return None
    if types.TEXT in (type_of(node.lhs), type_of(node.rhs)):
        node = replaced(node, lhs=_as_number(node.lhs), rhs=_as_number(node.rhs))
        return _division(node, compiler) or by_django(node, compiler)
    if _bound(node) < 2**63:
        return None
    if type_of(node) == FLOAT and node.connector in {"^", "%%"}:
        function = functions.Power if node.connector == "^" else functions.Mod
        return ordinary(function(node.lhs, node.rhs, output_field=models.FloatField()), compiler)
    return numbers.checked_operator(node, compiler) or _division(node, compiler)


def _as_number(node: Any) -> Any:
    """Return an operand that fails if it is a text without a number."""
    if type_of(node).kind not in {"text", "unknown"}:
        return node
    return Rewritten(node, lambda each, compiler: call("pg1_number", decimals.to_decimal(each, compiler)))


def _bound(node: Any) -> float:
    """Return the greatest absolute value of a sum or product of small integers, or infinity for any other node."""
    if type_of(node) != BIGINT:
        return math.inf
    if isinstance(node, models.Count | functions.Extract | functions.Length):
        return MAX_ROWS
    if type(node) is CombinedExpression and node.connector in {"+", "-", "*"}:
        first = _bound(node.lhs)
        second = _bound(node.rhs)
        return first * second if node.connector == "*" else first + second
    constant = types.number_of(node)
    return math.inf if constant is None else abs(int(constant)) + 1


def _division(node: Any, compiler: Any) -> Sql | None:
    """Test the divisor, where the type of an operand is not known."""
    if node.connector not in {"/", "%%"}:
        return None
    template = "iif({0} = 0, pg1_float(1, '/', {0}), {0})"
    divisor = repeating(template, [node.rhs], ordinary(node.rhs, compiler))
    return divisor and by_django(replaced(node, rhs=Rewritten(node.rhs, lambda *_: divisor)), compiler)


def _function(node: Any, compiler: Any) -> Sql | None:
    """Let Python raise the error where SQLite's function gives NULL or infinity, as for the root of -1."""
    if type_of(node) != FLOAT:
        return numbers.checked_operator(node, compiler) if isinstance(node, functions.Mod) else None
    if isinstance(node, functions.Log | functions.Mod):
        name = "log" if isinstance(node, functions.Log) else "remainder"
        operands = (argument(each, compiler) for each in node.source_expressions)
        slow: Sql | None = call("pg1_float", call(f"pg1_decimal_{name}", *operands))
    else:
        slow = numbers.checked_function(node, compiler)
    if slow is None or len(slow[0]) > _MOST_REPEATED or not (may_repeat(node) and is_short(slow)):
        return slow
    return fill("ifnull(nullif(nullif({0}, 9e999), -9e999), {1})", by_django(node, compiler), slow)


# ---- casts


def _cast(node: Any, compiler: Any) -> Sql | None:
    """Fail where SQLite makes 0 or NULL of a value, and keep the microseconds of a time."""
    source = json.as_scalar(node.source_expressions[0])
    target = type_of(node)
    found = type_of(source)
    if target == types.TEXT and computes_decimal(source):
        return argument(source, compiler, decimals.exact_text)
    if target.kind in {"text", "json", "binary", "inet", "other"} or found.kind in {"json", "other"}:
        return None
    if found.kind in {*NUMBERS, "boolean", "duration"} and target.kind in {*NUMBERS, "boolean", "duration"}:
        return _cast_number(source, compiler, found, target)
    if found.kind in {"text", "unknown"} and target.kind == "integer":
        return argument(source, compiler, partial(text_as_integer, fraction="trunc(pg1_number({0}))"))
    return argument(source, compiler, lambda each, _: casts.convert(each, compiler, target))


def _cast_number(source: Any, compiler: Any, found: types.Type, target: types.Type) -> Sql | None:
    if target.kind == "boolean":
        return fill("({0} <> 0)", argument(source, compiler))
    if target.kind == "float" or found.kind not in {"float", "numeric"}:
        return None
    # SQLite's cast drops the fraction, which sites rely on. But it makes the greatest integer of all larger numbers.
    if found == FLOAT:
        sql = argument(source, compiler)
        slow = "pg1_integer(trunc({0}), 64)"
        quick = f"iif({{0}} BETWEEN -9e18 AND 9e18, CAST({{0}} AS INTEGER), {slow})"
        return repeating(quick, [source], sql) or fill(slow, sql)
    whole = CombinedExpression(source, "-", CombinedExpression(source, "%%", models.Value(1)))
    if not may_repeat(source):
        return fill("pg1_integer(trunc({0}), 64)", argument(source, compiler))
    return argument(whole, compiler, lambda each, _: casts.convert(each, compiler, BIGINT))


def _cast_to_decimal(node: Any, compiler: Any) -> Sql | None:
    if type_of(node).kind != "numeric":
        return None
    return _decimal(replaced(node, source_expressions=[json.as_scalar(node.source_expressions[0])]), compiler)


def _concatenation(node: Any, compiler: Any) -> Sql | None:
    if not any(map(computes_decimal, node.source_expressions)):
        return None
    parts = [
        Rewritten(each, decimals.exact_text, models.TextField()) if computes_decimal(each) else each
        for each in node.source_expressions
    ]
    return by_django(replaced(node, source_expressions=parts), compiler)


# ---- times


def _time_arithmetic(node: Any, compiler: Any) -> Sql | None:
    """Django's SQL adds only whole days to a date, and gives NULL for a time, or a year for a date and a number."""
    kinds = [type_of(each).kind for each in (node.lhs, node.rhs)]
    if not {*kinds} & {"duration", "time", *MOMENTS} or {*kinds} & {"text", "unknown", "other"}:
        return None
    if isinstance(node, TemporalSubtraction) and kinds[0] == kinds[1]:
        return None
    if isinstance(node, DurationExpression) and node.connector not in {"+", "-", "*", "/"}:
        return None  # Django refuses it
    if {*kinds} <= {"duration", *NUMBERS}:
        return None if kinds[0] == kinds[1] else _duration_and_number(node, compiler)
    whole = replaced(node, lhs=_in_whole_microseconds(node.lhs), rhs=_in_whole_microseconds(node.rhs))
    is_whole = whole.lhs is node.lhs and whole.rhs is node.rhs
    if is_whole and isinstance(node, DurationExpression) and "datetime" in kinds:
        return None
    return times.time_arithmetic(whole, compiler) or times.refuse_other_arithmetic(node, compiler)


def _duration_and_number(node: Any, compiler: Any) -> Sql | None:
    """Keep the fraction, since sites divide a duration by 3600e6 to get its hours."""
    if node.connector == "/":
        dividend = Rewritten(node.lhs, casts.as_float, models.FloatField())
        divisor = Rewritten(node.rhs, casts.as_float, models.FloatField())
        return ordinary(CombinedExpression(dividend, "/", divisor), compiler)
    if node.connector == "*":
        return fill("({0} * {1})", ordinary(node.lhs, compiler), ordinary(node.rhs, compiler))
    return times.time_arithmetic(node, compiler) if isinstance(node, DurationExpression) else None


def _in_whole_microseconds(node: Any) -> Any:
    if type_of(node) != types.DURATION or type(node) in {Col, models.Value, TemporalSubtraction}:
        return node
    return Rewritten(node, lambda each, compiler: as_count(each, compiler, types.DURATION), models.DurationField())


def _mixes_days_and_times(nodes: list[Any]) -> bool:
    kinds = {type_of(each).kind for each in nodes if hasattr(each, "as_sql")} & set(MOMENTS)
    return "timestamp" in kinds or len(kinds) > 1


def _choice(node: Any, compiler: Any) -> Sql | None:
    """Give all branches one spelling, if some are dates and some have a time."""
    branches = types.branches(node)
    if not _mixes_days_and_times(branches):
        return None
    target = types.common_type(map(type_of, branches))
    return by_django(types.with_branches(node, lambda each: casts.coerced(each, target)), compiler)


# ---- lookups


def _comparison(node: Any, compiler: Any) -> Sql | None:
    if not isinstance(node.lhs, models.expressions.BaseExpression):
        return None
    if _mixes_days_and_times([node.lhs, node.rhs]):
        return comparisons.converted_comparison(node, compiler)
    if not node.rhs_is_direct_value():
        return stored.with_expression(node, compiler)
    if type_of(node.lhs).kind != "numeric":
        return None
    sql, params = (
        wide_decimals.lookup_as_stored(node, compiler)
        or quick_decimals.with_long_constant(node, compiler)
        or by_django(node, compiler)
    )
    # SQLite would make the nearest float of a decimal's text, though that may stand for another decimal.
    return sql, [to_sqlite(checked(each)) if isinstance(each, Decimal) else each for each in params]


def _pattern(node: Any, _compiler: Any) -> None:
    check_constant(node.rhs)


def _subquery(node: Any, compiler: Any) -> Sql | None:
    query = node if isinstance(node, Query) else node.query
    return comparisons.scalar_subquery(node, compiler) if getattr(query, "is_one_value", False) else None


def _window(node: Any, compiler: Any) -> Sql | None:
    """Avoid SQLite's fault with a `filter` in a window."""
    return decimals.window(node, compiler) if getattr(node.source_expression, "filter", None) else None


_PARTIAL_FUNCTIONS: Final = (
    *(functions.ACos, functions.ASin, functions.Cos, functions.Sin, functions.Tan),
    *(functions.Exp, functions.Ln, functions.Log, functions.Mod, functions.Power, functions.Sqrt),
)
_TABLE: Final[tuple[tuple[tuple[type, ...], Translation], ...]] = (
    ((models.Value,), _constant),
    ((functions.Cast,), _cast_to_decimal),
    ((CombinedExpression, Ref, models.Window, *decimals.FUNCTIONS, *decimals.AGGREGATES), _decimal),
    ((CombinedExpression,), _time_arithmetic),
    ((CombinedExpression,), _operator),
    (_PARTIAL_FUNCTIONS, _function),
    ((functions.Cast,), _cast),
    ((functions.ConcatPair,), _concatenation),
    ((functions.Now,), present_time),
    ((models.Case, functions.Coalesce, functions.Greatest, functions.Least, functions.NullIf), _choice),
    ((models.Window,), _window),
    ((PartitionKey,), lambda node, compiler: argument(node.source_expressions[0], compiler)),
    ((Query, models.Subquery), _subquery),
    ((KeyTransformExact,), json.equality),
    ((KeyTransformIn,), json.membership),
    ((lookups.PatternLookup, lookups.IExact), _pattern),
    ((*COMPARISONS, lookups.IsNull), schemas.lookup),
    (COMPARISONS, _comparison),
    ((models.OrderBy,), schemas.order),
)
"""The classes of nodes, with their translations. A node gets the SQL of the first one that returns any."""


@lru_cache(maxsize=4096)
def translations_of(node_class: type) -> tuple[Translation, ...]:
    """Return the translations to try for a class, in their order."""
    bases = set(stock_bases(node_class))
    found = tuple(translation for classes, translation in _TABLE if not bases.isdisjoint(classes))
    is_own = issubclass(node_class, models.Func) and (node_class is models.Func or object not in bases)
    return (*found, _formula) if is_own else found


def translation(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of a node, or None if Django's is right."""
    if is_customized(node) and writes_own_sql(node):
        return _formula(node, compiler)
    for each in translations_of(node.__class__):
        if (found := each(node, compiler)) is not None:
            # As in Django's SQL, the cast makes SQLite compare a number with the text of a decimal.
            is_value = not isinstance(node, models.Lookup | models.OrderBy | PartitionKey | Query | models.Subquery)
            return fill("CAST({0} AS NUMERIC)", found) if is_value and _declares_decimal(node) else found
    return None
