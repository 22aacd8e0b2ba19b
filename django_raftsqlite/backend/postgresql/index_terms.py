"""The indexes that a model declares, and the terms of a WHERE clause without which SQLite would not use them.

For example, Django writes `WHERE active` for ``filter(active=True)``. If that column has an index, `AND active = 1`
is added. Such a term follows from its lookup, so it changes no answer. The lookup's own SQL stays, because SQLite
uses a partial index only for a query that repeats the index's condition.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import lru_cache
from typing import Any, NamedTuple

from django.db import models
from django.db.models import functions, lookups
from django.db.models.expressions import Col
from django.db.models.sql.where import AND, XOR, WhereNode

from ..functions import unicode
from .expressions.types import TEXT, type_of
from .translations import OwnCondition


class Indexes(NamedTuple):
    """The B-tree indexes of a model, by the names of its fields."""

    keys: list[list[str | None]]
    """The columns of each index that is not partial. None stands for an expression."""
    plain: set[str]
    """The fields that are a column of any index."""
    upper: set[str]
    """The fields that any index holds in upper case."""
    in_conditions: set[str]
    """The fields in the conditions of partial indexes."""


@lru_cache(maxsize=1024)
def indexes_of(model: Any) -> Indexes:
    """Return the B-tree indexes that a model declares."""
    meta = model._meta
    names = {name: field.name for field in meta.fields for name in (field.name, field.attname)}
    declared: list[Any] = [([field.name], None) for field in meta.fields if field.db_index or field.unique]
    declared += [(fields, None) for fields in (*meta.unique_together, [field.name for field in meta.pk_fields])]
    for index in (*meta.indexes, *meta.constraints):
        if isinstance(index, models.UniqueConstraint) or getattr(index, "suffix", "") in {"idx", "btree", "hash"}:
            declared.append((index.fields or list(map(_without_modifiers, index.expressions)), index.condition))

    def name_of(column: Any) -> str | None:
        text = vars(column)["name"] if type(column) is models.F else column
        return names.get(text.lstrip("-")) if isinstance(text, str) else None

    found = Indexes([], set(), set(), set())
    for columns, condition in declared:
        found.plain.update(filter(None, map(name_of, columns)))
        found.upper.update(filter(None, (name_of(each.lhs) for each in columns if type(each) is functions.Upper)))
        if condition is None:
            found.keys.append(list(map(name_of, columns)))
        else:
            found.in_conditions.update(condition.referenced_base_fields)
    return found


def _without_modifiers(expression: Any) -> Any:
    while type(expression).__name__ in {"OrderBy", "OpClass"}:  # importing OpClass needs psycopg
        (expression,) = expression.get_source_expressions()
    return expression


def is_column(node: Any) -> bool:
    """Return whether a node is the column of a model's field. Libraries also make columns without a model."""
    return type(node) is Col and hasattr(node.target, "model")


def is_indexed(node: Any) -> bool:
    """Return whether a node is a column of a declared index."""
    return is_column(node) and node.target.name in indexes_of(node.target.model).plain


def connects(node: Any, *connectors: str) -> bool:
    """Return whether a node joins conditions by one of these connectors, and is not negated."""
    return type(node) is WhereNode and not node.negated and node.connector in connectors


def conditions_of(node: Any, *connectors: str) -> Iterator[Any]:
    """Yield the conditions that these connectors join at any depth, in their order."""
    rest = [node]
    while rest:
        if connects(each := rest.pop(), *connectors):
            rest += reversed(each.children)
        else:
            yield each


def lead_an_index(columns: list[Any], where: Any) -> bool:
    """Return whether an index begins with these columns of one table, in any order.

    Columns that ``where`` tests for equality are skipped: with `WHERE a = 1`, the column b leads an index on (a, b).
    """
    if not all(is_column(each) and each.alias == columns[0].alias for each in columns):
        return False
    wanted = {each.target.name for each in columns}
    terms = where.children if where is not None and where.connector == AND and not where.negated else []
    compared = [each.lhs for each in terms if isinstance(each, lookups.Exact) and is_column(each.lhs)]
    fixed = {each.target.name for each in compared if each.alias == columns[0].alias} - wanted
    free = ([name for name in key if name not in fixed] for key in indexes_of(columns[0].target.model).keys)
    return any(set(names[: len(wanted)]) == wanted for names in free)


def with_index_terms(node: Any, compiler: Any, *, beneath_or: bool = False) -> Any:
    """Return a WHERE clause with the added terms, or the same object if it needs none."""
    if not isinstance(node, WhereNode):
        term = _term(node, compiler, beneath_or=beneath_or)
    elif node.negated and len(node.children) == 1 and _is_boolean_test(node.children[0]):
        test: Any = node.children[0]
        term = _term(lookups.Exact(test.lhs, not test.rhs), compiler, beneath_or=beneath_or)
    elif node.negated or node.connector == XOR:
        return node
    else:
        beneath_or = beneath_or or node.connector != AND
        children = [with_index_terms(each, compiler, beneath_or=beneath_or) for each in node.children]
        is_same = all(new is old for new, old in zip(children, node.children, strict=True))
        return node if is_same else node.create(children, node.connector)
    return node if term is None else WhereNode([node, term])


def _is_boolean_test(node: Any) -> bool:
    return type(node) is lookups.Exact and isinstance(node.rhs, bool) and type_of(node.lhs).kind == "boolean"


def _term(node: Any, compiler: Any, *, beneath_or: bool) -> Any:
    ignores_case = type(node) in {lookups.IExact, lookups.IStartsWith} and type(node.rhs) is str
    if not (ignores_case or _is_boolean_test(node)) or not is_column(node.lhs):
        return None
    name = node.lhs.target.name
    indexes = indexes_of(node.lhs.target.model)
    if beneath_or and name in indexes.in_conditions:
        return None  # the whole disjunction may be the condition of an index
    column, _ = compiler.compile(node.lhs)
    if not ignores_case:
        return OwnCondition([f"{column} = {node.rhs:d}"], []) if is_indexed(node.lhs) else None
    if name not in indexes.upper or type_of(node.lhs) != TEXT:
        return None
    return _upper_case_term(node, column)


def _upper_case_term(node: Any, column: str) -> OwnCondition | None:
    text = unicode.upper(node.rhs)
    if type(node) is lookups.IExact:
        return OwnCondition([f"pg1_upper({column}) = %s"], [text])
    if not text or text[-1] in "\ud7ff\U0010ffff":  # no character follows these
        return None
    # The planner estimates a range from its statistics only if both ends are constants.
    return OwnCondition([f"pg1_upper({column}) BETWEEN %s AND %s"], [text, text[:-1] + chr(ord(text[-1]) + 1)])
