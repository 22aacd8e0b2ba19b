"""Finds the calls and the row values in SQL that our compilers have written."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from ....core.sqlite.text import masked


class Call(NamedTuple):
    """A call's lower-case name, and the places of the call and its arguments. Mere parentheses have no name."""

    name: str
    place: slice
    arguments: list[slice]


def calls_in(sql: str) -> Iterator[Call]:
    """Yield the calls of some SQL, each after those within its arguments."""
    unclosed: list[tuple[re.Match[str], list[int]]] = []
    for found in re.finditer(r"(?:\b(\w+)\s*)?\(|[,)]", masked(sql)):
        if found[0].endswith("("):
            unclosed.append((found, [found.end()]))
        elif unclosed:
            unclosed[-1][1].append(found.end())
            if found[0] == ")":
                head, starts = unclosed.pop()
                arguments = [slice(start, following - 1) for start, following in pairwise(starts)]
                yield Call((head[1] or "").lower(), slice(head.start(), found.end()), arguments)


def outer_call(sql: str) -> tuple[str, list[str]]:
    """Return the name and arguments of the call that is the whole of some SQL. Other SQL has neither."""
    code = masked(sql)
    for name, place, arguments in list(calls_in(sql))[-1:]:
        if code[place] == code.strip():
            texts = [sql[each] for each in arguments]
            is_row = len(texts) > 1 and not re.match(r"\s*(SELECT|VALUES|WITH)\b", masked(texts[0]), re.IGNORECASE)
            return (name, texts) if name or is_row else outer_call(sql[place][1:-1])
    return "", []
