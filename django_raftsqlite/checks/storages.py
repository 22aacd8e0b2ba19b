"""System checks of STORAGES: those that are in a Raft group."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress

from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils.module_loading import import_string

from ..configuration import configure
from ..configuration.purposes import may_be_ours
from .caches import is_a

LARGE = 10 * 10**9


def of_storages() -> Iterator[checks.CheckMessage]:
    """Report what is wrong with each GroupStorage, without opening a node."""
    if not may_be_ours(settings.STORAGES):
        return
    from ..storage import GroupStorage  # noqa: PLC0415 - only for a project with this storage
    from ..storage.database import check_alias  # noqa: PLC0415

    for alias, given in settings.STORAGES.items():
        if not is_a(given.get("BACKEND", ""), GroupStorage):
            continue
        try:
            database = import_string(given["BACKEND"])(**given.get("OPTIONS", {})).database
            check_alias(database)
        except (ImproperlyConfigured, TypeError) as error:
            yield checks.Error(f'STORAGES["{alias}"]: {str(error).removeprefix("STORAGES: ")}', id="raftsqlite.E020")
            continue
        size = 0
        with suppress(ImproperlyConfigured, OSError):  # the checks of DATABASES report these
            size = configure(database, connections.settings[database]).node.name.stat().st_size
        if size > LARGE:
            yield checks.Warning(
                f'STORAGES["{alias}"] takes {size / 10**9:.1f} GB, all of which each backup and new member copies.',
                hint="Move the files to S3 or a similar storage: `manage.py raft files export` writes them out.",
                id="raftsqlite.W030",
            )
