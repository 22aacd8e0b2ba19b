"""What SQLite says about a statement that it compiles without running: to its authorizer, and in its program."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

import apsw

from ...exceptions import ProgrammingError
from ..text import folded, is_blank

STACKED: Final = "You can only execute one statement at a time."

_UNBOUND: Final = apsw._null_bindings  # type: ignore[attr-defined]
_ROW_ACTIONS: Final = {apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE}
_SILENT_ACTIONS: Final = {apsw.SQLITE_SELECT, apsw.SQLITE_READ, apsw.SQLITE_RECURSIVE}
_OPCODES: Final = frozenset(
    {"Init", "Halt", "HaltIfNull", "Function", "VOpen", "VUpdate", "OpenRead", "OpenWrite", "Clear", "Column"}
)
_SCHEMA_PAGE: Final = 1
_ROOTPAGE_COLUMN: Final = 3
_FAIL: Final = 3  # SQLite's OE_Fail


@dataclass(slots=True)
class Actions:
    """The facts that SQLite's authorizer reports about a statement (https://sqlite.org/c3ref/c_alter_table.html).

    The names of tables, columns, functions and modules are in lower case.

    - ``schemas`` holds the schemas used ("main", "temp" or an attached one), and ``written`` those written to.
    - ``altered`` holds the schema of an ALTER TABLE's table, and ``module`` that of a new virtual table.
    - ``changes`` has the changed tables, and ``calls`` the called functions. Each maps them by the trigger, view or
      common table expression in which that happens, with None for the statement itself.
    - ``read`` and ``updated`` hold the (table, column) pairs that the statement reads and sets.
    - ``rowids`` holds the tables whose rowid it reads, unless that is one of their columns.
    - ``selects`` means that SQLite runs a SELECT for the statement.
    """

    schemas: set[str] = field(default_factory=set)
    written: set[str] = field(default_factory=set)
    altered: set[str] = field(default_factory=set)
    module: str = ""
    changes: defaultdict[str | None, set[str]] = field(default_factory=lambda: defaultdict(set))
    calls: defaultdict[str | None, set[str]] = field(default_factory=lambda: defaultdict(set))
    read: set[tuple[str, str]] = field(default_factory=set)
    updated: set[tuple[str, str]] = field(default_factory=set)
    rowids: set[str] = field(default_factory=set)
    selects: bool = False

    @property
    def changed(self) -> frozenset[str]:
        """The tables that the statement or its triggers change."""
        return frozenset().union(*self.changes.values())

    @property
    def functions(self) -> frozenset[str]:
        """The functions that the statement, its triggers or its views call."""
        return frozenset().union(*self.calls.values())

    def note(self, action: int, third: str | None, fourth: str | None, schema: str | None, within: str | None) -> int:
        """Record an action. This method is SQLite's authorizer."""
        table = folded(third or "")
        name = folded(fourth or "")
        if action == apsw.SQLITE_FUNCTION:
            self.calls[within].add(name.lower())
        elif action == apsw.SQLITE_READ:
            self.read.add((table, name))
            if fourth == "ROWID":
                self.rowids.add(table)
        elif action == apsw.SQLITE_SELECT:
            self.selects = True
        elif action == apsw.SQLITE_CREATE_VTABLE:
            self.module = name
        if action == apsw.SQLITE_ALTER_TABLE:
            self.altered.add(third or "main")
        elif schema is not None:
            self._note_use(action, table, name, schema, within)
        return apsw.SQLITE_OK

    def _note_use(self, action: int, table: str, column: str, schema: str, within: str | None) -> None:
        self.schemas.add(schema)
        if action in _ROW_ACTIONS:
            self.changes[within].add(table)
        if action == apsw.SQLITE_UPDATE:
            self.updated.add((table, column))
        # A table's definition is a row of sqlite_schema or sqlite_temp_schema, so CREATE appears as an INSERT.
        if action not in _SILENT_ACTIONS:
            self.written.add(schema)


def actions_of(connection: apsw.Connection, sql: str) -> Actions:
    """Return the actions of a statement. SQLite then prepares all of the connection's other statements anew.

    Raises apsw.Error, or ProgrammingError if a second statement follows.
    """
    try:
        return _authorize(connection, sql)
    except apsw.SQLError:
        # SQLite reloads a changed schema when a statement runs, but usually not when preparation fails. Another
        # connection may have dropped the table that "already exists", so force a reload and try again.
        connection.execute("SELECT 1 FROM sqlite_schema LIMIT 1").fetchall()
        return _authorize(connection, sql)


def _authorize(connection: apsw.Connection, sql: str) -> Actions:
    found = Actions()
    tail = ""

    def tracer(_cursor: apsw.Cursor, first: str, _bindings: object) -> bool:
        nonlocal tail
        tail = sql[len(first) :]
        return False

    cursor = connection.cursor()
    cursor.exec_trace = tracer
    previous = connection.authorizer
    connection.authorizer = found.note
    try:
        # Bypass the statement cache, because a cached statement would not call the authorizer again.
        cursor.execute(sql, _UNBOUND, can_cache=False)
    except apsw.ExecTraceAbort:
        pass
    finally:
        connection.authorizer = previous
        cursor.close(True)
    if not is_blank(tail):
        raise ProgrammingError(STACKED)
    if found.altered:  # A rename also rewrites temporary triggers that mention the table. Only its own schema counts.
        found.schemas = found.written = found.altered
    return found


@dataclass(slots=True)
class Routine:
    """What one part of a statement's program can do (https://sqlite.org/opcode.html).

    The first part is the statement itself, with its views, defaults and constraints. Each trigger and each action of
    a foreign key is a further part, and only a ``trigger`` has a name. ``written`` holds root pages.
    ``virtual`` has the addresses of the virtual tables that it reads, and ``schema_cursors`` its cursors on
    `sqlite_schema`.
    """

    trigger: str = ""
    functions: set[str] = field(default_factory=set)
    written: set[int] = field(default_factory=set)
    virtual: set[str] = field(default_factory=set)
    schema_cursors: set[int] = field(default_factory=set)
    reads_rootpage: bool = False
    writes_virtual: bool = False
    may_fail: bool = False

    def note(self, opcode: str, first: int, second: int, fourth: str | None, fifth: int) -> None:
        """Record an instruction, given its operands."""
        match opcode:
            case "Halt" | "HaltIfNull":
                self.may_fail |= second == _FAIL
            case "Function":
                self.functions.add(str(fourth).rpartition("(")[0].lower())
            case "VOpen":
                self.virtual.add(str(fourth))
            case "VUpdate":
                self.writes_virtual = True
                self.may_fail |= fifth == _FAIL
            case "OpenRead" if second == _SCHEMA_PAGE:
                self.schema_cursors.add(first)
            case "Column" if first in self.schema_cursors:
                self.reads_rootpage |= second == _ROOTPAGE_COLUMN
            case "OpenWrite":
                self.written.add(second)
            case "Clear":
                self.written.add(first)


def program_of(connection: apsw.Connection, sql: str) -> list[Routine]:
    """Return the parts of a statement's program. Raises apsw.Error.

    A read-only connection sees no triggers. For a write, SQLite resets the connection's own `changes()`.
    """
    routines: list[Routine] = []
    for _, opcode, first, second, _, fourth, fifth, _ in _instructions(connection, sql):
        if opcode == "Init":
            routines.append(Routine((fourth or "").removeprefix("-- TRIGGER ") if routines else ""))
        else:
            routines[-1].note(opcode, first, second, fourth, fifth)
    return routines


def _instructions(connection: apsw.Connection, sql: str) -> Iterator[Any]:
    cursor = connection.cursor()
    try:
        cursor.execute(sql, _UNBOUND, can_cache=False, explain=1)
        while True:
            with suppress(UnicodeDecodeError):  # an instruction that holds a BLOB; the cursor goes on after it
                yield from (row for row in cursor if row[1] in _OPCODES)
                return
    finally:
        cursor.close(True)
