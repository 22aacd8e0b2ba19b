"""All that the reader knows, as one set of items such as "function lower". A test draws SQL for each of them."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from . import expressions, moments, operators, selects, sources, sqlites, writes
from .parser import Tree, name_of, nodes_of, numbered, parse

_STATEMENTS: Final = ("SelectStmt", "InsertStmt", "UpdateStmt", "DeleteStmt")
_NODES: Final = frozenset((*_STATEMENTS, *expressions.READERS, *sources.READERS))
_CLAUSES: Final = selects.CLAUSES | writes.CLAUSES

LISTED: Final = frozenset(
    (
        *(f"node {name}" for name in _NODES),
        *(f"clause {name}" for name in _CLAUSES),
        *(f"form {name}" for name in expressions.OPERATOR_FORMS),
        *(f"operator {symbol}" for symbol in operators.BINARY),
        *(f"operator unary {symbol}" for symbol in operators.UNARY),
        *(f"function {name}" for name in (*sqlites.SIGNATURES, "make_interval")),
        *(f"cast {name}" for name in expressions.CASTS),
        *(f"keyword {name.removeprefix('SVFOP_')}" for name in moments.CLOCKS),
    )
)


def items_in(sql: str, has_parameters: bool) -> set[str]:
    """Return the listed items that a statement uses."""
    return items_of(parse(numbered(sql, has_parameters=has_parameters).text)) & LISTED


def items_of(trees: list[Tree]) -> set[str]:
    """Return the items that some trees use, whether they are listed or not."""
    return {item for kind, parts in nodes_of(trees) for item in _items(kind, parts)}


def _items(kind: str, parts: Tree) -> Iterator[str]:
    if kind != "String":
        yield f"node {kind}"
    if kind in _STATEMENTS:
        yield from (f"clause {name}" for name in parts.keys() & _CLAUSES)
    elif kind == "A_Expr":
        yield f"form {parts['kind']}"
        if parts["kind"] != "AEXPR_NULLIF":
            yield f"operator {'' if 'lexpr' in parts else 'unary '}{name_of(parts['name'])}"
    elif kind == "FuncCall":
        yield f"function {name_of(parts['funcname'])}"
    elif kind == "TypeCast":
        yield f"cast {name_of(parts['typeName']['names'])}"
    elif kind == "SQLValueFunction":
        yield f"keyword {parts['op'].removeprefix('SVFOP_')}"
