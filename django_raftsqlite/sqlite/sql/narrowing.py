"""SQL that restricts a statement to rows which are named by their primary keys."""

from __future__ import annotations

import re
from collections.abc import Collection, Sequence

import apsw

from ..entry import Row
from ..text import DML, located_tokens, quoted, target_table
from .selects import SLICE

_ONE_COLUMN = re.compile(r"\( (\S+ \. )?\S+ \) (AS \S+ )?FROM\b")


def among(alias: str, columns: Sequence[str], keys: Collection[Row]) -> str:
    """Return the condition that a table's row has one of the ``keys``. A key with None stands for no row."""
    named = [f"{quoted(alias)}.{column}" for column in columns]
    values = ", ".join(f"({', '.join(map(apsw.format_sql_value, key))})" for key in keys if None not in key)
    # Without the SELECT, SQLite uses no index for several columns.
    conditions = [f"({', '.join(named)}) IN (SELECT * FROM (VALUES {values}))" if values else "0"]
    conditions += [f"{each} IS NULL" for each in named] if any(None in key for key in keys) else []
    return f"({' OR '.join(conditions)})"


def narrowed_write(sql: str, columns: Sequence[str], keys: Collection[Row]) -> tuple[str, bool]:
    """Restrict an UPDATE or DELETE to some rows. Also return whether it *picks* rows, by a LIMIT, min() or max().

    That part of ``IN (SELECT ...)`` is left out, since a row that was picked stays so although new rows precede it.
    """
    starts, tokens = zip(*(each for each in located_tokens(sql) if each[1].text != ";"), strict=True)
    words = [token.text.upper() for token in tokens]
    alias, clause, picks = target_table(sql), "WITH", False
    where, end = None, starts[-1] + len(words[-1])
    edits: list[tuple[int, int, str]] = []  # each start and end, with the new text
    openers: list[int] = []  # the place of the token before each open parenthesis
    for place, word in enumerate(words):
        if word == "(":
            openers.append(place - 1)
        elif word == ")":
            openers.pop()
        elif not openers:
            if word == "AS" and clause in DML:
                alias = tokens[place + 1].name
            elif word in {"RETURNING", "ORDER", "LIMIT"}:
                end = min(end, starts[place])
            elif word == "WHERE":
                where, clause = starts[place] + len(word), word
            elif (word in DML and clause == "WITH") or (word, clause) in {("SET", "UPDATE"), ("FROM", "SET")}:
                clause = word
        elif word in {"LIMIT", "MIN", "MAX"} and clause != "SET" and all(words[each] != "EXISTS" for each in openers):
            picks, opener = True, openers[-1]
            is_negated = sum(words[each] == "NOT" for each in (*openers, opener - 1)) % 2
            is_list = words[opener] == "IN" or (words[opener] == "=" and quoted(tokens[opener - 1].name) in columns)
            if is_list and not is_negated and (sliced := SLICE.match(sql, starts[place])):
                edits += [(starts[opener], starts[opener + 1], " IN "), (*sliced.span(), "")]
            elif is_list and not is_negated and place == opener + 3 and _is_whole_extreme(words, place):
                edits += [(starts[opener], starts[opener + 1], " IN "), (starts[place], starts[place + 1], "")]
    only = among(alias, columns, keys)
    edits += (
        [(end, end, f"\nWHERE {only} ")] if where is None else [(where, where, f" {only} AND ("), (end, end, "\n) ")]
    )
    for start, stop, text in sorted(edits, reverse=True):
        sql = sql[:start] + text + sql[stop:]
    return sql, picks


def _is_whole_extreme(words: Sequence[str], place: int) -> bool:
    """Return whether the min() or max() at ``place`` is one column's over all rows, and all that is selected."""
    call = " ".join(words[place + 1 : place + 9])
    return "GROUP" not in words and "HAVING" not in words and _ONE_COLUMN.match(call) is not None
