"""The keys, lookups and constructors of JSON. Every JSON expression compiles to canonical text.

SQLite's own functions are several times as fast as Python's, but often need their operand more than once. So they
are used that way only on a column or on a key of a column, where the repetition cannot grow with the nesting.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product
from typing import Any

from django.db.models import Case, ExpressionWrapper, JSONField, Subquery, Value, lookups
from django.db.models.expressions import Col, DatabaseDefault, Ref
from django.db.models.fields import json as keys
from django.db.models.functions import Cast, Coalesce, JSONArray, JSONObject, NullIf
from django.db.models.sql import Query

from ....core.common.authorship import is_djangos
from ...functions import json as jsonb
from ..containers import computed, datetime_type, field_of, is_array, is_json, stored, written_type
from ..translations import Sql, translates, writes_own_sql
from .casts import as_text
from .sql import argument, call, fill, joined, ordinary
from .types import MOMENTS, NUMBERS, TIMESTAMP, formula_of, selected, type_of, type_of_elements, type_of_field

SPACED = "replace(replace(json_pretty({0}, ''), ',' || char(10), ', '), char(10), '')"
"""The template that adds the spaces of PostgreSQL's text to a canonical text."""
_MOST_TESTS = 16
"""The most keys or values of one lookup that are tested in plain SQL. With more, the lookup needs Python."""


def parameter(value: Any) -> Sql:
    return "%s", [value]


def literal(text: str) -> Sql:
    """Return a text as part of the SQL, since an index on an expression does not match a parameter."""
    return "'" + text.replace("'", "''").replace("%", "%%") + "'", []


def is_cheap(node: Any) -> bool:
    """Return whether an expression is a column, or a key of a column."""
    while isinstance(node, keys.KeyTransform):
        node = node.lhs
    return isinstance(node, Col | Ref)


def _is_canonical(node: Any) -> bool:
    if (formula := formula_of(node)) is not None:
        return _is_canonical(formula)
    if hasattr(node, "is_canonical"):
        return bool(node.is_canonical)
    if isinstance(node, Case):
        return all(map(_is_canonical, [node.default, *(each.result for each in node.cases)]))
    if isinstance(node, Coalesce | NullIf | ExpressionWrapper | DatabaseDefault):
        return all(map(_is_canonical, node.get_source_expressions()))
    if isinstance(node, Value):
        return node.value is None or type(field_of(node)) is JSONField
    if isinstance(node, Subquery | Query) and not writes_own_sql(node):
        return all(map(_is_canonical, selected(getattr(node, "query", node))))
    return not writes_own_sql(node) and is_djangos(type(node)) and is_json(field_of(node))


def document(node: Any, compiler: Any) -> Sql:
    """Compile an expression whose value is JSON, or is a text that PostgreSQL would read as JSON."""
    if _is_canonical(node):
        return ordinary(node, compiler)
    if isinstance(node, Value) and not is_json(field_of(node)):
        text = (
            node.value if isinstance(node.value, str) else compiler.connection.ops.adapt_json_value(node.value, None)
        )
        return parameter(computed(jsonb.canonical, text))
    return fill("pg1_json({0})", compiler.compile(node))


def constant(value: Any, lookup: Any, compiler: Any) -> str:
    """Return the canonical text of a Python value on the right side of a lookup."""
    field = field_of(lookup.lhs)
    return str(stored(field.get_db_prep_value(value, compiler.connection, prepared=True), field) or "null")


def _key(name: str) -> str:
    return f".{computed(jsonb.dump, name)}"


def _steps(node: Any) -> tuple[Any, list[Any]]:
    """Return the expression below a chain of keys, and the keys. As in Django, a single key may be an integer."""
    steps: list[Any] = []
    while isinstance(node, keys.KeyTransform):
        node, steps = node.lhs, [node.key_name, *steps]
    try:
        return node, [int(steps[0])] if len(steps) == 1 else steps
    except ValueError:
        return node, steps


def _paths(steps: list[Any]) -> list[Sql] | None:
    """Return each of SQLite's paths that the steps may mean, or None if Python must follow them.

    Among several steps, a number may be a position or a key. So `a`, `0` gives both `$."a"[0]` and `$."a"."0"`.
    """
    choices = []
    for step in steps:
        position = step if isinstance(step, int) else jsonb.index_of(step)
        if position is not None and abs(position) >= 2**31:
            return None
        as_position = [] if position is None else [f"[{'#' * (position < 0)}{position}]"]
        as_key = [_key(step)] if isinstance(step, str) else []
        choices.append(as_position + as_key)
    if sum(len(each) - 1 for each in choices) > 2:
        return None
    return [literal("$" + "".join(each)) for each in product(*choices)]


def located(node: Any, compiler: Any) -> tuple[Sql, Sql]:
    """Return a JSON expression as a document and a path, so that SQLite need not parse the value again."""
    root, steps = _steps(node)
    paths = _paths(steps)
    if paths and len(paths) == 1 and steps not in ([0], [-1]):
        return document(root, compiler), paths[0]
    return _value(node, compiler), literal("$")


def _value(node: Any, compiler: Any) -> Sql:
    root, steps = _steps(node)
    whole = document(root, compiler)
    paths = _paths(steps)
    if steps in ([0], [-1]):  # PostgreSQL takes a scalar for an array of one element
        if paths and is_cheap(root):
            return fill("CASE WHEN unicode({0}) IN (91, 123) THEN {0} -> {1} ELSE {0} END", whole, paths[0])
    elif paths and len(paths) == 1:
        return fill("({0} -> {1})", whole, paths[0])
    elif paths and is_cheap(root):
        return call("coalesce", *(fill("{0} -> {1}", whole, path) for path in paths))
    return call("pg1_json_get", whole, *map(parameter, steps))


@translates(keys.KeyTransform)
def _key_transform(node: Any, compiler: Any) -> Sql:
    if not isinstance(node, keys.KeyTextTransform):
        return _value(node, compiler)
    if not is_cheap(node):
        return fill("pg1_json_text({0})", _value(node, compiler))
    nested = SPACED.format("{0} -> {1}")
    cases = f"WHEN 'text' THEN {{0}} ->> {{1}} WHEN 'object' THEN {nested} WHEN 'array' THEN {nested}"
    template = f"CASE json_type({{0}}, {{1}}) {cases} ELSE nullif({{0}} -> {{1}}, 'null') END"
    return fill(template, *located(node, compiler))


@translates(keys.KeyTransformIsNull)
def _is_missing(node: Any, compiler: Any) -> Sql:
    return ordinary(lookups.IsNull(node.lhs, node.rhs), compiler)


@translates(keys.HasKeyLookup)
def _has_keys(node: Any, compiler: Any) -> Sql:
    lhs = node.lhs
    rhs = node.rhs
    needs_all = not isinstance(node, keys.HasAnyKeys)
    if isinstance(rhs, keys.KeyTransform):  # Django takes the keys of the right side for a path in the left side
        *path, rhs = map(str, _steps(rhs)[1])
        for step in path:
            lhs = keys.KeyTransform(step, lhs)
    whole = document(lhs, compiler)
    if hasattr(rhs, "as_sql"):
        return fill("pg1_json_has_keys({0}, json_array({1} || ''), 1)", whole, compiler.compile(rhs))
    names = [str(each) for each in (rhs if isinstance(rhs, list | tuple) else [rhs])]
    exact = fill(f"pg1_json_has_keys({{0}}, {{1}}, {needs_all:d})", whole, parameter(computed(jsonb.dump, names)))
    if not is_cheap(lhs) or not 0 < len(names) <= _MOST_TESTS:
        return exact
    template = "(instr({0}, {1}) AND CASE unicode({0}) WHEN 123 THEN {0} -> {2} IS NOT NULL ELSE {3} END)"
    tests = [fill(template, whole, parameter(_key(name)[1:]), parameter(f"${_key(name)}"), exact) for name in names]
    return fill("({0})", joined(" AND " if needs_all else " OR ", tests))


def _leaves(value: Any, path: str = "$") -> Iterator[tuple[str, Any]]:
    """Yield the path and the value of each leaf of a document. An array and an empty object count as leaves."""
    if isinstance(value, dict) and value:
        for name, each in value.items():
            yield from _leaves(each, path + _key(name))
    else:
        yield path, value


@translates(keys.DataContains, keys.ContainedBy)
def _containment(node: Any, compiler: Any) -> Sql:
    whole = document(node.lhs, compiler)
    text = constant(node.rhs, node, compiler) if node.rhs_is_direct_value() else None
    other = document(node.rhs, compiler) if text is None else parameter(text)
    if isinstance(node, keys.ContainedBy):
        return fill("pg1_json_contains({1}, {0})", whole, other)
    exact = fill("pg1_json_contains({0}, {1})", whole, other)
    if text is None or not is_cheap(node.lhs):
        return exact
    leaves = list(_leaves(jsonb.parse(text)))
    needed = []
    decisive = []
    for path, value in leaves[:_MOST_TESTS]:
        for each in value[:4] if isinstance(value, list) else [value]:
            if not isinstance(each, list | dict):
                needed.append(fill("instr({0}, {1})", whole, parameter(jsonb.by_value(jsonb.dump(each)))))
        if path != "$" and not isinstance(value, list | dict):
            texts = call("", *map(parameter, jsonb.spellings(jsonb.dump(value), 2) or ()))
            decisive.append(fill("coalesce({0} -> {1} IN {2}, {0} != {0})", whole, parameter(path), texts))
    return fill("({0})", joined(" AND ", [*needed, *decisive, *([exact] if len(decisive) < len(leaves) else [])]))


def to_json(node: Any, compiler: Any) -> Sql:
    """Compile an argument of a JSON function of SQLite, which gets the value that `to_jsonb()` would give."""
    field = field_of(node)
    kind = type_of(node).kind
    if is_json(field):
        return fill("json({0})", document(node, compiler))
    if is_array(field):
        sql = fill(f"pg1_to_json({{0}}, '{written_type(node, compiler.connection)}[]')", ordinary(node, compiler))
        return fill("json(replace({0}, ' ', 'T'))" if type_of_elements(node) == TIMESTAMP else "json({0})", sql)
    if kind in {"float", "datetime"}:
        name = kind if kind == "float" else datetime_type(compiler.connection)
        return fill(f"json(pg1_to_json({{0}}, '{name}'))", ordinary(node, compiler))
    if kind in {"integer", "inet", "other"}:
        return argument(node, compiler)
    # The concatenation keeps SQLite from embedding a text that one of its JSON functions has made.
    templates = {"numeric": "json(pg1_json({0}))", "boolean": "json({0})", "timestamp": "replace({0}, ' ', 'T')"}
    return fill(templates.get(kind, "({0} || '')"), argument(node, compiler, as_text))


@translates(JSONArray)
def _array(node: Any, compiler: Any) -> Sql:
    return call("json_array", *(to_json(_as_declared(each), compiler) for each in node.source_expressions))


def _as_declared(node: Any) -> Any:
    """Return an element of a JSONArray with the cast to its ``output_field`` that Django writes for PostgreSQL."""
    field = field_of(node)
    found = type_of(node)
    declared = type_of_field(field)
    kinds = {found.kind, declared.kind}
    converts = len(kinds) > 1 and (kinds <= {*MOMENTS} or kinds <= {*NUMBERS})
    rounds = kinds == {"numeric"} and declared.places not in {None, found.places}
    return Cast(node, field) if converts or rounds else node


@translates(JSONObject)
def _object(node: Any, compiler: Any) -> Sql:
    sources = node.source_expressions
    pairs = sorted(zip(sources[::2], sources[1::2], strict=True), key=lambda pair: jsonb.key_order(pair[0].value))
    return call(
        "json_object", *(part for key, value in pairs for part in (parameter(key.value), to_json(value, compiler)))
    )
