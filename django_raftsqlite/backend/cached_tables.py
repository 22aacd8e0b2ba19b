"""Refuses the writes that django-cachalot would miss, because they pass no cursor of Django's.

To invalidate its cache here would be no cure. A queued write takes effect later, perhaps after its process has ended.
"""

from __future__ import annotations

from collections.abc import Iterable

from django.apps import apps
from django.db import NotSupportedError
from django.utils.module_loading import import_string

from ..core.sqlite.text import folded, names, target_table, traits


def refuse_cached_tables(alias: str, statements: Iterable[str]) -> None:
    """Raise NotSupportedError if a statement changes a table whose queries django-cachalot may cache.

    ``CACHALOT_ENABLED`` does not count, since another process may have it on.
    """
    if not apps.is_installed("cachalot"):
        return
    settings = import_string("cachalot.settings.cachalot_settings")
    if alias not in settings.CACHALOT_DATABASES:
        return
    is_cachable = import_string("cachalot.utils.is_cachable")
    changed = {name for sql in statements for name in _changed_by(sql)}
    of_models = (model._meta.db_table for model in apps.get_models(include_auto_created=True))
    for table in (*of_models, *settings.CACHALOT_ADDITIONAL_TABLES):
        if folded(table) in changed and is_cachable(table):
            raise NotSupportedError(
                f"django-cachalot caches the table {table!r} of database {alias!r}, and would miss a write of "
                f"`later` or `batches`. Add {table!r} to the setting CACHALOT_UNCACHABLE_TABLES, "
                "or use an ordinary write."
            )


def _changed_by(sql: str) -> Iterable[str]:
    """Return names in lower case, among which is each table whose rows a statement changes."""
    if traits(sql).dml:
        return [target_table(sql)]
    return names(sql) if traits(sql).verb in {"ALTER", "DROP"} else ()
