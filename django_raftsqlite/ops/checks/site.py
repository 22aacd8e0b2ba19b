"""System checks of the project's other settings: its middleware and its storages."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import suppress

from django.conf import settings
from django.contrib.sessions.middleware import SessionMiddleware
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections
from django.utils.module_loading import import_string

from ...backend.configuration import Configuration, configure
from ...backend.configuration.purposes import may_be_ours
from ...backend.web.shared_folders import SHARING_ADVICE, upload_folders
from ...middleware import SessionConsistencyMiddleware
from ...status import has_leader
from .caches import is_a
from .node import status_of

IN_A_COOKIE = "django.contrib.sessions.backends.signed_cookies"

LARGE = 10 * 10**9


def of_middleware(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Warn if sessions are read and saved outside of SessionConsistencyMiddleware, where reads may be stale."""
    if all(each.reads.level in {"current", "leader"} for each in configurations.values()):
        return
    ours, theirs = (
        next((number for number, path in enumerate(settings.MIDDLEWARE) if is_a(path, kind)), None)
        for kind in (SessionConsistencyMiddleware, SessionMiddleware)
    )
    if ours is None or theirs is None or settings.SESSION_ENGINE == IN_A_COOKIE:
        return
    if ours > theirs:
        yield checks.Warning(
            "MIDDLEWARE has SessionConsistencyMiddleware below SessionMiddleware: after a request that changes the "
            "session, such as a login, the user's next request may see the old session on another machine.",
            hint=f'Move it to the top: MIDDLEWARE.insert(0, "{settings.MIDDLEWARE[ours]}").',
            id="raftsqlite.W018",
        )


def of_uploads(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Refuse FileFields on a folder that the machines do not share. Only a running cluster shows that."""
    fields = {(each.path, each.alias): each for each in upload_folders() if each.field is not None}
    for folder in fields.values():
        status = status_of(configurations[folder.alias].node) if folder.alias in configurations else None
        if status is not None and has_leader(status) and (fault := folder.fault()) is not None:
            yield checks.Error(fault, hint=SHARING_ADVICE, id="raftsqlite.E019")


def of_storages() -> Iterator[checks.CheckMessage]:
    """Report what is wrong with each GroupStorage, without opening a node."""
    if not may_be_ours(settings.STORAGES):
        return
    from ...storage import GroupStorage  # noqa: PLC0415 - only for a project with this storage
    from ...storage.database import check_alias  # noqa: PLC0415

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
