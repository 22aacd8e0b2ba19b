"""Comparisons between values of different types, the place of NULL in an order, and subqueries as values."""

from __future__ import annotations

import operator
from typing import Any, Final

from django.db import models
from django.db.models import functions, lookups
from django.db.models.expressions import Col, ColPairs, ExpressionList, OrderByList, Ref
from django.db.models.sql import Query
from django.db.models.sql.constants import LOUTER

from ..collation.expressions import sort_key
from ..translations import Sql, translates
from . import types
from .casts import as_address, as_text, coerced, refuse_time_beside_duration, without_midnight
from .formulas import djangos_field
from .sql import COMPARISONS, INEQUALITIES, ONLY_VALUE, Rewritten, by_django, fill, ordinary, refusal, replaced
from .types import MOMENTS, Type, type_of


def _operand(node: Any, lhs: Type) -> Any:
    """Return the right side of a comparison in the form of the left side."""
    kind = type_of(node).kind
    refuse_time_beside_duration([lhs, type_of(node)])
    if lhs.kind == "json":  # only a literal on the left has come here with that type
        raise refusal("comparing a text with JSON", "Write the JSON on the left.")
    if lhs.kind == "date" and kind in MOMENTS[1:]:
        return Rewritten(node, without_midnight)
    return coerced(node, lhs)


def _constants_fit(found: Type, field: Any) -> bool:
    """Return whether a field prepares constants in the form of a node's values: only one of the same type does.

    Other constants are literals, which take the node's type as on PostgreSQL, whatever Django has inferred.
    """
    kinds = {found.kind, types.type_of_field(field).kind}
    return len(kinds) == 1 or kinds <= {*types.NUMBERS} or kinds <= {*MOMENTS[1:]}


@translates(*COMPARISONS)
def converted_comparison(node: Any, compiler: Any) -> Sql | None:
    direct = node.rhs_is_direct_value()
    ordered = isinstance(node, INEQUALITIES)
    if direct and type(node.lhs) is Col and not ordered:
        return None  # by far the most frequent case
    if direct and isinstance(node, lookups.YearLookup) and type(node.lhs.lhs) is not Col:
        return _with_year_bounds(node, compiler)
    if not isinstance(node.lhs, models.expressions.BaseExpression) or isinstance(node.lhs, ColPairs):
        return None
    lhs = type_of(node.lhs)
    field = djangos_field(node.lhs)
    if lhs.kind in {"json", "other"} or node.bilateral_transforms:
        return None
    if direct:
        return _with_constants(node, compiler, lhs, field, ordered=ordered)
    return _with_expressions(node, compiler, lhs, field, ordered=ordered)


def _with_year_bounds(node: Any, compiler: Any) -> Sql:
    """Spell the bounds of a year to fit both dates and datetimes, since the declared type may be wrong."""
    first, last = node.year_lookup_bounds(compiler.connection, node.rhs)
    bounds = first.removesuffix(" 00:00:00"), last if " " in last else f"{last} 00:00:00"
    return by_django(replaced(node, year_lookup_bounds=lambda *_: bounds), compiler)


def _with_constants(node: Any, compiler: Any, lhs: Type, field: Any, *, ordered: bool) -> Sql | None:
    """Compare with constants, which take the type ``lhs`` unless Django's ``field`` prepares them in that form."""
    if ordered and lhs.kind == "inet":
        return _in_order_of_addresses(node, compiler)
    if (lhs.kind, types.type_of_field(field).kind) == ("float", "numeric"):
        return _with_float_constants(node, compiler)
    if _constants_fit(lhs, field):
        return None
    if type(field) in {models.Field, models.DurationField}:
        field = None  # neither prepares them
    many = isinstance(node, lookups.In | lookups.Range)
    values = _as_expressions(node, node.rhs if many else [node.rhs], field)
    changed = [_operand(each, lhs) for each in values]
    is_prepared = field is not None or not values
    if is_prepared and _are_same(values, changed):
        return None
    return by_django(replaced(node, rhs=ExpressionList(*changed) if many else changed[0]), compiler)


def _with_expressions(node: Any, compiler: Any, lhs: Type, field: Any, *, ordered: bool) -> Sql | None:
    """Compare with expressions, after both sides have taken a common form. ``lhs`` and ``field`` are the left's."""
    if ordered and (type_of(node.rhs) if lhs == types.UNKNOWN else lhs).kind == "inet":
        return _in_order_of_addresses(node, compiler)
    if (found := _uuid_with_text(node, compiler, lhs)) is not None:
        return found
    copy = node.copy()
    many = isinstance(node, lookups.In | lookups.Range)
    if many and not isinstance(node.rhs, ExpressionList):
        return _in_subquery(copy, compiler, lhs)
    values = _as_expressions(node, node.rhs.get_source_expressions() if many else [node.rhs], field)
    target = types.common_type([lhs, *map(type_of, values)])
    if lhs == types.UNKNOWN or (lhs.kind == "numeric" and target.kind == "float" and type(node.lhs) is not Col):
        copy.lhs = coerced(node.lhs, target)
        lhs = target
    changed = [_operand(each, lhs) for each in values]
    if copy.lhs is node.lhs and _are_same(values, changed):
        return None
    copy.rhs = ExpressionList(*changed) if many else changed[0]
    return by_django(copy, compiler)


_STORED_UUID: Final = "lower(replace({0}, '-', ''))"


def as_stored_uuid(node: Any, compiler: Any) -> Sql:
    """Return a text in the form in which a UUID is stored."""
    return fill(_STORED_UUID, ordinary(node, compiler))


def _uuid_with_text(node: Any, compiler: Any, lhs: Type) -> Sql | None:
    """Let a UUID equal its text, with or without hyphens.

    An index on the left side stays usable, unless that side is a text and the right side is a subquery.

    PostgreSQL has no such comparison, but packages such as Wagtail's search write it for SQLite.
    """
    is_subquery = isinstance(node, lookups.In) and isinstance(node.rhs, Query | models.Subquery)
    if lhs.kind not in {"uuid", "text"} or not (is_subquery or isinstance(node, lookups.Exact)):
        return None
    if {lhs.kind, type_of(node.rhs).kind} != {"uuid", "text"} or not compiler.query.alias_cols:
        return None
    left = ordinary(node.lhs, compiler)
    if not is_subquery:
        if lhs.kind == "uuid":
            return fill("{0} = {1}", left, as_stored_uuid(node.rhs, compiler))
        return fill("{0} IN ({1}, {2})", left, as_text(node.rhs, compiler), ordinary(node.rhs, compiler))
    _note_set(node, compiler)
    rows = node.process_rhs(compiler, compiler.connection)
    if lhs.kind == "text":
        return fill("{0} IN {1}", fill(_STORED_UUID, left), rows)
    stored = fill(_STORED_UUID, ('"the text"', []))
    return fill('{0} IN (WITH "the texts"("the text") AS {1} SELECT {2} FROM "the texts")', left, rows, stored)


def _in_order_of_addresses(node: Any, compiler: Any) -> Sql:
    return by_django(replaced(node, lhs=Rewritten(node.lhs, as_address)), compiler)


def _as_expressions(node: Any, values: Any, field: Any) -> list[Any]:
    """Return the values on a lookup's right side as expressions. As in Django, `in` ignores None."""
    return [
        each if hasattr(each, "as_sql") else models.Value(each, field)
        for each in values
        if each is not None or not isinstance(node, lookups.In)
    ]


def _are_same(values: list[Any], changed: list[Any]) -> bool:
    return all(map(operator.is_, values, changed))


def _with_float_constants(node: Any, compiler: Any) -> Sql | None:
    """Compare a float that is declared a decimal. As on PostgreSQL, each constant becomes the nearest float."""
    many = isinstance(node, lookups.In | lookups.Range)
    constants = node.rhs if many else [node.rhs]
    values = [models.Value(each, models.FloatField()) for each in constants if each is not None]
    if not values or (isinstance(node, lookups.Range) and len(values) < 2):
        return None
    return by_django(replaced(node, rhs=ExpressionList(*values) if many else values[0]), compiler)


def _in_subquery(copy: Any, compiler: Any, lhs: Type) -> Sql | None:
    rhs = type_of(copy.rhs)
    if lhs.kind not in MOMENTS or rhs.kind not in MOMENTS or (lhs.kind == "date") == (rhs.kind == "date"):
        return None
    copy.lhs = coerced(copy.lhs, rhs) if lhs.kind == "date" else Rewritten(copy.lhs, without_midnight)
    _note_set(copy, compiler)
    return by_django(copy, compiler)


# ---- subqueries


@translates(models.Lookup)
def _note_set(node: Any, compiler: Any) -> None:
    """Note that the right side of a lookup such as `in` may have many rows."""
    if getattr(node.rhs, "subquery", False) and not isinstance(node, (lookups.Exact, *INEQUALITIES)):
        compiler.row_sets.append(node.rhs)


@translates(Query, models.Subquery)
def scalar_subquery(node: Any, compiler: Any) -> Sql | None:
    """Fail if a subquery that stands for one value has several rows. SQLite would take the first."""
    query = node if isinstance(node, Query) else node.query
    if query is not node and node.template != models.Subquery.template:
        return None
    if query.has_limit_one() or not query.subquery or any(node is each for each in compiler.row_sets):
        return None
    if query.default_cols or len(query.select) + len(query.annotation_select) + len(query.extra_select) != 1:
        return None
    return fill(ONLY_VALUE, node.as_sql(compiler, compiler.connection))


# ---- order


def _may_be_null(node: Any, query: Any) -> bool:
    if query.combinator:
        return True
    if isinstance(node, Ref):
        return _may_be_null(node.get_source_expressions()[0], query)
    if isinstance(node, Col):
        join = query.alias_map.get(node.alias)
        return bool(node.target.null or node.target.generated or join is None or join.join_type == LOUTER)
    return not isinstance(node, models.Count | functions.Random)


@translates(OrderByList)
def _order_in_window(node: Any, compiler: Any) -> Sql:
    terms = [each if isinstance(each, models.OrderBy) else each.asc() for each in node.source_expressions]
    return by_django(replaced(node, source_expressions=terms), compiler)


@translates(models.OrderBy)
def _order(node: Any, compiler: Any) -> Sql | None:
    """Sort NULL as the greatest value. The clause is left out where it cannot matter, since it may cost an index."""
    if not compiler.query.alias_cols or isinstance(node.expression, ColPairs):
        return None  # an index cannot say where NULL goes
    copy = node.copy()
    if not (node.nulls_first or node.nulls_last) and _may_be_null(node.expression, compiler.query):
        copy.nulls_first, copy.nulls_last = (True, None) if node.descending else (None, True)
    if type_of(node.expression).kind == "inet":
        copy.expression = Rewritten(node.expression, as_address)
    copy.expression = sort_key(copy.expression, compiler)
    return by_django(copy, compiler)
