"""Finds the calls of ``random()``, which gives a 64-bit integer on SQLite and a fraction on PostgreSQL."""

from __future__ import annotations

from itertools import dropwhile, takewhile
from typing import Final

from .outline import Node, at, descendants
from .scopes import BITWISE, Scope

_INTEGER_OPERATORS: Final = BITWISE | {"%"}
_SQLITES_PRINTERS: Final = frozenset(("hex", "printf"))
_SQLITES_RANDOM: Final = "random of SQLite"
_DRAWING: Final = frozenset(("rand", "random", "randomblob", "uuidv4", "uuidv7", _SQLITES_RANDOM))
"""The functions that give another value for each call."""
_FENCE: Final = " LIMIT -1 OFFSET 0"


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
        node.text = _SQLITES_RANDOM
    elif len(node.parts) == 1 and (node.kind == "group" or node.text == "abs"):
        _keep_integer(node.parts[0])


def fence(nodes: list[Node], scope: Scope) -> list[tuple[int, int, str]]:
    """Return the texts to insert into the nodes of a subquery or a view if it has a random column.

    SQLite merges a subquery without OFFSET into the query around it, and then draws anew for each use of the column.
    """
    columns = (column for row in scope.results(nodes) for column, _ in row)
    if not any(each.kind == "call" and each.text in _DRAWING for column in columns for each in descendants(column)):
        return []
    words = [each.word for each in nodes]
    start = nodes[0].start
    end = nodes[-1].end
    if "limit" in words:
        return [] if {"offset", ","}.intersection(words[words.index("limit") :]) else [(end, end, " OFFSET 0")]
    if [each for each in words if each in {"select", "values"}][-1] == "values":  # it takes no LIMIT
        return [(start, start, "SELECT * FROM ("), (end, end, f"){_FENCE}")]
    return [(end, end, _FENCE)]


def query_of_view(nodes: list[Node]) -> list[Node]:
    """Return the nodes after the AS of a CREATE VIEW."""
    statement = list(takewhile(lambda node: node.word != ";", nodes))
    return list(dropwhile(lambda node: node.word != "as", statement))[1:]
