"""Finds the cell of :mod:`.table` for a node, and gives the translations or the refusal that the cell asks for."""

from __future__ import annotations

from functools import lru_cache
from typing import Any, Final

from django.db import NotSupportedError
from django.db.models import Value, Window
from django.db.models.expressions import BaseExpression, Col, Ref, Star
from django.db.models.sql.compiler import PositionRef

from .containers import kind_of
from .expressions import own_sql
from .expressions.memo import memoized
from .expressions.sql import refusal
from .table import KINDS, OPERATIONS, Mark, Row
from .translations import Translation, is_sites, stock_bases, translations_of

_LEAVES: Final = frozenset((Col, Value, Ref, PositionRef, Star, type(None)))
"""The nodes below which nothing is compiled."""


def translations(node: Any, compiler: Any) -> tuple[Translation, ...]:
    """Return the translations to try. If none gives SQL, the node writes its own. Raise a cell's refusal."""
    if is_sites(node):
        return (own_sql.translation, *(translations_of(Window) if type(node) is Window else ()))
    row = row_of(node.__class__)
    found = translations_of(node.__class__)
    if row is None:  # such as a WhereNode
        return found
    if row.only is Mark.SAME:
        return ()
    mark = row.only if type(node) in _LEAVES else _checked_mark(node, row, compiler)
    if mark is Mark.SAME:
        return ()
    return (*found, _refuse_the_rest) if mark is Mark.TRANSLATE else found


def _refuse_the_rest(node: Any, compiler: Any) -> None:
    """Refuse a node for which no translation gave SQL, if it is in a query and its operands' types are certain."""
    operands = [each for each in node.get_source_expressions() if each is not None]
    if _is_query(compiler) and all(map(_has_known_type, operands)):
        raise _refusal_of_types(node, operands, compiler)


@lru_cache(maxsize=4096)
def row_of(node_class: type) -> Row | None:
    """Return the row of a class, or None if Django does not write its SQL. Refuse a class that has no right SQL."""
    name = f"{node_class.__module__}.{node_class.__qualname__}"
    is_own = stock_bases(node_class)[-1] is not object
    for base in () if is_own else node_class.__mro__:
        rows = next((rows for package, rows in OPERATIONS.items() if base.__module__.startswith(package)), None)
        if rows is None or not issubclass(base, BaseExpression) or base is BaseExpression:
            continue
        if base.__name__ not in rows or ((row := rows[base.__name__]) and row.only is Mark.REFUSE):
            raise NotSupportedError(f"{name} is not supported. docs/postgresql.md lists what is.")
        return row
    return None


def _checked_mark(node: Any, row: Row, compiler: Any) -> Mark | None:
    """Return the mark for a node's first operand, or None if the table does not apply. Raise the cell's refusal.

    The operands are checked too, since a translation may write the SQL of several levels at once.
    """
    operands = node.get_source_expressions()
    for each in operands:
        if type(each) not in _LEAVES:
            _check(each, compiler)
    mark = row.only or row.marks.get(kind_of(operands[0]))
    if mark is not Mark.REFUSE:
        return mark
    if _is_query(compiler) and _has_known_type(operands[0]):
        raise _refusal_of_types(node, operands[:1], compiler)
    return None


@memoized
def _check(node: Any, compiler: Any) -> None:
    if not is_sites(node) and (row := row_of(node.__class__)) is not None:
        _checked_mark(node, row, compiler)


def _is_query(compiler: Any) -> bool:
    """Return whether the SQL is for a query. That of an index or a constraint must stay as it was released."""
    return bool(compiler.query.alias_cols)


def _has_known_type(node: Any) -> bool:
    """Return whether a node's type is certain. Django only guesses that of a project's own SQL."""
    if type(node) is Value and isinstance(node.value, str):
        return True
    parts = node.flatten() if hasattr(node, "flatten") else [node]
    return kind_of(node) in KINDS and not any(_is_guessed(each) for each in parts)


def _is_guessed(node: Any) -> bool:
    if (query := getattr(node, "query", node)) is not node or hasattr(node, "annotation_select"):
        return not all(map(_has_known_type, getattr(query, "annotation_select", {}).values()))
    is_own = is_sites(node) or row_of(node.__class__) is None
    return is_own and isinstance(node, BaseExpression)


def _refusal_of_types(node: Any, operands: list[Any], compiler: Any) -> NotSupportedError:
    if any(node is each for each in compiler.query.annotations.values()):
        node.output_field  # noqa: B018 - Django's FieldError for mixed types comes first, as on PostgreSQL
    kinds = " and ".join(kind_of(each).replace("unknown", "text") for each in operands)
    symbol = getattr(node, "connector", "").replace("%%", "%")
    what = f"the operator {symbol}" if symbol else type(node).__name__
    return refusal(f"{what} on the type {kinds}", "Use Cast() to give the operand a type that it takes.")
