"""Reads a ``Func`` whose template is plain arithmetic on decimals, for the SQLite setup.

SQLite would compute a template such as `ROUND(%(expressions)s, 2)` in floats, and lose a cent. Any other SQL keeps
SQLite's meaning there.
"""

from __future__ import annotations

from typing import Any, Final

from django.db import NotSupportedError, ProgrammingError, models

from ....core.sqlite.text import quoted
from ..expressions.formulas import filled_template
from ..expressions.memo import memoized
from ..expressions.types import type_of
from .errors import OnlyForSqlite
from .expressions import read
from .listing import items_of
from .own_expressions import parse_expression
from .parameters import Parameters
from .scopes import Column, Reading, Relation, Scope
from .stand_ins import operand_name

_COMPUTING: Final = frozenset(
    (
        *(f"operator {symbol}" for symbol in "+-*/%"),
        *(f"function {name}" for name in ("round", "ceil", "ceiling", "floor", "trunc", "mod", "sum")),
        "cast numeric",
    )
)
_ARITHMETIC: Final = _COMPUTING | {
    *(f"function {name}" for name in ("abs", "sign", "power", "avg", "min", "max", "count")),
    *(f"node {name}" for name in ("ColumnRef", "A_Const", "A_Expr", "FuncCall", "TypeCast")),
    *("node CoalesceExpr", "node MinMaxExpr"),
    *("form AEXPR_OP", "form AEXPR_NULLIF", "operator unary -"),
}


@memoized
def arithmetic_of(node: Any) -> Any:
    """Return the formula of a site's Func that computes a decimal, or None for any other node."""
    operands = node.source_expressions if isinstance(node, models.Func) else []
    kinds = {type_of(each).kind for each in operands}
    declared = getattr(node, "__dict__", {}).get("output_field")
    if "numeric" not in kinds and not isinstance(declared, models.DecimalField):
        return None
    names = list(map(operand_name, range(len(operands))))
    text = filled_template(node, list(map(quoted, names))) if kinds <= {"integer", "numeric"} else None
    if text is None:
        return None
    try:
        tree, _ = parse_expression(text, ())
        items = items_of([tree])
        if not items <= _ARITHMETIC or items.isdisjoint(_COMPUTING):
            return None
        unused: Any = None  # plain arithmetic needs no connection, no compiler, no table and no subquery
        reading = Reading(unused, unused, Parameters((), unused, is_kept=False), unused, unused, lambda _: False)
        found = read(tree, Scope(reading, relations=[Relation(None, None, list(map(Column, names, operands)))]))
    except (OnlyForSqlite, NotSupportedError, ProgrammingError):
        return None
    is_in_window = found.contains_aggregate and node.window_compatible  # OVER must follow the call itself
    return found if type_of(found).kind == "numeric" and not is_in_window else None
