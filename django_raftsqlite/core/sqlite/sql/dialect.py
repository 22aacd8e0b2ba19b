"""The dialect of writes: what a write may do, so that every node replays it exactly and its counters are right.

A write is judged by what SQLite has compiled for it, with all its triggers, views, defaults and constraints. Only a
dry run's connection sees those, so only a dry run refuses. A definition is never refused for what it could do, and
apply judges nothing. So every schema opens and loads, and every log replays.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from functools import cache, lru_cache
from typing import Any, Final, Generic, TypeVar

import apsw

from ...common.unhooked import UnhookedConnection
from .. import forking
from ..determinism.connections import SQLiteConnection
from ..determinism.functions import COUNTING
from ..errors import StatementError
from ..service_tables import NOT_DERIVED
from ..text import DML, MAX_CACHED_LENGTH, folded, quoted, traits
from . import pragmas
from .classify import counters_called
from .compiling import Actions, Routine, actions_of, program_of

_T = TypeVar("_T")

_VERBS: Final = DML | {"CREATE", "DROP"}
"""The statements that can store a query's result, or run a trigger."""

_FUNCTIONS: Final = """
    current_date current_time current_timestamp random randomblob changes last_insert_rowid total_changes
    bm25 fts5_get_locale fts5_insttoken fts5_locale highlight match matchinfo offsets optimize snippet
    geopoly_debug rtreecheck rtreedepth rtreenode
    sqlite_compileoption_get sqlite_compileoption_used sqlite_log sqlite_source_id sqlite_version
"""
"""The allowed ones among the functions that SQLite does not call deterministic. The log has the inputs of the first
line, and members compare those of the last."""

_MODULES: Final = """
    fts3 fts3tokenize fts4 fts4aux fts5 fts5vocab geopoly rtree rtree_i32 json_each json_tree jsonb_each jsonb_tree
"""
MODULES: Final = frozenset([*_MODULES.split(), *(f"pragma_{name}" for name in pragmas.LOGICAL)])
"""SQLite's virtual tables that have the same rows on every node. A write may also use those of an extension."""

_STATISTICS: Final = "SELECT rootpage, name FROM sqlite_schema WHERE name GLOB 'sqlite_stat[0-9]'"
_TABLES: Final = """
SELECT name, CASE WHEN type = 'table' AND NOT rootpage THEN sql END
FROM (SELECT * FROM sqlite_schema UNION ALL SELECT * FROM sqlite_temp_schema) WHERE type IN ('table', 'view')
"""
_WRITABLE: Final = f"""
SELECT name, type FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'view') AND {NOT_DERIVED}
AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '_raftsqlite_*' ORDER BY name
"""
_READ_FIRST: Final = "read it first, and pass what you read as a parameter."
_MOST_KEPT: Final = 4096


class PerStatement(Generic[_T]):
    """The answers of ``ask`` for the statements of one schema. A race between threads only repeats a question."""

    def __init__(self, ask: Callable[[SQLiteConnection, str], _T]) -> None:
        self._ask = ask
        self._answers: dict[str | bytes, _T] = {}

    def get(self, connection: Callable[[], SQLiteConnection], sql: str) -> _T:
        """Return the answer for a statement. Raises apsw.Error if SQLite cannot compile it."""
        key = sql if len(sql) <= MAX_CACHED_LENGTH else hashlib.blake2b(sql.encode(errors="replace")).digest()
        if (answer := self._answers.get(key)) is None:
            if len(self._answers) >= _MOST_KEPT:
                self.forget()
            answer = self._answers[key] = self._ask(connection(), sql)
        return answer

    def forget(self) -> None:
        """Discard the answers, because the schema or a pragma has changed."""
        self._answers.clear()


class Judge:
    """The verdicts for a dry run's connection. The thread that uses the connection owns the object."""

    def __init__(self, connection: SQLiteConnection) -> None:
        self._connection = lambda: connection
        self._refusals = PerStatement(refusal)
        self.forget = self._refusals.forget

    def check(self, sql: str) -> None:
        """Raise StatementError if a statement is a write outside the dialect, and apsw.Error if it is no SQL."""
        if traits(sql).verb in _VERBS and (why := self._refusals.get(self._connection, sql)):
            raise StatementError(0, why, "unsupported")


def refusal(connection: SQLiteConnection, sql: str) -> str:
    """Return why a write is outside the dialect, or "". Raises apsw.Error if SQLite cannot compile it."""
    statistics: Any = connection.execute(_STATISTICS).fetchall()  # which also loads a changed schema
    program = program_of(connection, sql)
    for routine in program:
        if why := _of_routine(sql, routine, dict(statistics), is_first=routine is program[0]):
            return why
    # Few statements need the authorizer, which makes SQLite prepare all others anew.
    if any(each.virtual or each.schema_cursors or "fts5_locale" in each.functions for each in program):
        return _of_actions(connection, sql, program, actions_of(connection, sql))
    return ""


def _of_routine(sql: str, routine: Routine, statistics: dict[int, str], *, is_first: bool) -> str:
    if routine.may_fail:
        place = f" in the trigger {routine.trigger}" if routine.trigger else ""
        return (
            f"FAIL{place} is refused, since it would keep a part of a failed write. Write ABORT instead: in OR FAIL,"
            " in RAISE(FAIL), or in the table's ON CONFLICT FAIL."
        )
    if called := routine.functions & _refused_functions():
        return f"{min(called)}() cannot be replicated; register functions with OPTIONS['functions']."
    if traits(sql).dml and (pages := routine.written & statistics.keys()):
        table = statistics[min(pages)]
        return f"{table} is SQLite's own table; changes take effect only after a restart. Run ANALYZE instead."
    return _of_counters(sql, routine, is_first=is_first) if routine.functions & COUNTING else ""


def _of_counters(sql: str, routine: Routine, *, is_first: bool) -> str:
    """Allow only a statement's own calls, since its author sends their values along."""
    if hidden := (routine.functions & COUNTING) - (counters_called(sql) if is_first else frozenset()):
        place = f"the trigger {routine.trigger}" if routine.trigger else "a view, a default or a check"
        return (
            f"{min(hidden)}() in {place} is refused: only the write itself may call it. Use NEW, EXISTS or an upsert"
            " there, or pass the value as a parameter."
        )
    if routine.writes_virtual and (counted := routine.functions & {"changes", "total_changes"}):
        return f"{min(counted)}() would count a virtual table's own writes; {_READ_FIRST}"
    return ""


def _of_actions(connection: SQLiteConnection, sql: str, program: list[Routine], actions: Actions) -> str:
    """Judge what a write reads. The authorizer misses a column that only USING names, so the program counts too."""
    tables: Any = connection.execute(_TABLES).fetchall()
    stored = {folded(name): _module_of(definition) if definition else "" for name, definition in tables}
    named = {table for table, _ in actions.read}
    opened = {address for each in program for address in each.virtual}
    for table in _physical_tables(connection, stored):
        if table in named or (opened and opened & _addresses(connection, table)):
            return f"{table} differs between nodes; {_READ_FIRST}"
    reads_rootpage = ("sqlite_master", "rootpage") in actions.read or any(each.reads_rootpage for each in program)
    if reads_rootpage and traits(sql).verb != "DROP":
        return f"sqlite_schema.rootpage differs between nodes; {_READ_FIRST}"
    if not _keeps_locales(actions, stored):
        return "fts5_locale() differs between nodes: a write or trigger that calls it may change only FTS5 tables."
    return ""


def _physical_tables(connection: SQLiteConnection, stored: dict[str, str]) -> list[str]:
    """Return the virtual tables that a write may not read. ``stored`` has the module of each stored table."""
    unstored = {folded(str(name)) for (name,) in connection.execute("PRAGMA module_list")}
    allowed = MODULES | connection.registry.foreign | {""}
    return sorted(table for table in unstored | stored.keys() if stored.get(table, table) not in allowed)


def _addresses(connection: SQLiteConnection, table: str) -> set[str]:
    with suppress(apsw.SQLError):  # as for a module that is no table by itself
        return program_of(connection, f"SELECT 1 FROM {quoted(table)}")[0].virtual
    return set()


def _keeps_locales(actions: Actions, modules: dict[str, str]) -> bool:
    """Return whether only FTS5 tables can get the results of `fts5_locale()`."""
    callers = [within for within, names in actions.calls.items() if "fts5_locale" in names]
    receivers = [actions.changes.get(within) or actions.changed for within in callers]
    return all(modules.get(table) == "fts5" for tables in receivers for table in tables)


@lru_cache(maxsize=256)
def _module_of(definition: str) -> str:
    with forking.opening, closing(UnhookedConnection(":memory:")) as connection:
        return actions_of(connection, definition).module


@cache
def _refused_functions() -> frozenset[str]:
    volatile = f"SELECT name FROM pragma_function_list WHERE type = 's' AND NOT flags & {apsw.SQLITE_DETERMINISTIC}"
    with forking.opening, closing(UnhookedConnection(":memory:")) as connection:
        return frozenset(str(name) for (name,) in connection.execute(volatile)).difference(_FUNCTIONS.split())


def refusals_of_schema(connection: SQLiteConnection) -> Iterator[tuple[str, str]]:
    """Yield each table or view whose definitions put an ordinary write outside the dialect, with the reason."""
    tables: Any = connection.execute(_WRITABLE).fetchall()
    for table, kind in tables:
        reasons = set()
        for sql in _ordinary_writes(connection, table, kind):
            with suppress(apsw.SQLError):  # as for a view that takes no writes
                reasons.add(refusal(connection, sql))
        yield from ((table, why) for why in sorted(reasons) if why)


def _ordinary_writes(connection: SQLiteConnection, table: str, kind: str) -> Iterator[str]:
    name = quoted(table)
    yield f"INSERT INTO {name} DEFAULT VALUES"
    yield f"DELETE FROM {name}"
    if kind == "view":
        yield f"CREATE TABLE _raftsqlite_copy AS SELECT * FROM {name}"
    with suppress(apsw.SQLError):  # a view whose table is gone
        columns: Any = connection.execute("SELECT name FROM pragma_table_info(?)", (table,)).fetchall()
        yield f"UPDATE {name} SET {', '.join(f'{quoted(column)} = ?' for (column,) in columns)}"
