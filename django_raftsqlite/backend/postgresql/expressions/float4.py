"""The type `real`, a float of 32 bits, which ranks and similarities have.

SQLite has only floats of 64 bits. It holds a `real` as the one with exactly the same value.
"""

from __future__ import annotations

from typing import Any, Final

from django.db import models
from django.db.models.expressions import CombinedExpression

from ...functions.words import shortest
from ..translations import Sql, translates
from . import types
from .memo import memoized
from .sql import Rewritten, call, ordinary, replaced

_FUNCTIONS: Final = frozenset({"ts_rank", "ts_rank_cd", "similarity", "word_similarity", "strict_word_similarity"})
_DISTANCES: Final = frozenset({" <-> ", " <<-> ", " <<<-> "})


def function_name(node: Any) -> str:
    """Return the name of the SQL function that a Func calls, in lower case."""
    return str(node.extra.get("function", node.function)).lower()


@memoized
def is_real(node: Any) -> bool:
    """Return whether PostgreSQL computes an expression in single precision."""
    if unwrap := types.rule_for(types.WRAPPED, node):
        return is_real(unwrap(node))
    if isinstance(node, CombinedExpression):
        return node.connector in {"+", "-", "*", "/"} and is_real(node.rhs) and is_real(node.lhs)
    if isinstance(node, (models.sql.Query, models.Sum, models.functions.Abs, *types.CHOOSING)):
        parts = types.selected(node) if isinstance(node, models.sql.Query) else types.branches(node)
        others = [each for each in parts if not is_real(each)]
        return len(others) < len(parts) and all(types.type_of(each) != types.FLOAT for each in others)
    if not isinstance(node, models.Func):
        return bool(getattr(vars(node).get("output_field"), "is_real", False))
    return function_name(node) in _FUNCTIONS or (node.arg_joiner in _DISTANCES and "postgres" in node.__module__)


def from_real(value: Any, _expression: Any, _connection: Any) -> Any:
    """Convert a result to the float that psycopg would return."""
    return None if value is None else shortest(value)


@translates(CombinedExpression)
def _operator(node: Any, compiler: Any) -> Sql | None:
    if not is_real(node):
        return None
    lhs, rhs = (Rewritten(each, ordinary, models.FloatField()) for each in (node.lhs, node.rhs))
    return call("pg1_real", ordinary(replaced(node, lhs=lhs, rhs=rhs), compiler))
