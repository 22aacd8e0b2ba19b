"""Says what happens here to the SQL that a project has written.

In the PostgreSQL setup, the reader of SQL decides. SQLite judges what the reader leaves to it, and all SQL of the
SQLite setup.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import pairwise
from typing import Any, Final, NamedTuple

from ...backend.configuration import configure
from ...backend.own_sql import is_marked
from ...backend.postgresql.reader.examining import (
    HOLE,
    Examination,
    Outcome,
    examine_expression,
    examine_statement,
    items_in,
)
from ...core.sqlite import text as sql_text
from .advice import FOR_SQLITE, FOR_THE_READER, advice_for
from .empty_database import SYNTAX, EmptyDatabase
from .raw_sql import RawSql, Shape

_PARTS: Final = re.compile(
    r"""(?sx) '[^']*' | "[^"]*" | --[^\n]* | /\*.*?\*/ | (?P<body>(?P<tag>\$\w*\$).*?(?P=tag))
    | (?P<percent>%%) | (?P<parameter>%(?:\(\w+\))?s) | (?P<hole>\{\w*\})"""
)
_OF_STATEMENTS: Final = frozenset((Shape.STATEMENTS, Shape.BEGINNING))
_BEFORE_FRAGMENTS: Final = ("SELECT ", "SELECT 1 ", "SELECT 1 WHERE true ")
"""The prefixes that turn a fragment into a statement: for an expression, for clauses, and for a further condition."""


class Verdict(NamedTuple):
    """The verdict on the statement ``sql``, which begins ``lines`` lines into its text.

    ``what`` says why the statement is refused. An empty ``advice`` means that too little of the statement is known to
    judge it.
    """

    sql: str
    lines: int
    what: str
    advice: list[str]


class Dialect:
    """Judges SQL for a connection of this backend, which it never opens. The caller closes it."""

    def __init__(self, connection: Any) -> None:
        configuration = configure(connection.alias, connection.settings_dict)
        self.postgresql = configuration.compatibility == "postgresql"
        self._connection = connection
        self._sqlite = EmptyDatabase(configuration.node.registrars)
        self.tables = self._sqlite.tables

    def close(self) -> None:
        """Close SQLite's empty database."""
        self._sqlite.close()

    def judge(self, sql: RawSql, *, is_old: bool) -> Iterator[Verdict]:
        """Yield a verdict for each statement that is refused, or that cannot be judged.

        ``is_old`` marks the SQL of a migration, which may refer to tables and columns that the models no longer have.
        """
        text = _PARTS.sub(_with_holes, sql.text).replace("\0", " ").encode(errors="replace").decode()
        is_read = self.postgresql and not sql.is_for_sqlite and not is_marked(text)
        for start, end in _statements(text) if sql.shape in _OF_STATEMENTS else [(0, len(text))]:
            statement = text[start:end]
            lines = text.count("\n", 0, start + next(sql_text.located_tokens(statement), (0,))[0])
            found = self._examine(statement, sql.shape, is_old=is_old) if is_read else Examination(Outcome.SQLITES)
            if verdict := self._verdict(statement, found, sql.shape, is_old=is_old):
                yield Verdict(statement, lines, *verdict)

    def _examine(self, sql: str, shape: Shape, *, is_old: bool) -> Examination:
        if sql.strip() == HOLE:
            return Examination(Outcome.UNPARSED)
        if shape in _OF_STATEMENTS:
            return examine_statement(sql, self._connection, is_whole=shape is Shape.STATEMENTS, is_old=is_old)
        if shape is not Shape.FRAGMENT:
            return examine_expression(sql, self._connection)
        found = (
            examine_statement(each + sql, self._connection, is_whole=False, is_old=True) for each in _BEFORE_FRAGMENTS
        )
        return next((each for each in found if each.outcome is not Outcome.UNPARSED), Examination(Outcome.RUNS))

    def _verdict(self, sql: str, found: Examination, shape: Shape, *, is_old: bool) -> tuple[str, list[str]] | None:
        """Return what is wrong with a statement and the advice, given what the reader has ``found``."""
        if found.outcome is Outcome.RUNS:
            return None
        if found.outcome is Outcome.REFUSED:
            items = _items(sql, shape)
            missing = [each.removeprefix("function ") for each in items if f"{each}()" in found.reason]
            return f"`{_shown(sql)}` is refused: {found.reason}", advice_for(items, missing) or [FOR_THE_READER]
        code = _for_sqlite(found.sql or sql)
        error, is_certain = self._sqlite.refusal(code, shape, is_old=is_old)
        # With its missing parts, the text may be one that the reader takes.
        is_complete = shape is not Shape.BEGINNING and HOLE not in sql
        is_sqlites = found.outcome is Outcome.SQLITES or (found.outcome is Outcome.UNPARSED and is_complete)
        calls = self._sqlite.faulty_calls(code)
        if is_sqlites and (is_certain or calls):
            reason = error if is_certain else next(iter(calls.values()))
            return f"SQLite refuses `{_shown(sql)}`: {reason}", advice_for(_items(sql, shape), calls) or [FOR_SQLITE]
        return ("", []) if code == HOLE or SYNTAX.search(error or "") else None


def _statements(script: str) -> Iterator[tuple[int, int]]:
    """Yield where each statement starts and ends.

    SQLite would not see the end of a function's body, of PostgreSQL's trigger, or of a command of psql.
    """
    script = _PARTS.sub(lambda found: f"'{' ' * (len(found[0]) - 2)}'" if found["body"] else found[0], script)
    ends = re.finditer(r"(?im)\bEXECUTE\s+(?:FUNCTION|PROCEDURE)\b[^;]*;|^\\.*", sql_text.masked(script))
    position = 0
    for start, end in pairwise([0, *(each.end() for each in ends), len(script)]):
        for statement in sql_text.statements(script[start:end]):
            position = script.index(statement, position) + len(statement)
            yield position - len(statement), position


def _with_holes(found: re.Match[str]) -> str:
    return HOLE if found["hole"] else found[0]


def _for_sqlite(sql: str) -> str:
    """Return a text without comments, with SQLite's placeholders, and with a string for a function's body."""
    instead = {"body": "'...'", "percent": "%", "parameter": "?"}
    return sql_text.without_comments(
        _PARTS.sub(lambda found: instead.get(found.lastgroup or "", found[0]), sql)
    ).strip()


def _items(sql: str, shape: Shape) -> set[str]:
    if shape is Shape.FRAGMENT:
        return set().union(*(items_in(each + sql, is_expression=False) for each in _BEFORE_FRAGMENTS))
    return items_in(sql, is_expression=shape not in _OF_STATEMENTS)


def _shown(sql: str) -> str:
    shown = sql_text.shortened(_for_sqlite(sql)).replace(HOLE, "...")
    return shown if len(shown) < 80 else f"{shown[:75]} ..."
