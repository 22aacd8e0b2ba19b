"""The table of the expressions and lookups whose SQL differs from Django's in the SQLite setup."""

from __future__ import annotations

from contextlib import suppress
from decimal import Decimal
from functools import lru_cache
from typing import Any, Final

from django.db import NotSupportedError, models
from django.db.models import functions, lookups
from django.db.models.expressions import CombinedExpression, Ref
from django.db.models.fields.json import KeyTransformExact, KeyTransformIExact, KeyTransformIn

from ..functions.decimals import checked, to_sqlite
from ..postgresql.expressions import comparisons, decimals, quick_decimals, types, wide_decimals
from ..postgresql.expressions.now import present_time
from ..postgresql.expressions.sql import (
    COMPARISONS,
    PartitionKey,
    Rewritten,
    argument,
    by_django,
    fill,
    ordinary,
    replaced,
)
from ..postgresql.expressions.types import NUMBERS, type_of
from ..postgresql.translations import Sql, Translation, is_customized, stock_bases, writes_own_sql
from . import json, marked, schemas, stored, times
from .decimals import as_integer, text_writer
from .types import computes_decimal, cuts_to_day, reads_time_as_number

# ---- values


def _decimal(node: Any, compiler: Any) -> Sql | None:
    """Compute a decimal exactly."""
    if not decimals.is_computed(node):
        return None
    write = {Ref: decimals.reference_number, models.Window: decimals.window}
    return quick_decimals.quick_number(node, compiler) or (types.rule_for(write, node) or decimals.number)(
        node, compiler
    )


def _constant(node: Any, compiler: Any) -> Sql | None:
    return decimals.number(node, compiler) if _declares_decimal(node) else None


def _declares_decimal(node: Any) -> bool:
    return isinstance(types.declared_field(node), models.DecimalField) and type_of(node).kind in NUMBERS


def _formula(node: Any, compiler: Any) -> Sql | None:
    formula = types.formula_of(node)
    return None if formula is None else ordinary(formula, compiler)


def _cast(node: Any, compiler: Any) -> Sql | None:
    """Keep the digits of a decimal, and the microseconds of a time."""
    (source,) = node.source_expressions
    target = type_of(node)
    if target == types.TEXT and (write := text_writer(source)):
        return fill("CAST({0} AS TEXT)", argument(source, compiler, write))
    if target.kind == "integer" and (computes_decimal(source) or stored.is_stored(source)):
        return argument(source, compiler, as_integer)
    if target.kind in times.KINDS:
        return times.cast(json.as_scalar(source), compiler, target)
    if target.kind in {*NUMBERS, "boolean"} and json.is_key(source):
        return by_django(replaced(node, source_expressions=[Rewritten(source, json.as_number)]), compiler)
    return None


def _wrapper(node: Any, compiler: Any) -> Sql | None:
    if cuts_to_day(node):
        return fill("date({0})", ordinary(node.expression, compiler))
    return by_django(node.expression, compiler) if reads_time_as_number(node) else None


def _concatenation(node: Any, compiler: Any) -> Sql | None:
    if not any(map(text_writer, node.source_expressions)):
        return None
    return by_django(replaced(node, source_expressions=list(map(_in_text, node.source_expressions))), compiler)


def _in_text(node: Any) -> Any:
    """Return a decimal as a text, and any other node as it is."""
    return Rewritten(node, write, models.TextField()) if (write := text_writer(node)) else node


# ---- lookups


def _comparison(node: Any, compiler: Any) -> Sql | None:
    if not isinstance(node.lhs, models.expressions.BaseExpression):
        return None
    if times.mixes_days_and_times([node.lhs, node.rhs]):
        return comparisons.converted_comparison(node, compiler)
    if not node.rhs_is_direct_value():
        return stored.with_expression(node, compiler)
    if type_of(node.lhs).kind != "numeric" or stored.is_beyond_floats(node):
        return None
    sql, params = (
        wide_decimals.lookup_as_stored(node, compiler)
        or quick_decimals.with_long_constant(node, compiler)
        or by_django(node, compiler)
    )
    # SQLite would make the nearest float of a decimal's text, though that may stand for another decimal.
    return sql, [to_sqlite(checked(each)) if isinstance(each, Decimal) else each for each in params]


def _pattern(node: Any, compiler: Any) -> Sql | None:
    """Let a lookup such as `icontains` search the right text of a decimal. The admin's search uses such lookups."""
    return by_django(replaced(node, lhs=_in_text(node.lhs)), compiler) if text_writer(node.lhs) else None


def _window(node: Any, compiler: Any) -> Sql | None:
    """Avoid SQLite's fault with a `filter` in a window."""
    return decimals.window(node, compiler) if getattr(node.source_expression, "filter", None) else None


_TABLE: Final[tuple[tuple[tuple[type, ...], Translation], ...]] = (
    ((models.Value,), _constant),
    ((CombinedExpression, Ref, functions.Cast, models.Window, *decimals.FUNCTIONS, *decimals.AGGREGATES), _decimal),
    ((CombinedExpression,), times.arithmetic),
    ((models.ExpressionWrapper,), _wrapper),
    ((functions.Cast,), _cast),
    ((functions.ConcatPair,), _concatenation),
    ((functions.Now,), present_time),
    ((models.Case, functions.Coalesce, functions.Greatest, functions.Least, functions.NullIf), times.choice),
    ((models.Window,), _window),
    ((PartitionKey,), lambda node, compiler: argument(node.source_expressions[0], compiler)),
    ((KeyTransformExact,), json.equality),
    ((KeyTransformIExact,), json.equality_without_case),
    ((KeyTransformIn,), json.membership),
    ((lookups.PatternLookup, lookups.IExact, lookups.Regex), _pattern),
    ((*COMPARISONS, lookups.IsNull), schemas.lookup),
    ((lookups.Exact, lookups.In), marked.comparison),
    (COMPARISONS, _comparison),
    ((models.OrderBy,), schemas.order),
)
"""The classes of nodes, with their translations. Those are tried in this order, until one returns SQL."""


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
    with suppress(NotSupportedError):  # only PostgreSQL lacks the operation
        for each in translations_of(node.__class__):
            if (found := each(node, compiler)) is not None:
                # As in Django's SQL, the cast makes SQLite compare a number with the text of a decimal.
                is_value = not isinstance(node, models.Lookup | models.OrderBy | PartitionKey)
                return fill("CAST({0} AS NUMERIC)", found) if is_value and _declares_decimal(node) else found
    return None
