"""The rule for the shortcuts that change SQLite's plan: a query keeps them only if they are seen to be cheap.

SQLite plans by statistics, which may be old or missing, and takes any list of keys for short. So an added term can
make a plan far worse. Hence the SQL is tried on this node's data, for no more steps than the plain SQL would need.
A correlated subquery cannot be tried, and takes none of these shortcuts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from functools import cache
from math import inf
from typing import Any, Final

import apsw
from django.db.models import Max, Min
from django.db.models.lookups import IStartsWith
from django.db.models.sql.compiler import SQLCompiler

from ...core.common.interruptions import clear_frames, is_interruption
from ...core.common.properties import cached_property
from ...core.exceptions import Error
from ...core.sqlite.text import quoted
from ..gateway import Gateway, SQLiteConnection
from ..prepared.shapes import Unlisted
from .expressions.rewriting import walk
from .probing import Trial
from .shortcuts import Shortcut
from .translations import Sql

FEW_STEPS: Final = 8_000
"""A number of SQLite's steps that takes less time than Django needs to write a query."""
_MANY_STEPS: Final = 50_000
"""The number of SQLite's steps beyond which the plain SQL counts as slow, and so as worth longer trials."""
_STEPS_TO_NUMBER_A_ROW: Final = 20
"""The steps that the plain SQL of an unfiltered ``distinct(*fields)`` is credited with for each row of its table."""
_MOST_UNSEEN_ROWS: Final = 500
"""The most rows that the open transaction may have written for a trial to be trusted.

A trial sees only committed rows. Above this limit, a query with joins or with one of the _NESTING shortcuts is judged
by its plan alone, since the unseen rows could make a loop within a loop slow.
"""
_NESTING: Final = frozenset((Shortcut.SEMI_JOINS, Shortcut.DISTINCT))
_ALL: Final = tuple(Shortcut)
_SORTS: Final = frozenset(("USE TEMP B-TREE FOR ORDER BY", "USE TEMP B-TREE FOR GROUP BY"))

_chosen: ContextVar[dict[str, Sql] | None] = ContextVar("chosen SQL", default=None)
"""The SQL chosen so far for the running statement, by the repr of the SQL with all shortcuts.

Django may compile one subquery many times, and the trials should run only once. None outside of a statement.
"""


class Choosing(SQLCompiler):
    """The part of the compilers that chooses between a query's plain SQL and its shortcuts.

    ``has_joins`` is noted with a shortcut, because Django forgets the joins of an order once the SQL is written.
    """

    _allowed: tuple[Shortcut, ...] = ()
    _taken: set[Shortcut]
    has_joins = is_recording = False

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        token = _chosen.set({})
        try:
            return super().execute_sql(*args, **kwargs)
        finally:
            _chosen.reset(token)

    @property
    def is_executing(self) -> bool:
        """Whether the SQL is about to run, and so may depend on this node's present data, unlike that of a view."""
        return _chosen.get() is not None

    def may_take(self, shortcut: Shortcut) -> bool:
        """Return whether the SQL that is being written may have a shortcut."""
        return shortcut in self._allowed and shortcut.is_on and not self.query.get_external_cols()

    def takes(self, shortcut: Shortcut) -> bool:
        """Return the same as :meth:`may_take`, and if so, note that the SQL has the shortcut."""
        if allowed := self.may_take(shortcut):
            self._taken.add(shortcut)
            self.has_joins = self.query.count_active_tables() > 1 or bool(self.query.extra_tables)
        return allowed

    def cheapest(self, write: Callable[[], Sql], as_select: Callable[[Sql], Sql] = lambda sql: sql) -> Sql:
        """Return the SQL of ``write`` with the shortcuts that are cheap.

        The SQL is first written with all shortcuts. While it fails its trial, they are given up one by one, in the
        order of ``Shortcut``, or all at once if the plain SQL is quick anyway. ``as_select`` makes a SELECT for the
        trial out of a fragment, such as a write's WHERE clause.
        """
        if (chosen := _chosen.get()) is None:
            return write()
        sql, taken = self._written(write, _ALL)
        if not taken or self._needs_no_trial(taken):
            return sql
        if self.is_recording:
            raise Unlisted  # the choice depends on the data and the values
        if (key := repr(sql)) not in chosen:
            try:
                with Gateway.behind(self.connection).reading() as reader:
                    plain = cache(write)
                    judge = _Judge(self, reader, lambda: as_select(plain()))
                    while taken and not judge.accepts(Trial(reader, as_select(sql)), taken):
                        rest = tuple(each for each in _ALL if each in taken)[1:]
                        sql, taken = self._written(write, rest) if rest and judge.is_dear else (plain(), set())
            except Error:
                pass  # the query reports an outage
            except BaseException as error:
                if is_interruption(error):
                    clear_frames(error)  # ends the reader's loan, if `with` itself was interrupted
                raise
            chosen[key] = sql
        return chosen[key]

    def _needs_no_trial(self, taken: set[Shortcut]) -> bool:
        """Return whether the query is so simple that the ``taken`` shortcuts cannot lead SQLite to a worse plan."""
        query = self.query
        if taken == {Shortcut.GROUPING}:
            return not query.where
        if self.has_joins:
            return False
        if taken == {Shortcut.INDEX_TERMS}:
            # Any index beats a scan, but a range of texts calls Python for each row if SQLite scans after all.
            lookups = list(query.where.leaves())
            return len(lookups) == 1 and not (isinstance(lookups[0], IStartsWith) or _wants_first_rows(query))
        return taken == {Shortcut.NARROWING}  # the planner of a search knows enough about one table

    def _written(self, write: Callable[[], Sql], allowed: tuple[Shortcut, ...]) -> tuple[Sql, set[Shortcut]]:
        self._allowed = allowed
        self._taken = set()
        try:
            return write(), self._taken
        finally:
            self._allowed = ()


def _wants_first_rows(query: Any) -> bool:
    """Return whether a query may end early if SQLite reads its rows in the order of some index."""
    is_sorted = query.order_by or query.extra_order_by or (query.default_ordering and query.get_meta().ordering)
    has_extreme = any(isinstance(node, Min | Max) for each in query.annotations.values() for node in walk(each))
    return has_extreme or bool(is_sorted and query.high_mark is not None)


class _Judge:
    """Compares a query's shortcuts with its plain SQL, which is written only if that is necessary."""

    def __init__(self, compiler: Any, reader: SQLiteConnection, write_plain: Callable[[], Sql]) -> None:
        self._query = compiler.query
        self._reader = reader
        self._write_plain = write_plain
        self._compiler = compiler
        self._sees_data = compiler.connection._uncommitted_changes() <= _MOST_UNSEEN_ROWS

    def accepts(self, quick: Trial, taken: set[Shortcut]) -> bool:
        """Return whether SQL with these shortcuts is cheap enough."""
        is_blind = not self._sees_data and (self._compiler.has_joins or taken & _NESTING)
        if is_blind or (quick.makes_vectors and Shortcut.NARROWING not in taken):  # then steps say too little
            return self._has_better_plan(quick, taken)
        if quick.python_calls and taken == {Shortcut.INDEX_TERMS} and quick.plan == self._plain.plan:
            return False
        if quick.python_calls or Shortcut.NARROWING in taken:  # a few steps may take long, so the plan comes first
            is_cheap = self._has_better_plan(quick, taken) or quick.ends_within(FEW_STEPS)
        else:
            is_cheap = quick.ends_within(FEW_STEPS) or self._has_better_plan(quick, taken)
        if is_cheap or quick.plan == self._plain.plan:  # with the same plan, the added terms are only more work
            return is_cheap
        return any(quick.ends_within(steps // len(taken)) for steps in self._budgets())

    @cached_property
    def _plain(self) -> Trial:
        return Trial(self._reader, self._write_plain())

    def _loops(self, trial: Trial) -> list[tuple[str, str]]:
        """Return the alias and the line of each loop over one of the query's tables, the outermost first."""
        lines = ((line.split()[1], line) for line in trial.plan if line.startswith(("SCAN ", "SEARCH ")))
        return [(alias, line) for alias, line in lines if alias in self._query.alias_map]

    @cached_property
    def _scanned(self) -> str | None:
        """The alias of the table that the plain SQL reads from its first row to its last, if there is one."""
        loops = self._loops(self._plain)
        may_stop = self._query.high_mark is not None and _SORTS.isdisjoint(self._plain.plan)
        return loops[0][0] if loops and not may_stop and self._plain.reads_all(loops[0][1]) else None

    def _has_better_plan(self, quick: Trial, taken: set[Shortcut]) -> bool:
        """Return whether the plan differs from the plain one only by a better way into its first table."""
        if not taken <= {Shortcut.INDEX_TERMS, Shortcut.NARROWING}:
            return False
        new = self._loops(quick)
        old = self._loops(self._plain)
        if not (new and old) or new == old:
            return False
        first = old[0][0]
        inner, plain_inner = ([each for each in loops if each[0] != first] for loops in (new, old))
        is_better = self._scanned is not None or taken == {Shortcut.NARROWING}
        return new[0][0] == first and inner == plain_inner and is_better

    def _budgets(self) -> Iterator[int]:
        """Yield rising numbers of steps, each at most half of what the plain SQL needs."""
        if not self.is_dear:
            return
        yield _MANY_STEPS // 2
        if self._steps_of_scan > _MANY_STEPS:
            yield self._steps_of_scan

    @cached_property
    def is_dear(self) -> bool:
        """Whether the plain SQL may take so long that further trials are worth their time."""
        return not self._sees_data or self._plain.count(_MANY_STEPS) == inf

    @cached_property
    def _steps_of_scan(self) -> int:
        if self._scanned is None:
            return 0
        table = quoted(self._query.alias_map[self._scanned].table_name.strip('"'))
        numbers_all = self._query.distinct_fields and not self._query.where
        with suppress(apsw.Error):
            rows: int = self._reader.execute(f"SELECT count(*) FROM {table}").get
            return rows * (_STEPS_TO_NUMBER_A_ROW if numbers_all else 1)
        return 0
