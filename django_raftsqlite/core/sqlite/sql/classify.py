"""The classification of statements by kind, and the refusal of SQL that cannot be replicated.

A statement is classified in the process that issues it, before it is sent to the cluster.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from functools import cache
from itertools import dropwhile, islice, pairwise
from typing import Final

import apsw

from ...common.removed import instead_of_concurrent
from ...common.unhooked import UnhookedConnection
from ...exceptions import NotSupportedError, ProgrammingError
from .. import forking
from ..determinism.connections import SQLiteConnection
from ..determinism.functions import COUNTING
from ..tables import PREFIX
from ..text import DML, MAX_CACHED_LENGTH, Token, comments, has_keyword, is_blank, quoted, tokens, traits
from . import pragmas
from .definitions import check_definition
from .pragmas import Rule

FOR_UPDATE: Final = "/* raftsqlite: for update */"
FOR_UPDATE_NOWAIT: Final = "/* raftsqlite: for update nowait */"
FOR_UPDATE_SKIP_LOCKED: Final = "/* raftsqlite: for update skip locked */"
"""The markers that Django's compiler writes into a SELECT, because SQLite has no FOR UPDATE clause."""

_MARKERS: Final = frozenset({FOR_UPDATE, FOR_UPDATE_NOWAIT, FOR_UPDATE_SKIP_LOCKED})
_CACHE_SIZE: Final = 4096
_IN_NAME: Final = re.compile(r"\bIN\b(?!\s*\()", re.IGNORECASE)
_SUSPECT: Final = re.compile("dbstat|pragma_|sqlite_stat[14]|sqlite_dbpage|fts5_locale")
_STACKED: Final = "You can only execute one statement at a time."


class Kind(enum.Enum):
    """The kind of a statement, which determines how the driver handles the statement."""

    READ = "read"
    WRITE = "write"
    BEGIN = "begin"
    COMMIT = "commit"
    ROLLBACK = "rollback"
    SAVEPOINT = "savepoint"
    RELEASE = "release"
    ROLLBACK_TO = "rollback to"
    STATE_PRAGMA = "state pragma"
    LOCAL = "local"
    EMPTY = "empty"


@dataclass(frozen=True, slots=True)
class Classified:
    """The classification of a statement.

    - ``keyword`` is the verb in upper case (after any `WITH ...`).
    - ``dml`` means that the statement has a rowcount, and ``insert`` that the statement sets lastrowid.
    - ``for_update``, ``nowait`` and ``skip_locked`` reflect the FOR UPDATE marker of a SELECT.
    - ``savepoint`` is the name in SAVEPOINT, RELEASE or ROLLBACK TO.
    - ``pragma`` is (lower-case name, value or None).
    - ``solo`` means that the statement cannot share a SQLite transaction.
    - ``begin_mode`` is "DEFERRED", "IMMEDIATE" or "EXCLUSIVE" for a BEGIN.
    - ``functions`` holds the functions that a write calls and the collations that it names, in lower case.
    - ``tables`` holds the tables whose rows a write changes, in lower case.
    - ``updated`` holds the (table, column) pairs that a write sets.
    - ``selects`` means that a write contains a SELECT.
    - ``private`` means that the statement touches temporary or attached tables, which only this connection has.
    - ``counting`` means that the statement may read the connection's counters, such as `changes()`.
    """

    kind: Kind
    keyword: str
    dml: bool = False
    insert: bool = False
    for_update: bool = False
    nowait: bool = False
    skip_locked: bool = False
    savepoint: str | None = None
    pragma: tuple[str, str | None] | None = None
    solo: bool = False
    begin_mode: str | None = None
    functions: frozenset[str] = frozenset()
    tables: frozenset[str] = frozenset()
    updated: frozenset[tuple[str, str]] = frozenset()
    selects: bool = False
    private: bool = False
    counting: bool = False


def classify(connection: apsw.Connection, sql: str) -> Classified:
    """Return whether a statement reads, writes or controls a transaction, along with details such as its tables.

    If the text alone is not enough, the statement is prepared on ``connection``, but not run. Results are cached by
    text, for all connections that register the same functions. A schema change leaves them valid, because the verb
    alone decides between READ and WRITE. A connection with temporary or attached tables does not use the cache.

    Raises ProgrammingError for several statements in one text, NotSupportedError for SQL that cannot be replicated,
    and apsw.Error if SQLite cannot prepare the statement.
    """
    try:
        return connection.classified[sql]  # type: ignore[attr-defined,no-any-return]
    except (KeyError, AttributeError):
        classified = _classify(connection, sql)
    if isinstance(connection, SQLiteConnection):
        if classified.private:
            connection.private = True
            connection.classified = {}
        if not connection.private and classified.kind is not Kind.LOCAL and len(sql) <= MAX_CACHED_LENGTH:
            if len(known := connection.classified) >= _CACHE_SIZE:
                # Evict the oldest quarter. A hit must remain a single lookup, so the order of use is not tracked.
                for text in list(islice(known, _CACHE_SIZE // 4)):
                    known.pop(text, None)
            known[sql] = classified
    return classified


def _classify(connection: apsw.Connection, sql: str) -> Classified:
    match verb := traits(sql).verb:
        case "":
            return Classified(Kind.EMPTY, verb)
        case "SELECT" | "VALUES" | "EXPLAIN":
            return _read(connection, sql, verb)
        case "BEGIN":
            return _begin(connection, sql, verb)
        case "COMMIT" | "END" | "ROLLBACK" | "SAVEPOINT" | "RELEASE" | "ATTACH" | "DETACH" | "VACUUM":
            _prepare(connection, sql)  # which checks the syntax
            return _by_verb(sql, verb)
        case "PRAGMA":
            return _pragma(connection, sql, verb)
    return _write(connection, sql, verb)  # For an unknown verb, SQLite usually reports a syntax error.


def _read(connection: apsw.Connection, sql: str, verb: str) -> Classified:
    if ";" in sql:
        _prepare(connection, sql)
    return classify_read(sql, verb)


def classify_read(sql: str, verb: str) -> Classified:
    """Classify a single query by its text."""
    found = markers(sql).values()
    return Classified(
        Kind.READ,
        verb,
        for_update=bool(found),
        nowait=FOR_UPDATE_NOWAIT in found,
        skip_locked=FOR_UPDATE_SKIP_LOCKED in found,
        counting=may_count(sql),
    )


def markers(sql: str) -> dict[int, str]:
    """Return the comments of a SELECT that stand for FOR UPDATE, by position."""
    if "/* raftsqlite: " not in sql:
        return {}
    return {start: text for start, text in comments(sql) if text in _MARKERS}


def may_count(sql: str) -> bool:
    """Return whether the text calls `changes()`, `total_changes()` or `last_insert_rowid()`."""
    folded = sql.lower()
    if "changes" not in folded and "last_insert_rowid" not in folded:
        return False
    words = list(tokens(folded))
    return any(
        name.name in COUNTING and opening.text == "(" and closing.text in {")", "*", "all", "distinct"}
        for name, opening, closing in zip(words, words[1:], words[2:], strict=False)
    )


def private_names(connection: apsw.Connection, sql: str) -> set[str]:
    """Return the names by which a statement may use a temporary or attached table of this connection."""
    schemas = {str(row[1]).lower() for row in connection.execute("PRAGMA database_list")} - {"main"}
    lists = [connection.execute(f"PRAGMA {quoted(schema)}.table_list").fetchall() for schema in schemas]
    tables = {str(row[1]).lower() for rows in lists for row in rows} - {"sqlite_schema"} | {"sqlite_temp_master"}
    names = ["", *(token.name.lower() for token in tokens(sql)), ""]
    places = zip(names, names[1:], names[2:], strict=False)
    return {name for before, name, after in places if before != "." and name in (schemas if after == "." else tables)}


def _begin(connection: apsw.Connection, sql: str, verb: str) -> Classified:
    words = [token.text.upper() for token in tokens(sql) if token.text != ";"]
    if words[1:2] == ["CONCURRENT"]:
        raise NotSupportedError(instead_of_concurrent("BEGIN CONCURRENT", "Write BEGIN"))
    _prepare(connection, sql)  # which checks the syntax
    mode = words[1] if words[1:2] in (["IMMEDIATE"], ["EXCLUSIVE"]) else "DEFERRED"
    return Classified(Kind.BEGIN, verb, begin_mode=mode)


def _by_verb(sql: str, verb: str) -> Classified:
    words = [token for token in tokens(sql) if token.text != ";"]
    upper = {word.text.upper() for word in words}
    if verb in {"COMMIT", "END"}:
        return Classified(Kind.COMMIT, "COMMIT")
    if verb in {"ATTACH", "DETACH"}:
        return Classified(Kind.LOCAL, verb, private=True)
    if verb == "VACUUM":
        return Classified(Kind.LOCAL, verb) if "INTO" in upper else Classified(Kind.WRITE, verb, solo=True)
    if verb != "ROLLBACK":
        return Classified(Kind[verb], verb, savepoint=words[-1].name)
    if "TO" in upper:
        return Classified(Kind.ROLLBACK_TO, verb, savepoint=words[-1].name)
    return Classified(Kind.ROLLBACK, verb)


def _pragma(connection: apsw.Connection, sql: str, verb: str) -> Classified:
    # A pragma is never prepared here, because many pragmas act during preparation (https://sqlite.org/pragma.html).
    schema, name, value = _pragma_parts(_single_statement(sql))
    if name is None:
        raise ProgrammingError(f"Not a PRAGMA statement: {sql!r}")
    ruling = pragmas.rule(name, value)
    if schema not in {None, "main"} and ruling in {Rule.STATE, Rule.WRITE, Rule.IF_SO_ALREADY}:
        return Classified(Kind.LOCAL, verb, pragma=(name, value), private=True)
    if ruling is Rule.IF_SO_ALREADY:
        present = connection.execute(f"PRAGMA {name}").fetchone()
        if present is not None and _same_setting(str(present[0]), value or ""):
            # Running the assignment would request the change, so run the query form, which has the same answer.
            return Classified(Kind.LOCAL, verb, pragma=(name, None))
    if ruling not in _PRAGMA_KINDS:
        raise NotSupportedError(pragmas.refusal(name, value))
    if ruling is Rule.STATE and value is not None and pragmas.boolean(value) is None:
        raise ProgrammingError(f"PRAGMA {name} is on or off, not {value!r}.")
    return Classified(_PRAGMA_KINDS[ruling], verb, pragma=(name, value))


_PRAGMA_KINDS: Final = {
    Rule.READ: Kind.READ,
    Rule.LOCAL: Kind.LOCAL,
    Rule.IGNORE: Kind.EMPTY,
    Rule.STATE: Kind.STATE_PRAGMA,
    Rule.WRITE: Kind.WRITE,
}


def _single_statement(sql: str) -> list[Token]:
    """Return the tokens of a statement without its semicolons. Raises ProgrammingError if another one follows."""
    words = list(tokens(sql))
    if any(before.text == ";" != word.text for before, word in pairwise(dropwhile(lambda w: w.text == ";", words))):
        raise ProgrammingError(_STACKED)
    return [word for word in words if word.text != ";"]


def _pragma_parts(words: list[Token]) -> tuple[str | None, str | None, str | None]:
    """Return the (schema, name, value) of `PRAGMA [schema.]name [= value | (value)]`."""
    rest = words[1:]
    schema = None
    if len(rest) >= 3 and rest[1].text == ".":
        schema, rest = rest[0].name.lower(), rest[2:]
    if not rest:
        return schema, None, None
    name, rest = rest[0].name.lower(), rest[1:]
    if rest and rest[0].text in {"=", "("}:
        rest = rest[1:-1] if rest[0].text == "(" and rest[-1].text == ")" else rest[1:]
        return schema, name, "".join(word.name for word in rest)
    return schema, name, None


def _same_setting(present: str, requested: str) -> bool:
    return present.lower().replace("-", "") == requested.lower().replace("-", "")


def _write(connection: apsw.Connection, sql: str, verb: str) -> Classified:
    if PREFIX in sql.lower() and any(_is_internal(token, verb) for token in tokens(sql)):
        raise NotSupportedError(f"The tables named {PREFIX}* are the node's own; a statement may not write to them.")
    if verb == "CREATE":
        check_definition(connection, sql)
    try:
        details = _prepare(connection, sql)
    except apsw.SQLError as error:
        if not (str(error).endswith("because it is a view") or str(error).startswith("no such trigger: ")):
            raise
        details = _by_text(sql)
    if verb == "REPLACE" and not details.written:
        return _read(connection, sql, "SELECT")  # WITH replace AS (...) SELECT
    if details.schemas - {"main"}:
        return _private_write(sql, verb, details)
    if why := _refusal(connection, sql, details):
        raise NotSupportedError(why)
    return Classified(
        Kind.WRITE,
        verb,
        dml=verb in DML,
        insert=traits(sql).insert,
        functions=_collations(sql) | details.functions,
        tables=frozenset(details.changed),
        updated=frozenset(details.updated),
        selects=_selects(sql, verb, prepared=details.selects),
        counting=not COUNTING.isdisjoint(details.functions),
    )


def has_physical_reads(connection: apsw.Connection) -> bool:
    """Return whether a view or trigger may read a table whose content differs between nodes."""
    found = connection.execute("SELECT sql FROM sqlite_schema WHERE NOT rootpage AND instr(lower(sql), 'pragma_')")
    return any(_by_text(str(sql)).physical for (sql,) in found.fetchall())


def dry_run_refusal(connection: apsw.Connection, sql: str, is_schema_suspect: Callable[[], bool]) -> str:
    """Return why a write cannot be replicated, if so. Unlike a reader, a dry run sees triggers and its own schema."""
    may_store = traits(sql).dml or (traits(sql).verb == "CREATE" and not has_keyword(sql, "TRIGGER"))
    is_suspect = may_store and (is_schema_suspect() or _SUSPECT.search(sql.lower()))
    return _refusal(connection, sql, _prepare_once(connection, sql)) if is_suspect else ""


def _refusal(connection: apsw.Connection, sql: str, used: _Prepared) -> str:
    own = [table for table in used.changed if table.startswith("sqlite_") and table != "sqlite_sequence"]
    if own and traits(sql).dml:
        return f"{min(own)} is SQLite's own table; changes take effect only after a restart. Run ANALYZE instead."
    if used.physical:
        return f"{min(used.physical)} differs between nodes; read it first, and pass what you read as a parameter."
    if "load_extension" in used.functions:
        return "load_extension() cannot be replicated; register functions with OPTIONS['functions']."
    if _calls(sql, "fts5_locale") and not _of_modules(connection, used.changed):
        return "fts5_locale() differs between nodes: a write may pass its result only to an FTS5 table."
    return ""


def _private_write(sql: str, verb: str, details: _Prepared) -> Classified:
    if "main" in details.written:
        raise NotSupportedError(
            "A replicated write cannot use temporary or attached tables: only this connection has them. Copy the"
            " rows through the application, or use a common table expression."
        )
    if details.writes_within and details.counts_within:
        raise NotSupportedError("A temporary trigger that writes cannot use changes(). Use EXISTS or an upsert.")
    counting = not COUNTING.isdisjoint(details.functions)
    return Classified(Kind.LOCAL, verb, dml=verb in DML, insert=traits(sql).insert, private=True, counting=counting)


def _is_internal(token: Token, verb: str) -> bool:
    """Return whether a token may name one of the node's own tables. SQLite accepts a string as a name."""
    is_text = token.kind == "string" and verb in DML and not token.name.isidentifier()
    return token.name.lower().startswith(PREFIX) and not is_text


def _calls(sql: str, function: str) -> bool:
    """Return whether the text calls a function, even in a trigger's body, which the authorizer does not report."""
    return function in sql.lower() and any(
        name.name.lower() == function and following.text == "(" for name, following in pairwise(tokens(sql))
    )


def _of_modules(connection: apsw.Connection, tables: set[str]) -> bool:
    """Return whether ``tables`` is not empty and contains only virtual tables."""
    rows = connection.execute("SELECT lower(name) FROM sqlite_schema WHERE sql LIKE 'CREATE VIRTUAL%'")
    return bool(tables) and tables <= {name for (name,) in rows}


def _collations(sql: str) -> frozenset[str]:
    if "COLLATE" not in sql.upper():
        return frozenset()
    return frozenset(name.name.lower() for word, name in pairwise(tokens(sql)) if word.text.upper() == "COLLATE")


def _selects(sql: str, verb: str, *, prepared: bool) -> bool:
    """Return whether a write contains a SELECT, which can make its cost unbounded.

    ``prepared`` means that SQLite's authorizer reported a SELECT. That alone is unreliable: it also reports one for
    multi-row VALUES, UPDATE ... FROM and ALTER TABLE, and misses some cases of `IN (SELECT ...)`.
    """
    if verb in DML:
        return has_keyword(sql, "SELECT") or (prepared and not traits(sql).insert) or _is_in_table(sql)
    return prepared and verb == "CREATE"


def _is_in_table(sql: str) -> bool:
    """Return whether the text has `IN name`, which is short for `IN (SELECT * FROM name)`."""
    return _IN_NAME.search(sql) is not None and any(
        word.text.upper() == "IN" and following.text != "(" for word, following in pairwise(tokens(sql))
    )


_ROW_ACTIONS: Final = {apsw.SQLITE_INSERT, apsw.SQLITE_UPDATE, apsw.SQLITE_DELETE}
_SILENT_ACTIONS: Final = {apsw.SQLITE_SELECT, apsw.SQLITE_READ, apsw.SQLITE_RECURSIVE}


@dataclass(slots=True)
class _Prepared:
    """The facts that SQLite's authorizer reports about a statement (https://sqlite.org/c3ref/c_alter_table.html).

    - ``schemas`` holds the schemas used ("main", "temp" or an attached one), and ``written`` those written to.
    - ``altered`` holds the schema of an ALTER TABLE's table.
    - ``changed`` holds the changed tables, and ``functions`` the called functions, in lower case.
    - ``physical`` holds the tables read whose content differs between nodes, such as `dbstat`.
    - ``updated`` holds the (table, column) pairs that the statement sets.
    - ``selects`` means that SQLite runs a SELECT for the statement.
    - ``writes_within`` means that a trigger writes, and ``counts_within`` that a trigger or view calls `changes()`.
    """

    schemas: set[str] = field(default_factory=set)
    written: set[str] = field(default_factory=set)
    altered: set[str] = field(default_factory=set)
    changed: set[str] = field(default_factory=set)
    functions: set[str] = field(default_factory=set)
    physical: set[str] = field(default_factory=set)
    updated: set[tuple[str, str]] = field(default_factory=set)
    selects: bool = False
    writes_within: bool = False
    counts_within: bool = False

    def note(self, action: int, third: str | None, fourth: str | None, schema: str | None, within: object) -> int:
        """Record an action. This method is SQLite's authorizer."""
        table = (third or "").lower()
        name = (fourth or "").lower()
        self.selects |= action == apsw.SQLITE_SELECT
        if within:
            self.writes_within |= action in _ROW_ACTIONS
            self.counts_within |= action == apsw.SQLITE_FUNCTION and name == "changes"
        if action == apsw.SQLITE_READ and _is_physical(table):
            self.physical.add(table)
        if action == apsw.SQLITE_FUNCTION:
            self.functions.add(name)
        elif action == apsw.SQLITE_ALTER_TABLE:
            self.altered.add(third or "main")
        elif schema is not None:
            self.schemas.add(schema)
            if action in _ROW_ACTIONS:
                self.changed.add(table)
            if action == apsw.SQLITE_UPDATE:
                self.updated.add((table, name))
            # A table's definition is a row of sqlite_schema or sqlite_temp_schema, so CREATE appears as an INSERT.
            if action not in _SILENT_ACTIONS:
                self.written.add(schema)
        return apsw.SQLITE_OK


def _prepare(connection: apsw.Connection, sql: str) -> _Prepared:
    """Prepare a statement without running it, and collect the actions that SQLite reports to the authorizer.

    Raises apsw.Error, or ProgrammingError if a second statement follows.
    """
    try:
        return _prepare_once(connection, sql)
    except apsw.SQLError:
        # SQLite reloads a changed schema when a statement runs, but usually not when preparation fails. Another
        # connection may have dropped the table that "already exists", so force a reload and try again.
        connection.execute("SELECT 1 FROM sqlite_schema LIMIT 1").fetchall()
        return _prepare_once(connection, sql)


def _prepare_once(connection: apsw.Connection, sql: str) -> _Prepared:
    found = _Prepared()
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
        cursor.execute(sql, apsw._null_bindings, can_cache=False)  # type: ignore[attr-defined]
    except apsw.ExecTraceAbort:
        pass
    finally:
        connection.authorizer = previous
        cursor.close(True)
    if not is_blank(tail):
        raise ProgrammingError(_STACKED)
    if found.altered:  # A rename also rewrites temporary triggers that mention the table. Only its own schema counts.
        found.schemas = found.written = found.altered
    return found


def _by_text(sql: str) -> _Prepared:
    """Estimate from the text alone what a write uses, for a write that a read-only connection cannot prepare.

    Such a connection sees no triggers, so it can prepare neither a write to a view nor DROP TRIGGER.
    """
    names = {token.name.lower() for token in tokens(sql)}
    return _Prepared({"main"}, {"main"}, functions=names, physical=set(filter(_is_physical, names)), selects=True)


def _is_physical(table: str) -> bool:
    if table.startswith("pragma_"):
        return table.removeprefix("pragma_") in _all_pragmas() - pragmas.LOGICAL
    return table in {"dbstat", "sqlite_dbpage"}


@cache
def _all_pragmas() -> frozenset[str]:
    with forking.opening, closing(UnhookedConnection(":memory:")) as connection:
        return frozenset(str(name) for (name,) in connection.execute("PRAGMA pragma_list"))
