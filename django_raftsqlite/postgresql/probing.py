"""Trials of a SELECT on a reader of this node's file: SQLite's plan, and a run of limited length.

A trial affects only the speed. So any error merely fails the trial, and the query itself reports it.
"""

from __future__ import annotations

import re
from contextlib import suppress
from functools import cached_property
from math import inf
from typing import Any, Final

import apsw
from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db.models.sql.where import WhereNode

from ..dbapi.types import adapt
from ..gateway import SQLiteConnection
from .assignment import bound
from .expressions.sql import fill
from .translations import Sql

FEW_ROWS: Final = 200
"""A number of candidates that slows no query noticeably."""
_STEPS_PER_ROW: Final = 15
_MOST_STEPS: Final = 2**31 - 1


class Trial:
    """A SELECT, to be tried on a reader."""

    def __init__(self, reader: SQLiteConnection, select: Sql) -> None:
        self._reader, self._params = reader, select[1]
        sql = select[0].removeprefix("EXPLAIN QUERY PLAN ")
        self._sql = re.sub("%[%s]", lambda found: "?" if found[0] == "%s" else "%", sql)

    @property
    def makes_vectors(self) -> bool:
        """Whether the SELECT computes search vectors, each of which takes as long as a thousand steps."""
        return "tsvector(" in self._sql

    def _run(self, prefix: str = "") -> Any:
        # SQLite would count the steps of a cached statement's earlier runs too.
        return self._reader.execute(prefix + self._sql, tuple(map(adapt, bound(self._params))), can_cache=False)

    def count(self, steps: int) -> float | None:
        """Return the number of rows, which is infinite if SQLite needs more steps, or None after an error."""
        self._reader.set_progress_handler(lambda: True, min(steps, _MOST_STEPS), id=Trial)
        try:
            return sum(1 for _ in self._run())
        except apsw.InterruptError:
            return inf
        except Exception:
            return None
        finally:
            self._reader.set_progress_handler(None, id=Trial)

    def ends_within(self, steps: int) -> bool:
        """Return whether SQLite finds all rows in so many steps."""
        return self.count(steps) not in {inf, None}

    @cached_property
    def plan(self) -> list[str]:
        """The lines of SQLite's plan, without those of subqueries in expressions. Empty if the SQL is invalid."""
        lines, subqueries = [], set()
        with suppress(Exception):
            for number, parent, _, line in self._run("EXPLAIN QUERY PLAN ").fetchall():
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
        self._compiler, self._reader, self._conditions = compiler, reader, conditions

    @property
    def uses_indexes(self) -> bool:
        """Whether ordinary indexes serve the conditions."""
        return self._select is not None

    def finds_at_most(self, rows: int) -> bool:
        """Return whether ordinary indexes quickly reduce the tables to so few rows."""
        if self._select is None:
            return False
        beyond = Trial(self._reader, fill(f"{{0}} LIMIT 1 OFFSET {rows}", self._select))
        return beyond.count(_STEPS_PER_ROW * (rows + FEW_ROWS)) == 0

    @cached_property
    def _select(self) -> Sql | None:
        """The SELECT, if ordinary indexes serve it. It is invalid if it refers to an outer query."""
        with suppress(EmptyResultSet, FullResultSet):
            condition = self._compiler.compile(WhereNode(self._conditions))
            tables, params = self._compiler.get_from_clause()
            select = fill("SELECT 1 FROM {0} WHERE {1}", (" ".join(tables), params), condition)
            trial = Trial(self._reader, select)
            if trial.plan and not any(map(trial.reads_all, trial.plan)):
                return select
        return None
