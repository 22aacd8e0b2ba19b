"""The conversions from and to JSON and arrays: Python values, casts, text lookups, and assignments to columns."""

from __future__ import annotations

from typing import Any

from django.db.models import TextField, Value, lookups
from django.db.models.expressions import Col, CombinedExpression
from django.db.models.fields import json as keys
from django.db.models.functions import Cast, ConcatPair

from ..containers import (
    element_field,
    element_type,
    field_of,
    is_array,
    is_container,
    is_json,
    stored_array,
    written_type,
)
from ..translations import Sql, is_array_constructor, translates
from .json import SPACED, document, parameter
from .sql import Rewritten, argument, call, fill, ordinary, refusal, replaced
from .types import NUMBERS, OTHER, TEXT, kinds_of_elements, type_of, type_of_elements, type_of_field


def _field_of_elements(values: Any) -> Any:
    """Return the field that Django would guess for the elements of nested lists, or None."""
    if isinstance(values, list | tuple):
        return next((field for field in map(_field_of_elements, values) if field is not None), None)
    return field_of(Value(values))


def _prepared(value: Any, field: Any, connection: Any) -> Any:
    if isinstance(value, list | tuple):
        return [_prepared(each, field, connection) for each in value]
    return value if field is None else field.get_db_prep_value(value, connection)


@translates(Value)
def _array_value(node: Any, compiler: Any) -> Sql | None:
    field = field_of(node)
    if is_array(field):
        prepare = field.get_db_prep_save if node.for_save else field.get_db_prep_value
        return parameter(stored_array(prepare(node.value, compiler.connection), field))
    if is_untyped_list(node):
        field = _field_of_elements(node.value)
        return parameter(stored_array(_prepared(node.value, field, compiler.connection), field, limits=False))
    return None


def element(node: Any, compiler: Any) -> Sql:
    """Compile an expression as an argument of `json_array()` or `json_group_array()` that builds an array."""
    field = field_of(node)
    sql = argument(node, compiler)
    if is_array(field) or is_untyped_list(node):
        return fill("json({0})", sql)
    if type_of_field(field).kind == "binary":
        return fill("rtrim(substr(nullif(quote({0}), 'NULL'), 3), '''')", sql)
    # The concatenation keeps SQLite from embedding a text that one of its JSON functions has made.
    return fill("({0} || '')", sql) if is_json(field) or isinstance(node, keys.KeyTextTransform) else sql


def array_operand(node: Any, field: Any, compiler: Any, *, limits: bool = True, cuts: bool = True) -> Sql:
    """Compile an expression as an array of the given field's type; see :func:`element_type`."""
    wanted = element_type(field, compiler.connection, limits=limits, cuts=cuts)
    source = field_of(node)
    if isinstance(node, Value) and (source is None or is_array(source)):
        value = _prepared(node.value, element_field(field), compiler.connection)
        return parameter(stored_array(value, field, limits=limits))
    if is_array_constructor(node):
        sql = call("json_array", *(element(each, compiler) for each in node.source_expressions))
    elif not is_array(source) and type_of(node).kind in {"text", "unknown"}:
        return fill(f"pg1_array_from_text({{0}}, '{wanted}')", ordinary(node, compiler))
    elif not is_array(source) and type_of(node).kind != "other":
        raise refusal(f"a cast from {type_of(node).kind} to an array", "PostgreSQL has no such cast either.")
    else:
        sql = ordinary(node, compiler)
        given = element_type(source, compiler.connection, limits=limits)
        if given == wanted and isinstance(node, Col):
            return sql
        if given == "boolean":  # a cast writes `true`, and the text of an array `t`
            sql = fill("pg1_to_json({0}, 'boolean[]')", sql)
        elif wanted.startswith(("text", "varchar")) and not given.startswith("text"):
            return fill(f"pg1_array_from_text({{0}}, '{wanted}')", container_text(node, compiler))
    return fill(f"pg1_array({{0}}, '{wanted}')", sql)


def container_text(node: Any, compiler: Any) -> Sql:
    """Compile a container as PostgreSQL's text."""
    field = field_of(node)
    if is_json(field):
        return fill(SPACED, document(node, compiler))
    return fill(f"pg1_array_text({{0}}, '{written_type(node, compiler.connection)}')", ordinary(node, compiler))


def as_scalar(node: Any, target: Any) -> Any:
    """Return an expression that can be converted to a field that is no container: the node itself, or its text."""
    field = field_of(node)
    kind = type_of_field(target).kind
    if not is_container(field) or kind == "other":
        return node
    if kind == "text":
        return Rewritten(node, container_text, TextField())
    if not is_json(field) or kind not in {*NUMBERS, "boolean"}:
        raise refusal(f"a cast from {type(field).__name__} to {kind}", "PostgreSQL has no such cast either.")
    template = f"pg1_json_scalar({{0}}, '{kind}')"
    return Rewritten(node, lambda each, compiler: fill(template, document(each, compiler)), TextField())


def as_container(node: Any, target: Any, *, cuts: bool = True) -> Any:
    """Return an expression whose value is converted to the type of a JSONField or an ArrayField."""
    if is_json(target):
        return Rewritten(node, document, target)
    return Rewritten(node, lambda each, compiler: array_operand(each, target, compiler, cuts=cuts), target)


@translates(Cast)
def _cast(node: Any, compiler: Any) -> Sql | None:
    (source,) = node.source_expressions
    target = node.output_field
    if is_container(target):
        return ordinary(as_container(source, target), compiler)
    scalar = as_scalar(source, target)
    return None if scalar is source else ordinary(Cast(scalar, target), compiler)


@translates(CombinedExpression)
def _operator(node: Any, _compiler: Any) -> None:
    if is_container(field_of(node.lhs)) or is_container(field_of(node.rhs)):
        raise refusal(f"the operator {node.connector} on JSON or arrays", "Cast a key, or compute in Python.")


def is_untyped_list(node: Any) -> bool:
    """Return whether a node is a list without an ``output_field``, which psycopg sends as an array."""
    return isinstance(node, Value) and isinstance(node.value, list) and field_of(node) is None


def _mixed_arrays() -> Exception:
    return refusal(
        "a choice between arrays of different types, or a mix of their elements",
        "Cast them to one type, with the same decimal places. This includes a default and an appended value.",
    )


def refuse_mixed_arrays(nodes: list[Any]) -> None:
    """Refuse a choice between arrays of different types, since all would be read alike."""
    filled = (each for each in nodes if type(each) is not Value or each.value)
    arrays = (each for each in filled if is_array(field_of(each)) or is_untyped_list(each))
    if len({type_of_elements(each)._replace(bits=0) for each in arrays} - {OTHER}) > 1:
        raise _mixed_arrays()


def refuse_texts_as_elements(array: Any, nodes: list[Any]) -> None:
    """Refuse a list of texts as a choice for an array of another type, since the texts would stay as they are."""
    has_texts = any(is_untyped_list(each) and type_of_field(_field_of_elements(each.value)) == TEXT for each in nodes)
    if has_texts and type_of_elements(array).kind not in {"text", "inet", "other"}:
        raise _mixed_arrays()


def refuse_mixed_elements(array: Any) -> None:
    """Refuse an array whose elements would be stored in different forms. All numbers have the same form."""
    kinds = kinds_of_elements(array)
    if len(kinds) > 1 and not kinds <= {*NUMBERS}:
        raise _mixed_arrays()


@translates(ConcatPair)
def _concatenation(node: Any, compiler: Any) -> Sql | None:
    if not any(is_array(field_of(each)) for each in node.source_expressions):
        return None
    parts = (as_scalar(each, TextField()) for each in node.source_expressions)
    return ordinary(ConcatPair(*parts, output_field=TextField()), compiler)


@translates(lookups.PatternLookup, lookups.IExact, lookups.Regex)
def _text_lookup(node: Any, compiler: Any) -> Sql | None:
    if node.rhs is None and isinstance(node.lhs, keys.KeyTextTransform):  # since Django 6.1, this finds JSON's null
        return fill("{0} = 'null'", ordinary(keys.KeyTransform(node.lhs.key_name, node.lhs.lhs), compiler))
    if not is_array(field_of(node.lhs)):
        return None
    return ordinary(replaced(node, lhs=as_scalar(node.lhs, TextField())), compiler)
