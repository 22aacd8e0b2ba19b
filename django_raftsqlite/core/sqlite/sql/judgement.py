"""The judgement of a statement: whether it may run, and what it can reach. It is valid until the schema changes.

The judgement rests on SQLite's authorizer, the compiled program and the pragmas. The code that applies or rewrites a
write cannot ask those, and reads the write's verb and table from its text. So a write is refused if its text suggests
another verb or table than SQLite has compiled.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Generic, TypeVar

import apsw

from ..determinism.connections import SQLiteConnection
from ..determinism.functions import COUNTING
from ..errors import StatementError
from ..service_tables import NOT_DERIVED, PREFIX
from ..text import DML, MAX_CACHED_LENGTH, first_word, quoted, replaces, target_table, traits
from .collisions import Collisions, collisions_in
from .compiling import Actions, actions_of, program_of
from .dialect import ContentVerdict, Dialect

_T = TypeVar("_T")

_WITHOUT_OWN_CODE: Final = frozenset(
    {"", "SELECT", "VALUES", "EXPLAIN", "PRAGMA", "SAVEPOINT", "RELEASE", "ROLLBACK", "ANALYZE", "REINDEX", "VACUUM"}
)
"""The first words of the statements that can neither store a query's result, nor define anything."""

_DEFINITION: Final = "SELECT sql FROM sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE"
_WRITABLE: Final = f"""
SELECT name, type FROM pragma_table_list WHERE schema = 'main' AND type IN ('table', 'view', 'virtual')
AND {NOT_DERIVED} AND name NOT GLOB 'sqlite_*' AND name NOT GLOB '_raftsqlite_*' ORDER BY name
"""
_MOST_KEPT: Final = 4096


@dataclass(frozen=True, slots=True)
class Judgement:
    """What SQLite has compiled for a statement. Names are in lower case.

    - ``refusal`` says why it is outside the dialect, and is otherwise "".
    - ``operation`` is "INSERT", "UPDATE" or "DELETE" for a write of rows, and ``target`` is its table or view.
    - ``redefined`` holds the existing tables whose definitions or rows a change of the schema affects.
    - ``is_upsert`` means that an INSERT may update rows of its table, and ``updated`` holds the columns set there.
    - ``names_rowid`` means that a write sets the rowid by that name, or that an INSERT gives or reads it.
    - ``counters`` holds those of `changes()` and the related functions that it calls.
    """

    refusal: str = ""
    operation: str = ""
    target: str = ""
    redefined: frozenset[str] = frozenset()
    collisions: Collisions = field(default_factory=Collisions)
    is_upsert: bool = False
    updated: frozenset[str] = frozenset()
    names_rowid: bool = False
    counters: frozenset[str] = frozenset()

    @property
    def is_insert(self) -> bool:
        return self.operation == "INSERT"

    @property
    def only_adds_rows(self) -> bool:
        """Whether the statement itself adds all its rows or fails, and changes no other row."""
        return self.is_insert and not (self.is_upsert or self.collisions.replaces or self.collisions.skips)

    def may_have_skipped_rows(self, rowcount: int) -> bool:
        """Return whether a run with this rowcount may have ignored a row that collides with another."""
        most = self.collisions.most_rows if self.is_insert else None
        return (self.collisions.skips or self.is_upsert) and (most is None or rowcount < most)


_HARMLESS: Final = Judgement()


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
    """The judgements for a dry run's connection. The thread that uses the connection owns the object."""

    def __init__(self, connection: SQLiteConnection) -> None:
        self._connection: Callable[[], SQLiteConnection] = lambda: connection
        self._contents: dict[str, ContentVerdict] = {}
        self._judgements = PerStatement(partial(judgement_of, contents=self._contents))

    def check(self, sql: str) -> Judgement:
        """Judge a statement. Raises StatementError if it is outside the dialect, and apsw.Error if it is no SQL."""
        if first_word(sql) in _WITHOUT_OWN_CODE:
            return _HARMLESS
        judgement = self._judgements.get(self._connection, sql)
        if judgement.refusal:
            raise StatementError(0, judgement.refusal, "unsupported")
        return judgement

    def forget(self) -> None:
        """Discard the judgements, because the schema or a pragma has changed."""
        self._judgements.forget()
        self._contents.clear()


def judgement_of(
    connection: SQLiteConnection, sql: str, contents: dict[str, ContentVerdict] | None = None
) -> Judgement:
    """Judge a statement. ``contents`` is that of a :class:`~.dialect.Dialect`. Raises apsw.Error."""
    if first_word(sql) in _WITHOUT_OWN_CODE:
        return _HARMLESS
    dialect = Dialect(connection, {} if contents is None else contents)
    # Compile the program first. At a virtual table's first use, the authorizer would also report the statements that
    # the table runs internally.
    program = program_of(connection, sql)
    actions = actions_of(connection, sql)
    if not actions.written:
        return _HARMLESS
    refusal = dialect.refusal(sql, program, actions)
    counters = COUNTING & program[0].functions
    if actions.verb not in DML:
        return Judgement(refusal, redefined=frozenset(actions.redefined), counters=counters)
    is_insert = actions.verb == "INSERT"
    collisions = Collisions() if actions.verb == "DELETE" else collisions_in(program[0].code)
    return Judgement(
        refusal or _misreading(connection, sql, actions, collisions),
        actions.verb,
        actions.target,
        collisions=collisions,
        is_upsert=is_insert and actions.updates_target,
        updated=frozenset(column for table, column in actions.updated if table == actions.target),
        names_rowid=actions.sets_rowid or (is_insert and (collisions.checks_rowid or actions.reads_rowid)),
        counters=counters,
    )


def _misreading(connection: SQLiteConnection, sql: str, actions: Actions, collisions: Collisions) -> str:
    """Return a refusal unless the text gives the verb, table and REPLACE that SQLite has compiled."""
    read = "INSERT" if traits(sql).insert else traits(sql).verb
    agrees = read == actions.verb and target_table(sql) == actions.target
    if agrees and collisions.replaces and not replaces(sql):
        agrees = replaces(connection.execute(_DEFINITION, (actions.target,)).get or "")
    if agrees:
        return ""
    return (
        f"This {actions.verb} of {actions.target} is refused, since its text can be taken for another statement."
        ' WITH replace AS (...) needs another name, or quotes: WITH "replace". Give parameters plain names.'
    )


def refusals_of_schema(connection: SQLiteConnection) -> Iterator[tuple[str, str]]:
    """Yield each table or view whose definitions put an ordinary write outside the dialect, with the reason."""
    contents: dict[str, ContentVerdict] = {}
    tables: Any = connection.execute(_WRITABLE).fetchall()
    for table, kind in tables:
        reasons = set()
        for sql in _ordinary_writes(connection, table, kind):
            with suppress(apsw.SQLError):  # as for a view that takes no writes
                reasons.add(judgement_of(connection, sql, contents).refusal)
        yield from ((table, why) for why in sorted(reasons) if why)


def _ordinary_writes(connection: SQLiteConnection, table: str, kind: str) -> Iterator[str]:
    name = quoted(table)
    yield f"INSERT INTO {name} DEFAULT VALUES"
    yield f"DELETE FROM {name}"
    if kind == "view":
        yield f"CREATE TABLE {PREFIX}copy AS SELECT * FROM {name}"
    with suppress(apsw.SQLError):  # a view whose table is gone
        columns: Any = connection.execute("SELECT name FROM pragma_table_info(?)", (table,)).fetchall()
        yield f"UPDATE {name} SET {', '.join(f'{quoted(column)} = ?' for (column,) in columns)}"
