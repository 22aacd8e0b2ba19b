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


def _located(key: Any, compiler: Any) -> tuple[Sql, Sql]:
    """Return the document and the path of a key."""
    sql, params, _ = key.preprocess_lhs(compiler, compiler.connection)
    return (sql, params), ("%s", [by_django(key, compiler)[1][-1]])


def as_json(key: Any, compiler: Any) -> Sql:
    """Return the value of a key as the text of JSON."""
    return fill("({0} -> {1})", *_located(key, compiler))


def as_text(key: Any, compiler: Any) -> Sql:
    """Return the value of a key as a text without quotes, or NULL for JSON's null."""
    template = "CASE json_type({0}, {1}) WHEN 'text' THEN {0} ->> {1} WHEN 'null' THEN NULL ELSE {0} -> {1} END"
    return fill(template, *_located(key, compiler))


def for_result(key: Any, compiler: Any) -> Sql:
    """Return a selected key in a form from which its field reads the stored value."""
    if isinstance(key.output_field, models.JSONField):
        return as_json(key, compiler)
    template = "iif(json_type({0}, {1}) = 'integer' AND typeof({0} ->> {1}) = 'real', {0} -> {1}, {2})"
    return fill(template, *_located(key, compiler), ordinary(key, compiler))


def _further_test(value: Any) -> str | None:
    """Return the template that tells a constant from the other values which Django's SQL takes for it."""
    if value is None or isinstance(value, bool):
        return f"json_type({{0}}, {{1}}) = '{_WORDS[value]}'"
    if isinstance(value, str) and (value in _WORDS.values() or value.startswith(("[", "{"))):
        return "json_type({0}, {1}) = 'text'"
    if isinstance(value, list | dict):
        return "json_type({0}, {1}) <> 'text'"
    if isinstance(value, int) and not -(2**63) <= value < 2**63:
        return f"(json_type({{0}}, {{1}}) = 'real' OR {{0}} -> {{1}} = '{value:d}')"
    return None


def _is_on_key(lookup: Any) -> bool:
    return type(lookup.lhs) is KeyTransform and lookup.rhs_is_direct_value()


def equality(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of `exact` on a key."""
    if not _is_on_key(node) or (test := _further_test(node.rhs)) is None:
        return None
    return fill("({0} AND {1})", by_django(node, compiler), fill(test, *_located(node.lhs, compiler)))


def membership(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of `in` on a key."""
    values = [each for each in node.rhs if each is not None] if _is_on_key(node) else []
    if len(values) > _MOST_VALUES or not any(map(_further_test, values)):
        return None
    return fill("({0})", joined(" OR ", [compiler.compile(KeyTransformExact(node.lhs, each)) for each in values]))


def as_scalar(node: Any) -> Any:
    """Return a node that may be converted to a number or a time: the text of a key, or any other node as it is."""
    return Rewritten(node, as_text, models.TextField()) if is_key(node) else node
