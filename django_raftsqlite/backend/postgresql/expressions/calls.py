"""Reads the calls in a project's own SQL, and finds the type that PostgreSQL's everyday functions give that SQL."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from contextlib import closing, suppress
from functools import lru_cache
from itertools import pairwise
from typing import Any, Final, NamedTuple

from django.core.exceptions import FieldError
from django.db import connections, models
from django.db.models.expressions import RawSQL

from ....core.common.authorship import is_djangos
from ....core.common.unhooked import UnhookedConnection
from ....core.sqlite import forking
from ....core.sqlite.determinism.functions import register
from ....core.sqlite.text import masked
from . import formulas

_INTEGER: Final[Any] = models.IntegerField()
_FLOAT: Final[Any] = models.FloatField()
_TEXT: Final[Any] = models.TextField()
COUNT: Final[Any] = models.BigIntegerField()
_RESULTS: Final[dict[str, Any]] = {
    **dict.fromkeys(("char_length", "levenshtein", "strpos", "jsonb_array_length"), _INTEGER),
    **dict.fromkeys(("array_length", "array_position", "cardinality"), _INTEGER),
    **dict.fromkeys(("array_to_string", "jsonb_typeof", "split_part", "translate"), _TEXT),
    **dict.fromkeys(("date_trunc", "now"), models.DateTimeField()),
    "date_part": _FLOAT,
}
OF_ARGUMENT: Final = ("array_append", "array_cat", "array_remove")
_NAMES: Final = frozenset((*_RESULTS, *OF_ARGUMENT, "string_to_array"))
_MENTIONS: Final = re.compile("|".join(_NAMES), re.IGNORECASE)
_PASSING_ON: Final = frozenset(("", "abs", "coalesce", "max", "min", "nullif"))


class Call(NamedTuple):
    """A call's lower-case name, and the places of the call and its arguments. Mere parentheses have no name."""

    name: str
    place: slice
    arguments: list[slice]


def calls_in(sql: str) -> Iterator[Call]:
    """Yield the calls of some SQL, each after those within its arguments."""
    unclosed: list[tuple[re.Match[str], list[int]]] = []
    for found in re.finditer(r"(?:\b(\w+)\s*)?\(|[,)]", masked(sql)):
        if found[0].endswith("("):
            unclosed.append((found, [found.end()]))
        elif unclosed:
            unclosed[-1][1].append(found.end())
            if found[0] == ")":
                head, starts = unclosed.pop()
                arguments = [slice(start, following - 1) for start, following in pairwise(starts)]
                yield Call((head[1] or "").lower(), slice(head.start(), found.end()), arguments)


def outer_call(sql: str) -> tuple[str, list[str]]:
    """Return the name and arguments of the call that is the whole of some SQL. Other SQL has neither."""
    code = masked(sql)
    for name, place, arguments in list(calls_in(sql))[-1:]:
        if code[place] == code.strip():
            texts = [sql[each] for each in arguments]
            is_row = len(texts) > 1 and not re.match(r"\s*(SELECT|VALUES|WITH)\b", masked(texts[0]), re.IGNORECASE)
            return (name, texts) if name or is_row else outer_call(sql[place][1:-1])
    return "", []


def text_of(node: Any) -> str:
    """Return the SQL of a RawSQL or of a Func's template, or "" if it is not known."""
    if isinstance(node, RawSQL):
        return str(node.sql)
    return (formulas.template_of(node) or "") if isinstance(node, models.Func) else ""


def likely_text(node: Any) -> str:
    """Return the template of a Func with its own ``as_sql()``, which usually just completes that template."""
    if not isinstance(node, models.Func) or not is_djangos(node.as_sqlite):
        return ""
    parts = {"function": node.function, "template": node.template, **node.extra}
    return str(parts["template"]).replace("%(function)s", str(parts["function"]))


def deciding_function(sql: str) -> str:
    """Return the name of the everyday function whose type some SQL has, or else ""."""
    return _deciding_function(sql) if _MENTIONS.search(sql) else ""


@lru_cache(maxsize=256)
def _deciding_function(sql: str) -> str:
    name, arguments = outer_call(sql)
    if name in _NAMES:
        return name
    if arguments and not name:  # a row
        return ""
    first = deciding_function(arguments[0]) if name and name in _PASSING_ON else ""
    if first and _RESULTS.get(first) not in (_INTEGER, _FLOAT):
        return first
    # What remains is arithmetic on integers and on the calls that give numbers.
    code = list(masked(sql))
    deciding: dict[int, str] = {}
    for name, place, _ in calls_in(sql):
        if _RESULTS.get(name) in (_INTEGER, _FLOAT):
            code[place] = " " * len(code[place])
            deciding = {start: each for start, each in deciding.items() if start < place.start} | {place.start: name}
    has_float = "date_part" in deciding.values()
    rest = re.split(r"[-+*/%,()\s\d.]+" if has_float else r"[-+*/%,()\s\d]+", "".join(code).lower())
    if not _PASSING_ON.issuperset(rest):
        return ""
    return "date_part" if has_float else min(deciding.values(), default="")


def djangos_field(node: Any) -> Any:
    """Return a node's ``output_field``, by which Django prepares the constants of a lookup, or None."""
    try:
        return node.output_field
    except (AttributeError, FieldError):
        return None


def is_inferred(node: Any) -> bool:
    """Return whether a Func or a RawSQL declares no type. Django then takes that of the arguments."""
    field = djangos_field(node)
    arguments = getattr(node, "source_expressions", ())
    return field is None or type(field) is models.Field or any(field is djangos_field(each) for each in arguments)


def is_untyped_count(node: Any) -> bool:
    """Return whether a Func counts, and Django gives it the type of what it counts."""
    return isinstance(node, models.Func) and is_inferred(node) and outer_call(text_of(node))[0] == "count"


def function_of(node: Any) -> str:
    """Return the name of the everyday function whose type a Func or a RawSQL has, or else ""."""
    return deciding_function(text_of(node) or (likely_text(node) if is_inferred(node) else ""))


def result_of(name: str, arguments: Iterable[Any]) -> Any:
    """Return the field of an everyday function's result, given those of its arguments, or None if it is unknown."""
    if name in OF_ARGUMENT:
        return next((each for each in arguments if hasattr(each, "base_field")), None)
    return array_of(_TEXT) if name == "string_to_array" else _RESULTS.get(name)


def array_of(field: Any) -> Any:
    """Return an ArrayField, or None without psycopg."""
    with suppress(ImportError):
        from django.contrib.postgres.fields import ArrayField  # noqa: PLC0415 - it needs psycopg

        return ArrayField(field)
    return None


def is_the_projects(name: str, connection: Any = None) -> bool:
    """Return whether the project or an extension has a function of this name, on one connection or on any."""
    if connection is None:
        known = connections.all(initialized_only=True)
        return any(is_the_projects(name, each) for each in known if vars(each).get("compatibility") == "postgresql")
    if connection.connection is not None:
        return bool(connection.connection._is_projects_function(name))
    with forking.opening, closing(UnhookedConnection(":memory:")) as empty:  # a system check must not start a node
        return name in register(empty, connection.get_connection_params()["configuration"].node.registrars)[0].foreign
