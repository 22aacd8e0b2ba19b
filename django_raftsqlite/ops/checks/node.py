"""System checks that ask the running node what it knows of its group; they say nothing where no process hosts it."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace

from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.core.files.storage import storages

from ...core.common.encryption import UnusableKey
from ...core.exceptions import Error
from ...core.node.api import NodeConfig
from ...core.node.registry import hosted_status
from ...core.node.status_types import NodeStatus
from ..backups.fitness import why_unfit
from ..backups.places import OpenStorage

CLOCKS_APART_SECONDS = 5.0
BACKUP_AGE_SECONDS = 7 * 24 * 3600.0
ASK_TIMEOUT_SECONDS = 2.0


def status_of(node: NodeConfig) -> NodeStatus | None:
    """Return the status from the hosting process, or None if there is none or it does not answer. Never hosts."""
    if not node.folder.is_dir():
        return None
    try:
        return hosted_status(replace(node, timeout=ASK_TIMEOUT_SECONDS))
    except Error:
        return None


def of_group(alias: str, status: NodeStatus) -> Iterator[checks.CheckMessage]:
    """Yield warnings about the members, as the node knows them."""
    members = status["members"]
    for member in members:
        offset = member.get("clock_offset")
        if offset is not None and abs(offset) > CLOCKS_APART_SECONDS:
            yield checks.Warning(
                f"{alias}: the clock of {member['address']} is {abs(offset):.0f} s "
                f"{'ahead of' if offset > 0 else 'behind'} that of {status['node']}.",
                hint="Run NTP on both. Nothing is lost, but timestamps jump when writes come from several nodes.",
                id="raftsqlite.W010",
            )
    versions: dict[str, list[str]] = {}
    for member in members:
        if sqlite := member.get("sqlite"):
            versions.setdefault(sqlite, []).append(member["address"])
    if len(versions) > 1:
        told = "; ".join(f"{version} on {', '.join(who)}" for version, who in sorted(versions.items()))
        yield checks.Warning(
            f"{alias}: the members run different versions of SQLite ({told}), which may plan or compute differently.",
            hint="Install the same version of apsw on all nodes.",
            id="raftsqlite.W011",
        )


def of_backup_key(alias: str, node: NodeConfig) -> Iterator[checks.CheckMessage]:
    """Report an unusable key. That stops ``migrate``, and so a deploy, but no running site."""
    try:
        node.backup_key.public_keys()
    except UnusableKey as error:
        yield checks.Error(f"{alias}: nothing can be backed up, because {error}.", id="raftsqlite.E015")


def of_backup_storage(alias: str, node: NodeConfig) -> Iterator[checks.CheckMessage]:
    """Report a storage to which nothing is backed up. That too stops ``migrate``, but no running site."""
    if node.archive is None or not isinstance(node.archive.open, OpenStorage):
        return
    name = node.archive.open.storage
    with suppress(ImproperlyConfigured):  # the status reports a storage that cannot be opened
        if (why := why_unfit(storages[name])) is not None:
            message = f'{alias}: nothing can be backed up, because STORAGES["{name}"] {why}.'
            yield checks.Error(message, id="raftsqlite.E074")


def of_backups(alias: str, status: NodeStatus) -> Iterator[checks.CheckMessage]:
    """Warn if no member knows of a recent backup."""
    last = status.get("last_backup")
    if last is None:
        text = "no backup has been taken, as far as the members know."
    elif (age := time.time() - last["time"]) > BACKUP_AGE_SECONDS:
        text = f"the last backup that the members know of is {age / 86400:.0f} days old."
    else:
        return
    yield checks.Warning(
        f"{alias}: {text} Replication does not protect against an accidental DELETE.",
        hint=f'Set OPTIONS["archive"] and run raft serve, or run raft backup DIR --database {alias} every day.',
        id="raftsqlite.W012",
    )
