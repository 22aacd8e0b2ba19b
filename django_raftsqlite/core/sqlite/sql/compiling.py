"""What SQLite says about a statement that it compiles without running: to its authorizer, and in its program."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

import apsw

from ...common.interruptions import raise_if_interruption
from ...exceptions import ProgrammingError
from ..text import folded, is_blank

STACKED: Final = "You can only execute one statement at a time."

_UNBOUND: Final = apsw._null_bindings  # type: ignore[attr-defined]
_ROW_ACTIONS: Final = {apsw.SQLITE_INSERT: "INSERT", apsw.SQLITE_UPDATE: "UPDATE", apsw.SQLITE_DELETE: "DELETE"}
_DEFINING_ACTIONS: Final = {
    getattr(apsw, f"SQLITE_{verb}_{kind}"): verb
    for verb in ("CREATE", "DROP")
    for kind in (
        "INDEX",
        "TABLE",
        "TRIGGER",
        "VIEW",
        "VTABLE",
        "TEMP_INDEX",
        "TEMP_TABLE",
        "TEMP_TRIGGER",
        "TEMP_VIEW",
    )
} | {apsw.SQLITE_ALTER_TABLE: "ALTER"}
_ACTIONS_ON_A_TABLE: Final = {
    apsw.SQLITE_ALTER_TABLE,
    apsw.SQLITE_CREATE_INDEX,
    apsw.SQLITE_CREATE_TRIGGER,
    apsw.SQLITE_DROP_INDEX,
    apsw.SQLITE_DROP_TRIGGER,
}
"""The defining actions whose second argument is a table."""
_SILENT_ACTIONS: Final = {apsw.SQLITE_SELECT, apsw.SQLITE_READ, apsw.SQLITE_RECURSIVE}
_CONSTANTS: Final = frozenset({"Variable", "Null", "Integer", "Int64", "Real", "String8", "Blob"})
"""The opcodes that only load a value. They are most of a large INSERT, and are left out."""
_MAIN: Final = 0
_SCHEMA_PAGE: Final = 1
_ROOTPAGE_COLUMN: Final = 3
_ROLLBACK: Final = 1  # SQLite's OE_Rollback
_FAIL: Final = 3  # OE_Fail
_PAGE_IN_REGISTER: Final = 0x10  # OPFLAG_P2ISREG, for a table or index that the statement creates
_MOST_STEPS: Final = 100_000


@dataclass(slots=True)
class Actions:
    """The facts that SQLite's authorizer reports about a statement (https://sqlite.org/c3ref/c_alter_table.html).

    The names of tables, columns, functions and modules are in lower case.

    - ``verb`` is "INSERT", "UPDATE", "DELETE", "CREATE", "DROP" or "ALTER", and else "". ``target`` is the table or
      view of an INSERT, UPDATE or DELETE.
    - ``redefined`` holds the existing tables that a CREATE, DROP or ALTER affects, and ``defined`` the names of the
      objects that it creates or drops.
    - ``schemas`` holds the schemas used ("main", "temp" or an attached one), and ``written`` those written to.
    - ``altered`` holds the schema of an ALTER TABLE's table, and ``module`` is the module of a new virtual table.
    - ``changes`` has the changed tables, and ``calls`` the called functions. Each maps them by the trigger, view or
      common table expression in which that happens, with None for the statement itself.
    - ``read`` and ``updated`` hold the (table, column) pairs that the statement reads and sets.
    - ``rowids`` holds the tables whose rowid it reads, unless that is one of their columns.
    - ``updates_target``, ``sets_rowid`` and ``reads_rowid`` say what it does to its target, without its triggers.
    - ``selects`` means that SQLite runs a SELECT for the statement.
    """

    verb: str = ""
    target: str = ""
    redefined: set[str] = field(default_factory=set)
    defined: set[str] = field(default_factory=set)
    schemas: set[str] = field(default_factory=set)
    written: set[str] = field(default_factory=set)
    altered: set[str] = field(default_factory=set)
    module: str = ""
    changes: defaultdict[str | None, set[str]] = field(default_factory=lambda: defaultdict(set))
    calls: defaultdict[str | None, set[str]] = field(default_factory=lambda: defaultdict(set))
    read: set[tuple[str, str]] = field(default_factory=set)
    updated: set[tuple[str, str]] = field(default_factory=set)
    rowids: set[str] = field(default_factory=set)
    updates_target: bool = False
    sets_rowid: bool = False
    reads_rowid: bool = False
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
        if action in _DEFINING_ACTIONS:
            self._note_definition(action, table, name)
        elif action in _ROW_ACTIONS and self.verb == "DROP":  # DROP TABLE deletes its rows, and foreign keys act
            self.redefined.add(table)
        elif within is None:
            self._note_own(action, table, is_rowid=fourth == "ROWID")
        return apsw.SQLITE_OK

    def _note_definition(self, action: int, first: str, second: str) -> None:
        self.verb = _DEFINING_ACTIONS[action]
        if action != apsw.SQLITE_ALTER_TABLE:
            self.defined.add(first)
        if action in _ACTIONS_ON_A_TABLE:
            self.redefined.add(second)

    def _note_own(self, action: int, table: str, *, is_rowid: bool) -> None:
        if action in _ROW_ACTIONS and not self.verb:
            self.verb = _ROW_ACTIONS[action]
            self.target = table
        if table == self.target:
            self.updates_target |= action == apsw.SQLITE_UPDATE
            self.sets_rowid |= action == apsw.SQLITE_UPDATE and is_rowid
            self.reads_rowid |= action == apsw.SQLITE_READ and is_rowid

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


class Instruction(NamedTuple):
    """A row of EXPLAIN, with the operands that SQLite calls P1 to P5."""

    address: int
    opcode: str
    first: int
    second: int
    third: int
    fourth: str | None
    fifth: int


@dataclass(slots=True)
class Routine:
    """What one part of a statement's program can do (https://sqlite.org/opcode.html).

    The first part is the statement itself, with its views, defaults and constraints. Each trigger and each action of
    a foreign key is a further part, and only a ``trigger`` has a name. ``read`` and ``written`` hold root pages of
    the main file. ``read_virtual`` and ``written_virtual`` hold the addresses of virtual tables.
    ``schema_cursors`` has its cursors on `sqlite_schema`, and ``endings`` the ways in which an error can end it.
    """

    trigger: str = ""
    code: list[Instruction] = field(default_factory=list)
    functions: set[str] = field(default_factory=set)
    read: set[int] = field(default_factory=set)
    written: set[int] = field(default_factory=set)
    read_virtual: set[str] = field(default_factory=set)
    written_virtual: set[str] = field(default_factory=set)
    schema_cursors: set[int] = field(default_factory=set)
    endings: set[int] = field(default_factory=set)
    reads_rootpage: bool = False

    @property
    def may_fail(self) -> bool:
        """Whether it can end with FAIL, which keeps the rows that it has written."""
        return _FAIL in self.endings

    @property
    def may_roll_back(self) -> bool:
        """Whether it can end the whole transaction."""
        return _ROLLBACK in self.endings

    def note(self, instruction: Instruction) -> None:
        """Record the next instruction."""
        self.code.append(instruction)
        _, opcode, first, second, third, fourth, fifth = instruction
        match opcode:
            case "Halt" | "HaltIfNull":
                self.endings.add(second)
            case "Function":
                self.functions.add(str(fourth).rpartition("(")[0].lower())
            case "VOpen":
                self.read_virtual.add(str(fourth))
            case "VUpdate":
                self.written_virtual.add(str(fourth))
                self.endings.add(fifth)
            case "OpenRead" | "ReopenIdx" if third == _MAIN:
                self.read.add(second)
                if second == _SCHEMA_PAGE:
                    self.schema_cursors.add(first)
            case "Column" if first in self.schema_cursors:
                self.reads_rootpage |= second == _ROOTPAGE_COLUMN
            case "OpenWrite" if third == _MAIN and not fifth & _PAGE_IN_REGISTER:
                self.written.add(second)
            case "Clear" if second == _MAIN:
                self.written.add(first)


def program_of(connection: apsw.Connection, sql: str) -> list[Routine]:
    """Return the parts of a statement's program. Raises apsw.Error.

    A read-only connection sees no triggers. For a write, SQLite resets the connection's own `changes()`.
    """
    routines: list[Routine] = []
    for row in _rows(connection, sql):
        instruction = Instruction._make(row[:7])
        if instruction.opcode == "Init":
            routines.append(Routine((instruction.fourth or "").removeprefix("-- TRIGGER ") if routines else ""))
        else:
            routines[-1].note(instruction)
    return routines


def _rows(connection: apsw.Connection, sql: str) -> Iterator[Any]:
    cursor = connection.cursor()
    try:
        cursor.execute(sql, _UNBOUND, can_cache=False, explain=1)
        while True:
            with suppress(UnicodeDecodeError):  # an instruction that holds a BLOB; the cursor goes on after it
                yield from (row for row in cursor if row[1] not in _CONSTANTS)
                return
    finally:
        cursor.close(True)


def statements_within(connection: apsw.Connection, query: str) -> list[str]:
    """Begin to run a query, and return the statements that its virtual tables have started for it."""
    found: list[str] = []
    is_stopped = False

    def note(event: dict[str, Any]) -> None:
        if event["trigger"]:  # which SQLite also says of a statement within another
            found.append(event["sql"])

    def stop() -> bool:
        nonlocal is_stopped
        is_stopped = True
        return True

    connection.trace_v2(apsw.SQLITE_TRACE_STMT, note, id=statements_within)
    connection.set_progress_handler(stop, _MOST_STEPS, id=statements_within)
    try:
        connection.execute(query).fetchall()
    except Exception as error:
        raise_if_interruption(error)
        # An error of the SQL, or of a function in it, comes after the statement that has it.
        if isinstance(error, apsw.Error) and not (is_stopped or isinstance(error, apsw.SQLError)):
            raise
    finally:
        connection.set_progress_handler(None, id=statements_within)
        connection.trace_v2(0, None, id=statements_within)
    return found
