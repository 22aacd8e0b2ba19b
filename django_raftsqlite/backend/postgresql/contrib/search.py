"""The expressions and lookups of full-text search and trigrams that are more than the call of a function."""

from __future__ import annotations

import json
import re
from functools import partial
from typing import Any, Final

from django.contrib.postgres import lookups, search
from django.db.models import TextField
from django.db.models.expressions import Col
from django.db.models.functions import Cast

from ...functions.search import headlines, queries
from ..containers import element_field, field_of, is_array
from ..expressions.casts import as_text
from ..expressions.search import call_by_name, cast, computed, configured, constant, operand, plain_call, to_tsvector
from ..expressions.sql import argument, call, fill, joined
from ..expressions.types import type_of_field
from ..translations import Sql, translates

_MAX_TERMS: Final = 16
"""The most terms that SQLite looks for in a stored vector, before or instead of a call of Python."""
_PLAIN_LEXEME: Final = re.compile(r"[^ :'\\*?\[]{1,100}")


@translates(search.SearchRank, search.TrigramBase, search.TrigramWordBase, lookups.Unaccent)
def _call(node: Any, compiler: Any) -> Sql | None:
    return plain_call(node, compiler)


@translates(search.SearchConfig)
def _config(node: Any, compiler: Any) -> Sql:
    return argument(node.config, compiler)


def _as_document(node: Any, compiler: Any) -> Sql:
    """Return the text in which to search for a node's words.

    An array of texts stays in its stored form, which has the same words. Any other array is cast to PostgreSQL's
    text.
    """
    field = field_of(node)
    if is_array(field) and type_of_field(element_field(field)).kind != "text":
        node = Cast(node, TextField())
    return as_text(node, compiler)


@translates(search.SearchVector)
def _vector(node: Any, compiler: Any) -> Sql:
    texts = [fill("ifnull({0}, '')", argument(each, compiler, _as_document)) for each in node.source_expressions]
    sql = to_tsvector(configured(node.config, compiler), joined(" || ' ' || ", texts))
    return call("pg1_setweight", sql, argument(node.weight, compiler)) if node.weight else sql


@translates(search.CombinedSearchVector)
def _combined_vector(node: Any, compiler: Any) -> Sql:
    return call("pg1_tsvector_concat", compiler.compile(node.lhs), compiler.compile(node.rhs))


@translates(search.SearchQuery)
def _query(node: Any, compiler: Any) -> Sql:
    sql = call_by_name(node.function, node.source_expressions, compiler)
    return computed(compiler, "tsquery_not", queries.negate, sql) if node.invert else sql


@translates(search.CombinedSearchQuery)
def _combined_query(node: Any, compiler: Any) -> Sql:
    name, operator = ("tsquery_and", queries.AND) if node.connector == node.BITAND else ("tsquery_or", queries.OR)
    sides = compiler.compile(node.lhs), compiler.compile(node.rhs)
    return computed(compiler, name, partial(queries.combine, operator), *sides)


@translates(search.SearchHeadline)
def _headline(node: Any, compiler: Any) -> Sql:
    *config, text, query = node.source_expressions
    options = json.dumps(node.options, default=str)
    with compiler.connection.wrap_database_errors:
        headlines.read_options(options)
    parts = argument(text, compiler), operand(query, compiler, "tsquery"), ("%s", [options])
    return call("pg1_ts_headline", configured(next(iter(config), None), compiler), *parts)


def match_operands(node: Any, compiler: Any) -> tuple[Any, Sql]:
    """Return the expression of a match's vector, and the SQL of its query."""
    lhs = node.lhs
    rhs = node.rhs
    if isinstance(node, lookups.SearchLookup) and not isinstance(lhs.output_field, search.SearchVectorField):
        lhs = search.SearchVector(lhs, config=getattr(rhs, "config", None)).resolve_expression(compiler.query)
    if not isinstance(rhs, search.SearchQuery | search.CombinedSearchQuery):
        rhs = search.SearchQuery(rhs, config=getattr(lhs, "config", None))
    if node.bilateral_transforms:
        rhs = node.apply_bilateral_transforms(rhs)
    return lhs, compiler.compile(rhs.resolve_expression(compiler.query))


@translates(search.SearchVectorExact)
def _match(node: Any, compiler: Any) -> Sql:
    lhs, query = match_operands(node, compiler)
    vector = cast(lhs, compiler, "tsvector")
    sql = call("pg1_ts_match", vector, query)
    if not isinstance(lhs, Col) or not (text := constant(query)):
        return sql
    with compiler.connection.wrap_database_errors:
        tree = queries.parse(text)
    if tree is None or len(list(queries.terms(tree))) > _MAX_TERMS:
        return sql
    quick, is_exact = _by_patterns(tree, vector)
    return quick if is_exact else fill("({0} AND {1})", quick, sql)


def _by_patterns(query: queries.Query, vector: Sql) -> tuple[Sql, bool]:
    """Return a condition in plain SQL that is true for every vector which matches the query, and whether it is exact.

    If it is not exact, other vectors may pass it too, and Python must test those that pass.
    """
    if isinstance(query, queries.Term):
        if not _PLAIN_LEXEME.fullmatch(query.lexeme):
            return ("1", []), False
        # The first pattern only filters. It is quick, because it does not begin with a space or a quote, which occur
        # in every entry of a vector.
        quick = f"*{query.lexeme}*"
        whole = f"* '{query.lexeme}" + ("*" if query.prefix else "'[: ]*")
        sql = fill("({0} GLOB {1} AND ' ' || {0} || ' ' GLOB {2})", vector, ("%s", [quick]), ("%s", [whole]))
        return sql, not query.weights
    if isinstance(query, queries.Not):
        sql, is_exact = _by_patterns(query.operand, vector)
        return fill("(NOT {0})", sql) if is_exact else ("1", []), is_exact
    if query.operator == queries.PHRASE:  # in a phrase, "!a" matches also where "a" occurs elsewhere
        terms = [_by_patterns(each, vector)[0] for each in query.operands if isinstance(each, queries.Term)]
        return fill("({0})", joined(" AND ", terms or [("1", [])])), False
    parts = [_by_patterns(each, vector) for each in query.operands]
    both = joined(" OR " if query.operator == queries.OR else " AND ", [sql for sql, _ in parts])
    return fill("({0})", both), all(is_exact for _, is_exact in parts)


_DISTANCES: Final[dict[type, str]] = {
    search.TrigramDistance: "similarity",
    search.TrigramWordDistance: "word_similarity",
    search.TrigramStrictWordDistance: "strict_word_similarity",
}
_TESTS: Final[dict[type, str]] = {
    lookups.TrigramSimilar: "(pg1_similarity({0}, {1}) >= 0.3)",
    lookups.TrigramWordSimilar: "(pg1_word_similarity({1}, {0}, '0.6') > 0)",
    lookups.TrigramStrictWordSimilar: "(pg1_strict_word_similarity({1}, {0}, '0.5') > 0)",
}
"""The SQL of each lookup, with the default threshold of pg_trgm."""


@translates(*_DISTANCES)
def _distance(node: Any, compiler: Any) -> Sql:
    name = next(name for each, name in _DISTANCES.items() if isinstance(node, each))
    return fill("pg1_real(1 - {0})", call_by_name(name, node.source_expressions, compiler))


@translates(*_TESTS)
def _similar(node: Any, compiler: Any) -> Sql:
    template = next(template for each, template in _TESTS.items() if isinstance(node, each))
    sides = node.process_lhs(compiler, compiler.connection), node.process_rhs(compiler, compiler.connection)
    return fill(template, *sides)
