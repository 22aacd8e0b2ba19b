"""Finds the calls of ``random()``, which gives a 64-bit integer on SQLite and a fraction on PostgreSQL."""

from __future__ import annotations

from typing import Final

from .outline import Node, at, descendants
from .scopes import BITWISE, Scope

_INTEGER_OPERATORS: Final = BITWISE | {"%"}
_SQLITES_PRINTERS: Final = frozenset(("hex", "printf"))


def is_random(node: Node) -> bool:
    """Return whether an operand is a call of PostgreSQL's ``random()``."""
    return node.kind == "call" and node.text == "random"


def keep_integers(whole: Node) -> None:
    """Hide from the review the calls that PostgreSQL would reject, as in `abs(random()) % 6`. They mean SQLite's."""
    for parent in descendants(whole):
        nodes = parent.parts
        for place, node in enumerate(nodes):
            if {at(nodes, place - 1).word, at(nodes, place + 1).word} & _INTEGER_OPERATORS:
                _keep_integer(node)
        for argument in nodes[0].parts if parent.kind == "call" and parent.text in _SQLITES_PRINTERS else ():
            _keep_integer(argument)


def _keep_integer(node: Node) -> None:
    if is_random(node):
        node.text = "random of SQLite"
    elif len(node.parts) == 1 and (node.kind == "group" or node.text == "abs"):
        _keep_integer(node.parts[0])


def fence(query: Node, scope: Scope) -> str:
    """Return the ending that a subquery needs if it has a random column.

    SQLite merges a subquery without OFFSET into the query around it, and then draws anew for each use of the column.
    """
    columns = (column for row in scope.rows(query) for column, _ in row)
    if not any(is_random(each) for column in columns for each in descendants(column)):
        return ""
    words = [each.word for each in query.parts]
    if "limit" in words:
        return "" if {"offset", ","}.intersection(words[words.index("limit") :]) else " OFFSET 0"
    return "" if "values" in words else " LIMIT -1 OFFSET 0"  # VALUES takes no LIMIT, and is not merged
