"""Comparing, sorting and grouping of JSON and arrays by value, and not by their stored text."""

from __future__ import annotations

from copy import copy
from typing import Any

from django.core.exceptions import EmptyResultSet
from django.db.models import BinaryField, Case, Count, OrderBy, TextField, Value, lookups
from django.db.models.expressions import ColPairs, ExpressionList, Ref
from django.db.models.fields import json as keys
from django.db.models.functions import Coalesce, Greatest, Least, NullIf
from django.db.models.sql.compiler import PositionRef

from ...functions import arrays
from ...functions import json as jsonb
from ...functions.collation import CONTAINER_ORDERS, EN_US
from ..collation.derivation import Collated, default_collation
from ..containers import (
    computed,
    element_field,
    element_type,
    field_of,
    is_array,
    is_container,
    is_json,
    stored_array,
)
from ..translations import Sql, is_array_constructor, translates
from .containers import (
    array_operand,
    refuse_mixed_arrays,
    refuse_mixed_elements,
    refuse_texts_as_elements,
)
from .json import constant, document, is_cheap, located, parameter
from .sql import NO_COLLATION, OPERATORS, PartitionKey, Rewritten, argument, call, fill, ordinary, refusal, replaced
from .types import TEXT, branches, rule_for, type_of_field

_MOST_SPELLINGS = 64
_MOST_PARAMETERS = 10_000
"""The most spellings that an equality of JSON lists for one value, and for all its values together."""


def _equality_key(node: Any, compiler: Any) -> Sql:
    """Compile a JSON expression as a text that is the same for all equal values."""
    template = "CASE WHEN instr({0}, '.0') THEN pg1_json_value({0}) ELSE {0} END"
    return fill(template if is_cheap(node) else "pg1_json_value({0})", document(node, compiler))


def by_value(node: Any) -> Any:
    """Return the expression to group or partition by, which differs from the given one only for JSON."""
    return Rewritten(node, _equality_key, TextField()) if is_json(field_of(node)) else node


def _order_key(node: Any, compiler: Any) -> Sql:
    return call(f"{prefix(field_of(node), compiler)}_order", ordinary(node, compiler))


def sortable(node: Any) -> Any:
    """Return the expression to sort by, which differs from the given one only for a container."""
    return Rewritten(node, _order_key, BinaryField()) if is_container(field_of(node)) else node


def prefix(field: Any, compiler: Any) -> str:
    """Return the name of a container's collation, with which the names of its SQL functions begin."""
    if is_array(field) and element_type(field) in {"json", "inet"}:
        raise refusal("the order of arrays of JSON values or IP addresses", "Use one element, as in field__0.")
    element = element_field(field)
    has_text = is_json(field) or (type_of_field(element) == TEXT and not getattr(element, "db_collation", None))
    family = EN_US if has_text and default_collation(compiler) == EN_US else "pg1"
    return f"{family}_json" if is_json(field) else f"{family}_array"


def collated(expression: Any, field: Any) -> Any:
    """Return a container with the collation that orders it, for places that need the value as well as its order."""

    def write(node: Any, compiler: Any) -> Sql:
        return fill(f"{{0}} COLLATE {prefix(field, compiler)}", ordinary(node, compiler))

    return Collated(expression, write, TextField())


def _text_of(value: Any, node: Any, compiler: Any) -> str | None:
    """Return the stored text of an operand of a lookup, or None unless the operand is a Python value."""
    field = field_of(node.lhs)
    if hasattr(value, "as_sql"):
        return None
    if is_json(field):
        return constant(value, node, compiler)
    return stored_array(field.get_db_prep_value(value, compiler.connection, prepared=True), field, limits=False)


def _operand(value: Any, node: Any, compiler: Any) -> Sql:
    field = field_of(node.lhs)
    if not hasattr(value, "as_sql"):
        return parameter(_text_of(value, node, compiler))
    return document(value, compiler) if is_json(field) else array_operand(value, field, compiler, limits=False)


@translates(Case, Coalesce, Greatest, Least, NullIf)
def _mixed_arrays(node: Any, _compiler: Any) -> None:
    if is_array(field_of(node)):
        refuse_mixed_arrays([each for each in branches(node) if type(each) is not Value])
        refuse_mixed_elements(node)
        refuse_texts_as_elements(node, branches(node))


@translates(keys.KeyTransformExact, keys.KeyTransformIn, keys.KeyTransformNumericLookupMixin)
def _key_as_text(node: Any, compiler: Any) -> Sql | None:
    """Compile a lookup on ``KT()`` as one on any other text."""
    if is_json(field_of(node.lhs)):
        return None
    plain = copy(node)
    plain.__class__ = TextField().get_lookup(node.lookup_name)
    plain.rhs = "null" if node.rhs is None else node.rhs
    return ordinary(plain, compiler)


@translates(lookups.Exact, lookups.In)
def _equality(node: Any, compiler: Any) -> Sql | None:
    field = field_of(node.lhs)
    rhs = node.rhs
    if not is_container(field):
        return None
    if isinstance(node, lookups.Exact):
        values = [rhs]
        if rhs is None:
            node.process_rhs(compiler, compiler.connection)  # since Django 6.1, this warns
    elif isinstance(rhs, ExpressionList):
        values = rhs.get_source_expressions()
    elif node.rhs_is_direct_value():
        if not (values := [each for each in rhs if each is not None]):
            raise EmptyResultSet
    elif is_array(field):
        return None
    else:
        compiler.row_sets.append(rhs)
        template = "{0} IN (WITH pg1_rows(value) AS {1} SELECT pg1_json_value(value) FROM pg1_rows)"
        rows = lookups.In.process_rhs(node, compiler, compiler.connection)
        return fill(template, _equality_key(node.lhs, compiler), rows)
    if is_json(field):
        return _json_among(node, values, compiler)
    others = call("", *(_operand(each, node, compiler) for each in values))
    return fill("{0} IN {1}", ordinary(node.lhs, compiler), others)


def _json_among(node: Any, values: list[Any], compiler: Any) -> Sql:
    """Return the test whether a JSON expression equals one of some values.

    Equal values may be stored as different texts, such as 1 and 1.0. If possible, the SQL lists all those spellings,
    since that needs no Python, and lets an index find them.
    """
    lhs = document(node.lhs, compiler)
    texts = [_text_of(each, node, compiler) for each in values]
    spellings = [text and jsonb.spellings(text, _MOST_SPELLINGS) for text in texts]
    if all(spellings) and len(listed := [text for each in spellings for text in each or ()]) <= _MOST_PARAMETERS:
        return fill("{0} IN {1}", lhs, call("", *map(parameter, listed)))
    others = [
        _equality_key(each, compiler) if text is None else parameter(jsonb.by_value(text))
        for each, text in zip(values, texts, strict=True)
    ]
    exact = fill("{0} IN {1}", _equality_key(node.lhs, compiler), call("", *others))
    if len(texts) > 1 or texts[0] is None or not is_cheap(node.lhs):
        return exact
    start = jsonb.common_start(texts[0])  # lets an index narrow the search
    return fill("({0} BETWEEN {1} AND {2} AND {3})", lhs, parameter(start), parameter(f"{start}\x7f"), exact)


def _sort_key(value: Any, node: Any, compiler: Any) -> Sql:
    field = field_of(node.lhs)
    name = prefix(field, compiler)
    if hasattr(value, "as_sql"):
        return call(f"{name}_order", _operand(value, node, compiler))
    order = CONTAINER_ORDERS.get(name, jsonb.order if is_json(field) else arrays.order)
    key = computed(order, _text_of(value, node, compiler))
    # A key contains NUL, so profilers such as django-silk could not store it as a parameter's text.
    return parameter(None) if key is None else (f"X'{key.hex()}'", [])


@translates(*OPERATORS)
def _inequality(node: Any, compiler: Any) -> Sql | None:
    if not is_container(field := field_of(node.lhs)):
        return None
    sign = rule_for(OPERATORS, node)
    exact = fill(f"{{0}} {sign} {{1}}", _sort_key(node.lhs, node, compiler), _sort_key(node.rhs, node, compiler))
    text = _text_of(node.rhs, node, compiler) if is_cheap(node.lhs) else None
    if text is not None and '"' in text and prefix(field, compiler) in CONTAINER_ORDERS:
        return exact  # SQLite would compare the texts by code points
    if text is not None and is_array(field) and not is_array(field.base_field):
        template = f"CASE WHEN {{0}} ->> 0 != {{1}} ->> 0 THEN {{0}} ->> 0 {sign} {{1}} ->> 0 ELSE {{2}} END"
        return fill(template, ordinary(node.lhs, compiler), parameter(text), exact)
    if text is None or text[0] not in '"-0123456789':
        return exact
    # SQLite decides between two strings, and between two numbers unless it finds them equal.
    kinds = "('text')" if text[0] == '"' else "('integer', 'real')"
    template = (
        f"CASE WHEN json_type({{0}}, {{1}}) IN {kinds} AND {{0}} ->> {{1}} != {{2}} ->> '$' "
        f"THEN {{0}} ->> {{1}} {sign} {{2}} ->> '$' ELSE {{3}} END"
    )
    return fill(template, *located(node.lhs, compiler), parameter(text), exact)


@translates(lookups.Range)
def _range(node: Any, compiler: Any) -> Sql | None:
    if not is_container(field_of(node.lhs)):
        return None
    ends = node.rhs if node.rhs_is_direct_value() else node.rhs.get_source_expressions()
    return fill("{0} BETWEEN {1} AND {2}", *(_sort_key(each, node, compiler) for each in (node.lhs, *ends)))


@translates(OrderBy)
def _order(node: Any, compiler: Any) -> Sql | None:
    source = node.expression
    field = field_of(node.expression)
    if not is_container(field) or not compiler.query.alias_cols:  # an index keeps the stored text
        return None
    node = node.copy()
    if compiler.query.combinator:  # a union can be sorted only by its columns
        node.expression = collated(source, field)
    elif isinstance(source, PositionRef):  # a function cannot take a position
        name = vars(source)["refs"]
        (selected,) = source.get_source_expressions()
        node.expression = sortable(Ref(name, selected) if getattr(compiler, "qualify", None) else selected)
    else:
        node.expression = sortable(source)
    return ordinary(node, compiler)


@translates(PartitionKey)
def _partition_key(node: Any, compiler: Any) -> Sql:
    return argument(by_value(node.source_expressions[0]), compiler)


@translates(Count)
def _count(node: Any, compiler: Any) -> Sql | None:
    if not node.distinct or not is_json(field_of(node.source_expressions[0])):
        return None
    return ordinary(replaced(node, source_expressions=[by_value(node.source_expressions[0])]), compiler)


@translates(Greatest, Least, NullIf)
def _choice(node: Any, compiler: Any) -> Sql | None:
    field = next(filter(is_container, map(field_of, node.source_expressions)), None)
    if field is None:
        return None
    sources = [collated(each, field) for each in node.source_expressions]
    return fill(NO_COLLATION, compiler.compile(replaced(node, source_expressions=sources, output_field=TextField())))


class GroupingByValue:
    """The part of the compiler of SELECT that treats equal JSON values as one, such as 1 and 1.0."""

    query: Any
    as_key: Any

    def collapse_group_by(self, expressions: Any, having: Any) -> list[Any]:
        # For a list in a lookup on an aggregate, Django groups by PostgreSQL's `ARRAY[...]`.
        lists = [part for each in expressions if is_array_constructor(each) for part in each.source_expressions]
        parts = [each for each in expressions if not is_array_constructor(each)]
        parts += [column for each in lists for column in each.get_group_by_cols()]
        return list(map(by_value, super().collapse_group_by(parts, having)))  # type: ignore[misc]

    def get_group_by(self, select: Any, order_by: Any) -> Any:
        query = self.query
        if query.group_by is not None or not query.distinct or query.distinct_fields:
            return super().get_group_by(select, order_by)  # type: ignore[misc]
        columns = [self.as_key(each) for each, _, _ in select]
        # An OrderBy among the columns is a sort key, which is already the same for equal values.
        merged = [not isinstance(each, OrderBy) and is_json(field_of(each)) for each in columns]
        if (
            not any(merged)
            or getattr(self, "qualify", None)
            or any(each.contains_over_clause or isinstance(each, ColPairs) for each in columns)
            or any(getattr(each, "target", None) is query.get_meta().pk for each in columns)
        ):
            return []
        # DISTINCT compares the texts, so GROUP BY must merge the equal values first.
        return [
            ordinary(by_value(each), self) if merged[place] else (str(place + 1), ())
            for place, each in enumerate(columns)
        ]
