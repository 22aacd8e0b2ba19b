"""The functions of full-text search, pg_trgm and unaccent, by their names in PostgreSQL.

Projects call them through ``Func(function="to_tsvector")`` as well as through ``django.contrib.postgres``, whose
other expressions and lookups are in :mod:`..contrib.search`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from django.db import NotSupportedError, ProgrammingError, models
from django.db.models.expressions import Col

from ...functions.search import QUERY_FUNCTIONS, configurations, queries, ranks, vectors
from ..translations import Sql, translates
from . import types
from .float4 import function_name
from .rewriting import may_rewrite
from .sql import Rewritten, argument, call, fill, refusal

_NORMALIZE: Final = {"tsvector": vectors.normalize, "tsquery": queries.normalize}
_ONE_WORD: Final = re.compile(r"'(\w+)'")
_RANK_OF_ONE_WORD: Final = (
    "CASE substr(ltrim(substr({0}, nullif(instr({0}, {1}), 0) + length({1}), 7), '1234567890'), 1, 2)"
    " WHEN ' ''' THEN {5} WHEN 'A ' THEN {2} WHEN 'B ' THEN {3} WHEN 'C ' THEN {4}"
    " ELSE iif(instr({0}, {6}) = 0, 0.0, {7}) END"
)
"""Most documents have a word at most once. The letter after its position then decides the rank, without Python."""


def constant(sql: Sql) -> str | None:
    """Return the text of a plain parameter, or None for any other SQL."""
    return sql[1][0] if sql[0] == "%s" and isinstance(sql[1][0], str) and "\0" not in sql[1][0] else None


def computed(compiler: Any, name: str, function: Callable[..., str], *parts: Sql) -> Sql:
    """Return the call of an SQL function, or its result if all arguments are constant.

    A query is then parsed once, and its errors are raised even if no row is tested.
    """
    texts = [constant(part) for part in parts]
    if None in texts:
        return call(f"pg1_{name}", *parts)
    with compiler.connection.wrap_database_errors:
        return "%s", [function(*texts)]


def search_type(field: Any) -> str | None:
    """Return "tsvector" or "tsquery" for a field of such a type, and None for any other field."""
    is_ours = field is not None and type(field).db_type.__module__ == "django.contrib.postgres.search"
    return name if is_ours and (name := field.db_type(None)) in _NORMALIZE else None


def cast(node: Any, compiler: Any, name: str) -> Sql:
    """Return a node as a "tsvector" or "tsquery". Text is read in the type's own syntax, without any stemming."""
    sql = argument(node, compiler)
    is_text = isinstance(node, models.Value) or types.type_of(node) in {types.TEXT, types.UNKNOWN}
    return computed(compiler, name, _NORMALIZE[name], sql) if is_text else sql


@translates(models.functions.Cast)
def _cast(node: Any, compiler: Any) -> Sql | None:
    name = search_type(node.output_field)
    return cast(node.source_expressions[0], compiler, name) if name else None


def operand(node: Any, compiler: Any, name: str) -> Sql:
    """Return the argument of a function that takes a "tsvector" or "tsquery"."""
    if isinstance(node, Col) and types.type_of(node) != types.OTHER:
        wrapper = "SearchVector" if name == "tsvector" else "SearchQuery"
        raise ProgrammingError(f"{node.target} is not a {name}: pass it through {wrapper}().")
    return cast(node, compiler, name)


def stored(value: Any, name: str, connection: Any) -> Any:
    """Return what to store for a value or an expression in a column of the type "tsvector" or "tsquery"."""
    if hasattr(value, "as_sql"):
        return Rewritten(value, lambda node, compiler: cast(node, compiler, name))
    with connection.wrap_database_errors:
        return _NORMALIZE[name](str(value))


def configured(node: Any, compiler: Any) -> Sql:
    """Return the name of a configuration, or of the default one for None. A constant is checked at once."""
    sql = ("%s", [configurations.DEFAULT]) if node is None else argument(node, compiler)
    if (name := constant(sql)) is not None:
        try:
            with compiler.connection.wrap_database_errors:
                configurations.configuration(name)
        except ImportError as error:
            raise NotSupportedError(str(error)) from error
    return sql


def to_tsvector(config: Sql, text: Sql) -> Sql:
    """Return the vector of a text. With `simple`, the members need not have the same stemmer."""
    if constant(config) == "simple":
        return call("pg1_simple_tsvector", text)
    return call("pg1_to_tsvector", config, text)


def _from_text(name: str, nodes: list[Any], compiler: Any) -> Sql:
    config = configured(nodes[0] if len(nodes) > 1 else None, compiler)
    text = argument(nodes[-1], compiler)
    if name == "to_tsvector":
        return to_tsvector(config, text)
    return computed(compiler, name, lambda *texts: queries.from_text(name, *texts), config, text)


def _setweight(name: str, nodes: list[Any], compiler: Any) -> Sql:
    return call(f"pg1_{name}", operand(nodes[0], compiler, "tsvector"), argument(nodes[1], compiler))


def _weights(node: Any, compiler: Any) -> Sql:
    if isinstance(node, models.functions.Cast):  # to real[], as SearchRank adds it
        node = node.get_source_expressions()[0]
    if not isinstance(node, models.Value) or node.value is None:
        return argument(node, compiler)
    text = node.value if isinstance(node.value, str) else ",".join(map(str, node.value)) or "{}"
    with compiler.connection.wrap_database_errors:
        ranks.read_weights(text)
    return "%s", [text]


def _rank(name: str, nodes: list[Any], compiler: Any) -> Sql:
    has_weights = len(nodes) == 4 or (len(nodes) == 3 and types.type_of(nodes[2]).kind not in types.NUMBERS)
    vector, query, *normalization = nodes[has_weights:]
    weights = _weights(nodes[0], compiler) if has_weights else ("''", [])
    document = operand(vector, compiler, "tsvector")
    wanted = operand(query, compiler, "tsquery")
    flags = argument(normalization[0], compiler) if normalization else ("'0'", [])
    sql = call(f"pg1_{name}", weights, document, wanted, flags)
    word = _ONE_WORD.fullmatch(constant(wanted) or "")
    values = constant(weights) if has_weights else ""
    if not word or values is None or normalization or not isinstance(vector, Col) or not may_rewrite(compiler):
        return sql
    rank = ranks.rank if name == "ts_rank" else ranks.rank_by_covers
    scores = [("%s", [rank(values, f"{word[0]}:1{letter}", word[0], "0")]) for letter in "ABCD"]
    return fill(_RANK_OF_ONE_WORD, document, ("%s", [f" {word[0]}:"]), *scores, ("%s", [word[1]]), sql)


def _of_texts(name: str, nodes: list[Any], compiler: Any) -> Sql:
    return call(f"pg1_{name}", *(argument(each, compiler) for each in nodes))


_FUNCTIONS: Final[dict[str, tuple[Callable[[str, list[Any], Any], Sql], set[int]]]] = {
    **dict.fromkeys(("to_tsvector", *QUERY_FUNCTIONS), (_from_text, {1, 2})),
    **dict.fromkeys(("ts_rank", "ts_rank_cd"), (_rank, {2, 3, 4})),
    **dict.fromkeys(("similarity", "word_similarity", "strict_word_similarity"), (_of_texts, {2})),
    "setweight": (_setweight, {2}),
    "unaccent": (_of_texts, {1}),
}
"""For each function, its translation and the numbers of arguments that it may have."""


def call_by_name(name: str, nodes: list[Any], compiler: Any) -> Sql:
    """Return the call of one of PostgreSQL's functions."""
    write, counts = _FUNCTIONS[name]
    if len(nodes) not in counts:
        raise refusal(f"{name}() with {len(nodes)} arguments", "Use the expressions of django.contrib.postgres.")
    return write(name, nodes, compiler)


class SearchCall(models.Func):
    """A call of one of these functions in a site's own SQL."""

    def __init__(self, name: str, field: Any, *arguments: Any) -> None:
        super().__init__(*arguments, output_field=field)
        self.function = name


@translates(SearchCall)
def plain_call(node: Any, compiler: Any) -> Sql:
    """Translate a Func that does nothing but call one of these functions."""
    return call_by_name(function_name(node), node.source_expressions, compiler)
