"""What a model's GinIndex or GistIndex becomes: the stub of an inverted index, an ordinary index, or an empty one."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import lru_cache
from itertools import zip_longest
from typing import Any, Final

import apsw
from django.core.exceptions import FieldDoesNotExist, FieldError
from django.db import models
from django.db.models.expressions import Col
from django.db.models.functions import Cast, Collate, Lower, Upper
from django.db.models.indexes import IndexExpression
from django.db.models.sql import Query

from ....core.common.interruptions import raise_if_interruption
from ....core.sqlite.determinism.capabilities import scratch_connection
from ....core.sqlite.text import located_tokens
from ... import functions
from ...migrating.stubs import STUB_MARK
from ..containers import field_of, is_container
from ..expressions.search import search_type
from ..expressions.types import column_field, type_of, type_of_field
from .catalog import Term, stub_condition

METHODS: Final = ("gin", "gist")
_PRIMARY_KEYS: Final = frozenset(("integer", "text", "uuid", "date", "datetime", "inet"))
"""The kinds of primary key whose stored values a list in JSON holds exactly."""


def columns_of(node: Any) -> list[Any]:
    """Return the references to columns in a resolved expression."""
    return list(Query._gen_cols([node]))  # type: ignore[attr-defined]  # flatten() would skip conditions


def term_of(kind: str, node: Any, connection: Any) -> Term | None:
    """Return the term for a resolved expression, if it has one. An index serves the searches of its term."""
    while kind == "trigrams" and _keeps_trigrams(node):
        node = node.source_expressions[0]
    if type(node) is Col:
        return Term(kind, '"0"', (str(node.target.column),))
    references = columns_of(node)
    columns = tuple(dict.fromkeys(each.target.column for each in references))
    compiler = Query(references[0].target.model, alias_cols=False).get_compiler(connection=connection)
    try:
        sql, params = compiler.compile(node.relabeled_clone({each.alias: None for each in references}))
        sql %= tuple(map(connection.schema_editor().quote_value, params))
    except Exception as error:  # it needs its own query, or has a fault that each search reports
        raise_if_interruption(error)
        return None
    for start, token in reversed(list(located_tokens(sql))):
        if token.kind == "quoted" and token.name in columns:
            sql = f'{sql[:start]}"{columns.index(token.name)}"{sql[start + len(token.text) :]}'
    return Term(kind, sql, columns)


def _keeps_trigrams(node: Any) -> bool:
    is_neutral = type(node) in {Upper, Lower} or (type(node) is Cast and type(node.output_field) is models.TextField)
    return is_neutral and not node.extra and type_of(node.source_expressions[0]).kind == "text"


def terms_of(model: Any, options: dict[str, Any], connection: Any) -> list[Term]:
    """Return the terms that can be served, given the arguments of a schema editor's ``_create_index_sql()``."""
    found = []
    for node, opclass in _operands(options) if type_of_field(model._meta.pk).kind in _PRIMARY_KEYS else ():
        fields = [each.target for each in columns_of(node)]
        # A virtual column changes without a write, when a function or the stemmer does.
        if fields and all(getattr(each, "db_persist", True) for each in fields) and (kind := _kind(node, opclass)):
            found.append(term_of(kind, node, connection))
    return [term for term in found if term and _is_immutable(term)]


def _operands(options: dict[str, Any]) -> Iterator[tuple[Any, str]]:
    """Yield each indexed column or expression, with its operator class."""
    for field, opclass in zip_longest(options.get("fields") or (), options.get("opclasses") or (), fillvalue=""):
        yield Col(None, field), opclass  # type: ignore[arg-type]
    for wrapped in options["expressions"].get_source_expressions() if options.get("expressions") else ():
        node = wrapped
        opclass = ""
        while _is_wrapper(node):
            opclass = getattr(node, "extra", {}).get("name", opclass)
            node = node.get_source_expressions()[0]
        yield node, opclass


def _is_wrapper(node: Any) -> bool:
    is_parentheses = type(node) is models.Func and node.extra == {"template": "(%(expressions)s)"}
    is_opclass = getattr(node, "template", None) == "%(expressions)s %(name)s"
    return is_parentheses or is_opclass or isinstance(node, IndexExpression | models.OrderBy | Collate)


def _kind(node: Any, opclass: str) -> str | None:
    if "_trgm_ops" in opclass:
        return "trigrams" if type_of(node).kind == "text" else None
    if search_type(field_of(node)) == "tsvector":
        return "lexemes"
    return "members" if is_container(field_of(node)) else None


@lru_cache(maxsize=256)
def _is_immutable(term: Term) -> bool:
    """Return whether SQLite could index a term without the project's functions, whose meaning may change."""
    columns = ", ".join(f'"{place}"' for place in range(len(term.columns)))
    with scratch_connection([functions.register]) as connection:
        connection.config(apsw.SQLITE_DBCONFIG_DQS_DDL, 0)  # or a column in raw SQL would pass for a text
        try:
            connection.execute(f"CREATE TABLE t({columns}); CREATE INDEX i ON t(({term.template}))")
        except apsw.SQLError:
            return False
    return True


def can_build(method: str, fields: Sequence[Any], opclasses: Sequence[str]) -> bool:
    """Return whether an index of SQLite serves the same queries as one with this method of PostgreSQL's."""
    if method in {"", "btree", "hash", "brin"}:
        return True
    # On ordinary columns, the other methods compare whole values too.
    fields = [column_field(each) for each in fields]
    is_special = any(is_container(each) or each.db_type.__module__.startswith("django.contrib.") for each in fields)
    return bool(fields) and not opclasses and not is_special and (method != "bloom" or len(fields) == 1)


def index_options(connection: Any, model: Any, method: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return the options of SQLite's counterpart of an index with this method."""
    if method in METHODS and (terms := terms_of(model, options, connection)):
        by_column = {field.column: field for field in model._meta.concrete_fields}
        fields = [by_column[column] for term in terms for column in term.columns]
        sql = f"CREATE INDEX %(name)s ON %(table)s (%(columns)s) {stub_condition(terms)}"
        return {"name": options["name"], "sql": sql, "fields": fields}
    if can_build(method, options.get("fields") or (), options.get("opclasses") or ()):
        return options
    # An index without entries costs nothing, and later migrations can rename or remove it.
    sql = "CREATE INDEX %(name)s ON %(table)s ((0)) WHERE 0"
    return {"name": options["name"], "sql": sql, "expressions": models.Value(0)}  # a rebuild relabels these


def is_served(model: Any, index: Any, connection: Any) -> bool:
    """Return whether a model's index becomes an inverted index."""
    try:
        return index.suffix in METHODS and STUB_MARK in str(index.create_sql(model, connection.schema_editor()))
    except (FieldDoesNotExist, FieldError, ValueError):  # Django reports a faulty index
        return False
