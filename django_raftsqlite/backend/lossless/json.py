"""The keys of JSON. Django's SQL gives the text "1" for the number 1, and a float for an integer beyond 64 bits."""

from __future__ import annotations

from typing import Any, Final

from django.db import models
from django.db.models.fields.json import KeyTextTransform, KeyTransform, KeyTransformExact

from ..postgresql.expressions.sql import Rewritten, by_django, fill, joined, ordinary
from ..postgresql.translations import Sql

_WORDS: Final = {True: "true", False: "false", None: "null"}
_MOST_VALUES: Final = 50


def is_key(node: Any) -> bool:
    """Return whether a node is the value of a key, as JSON or as text."""
    return type(node) in {KeyTransform, KeyTextTransform}


def located(key: Any, compiler: Any) -> tuple[Sql, Sql]:
    """Return the document and the path of a key."""
    sql, params, _ = key.preprocess_lhs(compiler, compiler.connection)
    return (sql, params), ("%s", [by_django(key, compiler)[1][-1]])


def as_json(key: Any, compiler: Any) -> Sql:
    """Return the value of a key as the text of JSON."""
    return fill("({0} -> {1})", *located(key, compiler))


def as_text(key: Any, compiler: Any) -> Sql:
    """Return the value of a key as a text without quotes, or NULL for JSON's null."""
    template = "CASE json_type({0}, {1}) WHEN 'text' THEN {0} ->> {1} WHEN 'null' THEN NULL ELSE {0} -> {1} END"
    return fill(template, *located(key, compiler))


def for_result(key: Any, compiler: Any) -> Sql:
    """Return a selected key in a form from which its field reads the stored value."""
    if isinstance(key.output_field, models.JSONField):
        return as_json(key, compiler)
    template = "iif(json_type({0}, {1}) = 'integer' AND typeof({0} ->> {1}) = 'real', {0} -> {1}, {2})"
    return fill(template, *located(key, compiler), ordinary(key, compiler))


def _further_test(value: Any) -> str | None:
    """Return the template of a test that must be added to Django's `exact`, or None if Django's SQL is enough.

    For example, Django's SQL finds both JSON's `true` and the text "true" for either constant. In the template, `{0}`
    is the document and `{1}` the path.
    """
    if value is None or isinstance(value, bool):
        return f"json_type({{0}}, {{1}}) = '{_WORDS[value]}'"
    if isinstance(value, str) and (value in _WORDS.values() or value.startswith(("[", "{"))):
        return "json_type({0}, {1}) = 'text'"
    if isinstance(value, list | dict):
        return "json_type({0}, {1}) <> 'text'"
    if isinstance(value, int) and not -(2**63) <= value < 2**63:
        return f"(json_type({{0}}, {{1}}) = 'real' OR {{0}} -> {{1}} = '{value:d}')"
    return None


def _constant(operand: Any) -> Any:
    """Return the value of a constant of JSON, such as Django 6.1's JSONNull(). Return any other operand as it is."""
    is_constant = isinstance(operand, models.Value) and isinstance(operand.output_field, models.JSONField)
    return operand.value if is_constant else operand


def equality(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of `exact` on a key."""
    if type(node.lhs) is not KeyTransform or (test := _further_test(_constant(node.rhs))) is None:
        return None
    return fill("({0} AND {1})", by_django(node, compiler), fill(test, *located(node.lhs, compiler)))


def equality_without_case(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of `iexact=None` on a key, which Django 6.1 takes for `exact`."""
    if node.rhs is not None:
        return None
    return equality(KeyTransformExact(KeyTransform(node.lhs.key_name, node.lhs.lhs), None), compiler)


def membership(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of `in` on a key."""
    listed = node.rhs if node.rhs_is_direct_value() else getattr(node.rhs, "source_expressions", ())
    values = [each for each in listed if each is not None] if type(node.lhs) is KeyTransform else []
    constants = list(map(_constant, values))
    if any(hasattr(each, "as_sql") for each in constants) or not any(map(_further_test, constants)):
        return None
    if len(values) > _MOST_VALUES:
        return None
    return fill("({0})", joined(" OR ", [compiler.compile(KeyTransformExact(node.lhs, each)) for each in constants]))


def as_number(key: Any, compiler: Any) -> Sql:
    """Return the value of a key for a cast to a number or a boolean, in which `true` is 1."""
    return fill("({0} ->> {1})", *located(key, compiler))


def as_scalar(node: Any) -> Any:
    """Return a node that may be converted to a number or a time: the text of a key, or any other node as it is."""
    return Rewritten(node, as_text, models.TextField()) if is_key(node) else node
