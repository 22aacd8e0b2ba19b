"""Decides which SQL a client may run. SQLite reports a statement's actions, and only listed ones are allowed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from functools import lru_cache
from typing import Any, Final, NamedTuple

import apsw

from ..backend.gateway import PREFIX, DatabaseFile, SQLiteConnection
from ..core.sqlite.sql import pragmas
from ..core.sqlite.text import CONTROL, DEFINING, tokens, traits
from .credentials import NOTHING, Hidden, named_table, refuse_implicit_joins
from .limits import Refused

OURS: Final = (PREFIX, PREFIX.lstrip("_"))
"""The prefixes of the package's own tables, which hold other clients' answers, keys and cache entries."""

ANSWERS: Final = "raftsqlite_answers"
"""The table of the answers to requests with an Idempotency-Key."""

LISTED: Final = "tables of clients"
"""A view that stands for SQLite's list of tables, on a connection for reads."""

_NAMED: Final = frozenset(
    {
        apsw.SQLITE_READ,
        apsw.SQLITE_INSERT,
        apsw.SQLITE_UPDATE,
        apsw.SQLITE_DELETE,
        apsw.SQLITE_CREATE_TABLE,
        apsw.SQLITE_CREATE_VIEW,
        apsw.SQLITE_CREATE_VTABLE,
        apsw.SQLITE_DROP_TABLE,
        apsw.SQLITE_DROP_VIEW,
        apsw.SQLITE_DROP_VTABLE,
        apsw.SQLITE_REINDEX,
    }
)
"""Actions whose first argument names a table or another schema object."""
_OF_A_TABLE: Final = frozenset(
    {
        apsw.SQLITE_ALTER_TABLE,
        apsw.SQLITE_CREATE_INDEX,
        apsw.SQLITE_CREATE_TRIGGER,
        apsw.SQLITE_DROP_INDEX,
        apsw.SQLITE_DROP_TRIGGER,
    }
)
"""Actions whose second argument is a table."""
_SILENT: Final = frozenset({apsw.SQLITE_SELECT, apsw.SQLITE_RECURSIVE, apsw.SQLITE_ANALYZE})
_PHYSICAL: Final = frozenset({"bytecode", "dbstat", "sqlite_dbpage", "sqlite_stmt", "tables_used"})
"""Tables that show pages, and the statements of this process."""
_FUNCTIONS: Final = frozenset({"fts3_tokenizer", "load_extension", "sqlite_log"})
"""Functions that reach beyond the database."""
_READ_PRAGMAS: Final = pragmas.STATE.keys() | pragmas.HARMLESS - {"shrink_memory"}
"""The connection's pragmas, which a client may read but not set."""


class Rules:
    """SQLite's authorizer for one statement (https://sqlite.org/c3ref/set_authorizer.html).

    ``refusal`` describes a forbidden action, or is None. The ``hidden`` columns read as NULL, and ``wanted`` names
    one that the statement has asked for. If the text of a ``write`` is given, the package's own triggers may do
    anything. SQLite reports a common table expression as it reports a trigger, so the text must use no such name.
    """

    def __init__(self, hidden: Hidden = NOTHING, write: str | None = None) -> None:
        self._hidden = hidden
        self._trusted = () if write is None or any(prefix in write.lower() for prefix in OURS) else OURS
        self.wanted: str | None = None
        self.refusal: str | None = None

    def __call__(
        self, action: int, first: str | None, second: str | None, schema: str | None, within: str | None
    ) -> int:
        if within is not None and within.startswith(self._trusted):
            return apsw.SQLITE_OK
        if self.refusal is None:
            self.refusal = _fault(action, (first or "").lower(), second, schema)
        if self.refusal is not None:
            return apsw.SQLITE_DENY
        if action == apsw.SQLITE_PRAGMA and (first or "").lower() == "optimize":  # accepted, as the driver does
            return apsw.SQLITE_IGNORE
        if action == apsw.SQLITE_READ and ((first or "").lower(), (second or "").lower()) in self._hidden:
            self.wanted = f"{first}.{second}"
            return apsw.SQLITE_IGNORE
        return apsw.SQLITE_OK


@contextmanager
def cursor_under(
    rules: Rules | None, connection: SQLiteConnection, *, runs: bool = True
) -> Iterator[tuple[apsw.Cursor, list[Any]]]:
    """Lend a cursor that obeys ``rules``, and a list that receives the full description of its statement's columns.

    Unless the statement ``runs``, it is only prepared, and then raises ExecTraceAbort.
    """
    columns: list[Any] = []

    def note_columns(cursor: apsw.Cursor, _sql: str, _bindings: object) -> bool:
        columns[:] = cursor.description_full or columns
        return runs

    cursor = connection.cursor()
    cursor.exec_trace = note_columns
    connection.authorizer = rules
    try:
        yield cursor, columns
    finally:
        cursor.close(True)
        connection.authorizer = None


def _fault(action: int, first: str, second: str | None, schema: str | None) -> str | None:
    if action in _SILENT or (action == apsw.SQLITE_READ and first == LISTED):
        return None
    if action == apsw.SQLITE_PRAGMA:
        reads = pragmas.rule(first, second) is pragmas.Rule.READ or (second is None and first in _READ_PRAGMAS)
        return None if reads or first == "optimize" else f"PRAGMA {first} is not allowed here"
    if action == apsw.SQLITE_FUNCTION:
        return f"{second}() is not allowed here" if (second or "").lower() in _FUNCTIONS else None
    database = first if action == apsw.SQLITE_ALTER_TABLE else schema
    if database == "temp" and not first.startswith("sqlite_"):  # ALTER looks at all triggers
        return "temporary tables are not allowed here"
    if action in _NAMED | _OF_A_TABLE:
        return _fault_of_table(first if action in _NAMED else (second or "").lower())
    name = str(apsw.mapping_authorizer_function.get(action, action))
    return f"{name.removeprefix('SQLITE_').replace('_', ' ')} is not allowed here"


def _fault_of_table(name: str) -> str | None:
    return f"the table {name} is not available to clients" if name.startswith(OURS) or name in _PHYSICAL else None


def check_text(sql: str) -> None:
    """Raise Refused for forbidden statements that SQLite does not show to an authorizer."""
    verb = traits(sql).verb
    if verb in {"ATTACH", "DETACH"}:
        raise Refused(f"{verb} is not allowed here")
    if verb in CONTROL or verb in {"SAVEPOINT", "RELEASE"}:
        raise Refused(f"{verb} is not allowed here: add ?transaction to run a request as one transaction")
    if verb == "VACUUM" and [token.text.upper() for token in tokens(sql) if token.text != ";"] != ["VACUUM"]:
        raise Refused("only plain VACUUM is allowed here")


class Checked(NamedTuple):
    """``refusal``: why a statement may not run. ``known``: SQLite could prepare it with the present schema.

    ``wanted`` names a hidden column, or its table, that the statement may read. It then needs an authorizer.
    """

    refusal: Refused | None
    known: bool = True
    wanted: str | None = None


class Guard:
    """Authorizes writes in advance, because the nodes apply them without a client's authorizer.

    A worker process prepares each statement on a model of the database: its schema in memory, without rows. There,
    CREATE, DROP and ALTER take effect for the later statements of the same request.
    """

    def __init__(self, file: DatabaseFile, hidden: Hidden) -> None:
        self._model = _model(file)
        self._hidden = hidden
        self._known: dict[str, Checked] = {}

    def check(self, sql: str) -> Checked:
        """Check the next statement of a request."""
        if traits(sql).verb in DEFINING:
            self._known.clear()
            if not self._model.in_transaction:
                self._model.execute("BEGIN")
            return _check(self._model, sql, self._hidden, defines=True)
        if sql not in self._known:
            self._known[sql] = _check(self._model, sql, self._hidden, defines=False)
        return self._known[sql]

    def close(self) -> None:
        """Undo the request's changes of the model, which serves the next request too."""
        if self._model.in_transaction:
            self._model.execute("ROLLBACK")


def describe(file: DatabaseFile, select: str, hidden: Hidden) -> Iterator[tuple[list[str] | None, bool]]:
    """Yield the names of a SELECT's columns, or None if it has an error, and whether it reads a hidden column."""
    model = _model(file)
    rules = Rules(hidden)
    _column_names(model, select, rules)
    yield _column_names(model, select, None), rules.wanted is not None  # hiding a column changes its name


def _model(file: DatabaseFile) -> SQLiteConnection:
    with closing(file._replace(registrars=()).open_reader()) as reader:
        schema = reader.execute("SELECT sql FROM sqlite_schema WHERE sql IS NOT NULL ORDER BY rowid").fetchall()
    return _model_of(file, tuple(str(sql) for (sql,) in schema))


@lru_cache(maxsize=1)
def _model_of(file: DatabaseFile, schema: tuple[str, ...]) -> SQLiteConnection:
    model = file.open_other(None)
    # Otherwise SQLite runs INSERT ... SELECT * by copying whole rows, and asks no authorizer about their columns.
    model.pragma("count_changes", 1)
    for sql in schema:
        with suppress(apsw.Error):  # a virtual table has made its own tables already
            model.execute(sql)
    return model


def _column_names(model: SQLiteConnection, select: str, rules: Rules | None) -> list[str] | None:
    """Prepare a SELECT, and return the names of its columns, or None if it has an error."""
    with cursor_under(rules, model, runs=False) as (cursor, columns), suppress(apsw.Error):
        cursor.execute(select, apsw._null_bindings, can_cache=False)  # type: ignore[attr-defined]
    return [column[0] for column in columns] or None


STEPS = 1_000_000
"""The SQLite steps that a schema change may take on the empty model. Only a recursion needs more."""


def _check(model: SQLiteConnection, sql: str, hidden: Hidden, *, defines: bool) -> Checked:
    rules = Rules(hidden, sql)
    try:
        check_text(sql)
        refuse_implicit_joins(sql, hidden)
        if defines:
            model.set_progress_handler(lambda: True, STEPS)
        with cursor_under(rules, model, runs=defines) as (cursor, _):
            # can_cache: a statement from the cache was authorized before.
            cursor.execute(sql, apsw._null_bindings, can_cache=False)  # type: ignore[attr-defined]
    except Refused as refusal:
        return Checked(refusal)
    except apsw.ExecTraceAbort:
        pass
    except apsw.Error as error:
        if isinstance(error, apsw.NoMemError):
            raise MemoryError from error
        if rules.refusal is None:
            # The real run will report this error, unless its schema differs.
            ours = next((token.name for token in tokens(sql) if token.name.lower().startswith(OURS)), None)
            unavailable = None if ours is None else Refused(f"the table {ours} is not available to clients")
            return Checked(unavailable, known=False, wanted=named_table(sql, hidden))
    finally:
        model.set_progress_handler(None)
    if rules.refusal is None and traits(sql).verb in {"ALTER", "CREATE"}:
        _check_names(sql, hidden, rules)
    return Checked(None if rules.refusal is None else Refused(rules.refusal), wanted=rules.wanted)


def _check_names(sql: str, hidden: Hidden, rules: Rules) -> None:
    """Note in ``rules`` what the names in a schema change need.

    SQLite never authorizes a table's new name, and the names in a view or trigger only when it is used.
    """
    names = [token.name.lower() for token in tokens(sql)]
    if names[1] in {"table", "index", "unique"}:  # these read no other table later on, so it is a column
        names = [name for name in names if name not in _PHYSICAL]
    rules.refusal = next(filter(None, map(_fault_of_table, names)), None)
    if names[0] == "alter" or names[1] in {"trigger", "virtual"}:  # these could copy or rename a hidden column
        rules.wanted = named_table(sql, hidden)
