"""Divides SQL into operands and the words between them. It knows no grammar, and accepts any text."""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from ....core.sqlite.text import Token, folded, located_tokens

_PLACEHOLDER: Final = re.compile(r"%(?:%|s|\((\w+)\)s)")
_OWN_PLACEHOLDER: Final = re.compile(r"\?(\d+)|(?<![:@$\w])[:@$](\w+)(?![\w$])")
_SYMBOLS: Final = frozenset(("||", "<=", ">=", "<>", "!=", "==", "->", "->>", "<<", ">>"))
_EXPONENT: Final = re.compile(r"(?<=[\d.][eE])[-+]\d+")
_COMPUTING: Final = frozenset(("+", "-", "*", "/", "%", "||", "->", "->>"))
_RESERVED: Final = frozenset(
    """
    all and as asc between by case collate conflict cross default delete desc distinct do else end escape except
    exists filter for from full group having in inner insert intersect into is join left like limit materialized
    natural not null nulls offset on or order outer over partition returning right select set table then union
    update using values when where with
    """.split()  # noqa: SIM905 - a list would take a line for each word
)
COMPOUNDS: Final = frozenset(("union", "except", "intersect"))
_NOT_OPERANDS: Final = frozenset(("keyword", "symbol"))


@dataclass(slots=True, eq=False)
class Node:
    """A part of a text, from ``start`` to ``end``.

    - A "keyword", "symbol", "number" or "string" has its ``text``, and a "parameter" its position or name as ``key``.
    - A "blob" is a constant such as `x'1F'`.
    - A "name" has its last part as ``text``, in lower case, and the part before as ``qualifier``. If it
      ``is_implied``, the text has a `*` in its place.
    - A "group" has what stands between parentheses as ``parts``, and a "case" what stands between CASE and END.
    - A "call" has the function as ``text``, and the groups of its arguments, filter and window as ``parts``.
    - A "signed" operand has the operand after its sign as its only part.
    - A "chain" has operands as ``parts``, with an operator that computes between each two.
    """

    kind: str
    text: str
    start: int
    end: int
    parts: list[Node] = field(default_factory=list)
    qualifier: str = ""
    key: int | str = ""
    is_implied: bool = False

    @property
    def word(self) -> str:
        """The text of a keyword or a symbol, and otherwise nothing."""
        return self.text if self.kind in _NOT_OPERANDS else ""

    @property
    def is_operand(self) -> bool:
        return self.kind not in _NOT_OPERANDS


NOTHING: Final = Node("symbol", "", 0, 0)


def outline(sql: str, *, has_parameters: bool) -> Node:
    """Return the group of all that a text has. With parameters, the text is in one of Django's styles."""
    opened = [Node("group", "", 0, len(sql))]
    for node in _words(sql, has_parameters):
        if node.word in {"(", "case"}:
            opened.append(Node("group" if node.word == "(" else "case", "", node.start, node.end))
        elif len(opened) > 1 and node.word == (")" if opened[-1].kind == "group" else "end"):
            closed = opened.pop()
            closed.end = node.end
            closed.parts = _chained(closed.parts)
            _add(opened[-1].parts, closed)
        else:
            _add(opened[-1].parts, node)
    opened[0].parts = _chained(opened[0].parts)
    return opened[0]


def at(nodes: list[Node], place: int) -> Node:
    """Return a node of a list, or :data:`NOTHING` beyond its ends."""
    return nodes[place] if 0 <= place < len(nodes) else NOTHING


def span(first: Node, last: Node) -> Node:
    """Return a node that reaches from the start of one to the end of another."""
    return Node("group", "", first.start, last.end)


def items(nodes: list[Node], *endings: str) -> list[list[Node]]:
    """Divide nodes at their commas, up to the first of some words."""
    found: list[list[Node]] = [[]]
    for node in nodes:
        if node.word in endings:
            break
        if node.word == ",":
            found.append([])
        else:
            found[-1].append(node)
    return [each for each in found if each]


def selected(nodes: list[Node]) -> list[list[Node]]:
    """Return the result columns of the first SELECT among some nodes."""
    start = next((place for place, node in enumerate(nodes) if node.word == "select"), len(nodes)) + 1
    start += at(nodes, start).word in {"distinct", "all"}
    return items(nodes[start:], "from", "where", "order", "limit", "on", "returning", ";", *COMPOUNDS)


def is_star(column: list[Node]) -> bool:
    """Return whether a result column is `*` or `table.*`."""
    return len(column) == 1 and column[0].text == "*" and column[0].kind != "string"


def depends_on_order(nodes: list[Node]) -> bool:
    """Return whether a position, a list of names or another row counts the columns of a `*` among some nodes."""
    if any(node.kind == "call" and _has_star(body_of(nodes, place).parts) for place, node in enumerate(nodes)):
        return True
    if not _has_star(nodes):
        return False
    words = [each.word for each in nodes]
    rows = [place for place, word in enumerate(words) if word in {"select", "values"}]
    terms = items(nodes[words.index("order") + 2 :], "limit") if "order" in words else []
    has_position = any(term[0].kind == "number" for term in terms)
    return has_position or "into" in words or not all(any(map(is_star, selected(nodes[each:]))) for each in rows)


def _has_star(nodes: list[Node]) -> bool:
    starts = (place for place, node in enumerate(nodes) if node.word == "select")
    return any(is_star(each) for start in starts for each in selected(nodes[start:]))


def body_of(nodes: list[Node], place: int) -> Node:
    """Return the query of the CTE whose name is at a place, or :data:`NOTHING`."""
    if at(nodes, place + 1).word != "as":
        return NOTHING
    body = next((each for each in nodes[place + 2 : place + 5] if each.word not in {"not", "materialized"}), NOTHING)
    return body if is_query(body) else NOTHING


def is_query(node: Node) -> bool:
    """Return whether an operand is a subquery."""
    return node.kind == "group" and at(node.parts, 0).word in {"select", "with", "values"}


def descendants(node: Node) -> Iterator[Node]:
    """Yield a node and all within it."""
    yield node
    for part in node.parts:
        yield from descendants(part)


def _words(sql: str, has_parameters: bool) -> Iterator[Node]:
    placeholders = {each.start(): each for each in _PLACEHOLDER.finditer(sql)} if has_parameters else {}
    positions = count()
    end = 0
    for start, token in located_tokens(sql):
        if start < end:
            continue
        found = placeholders.get(start)
        end = found.end() if found else start + len(token.text)
        if token.text in {"?", ":", "@", "$"} and (own := _OWN_PLACEHOLDER.match(sql, start)):
            end = own.end()
            yield Node("parameter", "", start, end, key=own[2] or int(own[1]) - 1)
        elif token.text == "?" or (found and found[0] != "%%"):
            yield Node("parameter", "", start, end, key=(found and found[1]) or next(positions))
        elif token.text[0].isdigit() and (exponent := _EXPONENT.match(sql, end)):
            end = exponent.end()
            yield Node("number", sql[start:end], start, end)
        elif token.text in {"x", "X"} and sql.startswith("'", end):
            end = sql.find("'", end + 1) + 1 or len(sql)
            yield Node("blob", "", start, end)
        else:
            yield _word(token, start, end)


def _word(token: Token, start: int, end: int) -> Node:
    if token.kind == "string":
        return Node("string", token.name, start, end)
    if token.kind == "other":
        return Node("number" if token.text[0].isdigit() else "symbol", token.text, start, end)
    name = folded(token.name)
    return Node("keyword" if token.kind == "word" and name in _RESERVED else "name", name, start, end)


def _add(nodes: list[Node], node: Node) -> None:
    """Append a node to a list, or make it a part of the last operand or symbol."""
    if _extends_symbol(nodes, node) or _extends_call(nodes, node):
        return
    before = at(nodes, len(nodes) - 2)
    if at(nodes, len(nodes) - 1).word == "." and before.kind == "name":
        node = Node("name", node.text, before.start, node.end, qualifier=before.text)
        del nodes[-2:]
    nodes.append(node)


def _extends_symbol(nodes: list[Node], node: Node) -> bool:
    last = at(nodes, len(nodes) - 1)
    is_sign = last.word == "-" and not at(nodes, len(nodes) - 2).is_operand
    if node.kind == "number" and (is_sign or last.word == "."):
        last.kind = "number"
    elif not (last.word and node.word and last.word + node.word in _SYMBOLS):
        return False
    last.text += node.text
    last.end = node.end
    return True


def _extends_call(nodes: list[Node], node: Node) -> bool:
    last = at(nodes, len(nodes) - 1)
    before = at(nodes, len(nodes) - 2)
    if node.kind == "group" and last.kind == "name" and before.word not in {"into", "table"}:
        last.kind = "call"
    elif last.word in {"filter", "over"} and before.kind == "call":
        nodes.pop()
    else:
        return False
    nodes[-1].parts.append(node)
    nodes[-1].end = node.end
    return True


def _chained(nodes: list[Node]) -> list[Node]:
    """Return the nodes with a chain in place of each run of operands that an operator joins."""
    found: list[Node] = []
    for node in nodes:
        is_signed = at(found, len(found) - 1).word in {"-", "+"} and not at(found, len(found) - 2).is_operand
        if node.is_operand and is_signed:
            node = Node("signed", "", found.pop().start, node.end, [node])  # noqa: PLW2901
        operator = at(found, len(found) - 1)
        left = at(found, len(found) - 2)
        if node.is_operand and operator.word in _COMPUTING and left.is_operand:
            parts = left.parts if left.kind == "chain" else [left]
            found[-2:] = [Node("chain", "", left.start, node.end, [*parts, operator, node])]
        else:
            found.append(node)
    return found
