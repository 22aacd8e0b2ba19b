"""Finds the calls and the row values in SQL that our compilers have written."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from typing import NamedTuple

from ....core.sqlite.text import masked


class Call(NamedTuple):
    """A call in some SQL: its lower-case name, the slice of the whole call, and the slice of each argument.

    Parentheses without a function, as in `(a, b)`, count as a call with an empty name.
    """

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
    """If some SQL is one call or one row value, return its name and its arguments. Otherwise return ``("", [])``.

    For example, `(max(a,b))` gives ``("max", ["a", "b"])``, and `(a,b)` gives ``("", ["a", "b"])``.
    """
    code = masked(sql)
    for name, place, arguments in list(calls_in(sql))[-1:]:
        if code[place] == code.strip():
            texts = [sql[each] for each in arguments]
            is_row = len(texts) > 1 and not re.match(r"\s*(SELECT|VALUES|WITH)\b", masked(texts[0]), re.IGNORECASE)
            return (name, texts) if name or is_row else outer_call(sql[place][1:-1])
    return "", []
