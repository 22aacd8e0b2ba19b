"""The classification of statements by kind, and the refusal of the kinds that cannot be replicated.

A statement is classified in the process that issues it, before it is sent to the cluster.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Mapping
from dataclasses import dataclass
from itertools import dropwhile, islice, pairwise
from typing import Final

import apsw

from ...exceptions import NotSupportedError, ProgrammingError
from ..determinism.connections import SQLiteConnection
from ..determinism.functions import COUNTING
from ..text import DML, MAX_CACHED_LENGTH, Token, cached_if_short, comments, has_keyword, quoted, tokens, traits
from . import pragmas
from .compiling import STACKED, Actions, actions_of
from .definitions import check_definition, check_own_names
from .pragmas import Rule

FOR_UPDATE: Final = "/* raftsqlite: for update */"
FOR_UPDATE_NOWAIT: Final = "/* raftsqlite: for update nowait */"
FOR_UPDATE_SKIP_LOCKED: Final = "/* raftsqlite: for update skip locked */"
"""The markers that Django's compiler writes into a SELECT, because SQLite has no FOR UPDATE clause."""

_MARKERS: Final = frozenset({FOR_UPDATE, FOR_UPDATE_NOWAIT, FOR_UPDATE_SKIP_LOCKED})
_CACHE_SIZE: Final = 4096
_IN_NAME: Final = re.compile(r"\bIN\b(?!\s*\()", re.IGNORECASE)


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


_SAVEPOINT_KINDS: Final = {"": Kind.SAVEPOINT, "RELEASE ": Kind.RELEASE, "ROLLBACK TO ": Kind.ROLLBACK_TO}
_DJANGOS_SAVEPOINT: Final = re.compile(r'(|RELEASE |ROLLBACK TO )SAVEPOINT "(\w+)"', re.ASCII)
"""The statements of a nested ``atomic()``. Their names never recur, so they would only fill the cache."""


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
        if savepoint := _DJANGOS_SAVEPOINT.fullmatch(sql):
            kind = _SAVEPOINT_KINDS[savepoint[1]]
            return Classified(kind, sql.partition(" ")[0], savepoint=savepoint[2])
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
            actions_of(connection, sql)  # which checks the syntax
            return _by_verb(sql, verb)
        case "PRAGMA":
            return _pragma(connection, sql, verb)
    return _write(connection, sql, verb)  # For an unknown verb, SQLite usually reports a syntax error.


def _read(connection: apsw.Connection, sql: str, verb: str) -> Classified:
    if ";" in sql:
        actions_of(connection, sql)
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


@cached_if_short(512)
def markers(sql: str) -> Mapping[int, str]:
    """Return the comments of a SELECT that stand for FOR UPDATE, by position."""
    if "/* raftsqlite: " not in sql:
        return {}
    return {start: text for start, text in comments(sql) if text in _MARKERS}


def may_count(sql: str) -> bool:
    """Return whether the text calls `changes()`, `total_changes()` or `last_insert_rowid()`."""
    return bool(counters_called(sql))


def counters_called(sql: str) -> frozenset[str]:
    """Return those of these three functions that the text calls."""
    folded = sql.lower()
    if "changes" not in folded and "last_insert_rowid" not in folded:
        return frozenset()
    words = list(tokens(folded))
    return frozenset(
        name.name
        for name, opening, closing in zip(words, words[1:], words[2:], strict=False)
        if name.name in COUNTING and opening.text == "(" and closing.text in {")", "*", "all", "distinct"}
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
    actions_of(connection, sql)  # which checks the syntax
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


@cached_if_short(64)
def is_reading_pragma(sql: str) -> bool:
    """Return whether a statement is a PRAGMA that changes nothing, such as `foreign_key_check`."""
    if traits(sql).verb != "PRAGMA":
        return False
    _, name, value = _pragma_parts([each for each in tokens(sql) if each.text != ";"])
    return name is not None and pragmas.rule(name, value) is Rule.READ


def _single_statement(sql: str) -> list[Token]:
    """Return the tokens of a statement without its semicolons. Raises ProgrammingError if another one follows."""
    words = list(tokens(sql))
    if any(before.text == ";" != word.text for before, word in pairwise(dropwhile(lambda w: w.text == ";", words))):
        raise ProgrammingError(STACKED)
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
    if verb in {"CREATE", "ALTER"}:
        check_own_names(sql)
    if verb == "CREATE":
        check_definition(connection, sql)
    try:
        details = actions_of(connection, sql)
    except apsw.SQLError as error:
        if not (str(error).endswith("because it is a view") or str(error).startswith("no such trigger: ")):
            raise
        details = _by_text(sql)
    if verb == "REPLACE" and not details.written:
        return _read(connection, sql, "SELECT")  # WITH replace AS (...) SELECT
    if details.schemas - {"main"}:
        return _private_write(sql, verb, details)
    return Classified(
        Kind.WRITE,
        verb,
        dml=verb in DML,
        insert=traits(sql).insert,
        functions=_collations(sql) | details.functions,
        tables=details.changed,
        updated=frozenset(details.updated),
        selects=_selects(sql, verb, prepared=details.selects),
        counting=may_count(sql),
    )


def mixes_private_tables() -> NotSupportedError:
    """Return the error for a write to a replicated table that uses a temporary or an attached one."""
    return NotSupportedError(
        "A replicated write cannot use temporary or attached tables: only this connection has them. Copy the"
        " rows through the application, or use a common table expression."
    )


def _private_write(sql: str, verb: str, details: Actions) -> Classified:
    if "main" in details.written:
        raise mixes_private_tables()
    writes_within = bool(details.changes.keys() - {None})
    if writes_within and any(within and "changes" in names for within, names in details.calls.items()):
        raise NotSupportedError("A temporary trigger that writes cannot use changes(). Use EXISTS or an upsert.")
    counting = not COUNTING.isdisjoint(details.functions)
    return Classified(Kind.LOCAL, verb, dml=verb in DML, insert=traits(sql).insert, private=True, counting=counting)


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


def _by_text(sql: str) -> Actions:
    """Estimate from the text alone what a write uses, for a write that a read-only connection cannot prepare.

    Such a connection sees no triggers, so it can prepare neither a write to a view nor DROP TRIGGER.
    """
    actions = Actions(schemas={"main"}, written={"main"}, selects=True)
    actions.calls[None] = {token.name.lower() for token in tokens(sql)}
    return actions
