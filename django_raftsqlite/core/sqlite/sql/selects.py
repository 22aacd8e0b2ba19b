"""The tables that a SELECT reads, and the parts of a SELECT ... FOR UPDATE that say which rows it locks."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from itertools import islice
from typing import Any, NamedTuple

import apsw

from ..entry import Parameters, Row
from ..text import Token, cached_if_short, comments, folded, from_comment, in_comment, outer_tokens, quoted
from .classify import markers

_ROOT_PAGES = (
    "SELECT tbl_name, rootpage FROM sqlite_schema WHERE type IN ('table', 'index') UNION VALUES ('sqlite_schema', 1)"
)
SLICE = re.compile(r"LIMIT\s+(-1|[0-9]{1,15})(?:\s+OFFSET\s+([0-9]{1,15}))?", re.IGNORECASE)
_OPTIONS = re.compile(r"/\* raftsqlite: (no key )?of ([^*]*)\*/")
_COMBINING = frozenset({"DISTINCT", "GROUP", "HAVING", "OVER", "WINDOW", "UNION", "INTERSECT", "EXCEPT", "WITH"})
_NO_ALIAS = frozenset({"INNER", "LEFT", "RIGHT", "FULL", "CROSS", "NATURAL", "JOIN", "ON", "USING", "INDEXED", "NOT"})
_MARKER_AND_OPTIONS = re.compile(rf"/\* raftsqlite: for update( [a-z ]+)? \*/(?: {_OPTIONS.pattern})?")


def locking_options(of: Iterable[str], *, no_key: bool) -> str:
    """Return the comment that follows the marker for ``FOR NO KEY UPDATE`` and ``OF``. ``of`` holds SQL names."""
    names = [Token("quoted" if name.startswith('"') else "word", name).name for name in of]
    listed = "".join(in_comment(name) + " " for name in names)
    return f" /* raftsqlite: {'no key ' * no_key}of {listed}*/" if listed or no_key else ""


def with_locking_clauses(sql: str) -> str:
    """Return a text with the clause FOR UPDATE in the place of each marker, and of the comment that follows it."""
    places = markers(sql)

    def clause(found: re.Match[str]) -> str:
        if found.start() not in places:
            return found[0]
        names = ", ".join(quoted(from_comment(each)) for each in (found[3] or "").split())
        return f"FOR {found[2] or ''}UPDATE{names and ' OF '}{names}{found[1] or ''}"

    return _MARKER_AND_OPTIONS.sub(clause, sql) if places else sql


def locks_no_keys(sql: str) -> bool:
    """Return whether all markers of a SELECT stand for ``FOR NO KEY UPDATE``."""
    options = (_OPTIONS.fullmatch(text) for _, text in comments(sql))
    return sum(bool(each and each[1]) for each in options) == len(markers(sql))


class LockingSelect(NamedTuple):
    """A SELECT whose rows each come from one row of every table. The first four fields divide its text.

    ``limit`` and ``offset`` replace a LIMIT clause that consists of numbers, and are otherwise None and 0. Any other
    such clause is part of the ``ending``, which then ``has_slice``. ``locked`` maps the alias of each table whose
    rows are locked to that table. The ``marker`` is the comment that stands for FOR UPDATE.
    """

    columns: str
    sources: str
    condition: str
    ending: str
    limit: int | None
    offset: int
    has_slice: bool
    locked: dict[str, str]
    no_key: bool
    marker: str

    def with_columns(self, columns: Mapping[str, Sequence[str]]) -> str:
        """Return the SELECT with further result columns at the end, which are given by alias."""
        added = "".join([f", {quoted(alias)}.{column}" for alias, each in columns.items() for column in each])
        return self._replace(columns=self.columns + added).narrowed((), self.limit, self.offset)

    def narrowed(self, conditions: Iterable[str], limit: int | None, offset: int) -> str:
        """Return the SELECT with further conditions, and the given slice."""
        where = " AND ".join([f"({self.condition}\n)", *conditions])
        sliced = "" if limit is None and not offset else f"\nLIMIT {-1 if limit is None else limit} OFFSET {offset}"
        return f"{self.columns} {self.sources}\nWHERE {where} {self.ending}{sliced}{self.marker}"


def split_key(columns: Mapping[str, Sequence[str]], values: Row) -> list[tuple[str, Row]]:
    """Return the alias and key of each table's row among the values of some columns. An outer join may have none."""
    rest = iter(values)
    keys = [(alias, tuple(islice(rest, len(each)))) for alias, each in columns.items()]
    return [(alias, key) for alias, key in keys if None not in key]


@cached_if_short(256)
def parse_locking_select(sql: str) -> LockingSelect | None:
    """Divide a SELECT with the marker. Return None if it combines rows, or if the marker is in a subquery."""
    outer = [(start, token) for start, token in outer_tokens(sql) if token.text != ";"]
    words = {token.text.upper(): start for start, token in reversed(outer) if token.kind == "word"}
    last = outer[-1][0] + len(outer[-1][1].text)
    if "FROM" not in words or not _COMBINING.isdisjoint(words) or min(markers(sql), default=0) < last:
        return None
    begin = words["FROM"]
    ending = min(words.get("ORDER", last), words.get("LIMIT", last))
    where = words.get("WHERE", ending)
    tables = _sources([token for start, token in outer if begin <= start < where])
    of, no_key = _marker_options(sql, last)
    if not tables.keys() >= set(of):
        return None
    condition = sql[where + len("WHERE") : ending] if "WHERE" in words else "1"
    locked = {alias: tables[alias] for alias in of or tables}
    marker = " " + sql[min(markers(sql)) :]
    end, limit, offset = _numeric_slice(sql, words.get("LIMIT", last), last)
    parts = sql[:begin], sql[begin:where], condition, sql[ending:end]
    has_slice = "LIMIT" in words and end == last
    return LockingSelect(*parts, limit, offset, has_slice, locked, no_key, marker)


def _marker_options(sql: str, start: int) -> tuple[list[str], bool]:
    """Return the names after ``OF``, and whether the marker stands for ``FOR NO KEY UPDATE``."""
    options = _OPTIONS.search(sql, start)
    if options is None:
        return [], False
    return list(map(from_comment, options[2].split())), bool(options[1])


def _numeric_slice(sql: str, start: int, end: int) -> tuple[int, int | None, int]:
    """Return where the text before a LIMIT clause of plain numbers ends, and the clause's limit and offset.

    If the text from ``start`` to ``end`` is no such clause, return ``end``, no limit and no offset.
    """
    sliced = SLICE.fullmatch(sql, start, end)
    if sliced is None:
        return end, None, 0
    return start, None if sliced[1] == "-1" else int(sliced[1]), int(sliced[2] or 0)


def _sources(clause: list[Token]) -> dict[str, str]:
    """Return the tables of a FROM clause by alias. A subquery appears as a table named "("."""
    words = [*(token for token in clause if token.text.upper() != "AS"), Token("other", "")]
    found = {}
    for before, table, following in zip(words, words[1:], words[2:], strict=False):
        if before.text.upper() in {"FROM", "JOIN", ","}:
            renamed = following.kind != "other" and following.text.upper() not in _NO_ALIAS
            found[(following if renamed else table).name] = folded(table.name)
    return found


def tables_read(connection: apsw.Connection, sql: str, parameters: Parameters) -> set[str]:
    """Return the stored and virtual tables that a SELECT reads, also through views, in lower case.

    The answer comes from the compiled program, since SQLite's authorizer misses a table that only USING refers to.
    """

    def opened(query: str, bindings: Parameters = None) -> set[int | str]:
        """Return the root page of each opened table or index, and the address of each opened virtual table."""
        program: Any = connection.execute(f"EXPLAIN {query}", bindings, can_cache=False)
        operand = {"OpenRead": 3, "ReopenIdx": 3, "VOpen": 5}
        return {step[operand[step[1]]] for step in program if step[1] in operand}

    # EXPLAIN does not notice that its schema is outdated. A running query loads the newest, and keeps it valid.
    with closing(connection.execute("SELECT 1 FROM sqlite_schema")):
        found = opened(sql.lstrip("; \t\r\n"), parameters)
        stored: Any = connection.execute(_ROOT_PAGES).fetchall()
        virtual = any(isinstance(each, str) for each in found)
        return {
            folded(table)
            for table, page in stored
            if (page in found if page else virtual and found & opened(f"SELECT 1 FROM {quoted(table)}"))
        }
