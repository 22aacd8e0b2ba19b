"""Lets SQLite judge its own SQL. It prepares the SQL on empty tables, and runs nothing."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from typing import Final

import apsw
from django.apps import apps

from ...backend.functions import everyday
from ...backend.postgresql.reader.examining import HOLE
from ...core.common.unhooked import UnhookedConnection
from ...core.exceptions import ProgrammingError
from ...core.sqlite import text as sql_text
from ...core.sqlite.determinism.functions import Registrar, register
from .raw_sql import Shape

_BEFORE_CALL: Final = re.compile(
    r"(?i)[^\w.:)'\"]|SELECT|DISTINCT|FROM|JOIN|LATERAL|WHERE|HAVING|BY|AND|OR|NOT|CASE|WHEN|THEN|ELSE|LIKE|BETWEEN"
    r"|RETURNING|DEFAULT"
)
_KEYWORDS: Final = frozenset(("lateral", *map(str.lower, apsw.keywords))) - {"left", "right"}
SYNTAX: Final = re.compile(r"syntax error|unrecognized token|incomplete input")


class EmptyDatabase:
    """A database in memory with the models' tables and the backend's functions. The caller closes it."""

    def __init__(self, registrars: Iterable[Registrar]) -> None:
        self._connection = UnhookedConnection(":memory:")
        self._projects = register(self._connection, registrars)[0].foreign
        tables: dict[str, dict[str, None]] = defaultdict(dict)
        for model in apps.get_models(include_auto_created=True):
            for field in model._meta.local_concrete_fields if model._meta.managed else ():
                tables[model._meta.db_table.lower()][str(field.column).lower()] = None
        self.tables = frozenset(tables)
        for table, fields in tables.items():
            with suppress(apsw.SQLError):  # a reserved name
                columns = ", ".join(map(sql_text.quoted, fields))
                self._connection.execute(f"CREATE TABLE {sql_text.quoted(table)} ({columns})")
        self._connection.exec_trace = lambda *_: False
        # Some PRAGMAs take effect when they are prepared.
        self._connection.authorizer = lambda action, *_: apsw.SQLITE_IGNORE * (action == apsw.SQLITE_PRAGMA)

    def close(self) -> None:
        """Close the database."""
        self._connection.close()

    def faulty_calls(self, sql: str) -> dict[str, str]:
        """Return each function that a text cannot call, with the reason."""
        return {name: fault for name, count in _calls(sql) if (fault := self._fault_of_call(name, count))}

    def refusal(self, sql: str, shape: Shape, *, is_old: bool) -> tuple[str | None, bool]:
        """Return SQLite's error, and whether it would occur whatever the unknown parts and the real tables are."""
        if shape is Shape.FRAGMENT or not sql:
            return None, False
        if shape is Shape.EXPRESSION:
            sql = f"SELECT ({sql})" if self._error(f"SELECT 1 ORDER BY {sql}") else "SELECT 1"
            sql = re.sub(r"(?i) (ASC|DESC)( NULLS \w+)?\)$", ")", sql)
        error = self._error(sql)
        if error is None:
            return None, False
        message = str(error)
        is_whole = shape is Shape.STATEMENTS and HOLE not in sql
        if SYNTAX.search(message):
            offset = getattr(error, "error_offset", -1)
            known = sql.encode()[: offset + len(HOLE)].decode(errors="ignore")
            # A parameter in place of a name shows that the text is formatted first.
            return message, is_whole or (offset >= 0 and HOLE not in known and 'near "?"' not in message)
        if message.startswith(("wrong number of arguments", "no such collation")):
            return message, HOLE not in sql
        is_current = is_whole and not is_old and sql_text.traits(sql).verb in sql_text.QUERIES
        return message, is_current and not message.startswith(("no such table", "ON CONFLICT"))

    def _error(self, sql: str) -> apsw.Error | None:
        try:
            self._connection.execute(sql)
        except (apsw.ExecTraceAbort, apsw.BindingsError):
            pass  # it was prepared
        except apsw.Error as error:
            return error
        return None

    def _fault_of_call(self, function: str, count: int | None) -> str | None:
        """Return why a function cannot be called, with ``count`` arguments if that is known."""
        if function in everyday.FUNCTIONS and function not in self._projects and count is not None:
            try:  # SQLite lets these take any number
                everyday.FUNCTIONS[function](*[None] * count)
            except ProgrammingError as error:
                return str(error)
        errors = (self._error(sql) for sql in (f"SELECT {function}(1)", f"SELECT * FROM {function}(1)"))
        return f"no such function: {function}" if all(str(each).startswith("no such") for each in errors) else None


def _calls(sql: str) -> Iterator[tuple[str, int | None]]:
    """Yield the functions that a statement calls, each with its number of arguments if that is known.

    The text is scanned here because SQLite would report only one missing function, and none after a syntax error.
    """
    words = ["(", "(", *(token.text.lower() for token in sql_text.tokens(sql))]
    tables = re.findall(r"\b(\w+) ?\([\w ,\"]*\) as (?:not )?(?:materialized )?\(", sql.lower())
    others = _KEYWORDS.union(tables)
    opened: list[list[int]] = []  # the positions of each open parenthesis and of its commas
    for position, word in enumerate([*words, ")"]):
        if word == "(":
            opened.append([position])
        elif word == "," and opened:
            opened[-1].append(position)
        elif word == ")" and len(opened) > 2:
            start, *commas = opened.pop()
            before, name = words[start - 2 : start]
            if _BEFORE_CALL.fullmatch(before) and name.isidentifier() and name not in others and HOLE not in name:
                yield name, len(commas) + (position > start + 1) if HOLE not in sql else None
