"""The checks of those names in a definition that SQLite does not look up when it compiles the definition.

It resolves the functions and modules of a trigger, a view or a virtual table only when that is used. With an unknown
name, all nodes would at once become stuck on the first write that uses it. So the CREATE statement is refused.

Nor does SQLite's authorizer report a table's new name, or the parent of a foreign key. So a definition's words are
also searched for the names of the node's own tables.
"""

from __future__ import annotations

from itertools import pairwise
from typing import Final

import apsw

from ...exceptions import NotSupportedError
from ..tables import PREFIX
from ..text import Token, folded, quoted, tokens

OWN_TABLES: Final = f"The tables named {PREFIX}* are the node's own; a write or a definition may not use them."


def check_own_names(sql: str) -> None:
    """Raise NotSupportedError if a CREATE or ALTER has a name with the prefix of the node's own tables."""
    for before, token in pairwise(tokens(sql)) if PREFIX in sql.lower() else ():
        # SQLite takes a string for a name too. In a trigger or a view, the write that runs it is refused.
        is_name = token.kind != "string" or before.text.upper() in {"REFERENCES", "TO"}
        if is_name and folded(token.name).startswith(PREFIX):
            raise NotSupportedError(OWN_TABLES)


def check_definition(connection: apsw.Connection, sql: str) -> None:
    """Raise NotSupportedError if a `CREATE ...` statement names a function or module that does not exist."""
    words = [token for token in tokens(sql) if token.text != ";"]
    upper = [word.text.upper() if word.kind == "word" else "" for word in words]
    kind = next((word for word in upper if word not in {"CREATE", "TEMP", "TEMPORARY"}), "")
    if kind == "VIRTUAL" and "USING" in upper[:-1]:
        if (module := words[upper.index("USING") + 1].name).lower() not in _known(connection, "module"):
            raise NotSupportedError(f"There is no module {module}; every node must have it.")
    elif kind in {"TRIGGER", "VIEW"} and (unknown := _unknown_calls(connection, words, upper)):
        raise NotSupportedError(
            f"There is no function {unknown}(); a {kind.lower()} may call only functions that every node has."
            " Register it with OPTIONS['functions'] first."
        )


_KEYWORDS: Final = """
    ALL AND AS BETWEEN BY CASE CAST CHECK COLLATE CONFLICT DISTINCT ELSE ESCAPE EXCEPT EXISTS FILTER FROM GLOB GROUP
    GROUPS HAVING IN INTERSECT INTO IS ISNULL JOIN KEY LIKE LIMIT MATCH MATERIALIZED NOT NOTNULL OF OFFSET ON OR
    ORDER OVER PARTITION RAISE RANGE REGEXP RETURNING ROWS SELECT SET THEN UNION UNIQUE USING VALUES WHEN WHERE
    WINDOW WITH
"""
_NOT_CALLS: Final = frozenset(_KEYWORDS.split())


def _unknown_calls(connection: apsw.Connection, words: list[Token], upper: list[str]) -> str | None:
    """Return the name of the first unknown function that a trigger or view calls, or None."""
    known = _known(connection, "function") | _known(connection, "module")
    for i in range(1, len(words) - 1):
        word = words[i]
        if words[i + 1].text != "(" or word.kind not in {"word", "quoted"} or not word.text.isascii():
            continue
        if upper[i] in _NOT_CALLS or upper[i - 1] in {"AS", "FROM", "INTO", "JOIN"} or _is_type(upper, i):
            continue
        # Skip `WITH name(columns) AS (` and `CREATE VIEW name(columns) AS SELECT`, but not `f(x) AS alias`.
        after = _closing(words, i + 1) + 1
        if upper[after : after + 1] == ["AS"] and after + 1 < len(words):
            following = words[after + 1]
            if following.text == "(" or upper[after + 1] in {"SELECT", "VALUES", "WITH", "NOT", "MATERIALIZED"}:
                continue
        if word.name.lower() not in known and not _is_table(connection, word.name):
            return word.name
    return None


def _is_type(upper: list[str], i: int) -> bool:
    """Return whether word ``i`` ends a type name, like `varying` in `CAST(a AS character varying(10))`."""
    while i > 0 and upper[i] and upper[i] not in _NOT_CALLS:
        i -= 1
    return upper[i] == "AS"


def _is_table(connection: apsw.Connection, name: str) -> bool:
    """Return whether ``name`` works as a table. This finds `json_each` and the like, unlisted until first used."""
    try:
        connection.execute(f"SELECT 1 FROM {quoted(name)} LIMIT 0").fetchall()
    except apsw.Error:
        return False
    return True


def _closing(words: list[Token], opening: int) -> int:
    depth = 0
    for i in range(opening, len(words)):
        depth += (words[i].text == "(") - (words[i].text == ")")
        if depth == 0:
            return i
    return len(words)


def _known(connection: apsw.Connection, kind: str) -> frozenset[str]:
    """Return the names of all functions or all modules of ``connection``, in lower case."""
    return frozenset(row[0].lower() for row in connection.execute(f"PRAGMA {kind}_list"))
