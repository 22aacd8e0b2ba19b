"""SQL that restricts a statement to rows which are named by their primary keys."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence
from itertools import pairwise

import apsw

from ..entry import Row
from ..text import DML, folded, located_tokens, masked, outer_tokens, quoted, target_table, tokens, without_comments
from .selects import SLICE

_EXTREME = r'(?<=^SELECT )(MIN|MAX)(?= ?\( ?[\w."]+ ?\)( AS \S+)? FROM\b(?!.*\b(GROUP|HAVING)\b))'
_PICK = re.compile(rf"{_EXTREME}|\b{SLICE.pattern}$", re.IGNORECASE)
"""The parts by which a SELECT picks rows: min() or max() of its only column over all rows, and a LIMIT."""
_MANY_KEYS = 1000
"""Above this many integer keys, they are written as one JSON array. VALUES would take long to compile and judge."""


def among(alias: str, columns: Sequence[str], keys: Collection[Row]) -> str:
    """Return the condition that a table's row has one of the ``keys``. A key with None stands for no row."""
    named = [f"{quoted(alias)}.{column}" for column in columns]
    if len(keys) > _MANY_KEYS and len(named) == 1 and all(type(key) is int for (key,) in keys):
        return f"({named[0]} IN (SELECT value FROM json_each('{[key for (key,) in keys]}')))"
    values = ", ".join(f"({', '.join(map(apsw.format_sql_value, key))})" for key in keys if None not in key)
    # Without the SELECT, SQLite uses no index for several columns.
    conditions = [f"({', '.join(named)}) IN (SELECT * FROM (VALUES {values}))" if values else "0"]
    conditions += [f"{each} IS NULL" for each in named] if any(None in key for key in keys) else []
    return f"({' OR '.join(conditions)})"


def narrowed_write(sql: str, columns: Sequence[str], keys: Collection[Row]) -> tuple[str, bool]:
    """Restrict an UPDATE or DELETE to some rows. Also return whether it *picks* rows, by a LIMIT, min() or max()."""
    starts, written = zip(*(each for each in located_tokens(sql) if each[1].text != ";"), strict=True)
    words = [token.text.upper() for token in written]
    alias = target_table(sql)
    clause = "WITH"
    picks = False
    where = None
    end = starts[-1] + len(written[-1].text)
    openers: list[str] = []  # the word before each open parenthesis
    for place, word in enumerate(words):
        if word == "(":
            openers.append(words[place - 1])
        elif word == ")":
            openers.pop()
        elif openers:
            picks |= word in {"LIMIT", "MIN", "MAX"} and clause != "SET" and "EXISTS" not in openers
        elif word == "AS" and clause in DML:
            alias = folded(written[place + 1].name)
        elif word in {"RETURNING", "ORDER", "LIMIT"}:
            end = min(end, starts[place])
        elif word == "WHERE":
            where = starts[place]
            clause = word
        elif (word in DML and clause == "WITH") or (word, clause) in {("SET", "UPDATE"), ("FROM", "SET")}:
            clause = word
    condition = "1" if where is None else sql[where + len("WHERE") : end]
    condition = _staying_picked(condition, alias, columns) if picks else condition
    return f"{sql[: where or end]}\nWHERE {among(alias, columns, keys)} AND ({condition}\n) {sql[end:]}", picks


def _staying_picked(condition: str, alias: str, key: Sequence[str]) -> str:
    """Return a condition that a picked row still meets, although newer rows now precede it.

    1. ``DELETE FROM t WHERE id IN (SELECT id FROM t WHERE due ORDER BY id LIMIT 1)`` picks row 7.
    2. Another transaction commits row 5, which is due too. The same condition would now miss row 7.
    3. So the LIMIT is left out. The caller restricts the statement to row 7, which matches as long as it is due.

    A LIMIT, min() or max() is left out only in ``key IN (SELECT ...)`` or ``key = (SELECT ...)``, and only if the row
    cannot have matched without that comparison and the subquery does not refer to the row. Anywhere else, leaving it
    out would admit rows that no longer match.
    """
    outer = list(outer_tokens(condition))
    words = [folded(token.text) for _, token in outer]
    if not {"or", "case", "select"}.isdisjoint(words):
        return condition
    if cuts := [start for start, token in outer if folded(token.text) == "and"]:
        parts = (condition[start + len("AND") : end] for start, end in pairwise([-len("AND"), *cuts, len(condition)]))
        return " AND ".join(_staying_picked(part, alias, key) for part in parts)
    if words[-2:] != ["(", ")"]:
        return condition
    inner = without_comments(condition[outer[-2][0] + 1 : outer[-1][0]]).strip()
    if len(words) == 2:
        return f"({_staying_picked(inner, alias, key)})"
    if not _compares_key([folded(token.name) for _, token in outer[:-2]], alias, key) or _is_correlated(inner, alias):
        return condition
    for found in reversed([*_PICK.finditer(masked(inner))]):
        inner = inner[: found.start()] + inner[found.end() :]
    return f"{condition[: outer[-3][0]]} IN ({inner})"


def _compares_key(names: list[str], alias: str, key: Sequence[str]) -> bool:
    """Return whether the words before a subquery are a column of the key, followed by IN or an equals sign."""
    *left, operator = names
    is_key = left[:-1] in ([], [alias, "."]) and any(left[-1:] == [folded(each.strip('"'))] for each in key)
    return is_key and operator in {"in", "="}


def _is_correlated(subquery: str, alias: str) -> bool:
    return (alias, ".") in pairwise(folded(token.name) for token in tokens(subquery))
