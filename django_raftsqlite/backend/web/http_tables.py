"""The setting RAFTSQLITE_HTTP_TABLES, which lists the tables that the HTTP API's clients may use."""

from __future__ import annotations

from fnmatch import fnmatchcase
from typing import NamedTuple

from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from ...core.sqlite.text import folded

SETTING = "RAFTSQLITE_HTTP_TABLES"


class AllowedTables(NamedTuple):
    """The tables and views of a client. If it is ``limited``, their names must match one of the ``patterns``."""

    patterns: tuple[str, ...] = ()
    limited: bool = True

    def allows(self, name: str) -> bool:
        """Return whether a name is allowed. No pattern matches SQLite's own tables, which describe all others."""
        if not self.limited:
            return True
        name = folded(name)
        return not name.startswith("sqlite_") and any(fnmatchcase(name, pattern) for pattern in self.patterns)


ALL_TABLES = AllowedTables(limited=False)


def listed_tables() -> AllowedTables:
    """Return the tables of clients without the permission `credentials`. Raises ImproperlyConfigured."""
    if hasattr(settings, "RAFTSQLITE_HTTP_CREDENTIALS"):
        raise ImproperlyConfigured(
            f"RAFTSQLITE_HTTP_CREDENTIALS no longer hides columns: remove it, and keep their tables out of {SETTING}"
        )
    names = getattr(settings, "RAFTSQLITE_HTTP_TABLES", ())
    if not isinstance(names, list | tuple | set | frozenset) or not all(isinstance(name, str) for name in names):
        raise ImproperlyConfigured(f'{SETTING} is {names!r}: write a list such as ["shop_product", "report_*"]')
    return AllowedTables(tuple(sorted(map(folded, names))))
