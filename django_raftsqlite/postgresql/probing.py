"""Finds out whether some conditions leave only a few rows, by running them briefly. That affects only the speed."""

from __future__ import annotations

import re
from contextlib import suppress
from functools import cached_property
from typing import Any, Final

import apsw
from django.core.exceptions import EmptyResultSet, FullResultSet
from django.db.models.sql.where import WhereNode

from ..dbapi.types import adapt
from ..gateway import SQLiteConnection
from .assignment import bound

FEW_ROWS: Final = 200
"""A number of candidates that slows no query noticeably."""
_STEPS_PER_ROW: Final = 15


class Probe:
    """A trial of a compiler's tables with only the given conditions, on a reader of this node's file."""

    def __init__(self, compiler: Any, reader: SQLiteConnection, conditions: list[Any]) -> None:
        self._compiler, self._reader, self._conditions = compiler, reader, conditions

    def finds_at_most(self, rows: int) -> bool:
        """Return whether ordinary indexes quickly reduce the tables to so few rows."""
        if self._query is None:
            return False
        sql, values = self._query
        self._reader.set_progress_handler(lambda: True, _STEPS_PER_ROW * (rows + FEW_ROWS), id=Probe)
        try:
            # SQLite would count the steps of a cached statement's earlier runs too.
            return not self._reader.execute(sql, (*values, rows), can_cache=False).fetchall()
        except Exception:  # an interruption, or a function's error, which only the query itself may report
            return False
        finally:
            self._reader.set_progress_handler(None, id=Probe)

    @cached_property
    def _query(self) -> tuple[str, tuple[Any, ...]] | None:
        """The SQL and its parameters, if ordinary indexes serve it."""
        if not self._conditions:
            return None
        with suppress(EmptyResultSet, FullResultSet, apsw.Error):  # it may refer to an outer query
            tables, joining = self._compiler.get_from_clause()
            where, params = self._compiler.compile(WhereNode(self._conditions))
            values = tuple(map(adapt, bound([*joining, *params])))
            sql = re.sub("%[%s]", lambda found: "?" if found[0] == "%s" else "%", f"{' '.join(tables)} WHERE {where}")
            steps = self._reader.execute(f"EXPLAIN QUERY PLAN SELECT 1 FROM {sql}", values).fetchall()
            if not any(self._reads_all(str(step[-1])) for step in steps):
                return f"SELECT 1 FROM {sql} LIMIT 1 OFFSET ?", values
        return None

    def _reads_all(self, step: str) -> bool:
        """Return whether a step of SQLite's plan scans a table, or an index that is not partial."""
        found = re.fullmatch(r"SCAN \S+(?: USING (?:COVERING )?INDEX (.+))?", step)
        partial = "SELECT 1 FROM sqlite_schema WHERE name = ? AND sql LIKE '% WHERE %'"
        return found is not None and not self._reader.execute(partial, (found[1],)).fetchall()
