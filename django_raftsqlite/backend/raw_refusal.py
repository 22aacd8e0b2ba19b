"""The error for raw SQL that SQLite would compute in another way, and the comment that allows such SQL."""

from __future__ import annotations

from typing import Final

from django.db import NotSupportedError

from ..core.sqlite.text import cached_if_short, comments, shortened

MARK: Final = "/* sqlite */"
"""The comment that says that a text is SQLite's SQL."""


class RefusedSql(NotSupportedError):
    """Raw SQL for which SQLite would silently give another answer than PostgreSQL, because it has ``what``."""

    what = ""


def refused(sql: str, what: str) -> RefusedSql:
    """Return the error for raw SQL that has something."""
    error = RefusedSql(
        f"This raw SQL could get another answer than on PostgreSQL, because it has {what}: {shortened(sql)}\n"
        f"Use the ORM's expressions. Or, if SQLite's answer is right for you, put the comment {MARK} into the SQL. "
        "You may add it to a migration that has already run."
    )
    error.what = what
    return error


@cached_if_short(2048)
def is_marked(sql: str) -> bool:
    """Return whether a text has the comment that says that it is SQLite's SQL."""
    return any("".join(text.lower().split()) == MARK.replace(" ", "") for _, text in comments(sql))
