"""Trials of a SELECT on a reader of this node's file: SQLite's plan, and a run of limited length.

A trial affects only the speed. So any error merely fails the trial, and the query itself reports it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any, Final

import apsw
from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db.models.sql.where import WhereNode

from ...core.common.interruptions import raise_if_interruption
from ...core.common.properties import cached_property
from ...core.driver.types import adapt
from ...core.sqlite.text import has_keyword, outer_tokens
from ..functions.collation import EN_US
from ..gateway import SQLiteConnection
from .assignment import bound
from .expressions.calls import Call, calls_in
from .expressions.sql import fill
from .translations import Sql

RECHECK: Final = "/* recheck */("
"""Opens the parentheses around a test that computes a search vector for each row that an index has found.

A trial replaces it by `coalesce(1, `, so that every such row passes, and the slow test does not run.
"""
FEW_ROWS: Final = 200
"""A number of candidates that slows no query noticeably."""
_STEPS_PER_ROW: Final = 15
_MOST_STEPS: Final = 2**31 - 1


def makes_vectors(sql: str) -> bool:
    """Return whether some SQL computes search vectors, each of which takes as long as a thousand steps."""
    return "tsvector(" in sql


class Trial:
    """A SELECT, to be tried on a reader."""

    def __init__(self, reader: SQLiteConnection, select: Sql) -> None:
        self._reader = reader
        self._params = select[1]
        sql = select[0].removeprefix("EXPLAIN QUERY PLAN ")
        self._sql = re.sub("%[%s]", lambda found: "?" if found[0] == "%s" else "%", sql)

    @property
    def makes_vectors(self) -> bool:
        """Whether the SELECT computes search vectors."""
        return makes_vectors(self._sql)

    @cached_property
    def python_calls(self) -> list[Call]:
        """The calls of SQL functions that are written in Python. The count of SQLite's steps does not show their
        time.

        The function that computes a text's sort key is cheap, and is left out.
        """
        registered = self._reader.registry.registered
        named = (each for each in calls_in(self._sql) if each.name not in {"", EN_US})
        return [each for each in named if registered(each.name, len(each.arguments)) or registered(each.name, -1)]

    @cached_property
    def _without_results(self) -> str:
        """The SQL without the calls of Python that only compute results or their order, if it has the same plan."""
        sql = self._sql
        words = {token.text: place for place, token in outer_tokens(sql)} if self.python_calls else {}
        if "FROM" not in words or words.keys() & {"DISTINCT", "GROUP", "UNION", "INTERSECT", "EXCEPT"}:
            return sql
        source = range(words["FROM"], words.get("ORDER", len(sql)))
        if has_keyword(sql[1 : source.start] + sql[source.stop :], "SELECT"):
            return sql
        for _, place, arguments in sorted(self.python_calls, key=lambda each: -each.place.start):
            if place.start not in source:
                sql = f"{sql[: place.start]}coalesce(NULL, {sql[arguments[0].start :]}"
        return sql if sql == self._sql or self._plan_of(sql) == self.plan else self._sql

    def _run(self, sql: str, read: Callable[[Any], Any]) -> Any:
        """Return what ``read`` makes of the rows, or infinity if the steps ran out, or None after an error."""
        cursor = self._reader.cursor()
        try:
            # SQLite would count the steps of a cached statement's earlier runs too.
            return read(cursor.execute(sql, tuple(map(adapt, bound(self._params))), can_cache=False))
        except Exception as error:
            raise_if_interruption(error)
            return inf if isinstance(error, apsw.InterruptError) else None
        finally:
            cursor.close(True)

    def count(self, steps: int) -> float | None:
        """Return the number of rows: infinity if SQLite needs more than ``steps`` steps, or None after an error."""
        for sql in dict.fromkeys((self._without_results, self._sql)):
            try:
                self._reader.set_progress_handler(lambda: True, min(steps, _MOST_STEPS), id=Trial)
                unchecked = sql.replace(RECHECK, "coalesce(1, ")
                found: float | None = self._run(unchecked, lambda rows: sum(1 for _ in rows))
            finally:
                self._reader.set_progress_handler(None, id=Trial)
            if found is not None:
                break
        return found

    def ends_within(self, steps: int) -> bool:
        """Return whether SQLite finds all rows in so many steps."""
        return self.count(steps) not in {inf, None}

    @cached_property
    def plan(self) -> list[str]:
        """The lines of SQLite's plan, without those of subqueries in expressions. Empty if the SQL is invalid."""
        return self._plan_of(self._sql)

    def _plan_of(self, sql: str) -> list[str]:
        lines = []
        subqueries = set()
        rows = self._run(f"EXPLAIN QUERY PLAN {sql}", list)
        for number, parent, _, line in rows if isinstance(rows, list) else ():
            if parent in subqueries or " SUBQUERY " in line:
                subqueries.add(number)
            else:
                lines.append(line)
        return lines

    def reads_all(self, line: str) -> bool:
        """Return whether a line of the plan scans a table, or an index that is not partial."""
        found = re.fullmatch(r"SCAN \S+(?: USING (?:COVERING )?INDEX (.+))?", line)
        partial = "SELECT 1 FROM sqlite_schema WHERE name = ? AND sql LIKE '% WHERE %'"
        return found is not None and not (found[1] and self._reader.execute(partial, (found[1],)).fetchall())


class Probe:
    """A trial of a compiler's tables with only the given conditions."""

    def __init__(self, compiler: Any, reader: SQLiteConnection, conditions: list[Any]) -> None:
        self._compiler = compiler
        self._reader = reader
        self._conditions = conditions

    def finds_at_most(self, rows: int) -> bool:
        """Return whether ordinary indexes quickly reduce the tables to so few rows."""
        if self.indexed_select is None:
            return False
        beyond = Trial(self._reader, fill(f"{{0}} LIMIT 1 OFFSET {rows}", self.indexed_select))
        return beyond.count(_STEPS_PER_ROW * (rows + FEW_ROWS)) == 0

    @cached_property
    def indexed_select(self) -> Sql | None:
        """The SELECT, if ordinary indexes serve it. It is invalid if it refers to an outer query."""
        with suppress(EmptyResultSet, FullResultSet):
            condition = self._compiler.compile(WhereNode(self._conditions))
            tables, params = self._compiler.get_from_clause()
            select = fill("SELECT 1 FROM {0} WHERE {1}", (" ".join(tables), params), condition)
            trial = Trial(self._reader, select)
            if trial.plan and not any(map(trial.reads_all, trial.plan)):
                return select
        return None
