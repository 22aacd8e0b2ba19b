"""A ``Func`` that calls one of PostgreSQL's everyday functions. Unlike raw SQL, it knows its arguments' types."""

from __future__ import annotations

import re
from contextlib import closing
from functools import partial
from typing import Any, Final

from django.db import models
from django.db.models.expressions import RawSQL
from django.db.models.functions import Now

from ...common.unhooked import UnhookedConnection
from ...sqlite import forking
from ...sqlite.determinism.functions import register
from ...sqlite.text import renamed
from ..containers import element_field, element_type, field_of, is_array
from ..functions.everyday import SIGNATURES
from ..translations import Sql
from . import casts, formulas
from .containers import array_operand, container_text
from .json import document
from .now import now_sql
from .sql import argument, by_django, call, fill, ordinary
from .types import UNKNOWN, type_of, type_of_field

_JSONB_SET: Final = re.compile(r"\bjsonb_set(?=\s*\()", re.IGNORECASE)
_CLOCKS: Final = {"current_timestamp": "{0}", "current_date": "substr({0}, 1, 10)", "current_time": "substr({0}, 12)"}


def translation(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of a node that writes its own, or None if it has no call that needs our help."""
    called = formulas.plain_call(node)
    name = "pg2_jsonb_set" if called == "jsonb_set" else called
    if name not in SIGNATURES:
        return _clock(node, compiler) or _with_our_jsonb_set(node, compiler)
    nodes = node.source_expressions
    if _is_the_projects(called, compiler.connection) or (name != called and _has_sqlites_path(nodes[1:2])):
        return None
    letters = next((each for each in SIGNATURES[name][1].split() if len(each) == len(nodes)), None)
    if letters is None:
        return None  # the function reports it
    array = next((field for field in map(field_of, (*nodes, node)) if is_array(field)), None)
    write = partial(_operand, array=array, as_texts=name == "array_to_string")
    parts = [
        argument(each, compiler, partial(write, letter.upper())) for letter, each in zip(letters, nodes, strict=True)
    ]
    zone = compiler.connection.timezone_name
    if name == "date_part" and type_of(nodes[1]).kind == "datetime" and zone not in {"UTC", None}:
        parts[1] = fill("iif(lower({0}) = 'epoch', pg1_rezone({1}, {2}, 'UTC'), {1})", *parts, ("%s", [zone]))
    sql, kind = call(name, *parts), type_of(node).kind
    if name == "date_trunc" and kind == "date":
        return fill("substr({0}, 1, 10)", sql)
    # Django takes char_length("name") for a text, and so compares it with one. The cast makes SQLite convert that.
    return fill("CAST({0} AS INTEGER)", sql) if kind == "integer" and name != "date_part" else sql


def _operand(letter: str, node: Any, compiler: Any, *, array: Any, as_texts: bool) -> Sql:
    """Return an argument in the form that a letter of ``SIGNATURES`` asks for. ``array`` is a field, or None."""
    is_null = type_of(node) == UNKNOWN and getattr(node, "value", None) is None
    if letter == "J" and not is_null:
        return document(node, compiler)
    if letter == "A" and array is not None:
        if as_texts and is_array(field_of(node)) and element_type(array, limits=False) not in {"text", "integer"}:
            return container_text(node, compiler)
        return array_operand(node, array, compiler, limits=False)
    if letter == "E" and array is not None and type_of(node) == UNKNOWN and not is_null:
        target = type_of_field(element_field(array))
        return document(node, compiler) if target.kind == "json" else casts.convert(node, compiler, target)
    return ordinary(node, compiler)


def _text_of(node: Any) -> str:
    if isinstance(node, RawSQL):
        return str(node.sql)
    return (formulas.template_of(node) or "") if isinstance(node, models.Func) else ""


def _clock(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of a node that only reads the clock, or None for any other. SQLite's keywords give UTC."""
    text, connection = _text_of(node).strip().lower(), compiler.connection
    if text == "now()" and not _is_the_projects("now", connection):
        return ordinary(Now(), compiler)
    if text in _CLOCKS and now_sql(connection.timezone_name) != now_sql("UTC"):
        return fill(_CLOCKS[text], ordinary(Now(), compiler))
    return None


def _with_our_jsonb_set(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of a template or a RawSQL that calls PostgreSQL's `jsonb_set`, or None for any other."""
    if not _JSONB_SET.search(text := _text_of(node)):
        return None
    values = list(map(models.Value, node.params)) if isinstance(node, RawSQL) else node.source_expressions
    if "'$" in text or _has_sqlites_path(values) or _is_the_projects("jsonb_set", compiler.connection):
        return None
    sql, params = by_django(node, compiler)
    return renamed(sql, {"jsonb_set": "pg2_jsonb_set"}), params


def _has_sqlites_path(nodes: list[Any]) -> bool:
    return any(isinstance(each, models.Value) and str(each.value).startswith("$") for each in nodes)


def _is_the_projects(name: str, connection: Any) -> bool:
    """Return whether the project or an extension has registered a function of this name."""
    if connection.connection is not None:
        return bool(connection.connection._is_projects_function(name))
    with forking.opening, closing(UnhookedConnection(":memory:")) as empty:  # a system check must not start a node
        return name in register(empty, connection.get_connection_params()["configuration"].node.registrars)[0].foreign
