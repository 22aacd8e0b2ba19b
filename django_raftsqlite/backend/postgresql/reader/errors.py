"""The reader's errors about a text of SQL. Each has the class that Django would raise for PostgreSQL's error."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, TypeVar

from django.db import DatabaseError, NotSupportedError, ProgrammingError

from ....core.sqlite.text import shortened
from ...own_sql import MARK

_E = TypeVar("_E", bound=DatabaseError)


class OnlyForSqlite(Exception):
    """A text names something that only SQLite has, so it runs unchanged."""


class Refused(str):
    """The ORM's statement, of which the reader has refused a part. A cursor raises the ``error`` in its place."""

    error: DatabaseError


def _about_text(error: _E) -> _E:
    vars(error)["is_about_text"] = True
    return error


def unsupported(what: str) -> NotSupportedError:
    """Return the error for SQL that PostgreSQL runs, and that the reader does not list."""
    return _about_text(NotSupportedError(f"{what} is not supported"))


def invalid(message: str) -> ProgrammingError:
    """Return the error for SQL that PostgreSQL rejects too."""
    return _about_text(ProgrammingError(message))


def only_known(tree: dict[str, Any], kind: str, known: frozenset[str]) -> None:
    """Refuse a node of the parse tree if it has a part that the reader would ignore."""
    if unknown := tree.keys() - known:
        raise unsupported(f"{min(unknown)} in a {kind}")


@contextmanager
def naming(sql: str, owner: str = "") -> Iterator[None]:
    """Extend the message of a reader's error from the block with the SQL, and with advice on what to do.

    ``owner`` is the name of the class that wrote the SQL, if any. If such blocks are nested, only the innermost one
    extends the message.
    """
    try:
        try:
            yield
        except RecursionError:
            raise unsupported("SQL that is nested so deeply") from None
    except (NotSupportedError, ProgrammingError) as error:
        if vars(error).get("is_about_text") and not vars(error).get("is_named"):
            way = f"give {owner} a method as_sqlite()" if owner else f"put the comment {MARK} into it"
            error.args = (
                f"{error}, in the SQL{owner and ' of '}{owner}: {shortened(sql)}\n"
                "This database reads your SQL as PostgreSQL's; docs/postgresql.md lists what it refuses. "
                f"To run SQLite's SQL instead, {way}.",
            )
            vars(error).update(is_named=True, reason=error.args[0].partition(", in the SQL")[0])
        raise
