"""Gets an old migration past SQL that only PostgreSQL understands, and names each statement that does not run.

Only a migration's own SQL is skipped, never that of the schema editor, and only after the reader or SQLite has
refused it.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from contextvars import ContextVar
from itertools import pairwise
from typing import Any, NamedTuple

import sqlparse
from django.db import Error
from django.db.migrations import Migration
from django.db.models.query import RawModelIterable

from ...core.sqlite.text import is_blank, outer_tokens, quoted, shortened, tokens, traits, without_comments
from ..own_sql import running_own
from .advice import OPTION, callers, inform, is_foreign, migration_in, warn

_KINDS = {
    "rows": r"INSERT|UPDATE|DELETE|MERGE|TRUNCATE|COPY|WITH",
    "constraint": r"CREATE UNIQUE INDEX|ALTER TABLE .*\b(ADD|DROP) (CONSTRAINT|CHECK|UNIQUE|FOREIGN|PRIMARY|EXCLUDE)",
    "index": r"(CREATE|ALTER|DROP) INDEX|REINDEX",
    "trigger": r"(CREATE|ALTER|DROP)( \w+){0,3} (TRIGGER|RULE)|ALTER TABLE .*\b(EN|DIS)ABLE TRIGGER",
    "function": r"(CREATE|ALTER|DROP)( OR REPLACE)? (FUNCTION|PROCEDURE|AGGREGATE|OPERATOR|EXTENSION)",
    "view": r"(CREATE|ALTER|DROP|REFRESH)( \w+){0,3} VIEW",
    "table": r"(CREATE|ALTER|DROP)( \w+){0,2} TABLE",
    "query": r"SELECT",
}
"""The beginnings of each kind of statement. All others are of the kind "other"."""
_WRITES = frozenset({"INSERT", "UPDATE", "DELETE", "MERGE"})
_IS_TABLE = "SELECT 1 FROM sqlite_schema WHERE type = 'table' AND name = ? COLLATE NOCASE"
_TARGET = re.compile(r'(?i)(?:UPDATE|DELETE FROM) (?:ONLY )?(?:"?public"? \. )?("[^"]+"|[\w$]+) (?!\.)')


class Skipped(NamedTuple):
    """A statement that was refused with ``error``.

    ``of_empty_table`` says that it only updates or deletes rows of an empty table, so that skipping it loses nothing.
    """

    migration: Migration
    sql: str
    error: str
    of_empty_table: bool

    @property
    def kind(self) -> str:
        """What the statement would have created or changed."""
        text = without_comments(self.sql).strip().upper()
        if text.startswith("WITH") and not _writes(self.sql):
            return "query"
        return next((kind for kind, pattern in _KINDS.items() if re.match(rf"(?:{pattern})\b", text)), "other")

    def __str__(self) -> str:
        return f"{shortened(without_comments(self.sql))} ({self.error})"


trial_log: ContextVar[list[Skipped] | None] = ContextVar("trial_log", default=None)
"""During a trial, the list that gets the skipped statements. All migrations then count as listed."""
skipped_in: ContextVar[set[str] | None] = ContextVar("skipped_in", default=None)
"""While `migrate` runs, the set that gets each alias in which a listed migration skips a statement."""


class Skipper:
    """The outermost wrapper of the statements that run within one schema editor."""

    def __init__(self, editor: Any) -> None:
        self._editor = editor
        self._is_running = False

    def __call__(self, execute: Callable[..., Any], sql: str, *others: Any) -> Any:
        # Never skip a statement that another wrapper runs as one of its steps. Its later steps might then lose rows.
        if self._is_running:
            return execute(sql, *others)
        self._is_running = True
        try:
            return self._run(execute, sql, *others)
        finally:
            self._is_running = False

    def _run(self, execute: Callable[..., Any], sql: str, params: Any, many: bool, context: Any) -> Any:
        editor = self._editor
        try:
            return execute(sql, params, many, context)
        except Error as error:
            is_migrations = is_foreign(error) and not editor.runs_own_sql
            migration = next(filter(None, map(migration_in, callers())), None) if is_migrations else None
            if migration is None:
                raise
            statements = [each for each in sqlparse.split(sql) if not is_blank(each)]
            if len(statements) == 1 or params:
                is_idle = len(statements) == 1 and self._is_idle(sql, context)
                skipped = Skipped(migration, sql, getattr(error, "reason", str(error)), is_idle)
                if not self._skips(skipped, context):
                    raise
                return None
        with editor.one_transaction():  # PostgreSQL takes a whole script at once
            for statement in statements:
                self._run(execute, statement, params, many, context)
        return None

    def _is_idle(self, sql: str, context: Any) -> bool:
        """Return whether a statement only updates or deletes rows of an empty table."""
        editor = self._editor
        words = [token.text for _, token in outer_tokens(sql)]
        found = _TARGET.search(" ".join([*words, ";"]))
        if found is None or _writes(sql) != [traits(sql).verb] or traits(sql).verb not in {"UPDATE", "DELETE"}:
            return False
        table = found[1].strip('"')
        if not editor.look_up(_IS_TABLE, table):
            return False
        with editor.one_transaction(), editor.connection.wrap_database_errors, running_own(editor.connection):
            # This write waits for all earlier ones, and gives the caller's cursor a count of 0.
            context["cursor"].cursor.execute(f"DELETE FROM {quoted(table)} WHERE 0")
            return not editor.look_up(f"SELECT 1 FROM {quoted(table)} LIMIT 1")

    def _skips(self, skipped: Skipped, context: Any) -> bool:
        """Return whether a refused statement may be skipped. If so, tell the user, or add it to the trial's log."""
        connection = self._editor.connection
        log = trial_log.get()
        is_listed = str(skipped.migration) in listed(connection)
        if log is not None:
            log.append(skipped)
        elif is_listed:
            inform(f'Skipped in {skipped.migration}, as "{OPTION}" says ({skipped.kind}): {skipped}')
            if (aliases := skipped_in.get()) is not None:
                aliases.add(connection.alias)
        elif skipped.of_empty_table:
            warn(f"Skipped in {skipped.migration}, because the table is empty. With rows, this would fail: {skipped}")
        else:
            return False
        if not skipped.of_empty_table:
            with connection.wrap_database_errors, running_own(connection):
                context["cursor"].cursor.execute(_no_rows())
        return True


def is_migrating(connection: Any) -> bool:
    """Return whether a connection of the PostgreSQL setup is within a schema editor."""
    return any(isinstance(each, Skipper) for each in connection.execute_wrappers)


def listed(connection: Any) -> list[str]:
    """Return the migrations in which an alias skips what SQLite refuses."""
    return list(connection.settings_dict["OPTIONS"].get(OPTION) or ())


def _no_rows() -> str:
    """Return the query that stands for a skipped one. ``raw()`` demands the columns of its model's primary key."""
    owners = (frame.f_locals.get("self") for frame in callers())
    raw = next((each.queryset for each in owners if type(each) is RawModelIterable), None)
    columns = [str(field.column) for field in raw.model._meta.pk_fields] if raw is not None else ["skipped"]
    return f"SELECT {', '.join(f'NULL AS {quoted(column)}' for column in columns)} WHERE 0"


def _writes(sql: str) -> list[str]:
    """Return the verbs that write, at any depth. `FOR UPDATE` and `FOR NO KEY UPDATE` only lock."""
    words = pairwise(["", *(token.text.upper() for token in tokens(sql))])
    return [word for before, word in words if word in _WRITES and before not in {"FOR", "KEY"}]
