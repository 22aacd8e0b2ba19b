"""The part of the compilers that says which SQL is theirs, so that no cursor reads it as PostgreSQL's."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any, Final

from ...core.sqlite.text import masked
from .expressions.formulas import reader
from .reader.embedded import labelled
from .reader.errors import Refused
from .reader.own_expressions import Compilation, reading_within
from .reader.rows import Shape
from .translations import Sql, Translation

_PORTABLE: Final = frozenset(("_by_django", "_order", "_choice", "number", "window", "_order_in_window"))
"""The translations whose SQL means the same to PostgreSQL, unless it names what only SQLite has."""
_STANDARD_CALLS: Final = frozenset(("COUNT", "MIN", "MAX", "SUM", "AVG", "EXISTS", "COALESCE"))


def _is_standard(sql: str) -> bool:
    """Return whether the ORM's SQL has no collation, no offset without a limit, and only calls that both know."""
    text = masked(sql).upper()
    return {*re.findall(r"(\w+)\(", text)} <= _STANDARD_CALLS and "COLLATE" not in text and "LIMIT -1" not in text


class Authoring:
    """While a compiler executes, its statement is among the connection's ``own_statements``.

    SQL that a compiler hands out, as by ``sql_with_params()``, may come back within a site's statement. It can be
    read with that statement if it is portable. Otherwise it gets a label; see :mod:`.reader.embedded`.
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
        """Return a whole statement, marked so that a cursor does not read it as PostgreSQL's SQL.

        While a compiler executes, the statement is added to ``own_statements``. Otherwise it gets a label, unless it
        is portable. If the compilation has noted a refusal, the SQL carries that error instead.
        """
        if self.compilation is not None and self.compilation.refusal is not None:
            sql = Refused(sql)
            sql.error = self.compilation.refusal
        elif (own := self.connection.own_statements) is not None:
            own.append((sql, params))
        elif sql and self.compilation is not None and not (self.compilation.is_portable and _is_standard(sql)):
            return labelled(sql, reading_within(self, self._shapes)), params
        return sql, params

    def _shapes(self) -> list[Shape]:
        """Return the columns of the SELECT that this compiler has written. Other statements have none."""
        return []

    def note_translation(self, translation: Translation) -> None:
        if translation.__name__ not in _PORTABLE:
            reader.get().compilation.is_portable = False
