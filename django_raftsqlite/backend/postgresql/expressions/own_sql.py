"""Expressions whose SQL a project or a library writes: the few that are translated, and warnings about others."""

from __future__ import annotations

import logging
import re
from copy import copy
from functools import lru_cache
from operator import is_
from typing import Any

from django.db import models
from django.db.models import lookups
from django.db.models.expressions import Col, ExpressionList, RawSQL
from django.db.models.sql.where import ExtraWhere

from ....core.sqlite.text import masked
from ..containers import field_of, is_container
from ..raw import entry
from ..raw.authors import is_within_as_sqlite
from ..raw.values import Use
from ..translations import Sql, translates, writes_own_sql
from . import calls, everyday, formulas, types
from .sql import COMPARISONS, Rewritten, by_django, fill, ordinary, refusal, replaced, used_for

logger = logging.getLogger("django_raftsqlite.postgresql")


def translation(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of a node that writes its own, or None if the node's SQL is sent as it is."""
    if (found := everyday.translation(node, compiler)) is not None:
        return found
    if isinstance(node, models.Func):
        if (formula := types.formula_of(node)) is not None:
            return ordinary(formula, compiler)
        text = masked(formulas.template_of(node) or str(node.function) + "(")
        operands = node.source_expressions
        _refuse_operators_on_containers(text, operands)
    elif isinstance(node, models.Subquery):
        text = masked(node.template)
        operands = []
    else:
        return None
    found_in_text = formulas.INEXACT.search(re.sub(r"%(\(\w+\))?s|(?i:\bcast\b)", "", text))
    if found_in_text and any(isinstance(field_of(each), models.DecimalField) for each in (node, *operands)):
        _warn_of_floats(type(node).__name__, found_in_text[0].rstrip("( "))
    return None


@translates(models.Value)
def _constant(node: Any, compiler: Any) -> Sql | None:
    return compiler.compile(models.Value(node.value)) if types.is_untyped(node) else None


@translates(RawSQL, ExtraWhere)
def _raw(node: Any, compiler: Any) -> Sql | None:
    """Give raw SQL the ORM's values, patterns and orders. Refuse what SQLite would compute in another way."""
    if getattr(node, "is_prepared", False):
        return None
    connection = compiler.connection
    texts = [node.sql] if isinstance(node, RawSQL) else node.sqls
    # The conditions of one extra() share their parameters.
    text = texts[0] if len(texts) == 1 else " AND ".join(f"({each})" for each in texts)
    if is_within_as_sqlite():
        prepared = entry.as_it_is(text)
    else:
        prepared = entry.expression(text, connection, compiler.query, Use(*getattr(node, "use", ())))
    params = prepared.parameters(node.params, connection)
    if prepared.sql == text and all(map(is_, params or (), node.params or ())):
        return None
    node = copy(node)
    vars(node).update(sql=prepared.sql, sqls=[prepared.sql], params=params, is_prepared=True)
    found: Sql = compiler.compile(node)
    return found


@translates(*COMPARISONS)
def _comparison_with_raw(node: Any, compiler: Any) -> Sql | None:
    """Tell raw SQL with which column it is compared."""
    if type(node.rhs) is not RawSQL or type(node.lhs) is not Col or not compiler.query.alias_cols:
        return None
    if (rhs := used_for(node.rhs, node.lhs.target, is_assigned=False)) is node.rhs:
        return None
    found: Sql = compiler.compile(replaced(node, rhs=rhs))
    return found


def _may_be_number(node: Any) -> bool:
    """Return whether a node's value comes from a project's Func whose type is neither declared nor known."""
    if isinstance(node, models.Func) and writes_own_sql(node):
        return calls.is_inferred(node) and not calls.function_of(node)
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


def _refuse_operators_on_containers(text: str, operands: list[Any]) -> None:
    for place, symbol in re.findall(r"\b_(\d+)\s*(-(?!>)|\|\|(?=\s*_\d))", text):
        if any(is_container(field_of(each)) for each in operands[int(place) :][:1]):
            raise refusal(f"the operator {symbol} on JSON or arrays", "Give the expression a method as_sqlite().")


@lru_cache(maxsize=1024)
def _warn_of_floats(name: str, operation: str) -> None:
    logger.warning(
        "The SQL of a %s has %s and decimals. SQLite computes raw SQL in floats and integers, so the result can "
        "differ from PostgreSQL's. Use Django's own expressions, such as F() and Round(), which are exact.",
        name,
        operation,
    )
