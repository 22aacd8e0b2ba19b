"""The collation of an expression, by PostgreSQL's rules (https://www.postgresql.org/docs/15/collation.html)."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from operator import itemgetter
from types import NoneType
from typing import Any, Final

from django.db.models import Field
from django.db.models.expressions import Col, Func, RawSQL
from django.db.models.functions import Collate
from django.db.models.sql import InsertQuery

from ....core.sqlite.text import has_keyword
from ...functions.collation import CASELESS, EN_US, ICU
from ..expressions import types
from ..expressions.memo import memoized
from ..expressions.sql import Rewritten
from ..translations import is_sites
from .names import BINARY, meaning_of

_KEY, _DEFAULT, _DECLARED, _EXPLICIT, _APPLIED = range(5)
"""The ranks of the reasons for a collation. The highest decides."""
_OURS: Final = (EN_US, ICU, CASELESS)
_TEXT_TYPES: Final = r"(?i)text|(var)?char(\(\d+\))?"


class Collated(Rewritten):
    """A node whose SQL already has the right order."""


def is_text(node: Any) -> bool:
    """Return whether a resolved expression is a text."""
    if (found := types.type_of(node)) not in {types.UNKNOWN, types.OTHER}:
        return found == types.TEXT
    if (field := types.declared_field(node)) is None and isinstance(node, Func):  # a CharField beside a TextField
        return any(map(is_text, node.source_expressions))
    return types.type_of_field(field) == types.TEXT


def _declares_text(node: Any, connection: Any) -> bool:
    """Return whether a project's own class of field gives an expression a type of text."""
    field = types.declared_field(node) if types.type_of(node) == types.OTHER else None
    return isinstance(field, Field) and bool(re.fullmatch(_TEXT_TYPES, field.db_type(connection) or ""))


def _is_untyped(node: Any) -> bool:
    """Return whether an expression takes the type of what it is compared with, as NULL and raw SQL do."""
    is_unknown = types.type_of(node) in {types.UNKNOWN, types.OTHER}
    return is_unknown and type(types.declared_field(node)) in {NoneType, Field}


def default_collation(compiler: Any) -> str:
    """Return the collation of a text that has none of its own."""
    return EN_US if compiler.connection.collation and _reads_or_writes(compiler.query) else BINARY


def _reads_or_writes(query: Any) -> bool:
    """Return whether a query is a statement, and not a part of a schema or the validation of a constraint."""
    return bool(query.alias_cols and (query.alias_map or hasattr(query, "inner_query") or type(query) is InsertQuery))


def collation_of(compiler: Any, *operands: Any) -> str | None:
    """Return the collation in which a statement compares the operands: EN_US, ICU or CASELESS.

    Return None if the comparison is left to SQLite, as it is for other collations and for other types than text.
    """
    texts = [each for each in operands if is_text(each) or _declares_text(each, compiler.connection)]
    if not texts or not _reads_or_writes(compiler.query):
        return None
    if len(texts) < len(operands) and not all(each in texts or _is_untyped(each) for each in operands):
        return None
    _, name = _strongest(_reason(each, compiler.connection, True) for each in texts) or (_DEFAULT, "default")
    name = default_collation(compiler) if name == "default" else name
    return name if name in _OURS else None


def deciding_column(columns: list[Any], connection: Any) -> Any:
    """Given one column of each part of a union, return the one whose collation the union's column gets.

    That is the column with the strongest reason for its collation, and among equally strong ones the first.
    """

    def rank(node: Any) -> int:
        return max(_DEFAULT, (_reason(node, connection, True) or (_DEFAULT,))[0])

    return max(columns, key=rank)


def _strongest(reasons: Iterable[tuple[int, str] | None]) -> tuple[int, str] | None:
    return max(filter(None, reasons), key=itemgetter(0), default=None)


@memoized
def _reason(node: Any, connection: Any, is_whole: bool) -> tuple[int, str] | None:
    return _strongest(_reasons(node, connection, is_whole=is_whole))


def _reasons(node: Any, connection: Any, *, is_whole: bool) -> Iterator[tuple[int, str] | None]:
    """Yield each collation within a text, with its rank. ``is_whole`` says that no function has changed the text."""

    def named(name: str) -> str:
        return name if name == "default" else meaning_of(name, connection) or name

    if isinstance(node, Collated) or _has_own_collation(node):
        yield _APPLIED, BINARY
    elif declared := getattr(node, "db_collation", None):  # of a subquery in a site's own SQL
        yield _DECLARED, declared
    elif isinstance(node, Collate) and not is_sites(node):
        yield _EXPLICIT, named(vars(node)["collation"])
    elif isinstance(node, Col):
        if declared := getattr(types.column_field(node.target), "db_collation", None):
            yield _DECLARED, named(declared)
        else:
            yield (_KEY, BINARY) if is_whole and _is_key(node.target) else (_DEFAULT, "default")
    elif passed := types.passed_on(node):
        for each in passed:
            yield _reason(each, connection, is_whole)
    elif hasattr(node, "get_source_expressions") and (sources := node.get_source_expressions()):
        yield _DEFAULT, "default"
        for each in filter(is_text, getattr(node, "source_expressions", sources)):
            yield _reason(each, connection, False)


def _is_key(field: Any) -> bool:
    return bool(field.is_relation or (hasattr(field, "model") and field in field.model._meta.pk_fields))


def _has_own_collation(node: Any) -> bool:
    """Return whether a site's SQL for SQLite names a collation."""
    if not is_sites(node) or types.formula_of(node) is not None:
        return False
    template = getattr(node, "extra", {}).get("template", getattr(node, "template", ""))
    return has_keyword(node.sql if isinstance(node, RawSQL) else str(template), "COLLATE")
