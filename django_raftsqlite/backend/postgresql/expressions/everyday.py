"""A ``Func`` that calls one of PostgreSQL's everyday functions. Unlike raw SQL, it knows its arguments' types."""

from __future__ import annotations

import re
from functools import partial
from typing import Any, Final

from django.db import models
from django.db.models.expressions import RawSQL
from django.db.models.functions import Now

from ....core.sqlite.text import masked, renamed
from ...functions.everyday import SIGNATURES
from ..containers import element_field, field_of, is_array
from ..translations import Sql
from . import calls, casts, formulas
from .calls import is_the_projects, text_of
from .containers import array_operand, container_text, is_untyped_list, refuse_mixed_elements
from .json import document
from .now import CLOCKS, now_sql
from .sql import argument, by_django, call, fill, ordinary
from .types import MOMENTS, NUMBERS, UNKNOWN, type_of, type_of_elements, type_of_field

_JSONB_SET: Final = re.compile(r"\bjsonb_set(?=\s*\()", re.IGNORECASE)
_UNREAD: Final = models.Value(None)


def translation(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of a node that writes its own, or None if it has no call that needs our help."""
    found = _plain_call(node, compiler) or _clock(node, compiler) or _in_template(node, compiler)
    found = _with_our_jsonb_set(node, compiler, found)
    if isinstance(node, models.Func | RawSQL) and type_of(node).kind == "date":
        found = found or by_django(node, compiler)
        if calls.deciding_function(found[0]) == "date_trunc" and not is_the_projects(
            "date_trunc", compiler.connection
        ):
            return fill("substr({0}, 1, 10)", found)
    return found


def _plain_call(node: Any, compiler: Any) -> Sql | None:
    called = formulas.plain_call(node)
    name = "pg2_jsonb_set" if called == "jsonb_set" else called
    if name not in SIGNATURES or is_the_projects(called, compiler.connection):
        return None
    nodes = node.source_expressions
    if name in calls.OF_ARGUMENT:
        refuse_mixed_elements(node)
    if (name != called and _has_sqlites_path(nodes[1:2])) or not (parts := _arguments(name, nodes, node, compiler)):
        return None
    return fill("CAST({0} AS INTEGER)" if is_cast(node) else "{0}", call(name, *parts))


def is_cast(node: Any) -> bool:
    """Return whether a node is a call within a cast to an integer, which stored indexes have in their text."""
    if formulas.plain_call(node) not in SIGNATURES or type_of(node).kind != "integer":
        return False
    return calls.is_inferred(node) or type_of_field(node.output_field).kind == "integer"


def _arguments(name: str, nodes: list[Any], whole: Any, compiler: Any) -> list[Sql]:
    """Return a call's arguments in the forms that the function takes. It reports a wrong number of them itself."""
    letters = next((each for each in SIGNATURES[name][1].split() if len(each) == len(nodes)), "")
    array = next((field for field in map(field_of, (*nodes, whole)) if is_array(field)), None)
    if array is None and letters == "ae" and isinstance(nodes[0], models.Value) and type_of(nodes[1]).bits:
        array = calls.array_of(field_of(nodes[1]))  # a list of texts takes the type of the element
    write = partial(_operand, array=array, as_texts=name == "array_to_string")
    parts = [
        argument(each, compiler, partial(write, letter.upper())) for letter, each in zip(letters, nodes, strict=False)
    ]
    zone = compiler.connection.timezone_name
    if parts and name == "date_part" and type_of(nodes[1]).kind == "datetime" and zone not in {"UTC", None}:
        parts[1] = fill("iif(lower({0}) = 'epoch', pg1_rezone({1}, {2}, 'UTC'), {1})", *parts, ("%s", [zone]))
    return parts


def _in_template(node: Any, compiler: Any) -> Sql | None:
    """Return a template's SQL only if an argument needs another form, since an index may have its text."""
    text = text_of(node) if isinstance(node, models.Func) else ""
    sources = {f"_{place}": each for place, each in enumerate(getattr(node, "source_expressions", ()))}
    changes = _converted_arguments(text, sources, compiler)
    if not changes:
        return None
    for found in re.finditer(r"\b_\d+\b", masked(text)):
        if found[0] in sources and not any(start <= found.start() < stop for start, stop in changes):
            changes[found.span()] = argument(sources[found[0]], compiler)
    return _spliced(text, changes)


def _converted_arguments(text: str, sources: dict[str, Any], compiler: Any) -> dict[tuple[int, int], Sql]:
    """Return the SQL of each argument that needs another form, by its span in a template's text."""
    changes: dict[tuple[int, int], Sql] = {}
    for name, _, places in calls.calls_in(text):
        if not name.startswith(("array_", "date_part")) or name not in SIGNATURES:
            continue
        words = [text[place].strip() for place in places]
        nodes = [sources.get(word) or _literal(word) for word in words]
        is_local_time = name == "date_part" and words[0].lower() != "'epoch'" and words[0] not in sources
        if is_local_time or is_the_projects(name, compiler.connection):
            continue
        for place, each, sql in zip(places, nodes, _arguments(name, nodes, None, compiler), strict=False):
            if each is not _UNREAD and fill("{0}", sql) != fill("{0}", argument(each, compiler)):
                changes[place.start, place.stop] = sql
    return changes


def _spliced(text: str, changes: dict[tuple[int, int], Sql]) -> Sql:
    """Return a template's text as SQL, with each span of ``changes`` replaced."""
    written = ""
    params: list[Any] = []
    end = 0
    for (start, stop), (sql, its_params) in sorted(changes.items()):
        written += text[end:start].replace("%", "%%") + sql
        params += its_params
        end = stop
    return written + text[end:].replace("%", "%%"), params


def _literal(word: str) -> Any:
    """Return the Value for a string in SQL. Any other SQL stays as it is, and so does an array that is JSON."""
    return models.Value(word[1:-1].replace("''", "'")) if re.fullmatch(r"'(?!\[)([^']|'')*'", word) else _UNREAD


def _operand(letter: str, node: Any, compiler: Any, *, array: Any, as_texts: bool) -> Sql:
    """Return an argument in the form that a letter of ``SIGNATURES`` asks for. ``array`` is a field, or None."""
    is_null = type_of(node) == UNKNOWN and getattr(node, "value", None) is None
    if letter == "J" and not is_null:
        return document(node, compiler)
    if letter == "A" and array is not None:
        if as_texts and is_array(field_of(node)) and type_of_elements(node).kind not in {"text", "integer", "other"}:
            return container_text(node, compiler)
        if _keeps_its_type(node, array):
            return ordinary(node, compiler)
        return array_operand(node, array, compiler, limits=False)
    if letter == "E" and array is not None and type_of(node) == UNKNOWN and not is_null:
        target = type_of_field(element_field(array))
        return document(node, compiler) if target.kind == "json" else casts.convert(node, compiler, target)
    return ordinary(node, compiler)


def _keeps_its_type(node: Any, array: Any) -> bool:
    """Return whether an array has other numbers or moments than a field declares. Converting could cut them."""
    kinds = {type_of_elements(node).kind, type_of_field(element_field(array)).kind}
    holds_elements = is_untyped_list(node) or is_array(field_of(node))
    return holds_elements and len(kinds) > 1 and (kinds <= {*NUMBERS} or kinds <= {*MOMENTS})


def _clock(node: Any, compiler: Any) -> Sql | None:
    """Return the SQL of a node that only reads the clock, or None for any other. SQLite's keywords give UTC."""
    text = text_of(node).strip().lower()
    connection = compiler.connection
    if text == "now()" and not is_the_projects("now", connection):
        return ordinary(Now(), compiler)
    if text in CLOCKS and now_sql(connection.timezone_name) != now_sql("UTC"):
        return fill(CLOCKS[text], ordinary(Now(), compiler))
    return None


def _with_our_jsonb_set(node: Any, compiler: Any, found: Sql | None) -> Sql | None:
    """Return the SQL of a template or a RawSQL that calls PostgreSQL's `jsonb_set`, or ``found`` for any other."""
    text = text_of(node) or calls.likely_text(node)
    if not _JSONB_SET.search(text) or formulas.plain_call(node):
        return found
    values = list(map(models.Value, node.params)) if isinstance(node, RawSQL) else node.source_expressions
    sql, params = found or by_django(node, compiler)
    has_own_path = "'$" in (text_of(node) or sql) or _has_sqlites_path(values)
    if has_own_path or is_the_projects("jsonb_set", compiler.connection):
        return found
    return renamed(sql, {"jsonb_set": "pg2_jsonb_set"}), params


def _has_sqlites_path(nodes: list[Any]) -> bool:
    return any(isinstance(each, models.Value) and str(each.value).startswith("$") for each in nodes)
