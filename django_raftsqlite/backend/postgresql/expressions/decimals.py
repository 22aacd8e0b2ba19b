"""Expressions of PostgreSQL's type `numeric`.

Such an expression has two forms. The *exact* form is the text that PostgreSQL would return, computed by the functions
in ``backend/functions/decimals.py``. Results and stored values use that form. The *number* form is the nearest SQLite
number, which SQLite can compare, sort and group. The compiler's ``compile()`` always gives the number form.

Schemas store the SQL of this module's operators and functions, so that SQL never changes. It computes sums and
products of small operands as floats, and calls Python for the rest. Queries try ``quick_decimals`` first.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from django.core.exceptions import FullResultSet
from django.db import models
from django.db.models import functions
from django.db.models.expressions import Col, CombinedExpression, Ref
from django.db.models.sql import Query

from ...compiler import regrouped
from ...functions.decimals import STORED_DIGITS, as_text, to_sqlite
from ..translations import Sql, is_customized, translates
from . import types
from .dialects import dialect
from .float4 import is_real
from .long_columns import with_all_digits
from .memo import memoized
from .rewriting import may_repeat, repeating
from .sql import NO_COLLATION, Writer, argument, by_branch, call, fill, ordinary, over, refusal
from .types import number_of, rule_for, type_of

_SAFE_DIGITS: Final = 14
_MAX_TERMS: Final = 8
"""The limits for computing in floats: the digits of a term, and the number of its operands.

Within them, a float's error stays below half a unit of the last place, so rounding gives the exact result.
"""
_EXACT_POWERS: Final = 22
"""The greatest power of ten that a float holds exactly."""

OPERATORS: Final = {"+": "add", "-": "subtract", "*": "multiply", "/": "divide", "%%": "remainder", "^": "power"}
FUNCTIONS: Final[dict[type, str]] = {
    functions.Mod: "remainder",
    **{each: each.__name__.lower() for each in (functions.Abs, functions.Ceil, functions.Floor, functions.Sign)},
    **{each: each.__name__.lower() for each in (functions.Exp, functions.Ln, functions.Log, functions.Power)},
    **{each: each.__name__.lower() for each in (functions.Round, functions.Sqrt)},
}
AGGREGATES: Final = (models.Sum, models.Avg, models.StdDev, models.Variance)


@memoized
def is_computed(node: Any) -> bool:
    """Return whether a node is a `numeric` whose number form may lack some of its digits or places."""
    found = type_of(node)
    if found.kind != "numeric" or rule_for(EXACT_FORMS, node) is None:
        return False
    if (formula := types.formula_of(node)) is not None:
        return bool(is_computed(formula))
    if isinstance(node, functions.Extract):
        return str(node.lookup_name).lower() == "epoch"
    if isinstance(node, Query):
        return not node.combinator and is_computed(*types.selected(node))
    if isinstance(node, types.CHOOSING):
        return found.places is None or any(map(is_computed, types.branches(node)))
    unwrap = rule_for(types.WRAPPED, node)
    return unwrap is None or is_computed(unwrap(node))


def exact(node: Any, compiler: Any) -> Sql:
    """Return the exact form of a `numeric`. An integer is its own exact form."""
    if is_computed(node):
        write: Writer = dialect.get().exact_form(node) or rule_for(EXACT_FORMS, node)
        return write(node, compiler)
    found = type_of(node)
    sql = ordinary(node, compiler)
    if found.kind != "numeric":
        return fill("({0} + 0)", sql) if may_hold_anything(node) else sql
    return call(
        "pg1_decimal", with_all_digits(node, as_read(node, sql, found.places), compiler), literal(found.places)
    )


def may_hold_anything(node: Any) -> bool:
    """Return whether a node is an integer column in the SQLite setup, where it may hold a fraction or a text."""
    return dialect.get().even_count is not None and type(node) is Col and type_of(node).kind == "integer"


def as_read(node: Any, sql: Sql, places: int | None) -> Sql:
    """Return a stored number rounded to its field's places. Only the SQLite setup needs that.

    In the PostgreSQL setup, every stored decimal already has its field's places.
    """
    count = dialect.get().even_count
    if count is None or places is None or places > _EXACT_POWERS:
        return sql
    limit = f"1e{STORED_DIGITS - places}"
    rounded = count.format("{0}", f"1e{places}")
    template = f"iif({{0}} BETWEEN -{limit} AND {limit}, {rounded} / 1e{places}, {{0}})"
    return fill(template, sql) if may_repeat(node) else repeating(template, [node], sql) or sql


def literal(number: int | None) -> Sql:
    """Return a number of digits, or a flag, as SQL."""
    return "NULL" if number is None else str(int(number)), []


def exact_text(node: Any, compiler: Any) -> Sql:
    """Return the exact form, as text even if the value is an integer."""
    return fill("CAST({0} AS TEXT)", exact(node, compiler))


@translates(CombinedExpression, functions.Cast, models.Value, *FUNCTIONS, *AGGREGATES)
def number(node: Any, compiler: Any) -> Sql | None:
    if (constant := number_of(node)) is not None:
        # A float stays one, because raw SQL around it may divide.
        return "%s", [float(constant) if isinstance(node.output_field, models.FloatField) else to_sqlite(constant)]
    if not is_computed(node):
        return None
    slow = call("pg1_number", exact(node, compiler))
    if (term := _term(node, compiler)) is not None:
        return _unless_large([term], fill(f"({{0}} / 1e{term.places})", _scaled(term)), slow)
    if isinstance(node, CombinedExpression) and node.connector == "/":
        return _quotient(_term(node.lhs, compiler), _term(node.rhs, compiler), slow)
    return slow


@translates(models.Window)
def window(node: Any, compiler: Any) -> Sql | None:
    source = node.source_expression
    if isinstance(source, AGGREGATES) and is_computed(node):
        return call("pg1_number", exact(node, compiler))
    if isinstance(source, models.Avg) and type_of(source) == types.DURATION:
        return None
    return over(node, compiler, lambda each, compiler: compiler.compile(each))


@translates(Ref)
def reference_number(node: Any, compiler: Any) -> Sql | None:
    if refers_to_exact(node, compiler):
        return call("pg1_number", (compiler.connection.ops.quote_name(node.refs), []))
    return fill("({0} + 0)", ordinary(node.source, compiler)) if _lacks_number(node, compiler) else None


def _lacks_number(reference: Any, compiler: Any) -> bool:
    return compiler.selects_exactly and is_computed(reference) and not compiler.query.combinator


def refers_to_exact(reference: Any, compiler: Any) -> bool:
    """Return whether a Ref names an exact form in a subquery, and not a column of its own SELECT."""
    if not _lacks_number(reference, compiler):
        return False
    is_own = hasattr(reference, "ordinal") or compiler.query.annotation_select.get(reference.refs) == reference.source
    is_own = is_own or reference.refs in compiler.query.extra_select
    return not is_own or bool(getattr(compiler, "qualify", None))


# ---- arithmetic in floats


class _Term(NamedTuple):
    """A sum or product of columns and constants.

    ``value`` computes the term in floats. ``size`` computes the term with absolute values, and so bounds the error.
    ``bound`` is the most that ``size`` can be, by the types of the columns.
    """

    value: Sql
    size: Sql
    bound: float
    places: int
    operands: int = 1


def _term(node: Any, compiler: Any) -> _Term | None:
    """Return a node as a _Term, or None if it cannot be computed in floats."""
    node = types.unwrapped(node)
    found = type_of(node)
    if found.kind not in {"integer", "numeric"} or found.places is None or found.places > _SAFE_DIGITS:
        return None
    if (constant := number_of(node)) is not None:
        size = abs(float(constant))
        return _Term((f"({float(constant)!r})", []), (repr(size), []), size, found.places) if size < 1e18 else None
    if isinstance(node, Col) or (type(node) is Ref and not is_computed(node)):
        sql = ordinary(node, compiler)
        sql = as_read(node, sql, found.places) if found.kind == "numeric" else sql
        return _Term(sql, fill("abs({0} + 0.0)", sql), column_bound(node, found.bits, found.places), found.places)
    if type(node) is functions.Round and not is_customized(node):
        return _round_term(_term(types.operands(node)[0], compiler), number_of(node.source_expressions[1]))
    if type(node) is not CombinedExpression or found.kind != "numeric" or node.connector not in {"+", "-", "*"}:
        return None
    first = _term(node.lhs, compiler)
    return _combine(first, node.connector, first and _term(node.rhs, compiler))


def column_bound(node: Any, bits: int, places: int) -> float:
    """Return the greatest absolute value of a column. Only a table's column keeps to its ``max_digits``."""
    if bits:
        return 2.0 ** (bits - 1)
    digits = getattr(types.column_field(node.output_field), "max_digits", None)
    if not digits or not isinstance(getattr(node, "source", node), Col):
        return 1e30
    return 10.0 ** min(int(digits) - places, 30)


def _combine(first: _Term | None, symbol: str, second: _Term | None) -> _Term | None:
    if first is None or second is None or first.operands + second.operands > _MAX_TERMS:
        return None
    if symbol == "*":
        places = first.places + second.places
        bound = first.bound * second.bound
        size = fill("({0} * {1})", first.size, second.size)
    else:
        places = max(first.places, second.places)
        bound = first.bound + second.bound
        size = fill("({0} + {1})", first.size, second.size)
    if places > _SAFE_DIGITS:
        return None
    value = fill(f"({{0}} {symbol} {{1}})", first.value, second.value)
    return _Term(value, size, bound, places, first.operands + second.operands)


def _round_term(term: _Term | None, places: Any) -> _Term | None:
    if term is None or not 0 <= places < term.places:
        return None
    # The size grows by the dropped places, so that the operand is still tested against its own limit.
    dropped = term.places - int(places)
    value = fill(f"(round({{0}} / 1e{dropped}) / 1e{int(places)})", _scaled(term))
    size = fill(f"({{0}} * 1e{dropped})", term.size)
    return _Term(value, size, term.bound * 10**dropped, int(places), term.operands + 1)


def _scaled(term: _Term) -> Sql:
    """Return a term in units of its last place, as a whole float."""
    return fill(f"round({{0}} * 1e{term.places})", term.value)


def _is_large(term: _Term) -> Sql | None:
    """Return the condition under which floats are not exact enough for a term, or None if they always are."""
    digits = (STORED_DIGITS if term.operands == 1 else _SAFE_DIGITS) - term.places
    return None if term.bound <= 10.0**digits else fill(f"{{0}} >= 1e{digits}", term.size)


def _unless_large(terms: list[_Term], fast: Sql, slow: Sql) -> Sql:
    for large in filter(None, map(_is_large, terms)):
        fast = fill("CASE WHEN {0} THEN {1} ELSE {2} END", large, slow, fast)
    return fast


def _quotient(dividend: _Term | None, divisor: _Term | None, slow: Sql) -> Sql:
    if dividend is None or divisor is None:
        return slow
    places = max(dividend.places, divisor.places)
    terms = [each._replace(places=places) for each in (dividend, divisor)]
    return _unless_large(terms, fill("coalesce({0} / {1}, {2})", *map(_scaled, terms), slow), slow)


# ---- aggregates


def condition_of(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of an aggregate's ``filter``, or None."""
    try:
        return ordinary(getattr(node.filter, "condition", node.filter), compiler) if node.filter else None
    except FullResultSet:
        return None


def filtered(aggregate: Sql, condition: Sql | None) -> Sql:
    """Return an aggregate of the rows that meet a condition."""
    return fill("{0} FILTER (WHERE {1})", aggregate, condition) if condition else aggregate


def _in_python(node: Any, compiler: Any) -> Sql:
    """Return an aggregate as one call of a Python class, which also works with DISTINCT and in a window."""
    value = argument(node.source_expressions[0], compiler, exact)
    if node.distinct:
        value = fill("DISTINCT {0} COLLATE pg1_decimal", value)
    found = filtered(call(f"pg1_decimal_{node.function.lower()}", value), condition_of(node, compiler))
    return fill(NO_COLLATION, found) if node.distinct else found


# ---- exact forms


def _exact_window(node: Any, compiler: Any) -> Sql:
    # OVER must follow a single call, and an aggregate's exact form can be a larger expression.
    is_aggregate = isinstance(node.source_expression, (*AGGREGATES, models.Max, models.Min))
    return over(node, compiler, _in_python if is_aggregate else exact)


def _exact_choice(node: Any, compiler: Any) -> Sql:
    if isinstance(node, models.Max | models.Min):
        return _in_python(node, compiler)
    if isinstance(node, functions.Greatest | functions.Least | functions.NullIf):
        parts = [argument(each, compiler, exact_text) for each in node.source_expressions]
        if isinstance(node, functions.NullIf):
            return fill(NO_COLLATION, fill("nullif({0} COLLATE pg1_decimal, {1})", *parts))
        extreme = call("pg1_decimal_extreme", literal(isinstance(node, functions.Greatest)), *parts)
        if compiler.connection.features.greatest_least_ignores_nulls:
            return extreme
        return fill("iif({0} NOTNULL, {1}, NULL)", ordinary(node, compiler), extreme)
    return by_branch(node, compiler, exact)


def _exact_subquery(node: Any, compiler: Any) -> Sql:
    query = node.clone()
    query.selects_exactly = True
    return ordinary(query, compiler)


def _exact_reference(node: Any, compiler: Any) -> Sql:
    return call("pg1_decimal", regrouped(node).as_sql(compiler, compiler.connection), literal(type_of(node).places))


def _exact_cast(node: Any, compiler: Any) -> Sql:
    (source,) = node.source_expressions
    field = types.column_field(node.output_field)
    value = argument(source, compiler, to_decimal)
    if field.max_digits is None or field.decimal_places is None:
        return value
    return fill(f"pg1_decimal_fit({{0}}, {field.max_digits:d}, {field.decimal_places:d})", value)


def to_decimal(node: Any, compiler: Any) -> Sql:
    """Return the exact form of the cast of any node to `numeric`."""
    kind = type_of(node).kind
    if kind in {"integer", "numeric"}:
        return exact(node, compiler)
    if kind == "float" and is_real(node):
        return call("pg1_real_decimal", ordinary(node, compiler))
    if kind == "float":
        return fill("pg1_decimal({0}, NULL)", ordinary(node, compiler))
    return fill("pg1_parse('numeric', {0})", ordinary(node, compiler))


def _exact_constant(node: Any, _compiler: Any) -> Sql:
    constant = number_of(node)
    assert constant is not None
    return "%s", [as_text(constant)]


def _exact_operator(node: Any, compiler: Any) -> Sql:
    if node.connector not in OPERATORS:
        raise refusal(f"the operator {node.connector} on decimals", "PostgreSQL lacks it too. Cast to an integer.")
    return call(f"pg1_decimal_{OPERATORS[node.connector]}", exact(node.lhs, compiler), exact(node.rhs, compiler))


def _exact_function(node: Any, compiler: Any) -> Sql:
    parts = (argument(each, compiler, exact) for each in types.operands(node))
    return call(f"pg1_decimal_{rule_for(FUNCTIONS, node)}", *parts)


EXACT_FORMS: Final[dict[type, Callable[[Any, Any], Sql]]] = {
    **dict.fromkeys(types.WRAPPED, lambda node, compiler: exact(rule_for(types.WRAPPED, node)(node), compiler)),
    **dict.fromkeys(types.CHOOSING, _exact_choice),
    **dict.fromkeys(FUNCTIONS, _exact_function),
    **dict.fromkeys(AGGREGATES, _in_python),
    CombinedExpression: _exact_operator,
    functions.Cast: _exact_cast,
    models.Value: _exact_constant,
    models.Window: _exact_window,
    Query: _exact_subquery,
    Ref: _exact_reference,
}
"""For each class of node that may be computed, the function that writes its exact form.

``totals`` replaces those of the aggregates, and ``times`` adds that of an epoch.
"""
