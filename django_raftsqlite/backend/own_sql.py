"""Tells SQL that was written for SQLite from a site's SQL, which the PostgreSQL setup reads as PostgreSQL's.

A site says so by the comment :data:`MARK`. Our compilers and our schema editor say so on the connection, while their
statement runs. A wrapper around the cursor may meanwhile change that statement, or run one of its own.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from ..core.sqlite.text import cached_if_short, comments

MARK: Final = "/* sqlite */"
"""The comment that says that a text is SQLite's SQL."""


@cached_if_short(2048)
def is_marked(sql: str) -> bool:
    """Return whether a text has the comment that says that it is SQLite's SQL."""
    return "/*" in sql and any("".join(text.lower().split()) == MARK.replace(" ", "") for _, text in comments(sql))


def is_own(connection: Any, sql: str, params: Any) -> bool:
    """Return whether a cursor's statement is one of the connection's ``own_statements``.

    A wrapper that adds a comment keeps the text within its own. One that rewrites the text keeps the parameters.
    """
    for own_sql, own_params in connection.own_statements or ():
        if own_sql is sql or (params is own_params and params is not None) or own_sql in str(sql):
            return True
    return False


@contextmanager
def running_own(connection: Any, sql: str = "", params: Any = None) -> Iterator[None]:
    """Say that a statement which the block runs is ours. Without ``sql``, say so of all its statements."""
    before = getattr(connection, "own_statements", None)
    connection.own_statements = [(sql, params)]
    try:
        yield
    finally:
        connection.own_statements = before


@contextmanager
def own_cursor(connection: Any) -> Iterator[Any]:
    """Yield a cursor of Django's for SQL that this package has written."""
    with running_own(connection), connection.cursor() as cursor:
        yield cursor
