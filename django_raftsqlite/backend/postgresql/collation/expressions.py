"""The translations that sort and compare text.

For EN_US, the order of the option "collation", the SQL compares sort keys. So each text needs only one call of
Python. The orders ICU and CASELESS may be the collation of a column or an index, so the SQL uses `COLLATE` for them.
Only a sort that no such index serves uses their keys.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import Any

from django.db import models
from django.db.models import functions, lookups
from django.db.models.expressions import Col, ExpressionList, Ref
from django.db.models.fields.tuple_lookups import Tuple
from django.db.models.sql.compiler import PositionRef

from ...functions.collation import CASELESS, EN_US
from ..expressions import types
from ..expressions.calls import outer_call
from ..expressions.rewriting import indexed
from ..expressions.sql import COMPARISONS, INEQUALITIES, argument, by_django, call, fill, ordinary, over, replaced
from ..expressions.types import unwrapped
from ..index_terms import is_indexed
from ..translations import Sql, is_customized, translates, translations_of
from .derivation import Collated, collation_of
from .names import meaning_of


def _key(node: Any, collation: str) -> Any:
    return Collated(node, lambda each, compiler: call(collation, ordinary(each, compiler)), models.BinaryField())


def _comparable(node: Any, collation: str) -> Any:
    """Return a node that SQLite compares as a text under a collation."""
    if collation == EN_US:
        return _key(node, collation)
    return Collated(node, lambda each, compiler: fill(f"({{0}}) COLLATE {collation}", ordinary(each, compiler)))


def _as_text(found: Sql, collation: str) -> Sql:
    """Return the text for which a result of :func:`_comparable` stands."""
    return call(f"{EN_US}_text", found) if collation == EN_US else found


@translates(functions.Collate)
def _collate(node: Any, compiler: Any) -> Sql | None:
    meaning = meaning_of(node.collation, compiler.connection)
    if meaning in {None, node.collation}:
        return None
    return fill(f"{{0}} COLLATE {meaning}", argument(node.source_expressions[0], compiler))


# ---- order


def sort_key(node: Any, compiler: Any) -> Any:
    """Return the expression to sort by, which differs from the given one only for a text in an order of ours."""
    if (collation := collation_of(compiler, node)) is None:
        return node
    if isinstance(node, PositionRef):  # a function cannot take a position
        name = vars(node)["refs"]
        (selected,) = node.get_source_expressions()
        is_outer = compiler.query.combinator or getattr(compiler, "qualify", None)
        if collation != EN_US and not is_outer and _has_index(selected, compiler):
            return node
        node = Ref(name, selected) if is_outer else selected
    return node if collation != EN_US and _has_index(node, compiler) else _key(node, collation)


def _has_index(node: Any, compiler: Any) -> bool:
    """Return whether an index holds a column or a ``Collate()`` with its collation."""
    return is_indexed(node) or (isinstance(node, functions.Collate) and indexed(node, compiler) is not None)


# ---- lookups


def _operands(lookup: Any) -> list[Any]:
    """Return the expressions that a lookup compares."""
    others = lookup.rhs.get_source_expressions() if isinstance(lookup.rhs, ExpressionList) else [lookup.rhs]
    return [lookup.lhs, *(each for each in others if hasattr(each, "as_sql"))]


def by_keys(lookup: Any, compiler: Any) -> Sql:
    """Return the SQL of a comparison between the keys of its operands."""
    lhs = compiler.compile(_key(lookup.lhs, EN_US))
    (rhs, params) = lookup.process_rhs(compiler, compiler.connection)
    keys = [f"{EN_US}({each})" for each in rhs] if isinstance(lookup, lookups.Range) else f"{EN_US}({rhs})"
    return fill("{0} {1}", lhs, (lookup.get_rhs_op(compiler.connection, keys), params))


def _collating(lookup: Any, compiler: Any, collation: str) -> Sql:
    found: Sql = compiler.compile(replaced(lookup, lhs=_comparable(lookup.lhs, collation)))
    return found


def _members(row: Sql) -> list[Sql]:
    """Return the members of a row value such as `(a, b)`. Any other SQL has none."""
    (name, texts) = outer_call(row[0])
    params = iter(row[1])
    return [] if name else [(each, list(islice(params, each.replace("%%", "").count("%s")))) for each in texts]


def _comparable_row(row: Sql, collations: list[str | None]) -> Sql:
    """Return a row value or a subquery, with a key in the place of each text that has an order of ours."""
    keys = ", ".join(f"{name or ''}({{{place}}})" for place, name in enumerate(collations))
    if len(members := _members(row)) == len(collations):
        return fill(f"({keys})", *members)
    names = [f'"#{place}"' for place in range(len(collations))]
    return fill(f'(WITH "the row"({", ".join(names)}) AS {{0}} SELECT {keys.format(*names)} FROM "the row")', row)


@translates(*COMPARISONS)
def _rows(node: Any, compiler: Any) -> Sql | None:
    """Compare row values member by member, whatever type they declare, so that pages follow ``order_by()``."""
    if type(node.lhs) is Col or not isinstance(lhs := unwrapped(node.lhs), Tuple):
        return None
    if not (members := _members(row := compiler.compile(lhs))):
        return None
    sides = [getattr(each, "source_expressions", ()) for each in (lhs, unwrapped(node.rhs))]
    if len(sides[0]) != len(members) or not isinstance(node, INEQUALITIES):
        return by_django(node, compiler)
    is_range = isinstance(node, lookups.Range)
    pairs = zip(*sides[: 1 if is_range or len(sides[1]) != len(members) else 2], strict=True)
    if not any(collations := [collation_of(compiler, *pair) for pair in pairs]):
        return by_django(node, compiler)
    if is_range:
        rows = [row, *map(compiler.compile, sides[1] or node.rhs)]
    else:
        rows = [row, node.process_rhs(compiler, compiler.connection)]
    operator = "BETWEEN {1} AND {2}" if is_range else compiler.connection.operators[node.lookup_name] % "{1}"
    return fill("{0} " + operator, *(_comparable_row(each, collations) for each in rows))


@translates(*INEQUALITIES)
def _inequality(node: Any, compiler: Any) -> Sql | None:
    collation = collation_of(compiler, *_operands(node))
    if collation == EN_US:
        # The empty text comes first in any order, and the condition of an index may have this very comparison.
        return None if isinstance(node.rhs, str) and not node.rhs else by_keys(node, compiler)
    return None if collation is None else _collating(node, compiler, collation)


@translates(lookups.Exact, lookups.In)
def _equality(node: Any, compiler: Any) -> Sql | None:
    """Ignore case also where SQLite would not pass a column's collation on, as through a function."""
    if type(node.lhs) is Col and node.rhs_is_direct_value():
        return None
    return _collating(node, compiler, CASELESS) if collation_of(compiler, *_operands(node)) == CASELESS else None


# ---- the least and the greatest text


def _with_comparable_branches(node: Any, collation: str) -> Any:
    return types.with_branches(node, partial(_comparable, collation=collation))


@translates(models.Min, models.Max)
def _extreme(node: Any, compiler: Any) -> Sql | None:
    if (collation := collation_of(compiler, *types.branches(node))) is None:
        return None
    return _as_text(by_django(_with_comparable_branches(node, collation), compiler), collation)


@translates(models.Window)
def _extreme_in_window(node: Any, compiler: Any) -> Sql | None:
    source = node.source_expression
    if _extreme not in translations_of(source.__class__) or is_customized(source):
        return None
    if (collation := collation_of(compiler, *types.branches(source))) is None:
        return None
    found = over(node, compiler, lambda each, _: by_django(_with_comparable_branches(each, collation), compiler))
    return _as_text(found, collation)


@translates(functions.Greatest, functions.Least)
def _choice(node: Any, compiler: Any) -> Sql | None:
    if (collation := collation_of(compiler, *types.branches(node))) is None:
        return None
    return _as_text(compiler.compile(_with_comparable_branches(node, collation)), collation)
