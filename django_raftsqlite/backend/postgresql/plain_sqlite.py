"""Tries a schema on plain SQLite, which means Python's `sqlite3` with the functions of Django's own backend.

The schema is created in memory, with a placeholder for each function or collation that SQLite asks for. A copy
without the placeholders then shows which tables fail. No rows are needed, as SQLite resolves names when it prepares
a statement. No file of a node is opened, as the two SQLite libraries of this process would drop each other's locks.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import NamedTuple

from django.db.backends.sqlite3._functions import register  # type: ignore[import-untyped]

from ...core.sqlite.errors import POSTGRESQL_PREFIXES
from ...core.sqlite.service_tables import COMPANION
from ...core.sqlite.sql.create_table import clauses_of, columns_of
from ...core.sqlite.text import folded, quoted, tokens

SCHEMA = """
SELECT type, name, sql FROM sqlite_schema WHERE sql NOT NULL AND name NOT GLOB 'sqlite_*'
ORDER BY sql NOT LIKE 'CREATE VIRTUAL%', type <> 'table', type = 'trigger', name
"""
"""The query for the argument of :func:`try_schema`. A virtual table comes first, as it creates further tables."""

_COMPANIONS = 'the indexes of OPTIONS["collation"]'
_READ_ONLY = re.compile("because it is a view|may not be modified")
_MISSING = re.compile(
    r"(?:no such|unknown|wrong number of arguments to) (function|collation)(?: sequence)?:? ([^(]+)"
)


class Need(NamedTuple):
    """A function or collation (``kind``) that plain SQLite lacks, and the ``part`` of the schema that uses it."""

    part: str
    kind: str
    name: str

    @property
    def comes_from_options(self) -> bool:
        """Whether the PostgreSQL setup wrote this name, and not the project."""
        return self.name.startswith(POSTGRESQL_PREFIXES)


@dataclass(slots=True)
class Obstacles:
    """The tables and views that fail on plain SQLite. ``errors`` has the causes other than ``needs``, by part."""

    unreadable: list[str] = field(default_factory=list)
    unwritable: list[str] = field(default_factory=list)
    needs: list[Need] = field(default_factory=list)
    errors: dict[str, str] = field(default_factory=dict)

    def lines(self) -> Iterator[str]:
        """Say what fails, why, and what to do. Yield nothing if everything works."""
        if self.unreadable:
            yield f"Plain SQLite cannot run all queries on: {', '.join(self.unreadable)}"
        if self.unwritable:
            yield f"Plain SQLite cannot write to: {', '.join(self.unwritable)}"
        yield from (f"  It lacks the {need.kind} {need.name}, for {need.part}." for need in self.needs)
        yield from (f"Plain SQLite cannot use {part}: {error}" for part, error in self.errors.items())
        steps = []
        declared = [need.part for need in self.needs if need.kind == "collation" or not need.comes_from_options]
        if parts := dict.fromkeys(part for part in (*declared, *self.errors) if part != _COMPANIONS):
            steps.append(f"change or drop {', '.join(parts)} by a migration")
        if any(need.comes_from_options for need in self.needs):
            steps.append('remove "compatibility" and "collation" from OPTIONS, and run manage.py raft compatibility')
        if steps:
            yield f"To move the site to plain SQLite, first {'. Then '.join(steps)}."


def try_schema(schema: Sequence[tuple[str, str, str]]) -> Obstacles:
    """Return what plain SQLite cannot do with a database, given its rows for :data:`SCHEMA`."""
    found = Obstacles()
    missing: set[tuple[str, str]] = set()
    with closing(_connect()) as complete, closing(_connect()) as plain:
        for kind, name, sql in schema:
            if (error := _supplying(complete, sql, missing)) and not error.endswith("already exists"):
                found.errors[f"the {kind} {name}"] = error
        complete.backup(plain)
        for kind, name, _ in (row for row in schema if row[0] in {"table", "view"}):
            for sql in _statements(complete, name):
                if _error(plain, sql) is None or _READ_ONLY.search(error := _supplying(complete, sql, missing) or ""):
                    continue
                failing = found.unreadable if sql.startswith("SELECT") else found.unwritable
                if name not in failing:
                    failing.append(name)
                if error:
                    found.errors.setdefault(f"the {kind} {name}", error)
    if missing:
        found.needs = _needs(schema, missing)
    return found


def _needs(schema: Sequence[tuple[str, str, str]], missing: set[tuple[str, str]]) -> list[Need]:
    """Return which parts of a schema use which of the ``missing`` names."""
    parts = (part for row in schema for part in _parts(*row))
    needs = (Need(part, *used) for part, sql in parts for used in _names(sql) if used in missing)
    return list(dict.fromkeys(needs))


def reindex(path: Path, indexes: Sequence[str]) -> None:
    """Let plain SQLite compute these indexes of a file that nothing has open. Leave those that it cannot compute."""
    with closing(_connect(path)) as plain:
        for index in indexes:
            try:
                plain.execute(f"REINDEX main.{quoted(index)}")
            except sqlite3.Error as error:
                if error.sqlite_errorcode & 0xFF in {sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR}:
                    raise OSError(f"the index {index} was not rebuilt: {error}") from error


def _connect(path: Path | str = ":memory:") -> sqlite3.Connection:
    connection = sqlite3.connect(path, isolation_level=None)
    register(connection)
    return connection


def _error(connection: sqlite3.Connection, sql: str) -> str | None:
    try:
        connection.execute(sql).close()
    except sqlite3.Error as error:
        return str(error)
    return None


def _supplying(connection: sqlite3.Connection, sql: str, missing: set[tuple[str, str]]) -> str | None:
    """Run a statement with placeholders for what it lacks, and add those to ``missing``. Return any other error."""
    while (error := _error(connection, sql)) and (match := _MISSING.search(error)):
        kind = match[1]
        name = folded(match[2])
        if (kind, name) in missing:
            break
        missing.add((kind, name))
        if kind == "function":
            connection.create_function(name, -1, lambda *_: None, deterministic=True)
        else:
            connection.create_collation(name, lambda *_: 0)
    return error


def _statements(connection: sqlite3.Connection, name: str) -> Iterator[str]:
    """Yield statements that use every column, default, constraint, index and trigger of a table or view."""
    table = quoted(name)
    yield f"SELECT DISTINCT * FROM {table} LIMIT 0"
    try:
        columns = [quoted(row[1]) for row in connection.execute(f"PRAGMA table_info({table})")]
    except sqlite3.Error:  # the query above has failed too
        return
    if columns:
        yield f"SELECT count(*) FROM {table} LIMIT 0"
        yield f"SELECT {', '.join(f'{column} < {column}' for column in columns)} FROM {table} LIMIT 0"
        yield f"EXPLAIN INSERT INTO {table} DEFAULT VALUES"
        yield f"UPDATE {table} SET {', '.join(f'{column} = {column}' for column in columns)} WHERE 0"
        yield f"DELETE FROM {table} WHERE 0"


def _parts(kind: str, name: str, sql: str) -> Iterator[tuple[str, str]]:
    """Yield the description and the SQL of an object, or of each column and constraint of a table."""
    if not sql.startswith("CREATE TABLE"):
        yield _COMPANIONS if name.startswith(COMPANION) else f"the {kind} {name}", sql
        return
    clauses = clauses_of(sql)
    for column in columns_of(clauses).values():
        yield f"the column {name}.{column.name}", " ".join(each.sql for each in column.clauses)
    for each in clauses:
        if each.column is None:
            yield f"the constraint {each.name} of {name}" if each.name else f"a constraint of {name}", each.sql


def _names(sql: str) -> Iterator[tuple[str, str]]:
    """Yield the kind and name of each word that may be a function or a collation."""
    for first, second in pairwise(tokens(sql)):
        if second.text == "(":
            yield "function", folded(first.name)
        elif first.text.upper() == "COLLATE":
            yield "collation", folded(second.name)
