"""The part of the compilers that says which SQL is theirs, so that no cursor reads it as PostgreSQL's."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from ..own_sql import MARK
from .expressions.formulas import reader
from .reader.errors import Refused
from .reader.own_expressions import Compilation, reading_within
from .translations import Sql, Translation

_PORTABLE: Final = frozenset(("_by_django", "_order", "_choice", "number", "window", "_order_in_window"))
"""The translations whose SQL means the same to PostgreSQL, unless it names a function that only SQLite has."""


class Authoring:
    """While a compiler executes, its statement is among the connection's ``own_statements``.

    SQL that a compiler hands out, as by ``sql_with_params()``, may come back within a site's statement. It can be
    read with that statement if it is portable. Otherwise it gets the comment that says that it is SQLite's.
    """

    connection: Any
    query: Any
    compilation: Compilation | None = None

    def execute_sql(self, *args: Any, **kwargs: Any) -> Any:
        return self._executing(super().execute_sql, *args, **kwargs)  # type: ignore[misc]

    def execute_returning_sql(self, *args: Any, **kwargs: Any) -> Any:
        """Run an UPDATE with RETURNING. Only the compiler of UPDATE has this method, and only since Django 6.0."""
        return self._executing(super().execute_returning_sql, *args, **kwargs)  # type: ignore[misc]

    def _executing(self, execute: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        connection = self.connection
        before = connection.own_statements
        token = reader.set(None)  # another compiler may have started this query while it compiles its own
        try:
            connection.own_statements = []
            return execute(*args, **kwargs)
        finally:
            connection.own_statements = before
            reader.reset(token)

    def authored(self, write: Callable[..., Sql], *arguments: Any) -> Sql:
        """Return the SQL of a statement or a subquery that a function writes."""
        sql, params = reading_within(self, write, *arguments)
        return self.claimed(sql, params) if reader.get() is None else (sql, params)

    def claimed(self, sql: str, params: Any) -> Sql:
        """Return a whole statement, and say that it is ours."""
        if self.compilation is not None and self.compilation.refusal is not None:
            sql = Refused(sql)
            sql.error = self.compilation.refusal
        elif (own := self.connection.own_statements) is not None:
            own.append((sql, params))
        elif self.compilation is not None and not self.compilation.is_portable and sql:
            return f"{sql} {MARK}", params
        return sql, params

    def note_translation(self, translation: Translation) -> None:
        if translation.__name__ not in _PORTABLE:
            reader.get().compilation.is_portable = False
