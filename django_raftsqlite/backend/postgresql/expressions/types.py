"""The type that PostgreSQL gives an expression, which may differ from the ``output_field`` that Django infers.

For example, psycopg writes a float as the literal `1.5`, which is a `numeric`, and a date plus a duration is a
timestamp, whatever ``ExpressionWrapper`` declares. See https://www.postgresql.org/docs/15/typeconv.html.
"""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterable
from decimal import Decimal
from typing import Any, Final, NamedTuple

from django.conf import settings
from django.db import models
from django.db.models import functions
from django.db.models.expressions import Col, CombinedExpression, DatabaseDefault, RawSQL, Ref, TemporalSubtraction
from django.db.models.functions.datetime import TruncBase
from django.db.models.functions.mixins import FixDecimalInputMixin
from django.db.models.functions.window import LagLeadFunction
from django.db.models.sql import Query

from ...functions.decimals import checked, places_of
from ..table import KINDS
from ..translations import is_customized, is_sites, stock_bases
from .dialects import dialect
from .formulas import djangos_field, is_inferred, reader
from .memo import memoized


class Type(NamedTuple):
    """A type of PostgreSQL.

    - ``kind`` is a key of the table's ``KINDS``, or "unknown" for NULL and for a string literal, which take the type
      that their context needs. Any other type is "other", and so is an array.
    - ``places`` is the number of digits after the point, or None if that number varies from row to row.
    - ``bits`` is the size of an integer.
    """

    kind: str
    places: int | None = None
    bits: int = 0


SMALLINT, INTEGER, BIGINT = (Type("integer", 0, bits) for bits in (16, 32, 64))
NUMERIC, FLOAT, TEXT, UNKNOWN, OTHER = map(Type, ("numeric", "float", "text", "unknown", "other"))
DURATION = Type("duration")
TIMESTAMP = Type("timestamp")

NUMBERS: Final = ("integer", "numeric", "float")
MOMENTS: Final = ("date", "timestamp", "datetime")
"""In each of these two lists, a value converts implicitly to any later kind."""

_SIZES: Final = {"Small": SMALLINT, "Big": BIGINT}


def _sized(kind: str, field: str) -> Type:
    if kind != "integer":
        return Type(kind)
    return next((size for word, size in _SIZES.items() if word in field), INTEGER)


_KINDS: Final = {field: _sized(kind, field) for kind, row in KINDS.items() for field in row.fields.split()}
SIMPLE_FIELDS: Final[dict[type, Type]] = {
    **{getattr(models, name): found for name, found in _KINDS.items() if found.kind not in {"numeric", "json"}},
    **dict.fromkeys((models.EmailField, models.URLField), TEXT),
}
"""The types of those scalar field classes of Django whose type depends on no argument.

For most fields, one lookup in this table is all that :func:`type_of_field` needs.
"""


def column_field(field: Any) -> Any:
    """Return the field that defines a column's type: the target of a foreign key, or a generated field's output.

    Anything else is returned as it is. The ``output_field`` of a column may be a reverse relation, which is no field.
    """
    while type(field) not in SIMPLE_FIELDS:
        if isinstance(field, models.ForeignKey):
            field = field.target_field
        elif getattr(field, "generated", False):
            field = field.output_field
        elif type(field) is super:  # as django-pydantic-field gives a column the methods of its base class
            field = field.__self__  # type: ignore[attr-defined]
        else:
            break
    return field


def type_of_field(field: Any) -> Type:
    if type(field) in SIMPLE_FIELDS:
        return SIMPLE_FIELDS[type(field)]
    field = column_field(field)
    if not isinstance(field, models.Field):
        return OTHER
    found: Type = getattr(field, "postgresql_type", None) or _KINDS.get(field.get_internal_type(), OTHER)
    return Type("numeric", getattr(field, "decimal_places", None)) if found == NUMERIC else found


def declared_field(node: Any) -> Any:
    """Return a node's ``output_field``, or None. For a site's own SQL, return a field for the type that it has."""
    if type(node) is models.Value and is_untyped(node):
        return djangos_field(models.Value(node.value))
    return _field_of_formula(node) if formula_of(node) is not None else djangos_field(node)


def is_untyped(constant: Any) -> bool:
    """Return whether a Value only has the field of raw SQL beside it. PostgreSQL then sees a plain literal."""
    field = type(djangos_field(constant))
    is_number = field is models.DurationField and re.fullmatch(r"[-+.\deE ]+", str(constant.value))
    return bool(is_number) or (field is models.Field and constant.value is not None)


def _field_of_formula(node: Any) -> Any:
    field = djangos_field(node)
    if not has_known_formula(node):
        return field
    found = declared_field(formula_of(node))
    kinds = {type_of_field(field).kind, type_of_field(found).kind}
    # Django decides by a declared number or moment how it casts, and whether it converts to a time zone.
    is_alike = kinds <= {*NUMBERS} or kinds <= {*MOMENTS}
    return field if found is None or (is_alike and not is_inferred(node)) else found


def type_of(node: Any) -> Type:
    """Return the type of a resolved expression."""
    return _in_dialect(node, type_of_field(node.output_field)) if type(node) is Col else _type_of(node)


def _in_dialect(node: Any, found: Type) -> Type:
    retyped = dialect.get().retyped
    return found if retyped is None else retyped(node, found)


@memoized
def _type_of(node: Any) -> Type:
    rule = rule_for(_RULES, node)
    found = (rule and rule(node)) or type_of_field(declared_field(node))
    if found.kind == "numeric" and rule is None and _has_unknown_places(node):
        found = NUMERIC
    return _in_dialect(node, found)


def _has_unknown_places(node: Any) -> bool:
    """Return whether a node is SQL for SQLite. Its field may only be inherited, so the result must not be rounded."""
    return isinstance(node, RawSQL | models.Func | models.Subquery) and is_sites(node)


class Formula:
    """The key in the tables of rules for a site's node that has a formula."""


def formula_of(node: Any) -> Any:
    """Return the *formula* of a site's own SQL: the same value, built from Django's expressions.

    Return None if that SQL is meant for SQLite, or if the node is not a site's own.
    """
    return dialect.get().formula_of(node) if is_sites(node) else None


def has_known_formula(node: Any) -> bool:
    """Return whether a node has a formula of a known type. A call of a project's function has an unknown type."""
    formula = formula_of(node)
    return formula is not None and (type_of(formula) not in {OTHER, UNKNOWN} or _is_array(formula))


def rule_for(rules: dict[type, Any], node: Any) -> Any:
    """Return the entry of ``rules`` for a node's class or its nearest base, or None.

    A node with a formula gets the entry for :class:`Formula`. A node that was given its own SQL, as in ``Sum("price",
    function="TOTAL")``, gets no other entry.
    """
    if formula_of(node) is not None:
        return rules.get(Formula)
    if is_customized(node):
        return None
    return next((rules[base] for base in stock_bases(node.__class__) if base in rules), None)


def common_type(types: Iterable[Type]) -> Type:
    """Return the type to which PostgreSQL converts the branches of a CASE, or the operands of a comparison."""
    known = [each for each in types if each != UNKNOWN]
    kinds = {each.kind for each in known}
    family = next((family for family in (NUMBERS, MOMENTS) if kinds <= set(family)), None)
    if not known:
        return UNKNOWN
    if family is None:
        return known[0] if len(kinds) == 1 else OTHER
    kind = max(kinds, key=family.index)
    places = {each.places for each in known}
    if kind == "numeric":
        return Type(kind, places.pop() if len(places) == 1 else None)
    return max((each for each in known if each.kind == kind), key=lambda each: each.bits)


# ---- literals


def number_of(node: Any) -> Decimal | None:
    """Return the number that a Value holds, as psycopg writes it. Return None for any other node or value."""
    if type(node) is not models.Value or type_of_field(field := declared_field(node)).kind not in NUMBERS:
        return None
    value = field.get_prep_value(node.value)
    if isinstance(value, float):
        return Decimal(float.__repr__(value)) if math.isfinite(value) else None
    return checked(Decimal(value)) if isinstance(value, int | Decimal) else None


def _literal(node: Any) -> Type | None:
    number = number_of(node)
    if number is None:
        declared = type_of_field(declared_field(node))
        return UNKNOWN if declared == TEXT or (node.value is None and declared.kind != "json") else None
    if number.as_tuple().exponent == 0 and -(2**63) <= number < 2**63:
        return INTEGER if -(2**31) <= number < 2**31 else BIGINT
    return Type("numeric", places_of(number))


# ---- nodes that pass a value on

CHOOSING: Final = (
    *(models.Case, functions.Coalesce, functions.Greatest, functions.Least, functions.NullIf),
    *(models.Max, models.Min, LagLeadFunction, functions.FirstValue, functions.LastValue, functions.NthValue),
)
"""The nodes whose result is the value of one of their branches."""


def with_branches(node: Any, change: Callable[[Any], Any]) -> Any:
    """Return a copy of one of the :data:`CHOOSING` nodes, with ``change`` applied to each branch."""
    copy = node.copy()
    if isinstance(node, models.Case):
        copy.cases = [each.copy() for each in node.cases]
        for each in copy.cases:
            each.result = change(each.result)
        copy.default = change(node.default)
    else:
        counts = isinstance(node, LagLeadFunction | functions.NthValue)  # the second argument counts rows
        copy.source_expressions = [
            each if counts and place == 1 else change(each) for place, each in enumerate(node.source_expressions)
        ]
    return copy


def branches(node: Any) -> list[Any]:
    """Return the branches of one of the :data:`CHOOSING` nodes."""
    if isinstance(node, models.Case):
        return [*(each.result for each in node.cases), node.default]
    found: list[Any] = node.source_expressions
    return [found[0], *found[2:]] if isinstance(node, LagLeadFunction | functions.NthValue) else found


def selected(query: Any) -> list[Any]:
    """Return the first column of a subquery, once for each part of a union."""
    if query.combinator and not any(part.default_cols for part in query.combined_queries):
        return [column for part in query.combined_queries for column in selected(part)]
    found = [*query.select, *query.annotation_select.values()][:1]
    if query.annotations and (present := reader.get()) is not None:
        present.read_within(query, found)
    return found


WRAPPED: Final[dict[type, Callable[[Any], Any]]] = {
    models.ExpressionWrapper: lambda node: node.expression,
    DatabaseDefault: lambda node: node.expression,
    models.Window: lambda node: node.source_expression,
    models.Subquery: lambda node: None if node.template != models.Subquery.template else node.query,
    Ref: lambda node: node.source,
    Formula: formula_of,
}
"""For each class of node that only wraps another expression, the function that returns the wrapped expression."""


def without_wrappers(node: Any) -> Any:
    """Return the node within any ExpressionWrapper."""
    return without_wrappers(node.expression) if type(node) is models.ExpressionWrapper else node


def unwrapped(node: Any) -> Any:
    """Return the node within any ExpressionWrapper, and the formula in place of a site's node."""
    node = without_wrappers(node)
    formula = formula_of(node)
    return node if formula is None else unwrapped(formula)


def passed_on(node: Any) -> list[Any]:
    """Return the expressions from which a node takes its value unchanged."""
    if isinstance(node, Query):
        return selected(node)
    if (formula := formula_of(node)) is not None:
        return [formula]
    if isinstance(node, CHOOSING):
        return branches(node)
    inner = rule_for(WRAPPED, node)
    return [found] if inner and (found := inner(node)) is not None else []


def _wrapped(node: Any) -> Type | None:
    inner = rule_for(WRAPPED, node)(node)
    found = OTHER if inner is None or (_is_guessed(inner) and not is_inferred(node)) else type_of(inner)
    return None if found == OTHER or (found == UNKNOWN and not is_sites(node)) else found


def _is_guessed(node: Any) -> bool:
    """Return whether a node is a project's own Func whose result type is unknown, or a subquery that selects one.

    Without an ``output_field``, Django assumes the type of the Func's operands, although its SQL may return any type.
    """
    if isinstance(node, Query):
        return any(map(_is_guessed, selected(node)))
    return isinstance(node, models.Func) and is_sites(node) and is_inferred(node) and not has_known_formula(node)


def _of_branches(nodes: list[Any]) -> Type | None:
    found = common_type(map(type_of, nodes))
    return None if found in {OTHER, UNKNOWN} else found


# ---- the elements of arrays


@memoized
def type_of_elements(array: Any) -> Type:
    """Return the type of an array expression's innermost elements. Decimals get the places that all of them need."""
    found = {each for origin in _origins(array) for each in _types_in(origin)} - {OTHER, UNKNOWN}
    common = common_type(found)
    places = [each.places for each in found]
    if common.kind == "numeric" and None not in places:
        return Type("numeric", max(each or 0 for each in places))
    return OTHER if common == UNKNOWN else common


def kinds_of_elements(array: Any) -> set[str]:
    """Return the known kinds of the values that an array expression may hold."""
    origins = (each for each in _origins(array) if not _is_empty(each))
    return {each.kind for origin in origins for each in _types_in(origin)} - {"other", "unknown"}


def collected_by(array: Any) -> list[Any]:
    """Return the expressions whose single values an array collects."""
    return [each for each in _origins(array) if not _is_array(each)]


def _is_array(node: Any) -> bool:
    return hasattr(column_field(declared_field(node)), "base_field")


def _is_empty(node: Any) -> bool:
    return type(node) is models.Value and (node.value is None or node.value == [])


def _origins(node: Any) -> list[Any]:
    """Return the expressions from which an array's elements originate.

    These are the single values that it collects, as with ArrayAgg, and the array columns, constants and casts whose
    elements it passes on.
    """
    sources = _sources_of_elements(node) if _is_array(node) else []
    return [origin for source in sources for origin in _origins(source)] or [node]


def _types_in(origin: Any) -> set[Type]:
    """Return the types that one of :func:`_origins` adds. A collected value keeps its own type."""
    if not _is_array(origin):
        is_list = type(origin) is models.Value and isinstance(origin.value, list)
        return _types_in_list(origin.value) if is_list and declared_field(origin) is None else {type_of(origin)}
    field = column_field(declared_field(origin))
    while hasattr(field, "base_field"):
        field = column_field(field.base_field)
    found = type_of_field(field)
    return {Type("numeric", 0) if found.kind == "numeric" and _is_empty(origin) else found}


def _types_in_list(value: Any) -> set[Type]:
    """Return the types of a list's elements. psycopg writes a single float as a decimal, but not one in a list."""
    if isinstance(value, list):
        return {each for inner in value for each in _types_in_list(inner)}
    return {FLOAT if isinstance(value, float) else type_of(models.Value(value))}


def _sources_of_elements(array: Any) -> list[Any]:
    """Return the values and the other arrays of which an array is made, or none if only its field tells its type."""
    if formula_of(array) is not None:
        return passed_on(array)
    if getattr(array, "function", None) == "ARRAY_AGG":
        return [array.source_expressions[0]]
    if str(getattr(array, "template", "")).startswith("ARRAY(") and hasattr(array, "query"):
        return [array.query]
    if _is_subscript(array):
        return [array.lhs]
    return passed_on(array)


def _is_subscript(node: Any) -> bool:
    """Return whether a node is an index or a slice of an array. Importing their classes would need psycopg."""
    kind = type(node)
    is_of_arrays = kind.__module__ == "django.contrib.postgres.fields.array"
    return is_of_arrays and kind.__name__ in {"IndexTransform", "SliceTransform"}


def _indexed(node: Any) -> Type | None:
    if not _is_subscript(node) or _is_array(node):
        return None
    found = type_of_elements(node.lhs)
    return found if found.kind in {*NUMBERS, *MOMENTS} else None


# ---- arithmetic


def operands(node: Any) -> list[Any]:
    """Return the arguments of a function, with the cast that Django adds where PostgreSQL takes no float."""
    if not isinstance(node, FixDecimalInputMixin):
        return list(node.source_expressions)
    wide: Any = models.DecimalField(max_digits=1000, decimal_places=15)
    return [
        functions.Cast(each, wide) if isinstance(declared_field(each), models.FloatField) else each
        for each in node.source_expressions  # type: ignore[attr-defined]
    ]


def _of_operator(symbol: str, first: Type, second: Type) -> Type | None:
    found = common_type((first, second))
    if found.kind not in NUMBERS:
        return None
    if symbol == "^":
        return NUMERIC if found.kind == "numeric" else FLOAT
    if symbol in {"<<", ">>"}:
        return first if first.kind == "integer" else found
    if found.kind != "numeric":
        return found
    if symbol == "/" or first.places is None or second.places is None:
        return NUMERIC
    return Type("numeric", first.places + second.places if symbol == "*" else max(first.places, second.places))


def _combined(node: Any) -> Type | None:
    first = type_of(node.lhs)
    second = type_of(node.rhs)
    kinds = {first.kind, second.kind}
    if node.connector == "||":
        return TEXT if kinds.isdisjoint(("json", "binary", "other")) else None
    if kinds.isdisjoint(("duration", "time", *MOMENTS)):
        return _of_operator(node.connector, first, second)
    if "duration" in kinds or ("time" in kinds and not kinds.isdisjoint(MOMENTS)):  # that time counts as a duration
        other = second if first == DURATION or second.kind in MOMENTS else first
        if other.kind == "date":
            return TIMESTAMP
        return other if other.kind in {"time", *MOMENTS} else DURATION
    if kinds == {"date", "integer"}:
        return Type("date")
    return DURATION if node.connector == "-" and (kinds <= set(MOMENTS) or kinds == {"time"}) else None


def _numeric_or_float(node: Any) -> Type | None:
    """Return the result of a function that PostgreSQL has for both types. An integer becomes a float."""
    found = common_type(map(type_of, operands(node)))
    whole = isinstance(node, functions.Ceil | functions.Floor | functions.Sign)
    if found.kind == "numeric":
        return Type("numeric", 0 if whole else None)
    return FLOAT if found.kind in NUMBERS else None


def _null_if(node: Any) -> Type | None:
    """Return the type of NULLIF.

    The first argument keeps its type if it is a date or a timestamp, or if both are integers. PostgreSQL compares
    those without converting them. Otherwise the result has the common type of both.
    """
    first, second = map(type_of, node.source_expressions)
    keeps = first.kind in MOMENTS or first.kind == second.kind == "integer"
    return first if keeps else _of_branches(node.source_expressions)


def _round(node: Any) -> Type:
    places = number_of(node.source_expressions[1])
    return Type("numeric", None if places is None else max(int(places), 0))


def _sum(node: Any) -> Type | None:
    found = type_of(node.source_expressions[0])
    if found.kind == "integer":
        return Type("numeric", 0) if found == BIGINT else BIGINT
    return found if found.kind in {"numeric", "float", "duration"} else None


def _mean(node: Any) -> Type | None:
    found = type_of(node.source_expressions[0])
    if found.kind in {"integer", "numeric"}:
        return NUMERIC
    return found if found in {FLOAT, DURATION} else None


def _truncated(node: Any) -> Type | None:
    """Return the type of a Trunc, or None if its declared type is right.

    PostgreSQL truncates even a date to a datetime. The AT TIME ZONE that Django writes turns a datetime with a zone
    into a timestamp without one, and the reverse.
    """
    if isinstance(node, functions.TruncDate) or isinstance(node.output_field, models.TimeField):
        return None
    zoned = settings.USE_TZ and isinstance(declared_field(node.lhs), models.DateTimeField)
    gives_timestamp = "datetime" if zoned else "timestamp"
    return TIMESTAMP if type_of(node.lhs).kind == gives_timestamp else Type("datetime")


TRIGONOMETRIC: Final = (
    *(functions.ACos, functions.ASin, functions.ATan, functions.ATan2, functions.Cos, functions.Cot),
    *(functions.Sin, functions.Tan, functions.Degrees, functions.Radians),
)

_RULES: Final[dict[type, Callable[[Any], Type | None]]] = {
    models.Value: _literal,
    Query: lambda node: _of_branches(selected(node)),
    **dict.fromkeys(WRAPPED, _wrapped),
    **dict.fromkeys(CHOOSING, lambda node: _of_branches(branches(node))),
    functions.NullIf: _null_if,
    CombinedExpression: _combined,
    TemporalSubtraction: lambda _: DURATION,
    functions.Abs: lambda node: _of_branches(node.source_expressions),
    functions.Mod: lambda node: _of_operator("%%", *map(type_of, operands(node))),
    functions.Round: _round,
    functions.Log: lambda _: NUMERIC,
    **dict.fromkeys((functions.Ceil, functions.Floor, functions.Sign), _numeric_or_float),
    **dict.fromkeys((functions.Exp, functions.Ln, functions.Power, functions.Sqrt), _numeric_or_float),
    **dict.fromkeys(TRIGONOMETRIC, lambda _: FLOAT),
    functions.Extract: lambda node: Type("numeric", 6 if node.lookup_name.lower() in {"epoch", "second"} else 0),
    TruncBase: _truncated,
    models.Transform: _indexed,
    models.Sum: _sum,
    **dict.fromkeys((models.Avg, models.StdDev, models.Variance), _mean),
    **dict.fromkeys((models.Count, functions.Rank, functions.DenseRank, functions.RowNumber), lambda _: BIGINT),
}
