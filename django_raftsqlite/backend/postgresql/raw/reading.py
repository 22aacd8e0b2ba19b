"""Refuses the texts that both databases accept, but divide or group in different ways."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import groupby, pairwise
from typing import Final

from ....core.sqlite.text import comments
from ...raw_refusal import refused
from .outline import COMPOUNDS, Node, at, depends_on_order, descendants, selected

_SIGNS: Final = frozenset(("=", "<>", "!=", "<", "<=", ">", ">="))
_CLAUSES: Final = frozenset(("set", "select", "where", "from", "returning"))


def check_reading(sql: str, whole: Node) -> None:
    """Raise RefusedSql if SQLite reads a text, whose outline is ``whole``, in another way than PostgreSQL."""
    for what in _in_comments(sql):
        raise refused(sql, what)
    inner = [each.parts for each in descendants(whole) if each.parts and each is not whole]
    statements = [list(nodes) for _, nodes in groupby(whole.parts, lambda each: each.word == ";")]
    for nodes in statements + inner:
        for what in (*_in_compounds(nodes), *_in_joins(nodes), *_in_operators(nodes), *_in_columns(nodes)):
            raise refused(sql, what)


def _in_comments(sql: str) -> Iterator[str]:
    for _, text in comments(sql) if "/*" in sql or "\r" in sql else ():
        if text.startswith("/*") and "/*" in text[2:-2]:
            yield "a comment within a comment, which SQLite ends at the first */"
        if text.startswith("--") and re.search(r"\r\s*\S", text):
            yield "a carriage return in a comment, which SQLite ends only at a line feed"


def _in_compounds(nodes: list[Node]) -> Iterator[str]:
    words = [each.word for each in nodes if each.word in COMPOUNDS]
    if any(before != word == "intersect" for before, word in pairwise(words)):
        yield "INTERSECT after UNION or EXCEPT, which SQLite computes from left to right"


def _in_joins(nodes: list[Node]) -> Iterator[str]:
    is_listing = has_comma = False
    for node, after in pairwise(nodes):
        if node.word in {"select", "from"}:
            is_listing = node.word == "from"
            has_comma = False
        has_comma |= is_listing and node.word == ","
        if has_comma and node.word in {"right", "full"} and after.word in {"outer", "join"}:
            yield "a RIGHT or FULL JOIN after a comma, which SQLite joins first"
        if (node.word == "natural" or (node.word == "using" and after.kind == "group")) and depends_on_order(nodes):
            yield "a position among the columns of * with USING or NATURAL, which SQLite lists in another order"


def _in_operators(nodes: list[Node]) -> Iterator[str]:
    clause = ""
    for place, node in enumerate(nodes):
        clause = node.word if node.word in _CLAUSES else clause
        if node.word == "~" and at(nodes, place + 1).kind == "chain" and not at(nodes, place - 1).is_operand:
            yield "~ before arithmetic without parentheses, where SQLite inverts only the first operand"
        if node.word in _SIGNS and not (clause == "set" and at(nodes, place - 2).word in {"set", ","}):
            after = at(nodes, place + 2 + (at(nodes, place + 2).word == "not")).word
            if after in {"in", "like", "between"} and at(nodes, place + 1).is_operand:
                yield f"{node.word} before {after.upper()} without parentheses, where SQLite compares first"


def _in_columns(nodes: list[Node]) -> Iterator[str]:
    for column in selected(nodes):
        last = column[-2].parts[-1] if len(column) > 1 and column[-2].kind == "chain" else at(column, len(column) - 2)
        if column[-1].kind == "string" and (last.kind == "string" or last.text in {"date", "time", "timestamp"}):
            yield "a string after another string or after a type, which SQLite takes for the column's name"
