"""Decides which SQL a client may run. SQLite reports a statement's actions, and only listed ones are allowed."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from itertools import pairwise
from typing import Any, Final, NamedTuple

import apsw

from ..backend.gateway import DatabaseFile, SQLiteConnection
from ..backend.web.http_tables import AllowedTables
from ..core.sqlite.sql import pragmas
from ..core.sqlite.text import CONTROL, folded, tokens, traits
from .key_actions import Change, missing_names
from .limits import Refused
from .tables import (
    OURS,
    PHYSICAL,
    ROW_PRAGMAS,
    Model,
    Schema,
    adopted_tables,
    for_model,
    model_of,
    needs_permission,
    not_allowed,
    unquoted_names,
)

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
_EVENTS: Final = {apsw.SQLITE_DELETE: "delete", apsw.SQLITE_INSERT: "insert", apsw.SQLITE_UPDATE: "update"}
_SILENT: Final = frozenset({apsw.SQLITE_SELECT, apsw.SQLITE_RECURSIVE, apsw.SQLITE_ANALYZE})
_FUNCTIONS: Final = frozenset({"fts3_tokenizer", "load_extension", "sqlite_log"})
"""Functions that reach beyond the database."""
_READ_PRAGMAS: Final = pragmas.STATE.keys() | pragmas.HARMLESS - {"shrink_memory"}
"""The connection's pragmas, which a client may read but not set."""


class Rules:
    """SQLite's authorizer for one statement (https://sqlite.org/c3ref/set_authorizer.html).

    ``limited`` says that the client may use only some tables, which forbids further actions. ``write`` is the SQL of
    a write. If it is given, the package's own triggers may do anything, unless that SQL contains one of the package's
    prefixes. The reason is that SQLite reports a common table expression just as it reports a trigger, so a client
    could pose as such a trigger.

    The object collects three results:

    - ``refusal`` describes the first forbidden action, or is None.
    - ``changes`` has what the statement and its triggers do to tables.
    - ``altered`` has the table of an ALTER TABLE.
    """

    def __init__(self, *, limited: bool = False, write: str | None = None) -> None:
        self._limited = limited
        self._trusted = () if write is None or any(prefix in write.lower() for prefix in OURS) else OURS
        self.refusal: str | None = None
        self.changes: set[Change] = set()
        self.altered: set[str] = set()

    def __call__(
        self, action: int, first: str | None, second: str | None, schema: str | None, within: str | None
    ) -> int:
        if within is not None and within.startswith(self._trusted):
            return apsw.SQLITE_OK
        name = (first or "").lower()
        if action in _EVENTS:
            self.changes.add((folded(first or ""), _EVENTS[action]))
        elif action == apsw.SQLITE_ALTER_TABLE:
            self.altered.add(folded(second or ""))
        if self.refusal is None and self._limited:
            self.refusal = _fault_if_limited(action, name)
        if self.refusal is None:
            self.refusal = _fault(action, name, second, schema)
        if self.refusal is not None:
            return apsw.SQLITE_DENY
        if action == apsw.SQLITE_PRAGMA and name == "optimize":  # accepted, as the driver does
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


def _fault_if_limited(action: int, name: str) -> str | None:
    if action == apsw.SQLITE_PRAGMA and name in ROW_PRAGMAS:
        return str(needs_permission(f"PRAGMA {name}"))
    # A trigger would also run in the site's own writes, which nothing checks.
    if action == apsw.SQLITE_CREATE_TRIGGER:
        return str(needs_permission("CREATE TRIGGER"))
    # If the DROP succeeded on the model but failed in the database, the model would lack a trigger that still runs.
    if action == apsw.SQLITE_DROP_TRIGGER:
        return str(needs_permission(f"dropping the trigger {name}"))
    return None


def _fault_of_table(name: str) -> str | None:
    return str(not_allowed(name)) if name.startswith(OURS) or name in PHYSICAL else None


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
    """The result of checking a statement.

    ``refusal`` says why the statement may not run, or is None. ``known`` is False if SQLite could not prepare the
    statement with the present schema.
    """

    refusal: Refused | None
    known: bool = True


class Guard:
    """Authorizes writes in advance, because the nodes apply them without a client's authorizer.

    A worker process prepares each statement on the client's model of the database. There, CREATE, DROP and ALTER
    take effect for the later statements of the same request.
    """

    def __init__(self, file: DatabaseFile, allowed: AllowedTables) -> None:
        with closing(file._replace(registrars=()).open_reader()) as reader:
            self._model = model_of(file, Schema.read(reader, allowed))
        self._known: dict[str, Checked] = {}

    def check(self, sql: str) -> Checked:
        """Check the next statement of a request."""
        verb = traits(sql).verb
        # ANALYZE adds the tables of statistics, which a limited client's model must lack.
        if verb in {"CREATE", "DROP", "ALTER"} or (verb == "ANALYZE" and not self._model.allowed.limited):
            self._known.clear()
            if not self._model.connection.in_transaction:
                self._model.connection.execute("BEGIN")
            return check(self._model, sql, defines=True)
        if sql not in self._known:
            self._known[sql] = check(self._model, sql)
        return self._known[sql]

    def close(self) -> None:
        """Undo the request's changes of the model, which serves the next request too."""
        if self._model.connection.in_transaction:
            self._model.connection.execute("ROLLBACK")


STEPS = 1_000_000
"""The SQLite steps that a schema change may take on the empty model. Only a recursion needs more."""


def check(model: Model, sql: str, *, defines: bool = False) -> Checked:
    """Prepare a statement on the model. If it ``defines`` something, run it there."""
    rules = Rules(limited=model.allowed.limited)
    try:
        check_text(sql)
        if defines:
            model.refuse(_unresolved_names(sql))
            if model.allowed.limited:
                _check_limited_change(model, sql)
            with _only_allowed_tables(model):
                _execute(model.connection, for_model(sql, model.allowed), rules, runs=True)
                model.refuse_key_actions(sql, rules.changes)  # DROP TABLE deletes the rows first
                if any(folded(token.text) in {"references", "to"} for token in tokens(sql)):
                    model.refuse_new_ways(rules.altered)
        else:
            _execute(model.connection, sql, rules, runs=False)
            model.refuse_key_actions(sql, rules.changes)
    except Refused as refusal:
        return Checked(refusal)
    except apsw.NoMemError as error:
        raise MemoryError from error
    except apsw.Error as error:
        if rules.refusal is None:
            return _unprepared(model, sql, error)
    return Checked(None if rules.refusal is None else Refused(rules.refusal))


def _execute(connection: SQLiteConnection, sql: str, rules: Rules, *, runs: bool) -> None:
    connection.set_progress_handler(lambda: True, STEPS)
    try:
        with cursor_under(rules, connection, runs=runs) as (cursor, _), suppress(apsw.ExecTraceAbort):
            # can_cache: a statement from the cache was authorized before.
            cursor.execute(sql, apsw._null_bindings, can_cache=False)  # type: ignore[attr-defined]
    finally:
        connection.set_progress_handler(None)


def _unprepared(model: Model, sql: str, error: apsw.Error) -> Checked:
    """Judge a statement that fails on the model.

    The statement may still succeed on a newer schema, and use any table there. So a limited client's statement is
    refused.
    """
    used = missing_names(error)
    used += [name for token in tokens(sql) if (name := folded(token.name)).startswith(OURS)]
    try:
        model.refuse(used)
    except Refused as refusal:
        return Checked(refusal)
    return Checked(Refused.like(error) if model.allowed.limited else None, known=False)


def _unresolved_names(sql: str) -> list[str]:
    """Return the names in a schema change that may be tables which SQLite does not look up, or not yet."""
    names = [folded(token.name) for token in tokens(sql)]
    if names[0] == "drop" or {"table", "index", "unique"}.isdisjoint(names[1:2]):
        return names
    # The other names of a table or an index are columns, or SQLite looks them up at once.
    return [name for before, name in pairwise(names) if before == "references" or name.startswith(OURS)]


def _check_limited_change(model: Model, sql: str) -> None:
    """Raise Refused for a schema change that succeeds on the model, but may reach other tables in the database."""
    words = [folded(token.name) for token in tokens(sql) if token.text != ";"]
    if words[:2] == ["create", "virtual"]:
        model.refuse(sorted(unquoted_names(sql, model.excluded)))
    if words[:2] == ["drop", "trigger"]:
        raise needs_permission("DROP TRIGGER")
    # IF EXISTS also finds a table that this node does not have yet.
    may_be_absent = words[:4] in (["drop", "table", "if", "exists"], ["drop", "view", "if", "exists"])
    if may_be_absent and not model.allowed.allows(words[-1]):
        raise not_allowed(words[-1])


@contextmanager
def _only_allowed_tables(model: Model) -> Iterator[None]:
    """Undo a schema change, and raise Refused, if it has given a table a name that is not allowed."""
    before = model.tables()
    model.connection.execute("SAVEPOINT definition")
    try:
        yield
        new = sorted(model.tables() - before, key=len)  # a virtual table comes before its shadow tables
        model.refuse(new)
        model.refuse(adopted_tables(new[0], new) if new else [])
        model.refuse_new_ways(new)
        if new and not model.allowed.allows(new[0]):
            raise not_allowed(new[0])
    except Refused:
        model.connection.execute("ROLLBACK TO definition")
        raise
    finally:
        if model.connection.in_transaction:  # an interruption ends it
            model.connection.execute("RELEASE definition")
