"""Finds the columns that ``USING`` and ``NATURAL`` compare, for which a text has no operator."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from .outline import COMPOUNDS, Node, at, is_query
from .scopes import Scope, Source

_AFTER_TABLES: Final = frozenset(
    ("select", "where", "group", "having", "order", "limit", "returning", ";", *COMPOUNDS)
)


class Join(NamedTuple):
    """A join with the names of ``using``, which a natural join lacks.

    It has the tables to the ``left`` and ``right`` of JOIN, and those ``before_comma``, which only SQLite searches.
    """

    before_comma: list[Source]
    left: list[Source]
    right: list[Source]
    using: list[str]

    def compared(self) -> list[list[Node]]:
        """Return the columns of both sides for each name that the join compares."""
        natural = [name for name in _names(self.right) if name in _names(self.left)]
        return [
            [each.column(name) for each in (*self.left, *self.right) if name in each.names]
            for name in self.using or natural
        ]

    def misreading(self) -> str:
        """Return why SQLite may compare other columns than PostgreSQL, or nothing."""
        if not self.using and "" in _names([*self.left, *self.right]):
            return "a NATURAL JOIN of a computed column without AS, which SQLite names in another way"
        if set(self.using or _names(self.right)).intersection(_names(self.before_comma)):
            return "USING or NATURAL after a comma, where SQLite takes the column of an earlier table"
        return ""


def joins(nodes: list[Node], scope: Scope) -> Iterator[Join]:
    """Yield the joins with USING or NATURAL among a scope's nodes."""
    for place, node in enumerate(nodes):
        if node.word == "from" and at(nodes, place - 1).word != "distinct":
            yield from _among_tables(nodes[place + 1 :], scope.in_reach(node))


def _among_tables(nodes: list[Node], sources: list[Source]) -> Iterator[Join]:
    def between(start: int, end: int) -> list[Source]:
        return [each for each in sources if start <= each.start < end]

    first = comma = at(nodes, 0).start
    is_natural = False
    join = Join([], [], [], [])
    for place, node in enumerate(nodes):
        after = at(nodes, place + 1)
        if node.word in _AFTER_TABLES:
            return
        if node.word == ",":
            comma = node.start
        elif node.word == "natural":
            is_natural = True
        elif node.word == "join":
            join = Join(between(first, comma), between(comma, node.start), between(after.start, after.end), [])
            if is_natural:
                yield join
            is_natural = False
        elif node.word == "using":
            yield join._replace(using=[each.text for each in after.parts[::2]])
        elif node.kind == "group" and not is_query(node):
            yield from _among_tables(node.parts, sources)


def _names(sources: list[Source]) -> list[str]:
    return [name for each in sources for name in each.names]
