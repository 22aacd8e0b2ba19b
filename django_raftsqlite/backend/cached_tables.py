"""Refuses the writes that django-cachalot would miss, because they pass no cursor of Django's.

Invalidating cachalot's cache at the call would not help: a queued write takes effect later, perhaps after its process
has ended.
"""

from __future__ import annotations

from collections.abc import Iterable

from django.apps import apps
from django.db import NotSupportedError
from django.utils.module_loading import import_string

from ..core.sqlite.text import folded, names, target_table, traits


class CachedTables:
    """The tables of a database whose queries django-cachalot may cache. The object is false if there are none.

    ``CACHALOT_ENABLED`` does not count, since another process may have it on.
    """

    def __init__(self, alias: str) -> None:
        self._alias = alias
        self._tables = {folded(table): table for table in _cached_in(alias)}

    def __bool__(self) -> bool:
        return bool(self._tables)

    def why_refused(self, statements: Iterable[str], writer: str) -> str | None:
        """Return the error's text if one of a ``writer``'s statements changes such a table."""
        if not self._tables:
            return None
        for sql in statements:
            if changed := self._tables.keys() & _changed_by(sql):
                table = self._tables[min(changed)]
                return (
                    f"django-cachalot caches the table {table!r} of database {self._alias!r}, and would miss a write "
                    f"of {writer}. Add {table!r} to the setting CACHALOT_UNCACHABLE_TABLES, or use an ordinary write."
                )
        return None


def refuse_cached_tables(alias: str, statements: Iterable[str]) -> None:
    """Raise NotSupportedError if a statement of a batch changes a table whose queries django-cachalot may cache."""
    if why := CachedTables(alias).why_refused(statements, "`later` or `batches`"):
        raise NotSupportedError(why)


def _cached_in(alias: str) -> Iterable[str]:
    if not apps.is_installed("cachalot"):
        return ()
    settings = import_string("cachalot.settings.cachalot_settings")
    if alias not in settings.CACHALOT_DATABASES:
        return ()
    of_models = (model._meta.db_table for model in apps.get_models(include_auto_created=True))
    return filter(import_string("cachalot.utils.is_cachable"), (*of_models, *settings.CACHALOT_ADDITIONAL_TABLES))


def _changed_by(sql: str) -> Iterable[str]:
    """Return names in lower case, among which is each table whose rows a statement changes."""
    if traits(sql).dml:
        return [target_table(sql)]
    return names(sql) if traits(sql).verb in {"ALTER", "DROP"} else ()
