"""Parses a text with its parameters."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from decimal import Decimal
from types import NoneType
from typing import Any, NamedTuple

from ....core.sqlite.sql.selects import with_locking_clauses
from ....core.sqlite.text import comments
from .errors import OnlyForSqlite, invalid
from .parser import Tree, Unparsable, nodes_of, numbered, parse


class Parsed(NamedTuple):
    """The trees of a ``text`` with numbered parameters. ``keys`` has the position or the name of each parameter.

    ``has_values`` is true if a parameter stood within a string, as in `interval '%s days'`. Its value is then a part
    of the text, so the result must not be kept for other values. ``selects`` has the ORM's SELECTs that were cut out
    of the text, by the table names that replace them.
    """

    text: str
    trees: list[Tree]
    keys: tuple[int | str, ...]
    has_values: bool = False
    selects: Mapping[str, Any] = {}


def text_of(sql: Any) -> Any:
    """Return the text of a statement that was composed with ``psycopg.sql``. Return anything else as it is."""
    return sql.as_string(None) if hasattr(sql, "as_string") else sql


def tuples_among(params: Any) -> tuple[int | str, ...]:
    """Return the keys of the parameters that are tuples. psycopg2 writes such a one as `(a, b)`, for IN."""
    pairs = params.items() if isinstance(params, Mapping) else enumerate(params or ())
    has_any = tuple in set(map(type, params.values() if isinstance(params, Mapping) else params or ()))
    return tuple(key for key, value in pairs if type(value) is tuple) if has_any else ()


def parse_with(sql: str, params: Any) -> Parsed:
    """Parse a text in Django's style. Raise OnlyForSqlite if PostgreSQL cannot, or for SQLite's placeholders."""
    sql = with_locking_clauses(sql)  # which ``connection.ops.for_update_sql()`` writes as comments
    written = dict.fromkeys(tuples_among(params), "({})")
    text, keys = numbered(sql, has_parameters=params is not None, written=written)
    if params and not keys and not isinstance(params, Mapping):
        raise OnlyForSqlite
    trees = _trees(text)
    numbers = [parts.get("number", 0) for kind, parts in nodes_of(trees) if kind == "ParamRef"] if "$" in text else []
    if not set(numbers) <= set(range(1, len(keys) + 1)):
        raise OnlyForSqlite
    hidden = {keys[number - 1]: f"${number}" for number in set(range(1, len(keys) + 1)).difference(numbers)}
    in_comments = {each for _, comment in comments(text) for each in re.findall(r"\$\d+", comment)} if hidden else ()
    if not (in_strings := [key for key, number in hidden.items() if number not in in_comments]):
        return Parsed(text, trees, keys)
    # psycopg writes values into the text, so `interval '%s days'` works.
    values = dict(zip(keys, values_of(params, keys), strict=True))
    if not all(type(values[key]) in {int, float, Decimal, NoneType} for key in in_strings):
        raise invalid("a placeholder stands within quotes")
    written |= {key: "NULL" if values[key] is None else str(values[key]) for key in in_strings}
    text, keys = numbered(sql, has_parameters=True, written=written)
    return Parsed(text, _trees(text), keys, has_values=True)


def _trees(text: str) -> list[Tree]:
    try:
        return parse(text)
    except Unparsable as error:
        raise OnlyForSqlite(*error.args) from None


def values_of(params: Any, keys: Sequence[int | str]) -> Sequence[Any]:
    """Return the value of each numbered parameter."""
    if isinstance(params, Mapping):
        if missing := [key for key in keys if key not in params]:
            raise invalid(f"query parameter missing: {missing[0]}")
        return [params[key] for key in keys]
    values = params or ()
    if len(values) != len(keys) or (keys and keys[-1] != len(keys) - 1):
        raise invalid(f"the query has {len(keys)} placeholders but {len(values)} parameters were passed by position")
    return values
