"""Tells SQL that was written for SQLite from a site's SQL, which the PostgreSQL setup reads as PostgreSQL's.

A site marks SQL as SQLite's with the comment :data:`MARK`. Our compilers and our schema editor instead list their
statement in the connection's ``own_statements`` while it runs. A mere flag would not do, since a wrapper around the
cursor may meanwhile run a statement of its own.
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

    A wrapper around the cursor may have changed the statement. If the wrapper added a comment, our SQL is still a
    substring of ``sql``. If it rewrote the SQL, ``params`` is still the same object.
    """
    for own_sql, own_params in connection.own_statements or ():
        if own_sql is sql or (params is own_params and params is not None) or own_sql in str(sql):
            return True
    return False


@contextmanager
def running_own(connection: Any, sql: str = "", params: Any = None) -> Iterator[None]:
    """Within the block, let ``sql`` run untranslated, as SQLite's SQL. Without ``sql``, all statements run so."""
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
