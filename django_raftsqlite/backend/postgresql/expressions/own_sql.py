"""Expressions whose SQL a project or a library writes. Each gets the SQL of its formula, or else keeps SQLite's."""

from __future__ import annotations

import re
from typing import Any

from django.db import models
from django.db.models import lookups
from django.db.models.expressions import Col, CombinedExpression, DurationExpression, ExpressionList
from django.db.models.sql.where import ExtraWhere

from ...compiler import WithinLimits
from ..containers import field_of
from ..reader.nodes import Months, Row, kind
from ..reader.values import as_sqlites
from ..translations import Sql, is_sites, translates
from . import formulas, types
from .sql import COMPARISONS, Rewritten, by_django, fill, ordinary, replaced


@translates(ExtraWhere)
def translation(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of a site's node: that of its formula, or else what the node itself writes for SQLite.

    Return None for a condition that this package has written, and for a Window without a formula.
    """
    if not is_sites(node):
        return None
    if not _is_term_of_index(node, compiler) and (formula := types.formula_of(node)) is not None:
        return ordinary(formula, compiler)
    return None if type(node) is models.Window else _as_written(node, compiler)


def _is_term_of_index(node: Any, compiler: Any) -> bool:
    """Return whether a node is the parentheses that Django puts around an index's expression."""
    is_parentheses = type(node) is models.Func and node.extra == {"template": "(%(expressions)s)"}
    return is_parentheses and len(node.source_expressions) == 1 and not compiler.query.alias_cols


def _as_written(node: Any, compiler: Any) -> Sql:
    """Return SQLite's SQL. Only its parameters get the ORM's spelling."""
    reader = formulas.reader.get()
    before = reader.for_sqlite
    reader.for_sqlite = node
    try:
        sql, params = WithinLimits.compile(compiler, node)
    finally:
        reader.for_sqlite = before
    return sql, [as_sqlites(each, compiler.connection) for each in params]


@translates(*COMPARISONS)
def _with_rows(node: Any, compiler: Any) -> Sql | None:
    """Read a whole comparison if a site's SQL gives it a row, an undeclared container, or the set of `in`."""
    lhs = types.without_wrappers(node.lhs)
    rhs = types.without_wrappers(node.rhs)
    left, right = map(types.formula_of, (lhs, rhs))
    has_set = right is not None and isinstance(node, lookups.In)
    # Without a field, Django passes a constant as it is, and PostgreSQL reads it as JSON or as an array.
    is_container = left is not None and kind(left) in {"json", "array"}
    has_literal = is_container and type(formulas.djangos_field(lhs)) is models.Field
    if not (has_set or has_literal or isinstance(left, Row) or isinstance(right, Row)):
        return None
    formula = formulas.reader.get().read(replaced(node, lhs=lhs, rhs=rhs))
    return None if formula is None else ordinary(formula, compiler)


@translates(CombinedExpression, DurationExpression)
def _with_months(node: Any, compiler: Any) -> Sql | None:
    """Read a whole sum if a site's SQL gives it an interval with months, which has no value of its own here."""
    lhs, rhs = map(types.without_wrappers, (node.lhs, node.rhs))
    if not any(isinstance(types.formula_of(each), Months) for each in (lhs, rhs)):
        return None
    return ordinary(formulas.reader.get().read(replaced(node, lhs=lhs, rhs=rhs)), compiler)


@translates(lookups.In, lookups.Range)
def _with_bilateral_transforms(node: Any, compiler: Any) -> Sql | None:
    """Apply the bilateral transforms to each listed value separately.

    Django expects one parameter for each transformed value, and a formula may have another number.
    """
    if not (node.bilateral_transforms and node.rhs_is_direct_value()):
        return None
    given = [each for each in node.rhs if each is not None or isinstance(node, lookups.Range)]
    field = node.lhs.output_field
    values = (each if hasattr(each, "resolve_expression") else models.Value(each, field) for each in given)
    transformed = [node.apply_bilateral_transforms(each).resolve_expression(compiler.query) for each in values]
    found: Sql = compiler.compile(replaced(node, rhs=transformed, bilateral_transforms=[]))
    return found


@translates(models.Value)
def _constant(node: Any, compiler: Any) -> Sql | None:
    return compiler.compile(models.Value(node.value)) if types.is_untyped(node) else None


def _may_be_number(node: Any) -> bool:
    """Return whether a node's value comes from a site's Func whose type is neither declared nor known."""
    if isinstance(node, models.Func) and is_sites(node):
        return formulas.is_inferred(node) and not types.has_known_formula(node)
    return any(map(_may_be_number, types.passed_on(node)))


def _texts_of_digits(node: Any) -> list[str]:
    """Return a lookup's constants if all are texts of digits, and a range has both its ends. Else return none."""
    many = isinstance(node, lookups.In | lookups.Range)
    texts = [each for each in (node.rhs if many else [node.rhs]) if each is not None]
    if isinstance(node, lookups.Range) and len(texts) < 2:
        return []
    are_digits = all(
        isinstance(each, str) and re.fullmatch(r"-?(0|[1-9][0-9]{0,17})(\.[0-9]+)?", each) for each in texts
    )
    return texts if are_digits else []


@translates(*COMPARISONS)
def _comparison_with_digits(node: Any, compiler: Any) -> Sql | None:
    """Compare as numbers if SQL of an unknown type gives a number, and the constants are texts of digits."""
    if type(node.lhs) is Col or not (node.rhs_is_direct_value() and compiler.query.alias_cols):
        return None
    texts = _texts_of_digits(node)
    if node.bilateral_transforms or not texts:
        return None
    found = types.type_of(node.lhs)
    is_raw = found == types.OTHER and type(field_of(node.lhs)) is models.Field
    if not (is_raw or (found == types.TEXT and _may_be_number(node.lhs))):
        return None
    numbers = [models.Value(float(each) if "." in each else int(each)) for each in texts]
    as_text = node.copy()
    as_text.lhs = Rewritten(node.lhs, ordinary)
    as_number = node.copy()
    as_number.rhs = ExpressionList(*numbers) if isinstance(node, lookups.In | lookups.Range) else numbers[0]
    template = "iif(typeof({0}) = 'text', {1}, {2})"
    if isinstance(node, lookups.Exact | lookups.In):
        template = "({1} OR {2} AND typeof({0}) <> 'text')"  # an index serves this
    of_texts = by_django(node, compiler) if is_raw else compiler.compile(as_text)  # raw SQL keeps SQLite's order
    return fill(template, ordinary(node.lhs, compiler), of_texts, by_django(as_number, compiler))
