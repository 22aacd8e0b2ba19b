"""The dialect of writes: what a write may do, so that every node replays it exactly and its counters are right.

A write is judged by what SQLite has compiled for it, with all its triggers, views, defaults and constraints. Only a
dry run's connection sees those, so only a dry run refuses. A definition is never refused for what it could do, and
apply judges nothing. So every schema opens and loads, and every log replays.
"""

from __future__ import annotations

from contextlib import closing
from functools import cache, lru_cache
from typing import Any, Final, NamedTuple

import apsw

from ...common.properties import cached_property
from ...common.unhooked import UnhookedConnection
from .. import forking
from ..determinism.connections import SQLiteConnection
from ..determinism.functions import COUNTING
from ..supported import OPCODES, install_advice
from ..tables import PREFIX
from ..text import DML, first_word, folded, quoted
from . import pragmas
from .classify import counters_called
from .compiling import Actions, Routine, actions_of, program_of, statements_within
from .definitions import OWN_TABLES

_FUNCTIONS: Final = """
    current_date current_time current_timestamp random randomblob changes last_insert_rowid total_changes
    bm25 fts5_get_locale fts5_insttoken fts5_locale highlight match matchinfo offsets optimize snippet
    geopoly_debug rtreecheck rtreedepth rtreenode
    sqlite_compileoption_get sqlite_compileoption_used sqlite_log sqlite_source_id sqlite_version
"""
"""The functions that a write may call although SQLite does not mark them as deterministic.

The first line's functions get their inputs from the log entry. The last line's describe the SQLite build, which the
members compare.
"""

_MODULES: Final = """
    fts3 fts3tokenize fts4 fts4aux fts5 fts5vocab geopoly rtree rtree_i32 json_each json_tree jsonb_each jsonb_tree
"""
MODULES: Final = frozenset([*_MODULES.split(), *(f"pragma_{name}" for name in pragmas.LOGICAL)])
"""SQLite's virtual tables that have the same rows on every node. A write may also use those of an extension."""

_WITH_CONTENT: Final = frozenset({"fts4", "fts5"})
"""The modules that can take their rows from any other table or view."""

_GUARDED: Final = f"""
SELECT rootpage, tbl_name FROM sqlite_schema WHERE tbl_name GLOB 'sqlite_stat[0-9]' OR tbl_name GLOB '{PREFIX}*'
"""
_TABLES: Final = """
SELECT name, CASE WHEN type = 'table' AND NOT rootpage THEN sql END
FROM (SELECT * FROM sqlite_schema UNION ALL SELECT * FROM sqlite_temp_schema) WHERE type IN ('table', 'view')
"""
_READ_FIRST: Final = "read it first, and pass what you read as a parameter."
_LOCALES: Final = "fts5_locale() differs between nodes: a write or trigger that calls it may change only FTS5 tables."


class ContentVerdict(NamedTuple):
    """The verdict on the queries by which a full-text table reads its rows, and whether they call `fts5_locale()`."""

    refusal: str = ""
    has_locales: bool = False


class Dialect:
    """The rules, for the schema that a connection has now.

    ``contents`` keeps the verdict on each full-text table's content, and may be shared until the schema changes.
    """

    def __init__(self, connection: SQLiteConnection, contents: dict[str, ContentVerdict]) -> None:
        self._connection = connection
        self._contents = contents
        rows: Any = connection.execute(_GUARDED).fetchall()  # which also loads a changed schema
        self._guarded: dict[int, str] = dict(rows)

    def refusal(self, sql: str, program: list[Routine], actions: Actions) -> str:
        """Return why a write is outside the dialect, or ""."""
        # A virtual table's own tables have its name and an underscore before theirs.
        if any(f"{name}_".startswith(PREFIX) for name in actions.defined | actions.redefined):
            return OWN_TABLES
        if actions.verb == "ALTER":  # whose program is SQLite's own
            return ""
        if why := _of_opcodes(program):
            return why
        for routine in program:
            own_calls = counters_called(sql) if routine is program[0] else frozenset()
            if why := _of_calls(routine, own_calls) or self._of_pages(routine, is_dml=actions.verb in DML):
                return why
        if "fts5_locale" in actions.functions and not _keeps_locales(actions, self._stored):
            return _LOCALES
        return self._of_reads(program, actions)

    @cached_property
    def _stored(self) -> dict[str, str]:
        """The module of each table and view in the schema, which is "" for an ordinary one."""
        tables: Any = self._connection.execute(_TABLES).fetchall()
        return {folded(name): _module_of(definition) if definition else "" for name, definition in tables}

    def _of_pages(self, routine: Routine, *, is_dml: bool) -> str:
        for page in sorted((routine.read | routine.written) & self._guarded.keys()):
            if (table := self._guarded[page]).startswith(PREFIX):
                return OWN_TABLES
            if is_dml and page in routine.written:
                return (
                    f"{table} is SQLite's own table; changes take effect only after a restart. Run ANALYZE instead."
                )
        return ""

    def _of_reads(self, program: list[Routine], actions: Actions) -> str:
        """Judge what a statement reads. The authorizer misses a column that only USING names."""
        reads_rootpage = ("sqlite_master", "rootpage") in actions.read or any(each.reads_rootpage for each in program)
        if reads_rootpage and actions.verb != "DROP":
            return f"sqlite_schema.rootpage differs between nodes; {_READ_FIRST}"
        read = {address for each in program for address in each.read_virtual}
        for table in self._physical_tables() if read else ():
            if self._is_among(table, read, actions):
                return f"{table} differs between nodes; {_READ_FIRST}"
        used = read.union(*(each.written_virtual for each in program))
        for table, module in self._stored.items() if used else ():
            is_used = module in _WITH_CONTENT and self._is_among(table, used, actions)
            if is_used and (why := self._of_content(table, program, actions)):
                return f"The full-text table {table} takes its content from a query outside the dialect: {why}"
        return ""

    def _physical_tables(self) -> list[str]:
        """Return the virtual tables that a write may not read."""
        unstored = {folded(str(name)) for (name,) in self._connection.execute("PRAGMA module_list")}
        allowed = MODULES | self._connection.registry.foreign | {""}
        stored = self._stored
        return sorted(table for table in unstored | stored.keys() if stored.get(table, table) not in allowed)

    def _is_among(self, table: str, addresses: set[str], actions: Actions) -> bool:
        """Return whether the virtual ``table`` is among those at the ``addresses`` that a program uses.

        Addresses are compared where possible, since a name from the authorizer may also be that of a table in a WITH
        clause.
        """
        try:
            own = program_of(self._connection, f"SELECT 1 FROM {quoted(table)}")[0].read_virtual
        except apsw.SQLError:  # a module that is no table by itself, or needs arguments
            return any(table == name for name, _ in actions.read)
        return not addresses.isdisjoint(own)

    def _of_content(self, table: str, program: list[Routine], actions: Actions) -> str:
        if (content := self._contents.get(table)) is None:
            self._contents[table] = ContentVerdict()  # for a table that is its own content, which SQLite refuses
            try:
                content = self._content_of(table)
            finally:
                del self._contents[table]
            self._contents[table] = content
        stored = {address for each in program if each.written for address in each.read_virtual}
        return _LOCALES if content.has_locales and self._is_among(table, stored, actions) else content.refusal

    def _content_of(self, table: str) -> ContentVerdict:
        """Judge the queries by which a full-text table reads its content. No write's program shows them."""
        started = statements_within(self._connection, f"SELECT * FROM {quoted(table)} LIMIT 1")
        has_locales = False
        for sql in (each for each in started if first_word(each) == "SELECT"):
            (routine,) = program = program_of(self._connection, sql)
            why = _of_opcodes(program) or _of_calls(routine, frozenset()) or self._of_pages(routine, is_dml=False)
            if why := why or self._of_reads(program, actions_of(self._connection, sql)):
                return ContentVerdict(why)
            has_locales |= "fts5_locale" in routine.functions
        return ContentVerdict(has_locales=has_locales)


def _of_opcodes(program: list[Routine]) -> str:
    if unknown := {each.opcode for routine in program for each in routine.code} - OPCODES:
        return (
            f"This write is refused, since SQLite {apsw.sqlite_lib_version()} runs it with the unknown opcode"
            f" {min(unknown)}. {install_advice()} Take its wheel, which brings its own SQLite."
        )
    return ""


def _of_calls(routine: Routine, own_calls: frozenset[str]) -> str:
    """Judge a routine's functions. It may read only the counters in ``own_calls``, whose values are sent along."""
    if routine.may_fail:
        place = f" in the trigger {routine.trigger}" if routine.trigger else ""
        return (
            f"FAIL{place} is refused, since it would keep a part of a failed write. Write ABORT instead: in OR FAIL,"
            " in RAISE(FAIL), or in the table's ON CONFLICT FAIL."
        )
    if called := routine.functions & _refused_functions():
        return f"{min(called)}() cannot be replicated; register functions with OPTIONS['functions']."
    if hidden := (routine.functions & COUNTING) - own_calls:
        place = f"the trigger {routine.trigger}" if routine.trigger else "a view, a default or a check"
        return (
            f"{min(hidden)}() in {place} is refused: only the write itself may call it. Use NEW, EXISTS or an upsert"
            " there, or pass the value as a parameter."
        )
    if routine.written_virtual and (counted := routine.functions & {"changes", "total_changes"}):
        return f"{min(counted)}() would count a virtual table's own writes; {_READ_FIRST}"
    return ""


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
