"""The nightly backup: every machine attempts it, and the first one that finds it due takes it."""

from __future__ import annotations

import re
from argparse import ArgumentTypeError
from datetime import UTC, datetime, time, timedelta

from django.core.management.base import CommandError
from django.db import Error
from django.utils import timezone

from ...backend.configuration.following import with_followers
from ...backend.nodes import aliases, node_of
from ...locks import lock
from ...ops.backups.keeping import find_backups
from ...ops.backups.manifest import Manifest
from ...ops.backups.ownership import Owner, OwnerDescription
from ...ops.backups.places import Place
from ...ops.backups.restoring import is_empty
from ...ops.backups.taking import BackupFailed, take_backup
from ...signals import send_backup_finished
from ...statistics import analyze
from ...storage.history import site_of
from ..context import Context, configuration_of
from . import uploads
from .backups import backup_errors, owner_for, remove_old

SCHEDULE = "nightly"
KEEP = 14
LOCK = "nightly backup"
LOCK_WAIT_SECONDS = 6 * 3600.0
"""Seconds to wait for another machine's backup. If that machine is lost meanwhile, a waiting one takes the backup."""
NOT_YET = 75
"""The exit status while a database has no tables: EX_TEMPFAIL of sysexits.h."""


def time_of_day(text: str) -> time:
    """Parse HH:MM, for argparse."""
    found = re.fullmatch(r"([01]?[0-9]|2[0-3]):([0-5][0-9])", text)
    if found is None:
        raise ArgumentTypeError(f"{text!r} is not a time of day such as 03:00")
    return time(int(found[1]), int(found[2]))


def period(at: time, now: datetime) -> tuple[datetime, datetime]:
    """Return the last and the next moment at which the clocks of TIME_ZONE show ``at``, in UTC."""
    zone = timezone.get_default_timezone()
    today = now.astimezone(zone).date()
    moments = [datetime.combine(today + timedelta(days), at, zone).astimezone(UTC) for days in range(-2, 3)]
    return max(each for each in moments if each <= now), min(each for each in moments if each > now)


def archived_aliases() -> list[str]:
    """Return the aliases that have an archive, each before those that follow it."""
    ordered = sorted(aliases(), key=lambda alias: -len(with_followers(alias)))
    return [alias for alias in ordered if configuration_of(alias).node.archive is not None]


def take_due_backups(context: Context, at: time, keep: int) -> bool:
    """Back up each cluster without a nightly backup since ``at``. Return False if a cluster has no tables yet.

    A following cluster's backup is never older than that of the cluster it follows. So a backup of uploads has the
    files that the rows in the site's backup name. Raises CommandError after all clusters were attempted.
    """
    begin, end = period(at, datetime.now(UTC))
    since = dict.fromkeys(aliases(), begin)
    complete = True
    problems = []
    for alias in archived_aliases():
        try:
            manifest = _take_if_due(Context(context.command, alias, context.options), since[alias], end, keep)
        except (CommandError, Error) as error:
            problems.append(f"{alias} has no nightly backup: {error}")
            if not isinstance(error.__cause__, BackupFailed):  # which was sent already
                node = configuration_of(alias).node.address
                place = "the archive's storage"
                send_backup_finished(alias, node=node, place=place, manifest=None, seconds=0.0, error=error)
            continue
        if manifest is None:
            complete = False
        else:
            since |= dict.fromkeys(with_followers(alias), manifest.moment)
    if problems:
        raise CommandError("\n".join(problems))
    return complete


@backup_errors()
def _take_if_due(context: Context, since: datetime, until: datetime, keep: int) -> Manifest | None:
    """Return the period's backup, whichever machine took it, or None if the database is empty."""
    alias = context.alias
    config = context.config
    assert config.archive is not None
    place = config.archive.open()
    with lock(LOCK, wait=LOCK_WAIT_SECONDS, using=alias) as held:
        # This fails on a node that is suspect, stuck, or cut off from the leader.
        node_of(alias).read_barrier(timeout=config.timeout)
        owner = owner_for(context)
        manifests = [each.manifest for each in find_backups(place) if each.manifest is not None]
        own = [each for each in manifests if owner.whose(each) is OwnerDescription.OWN]
        done = [each for each in own if each.schedule == SCHEDULE and _is_between(each, since, until)]
        if done:
            return done[-1]
        if not own and not owner.restored:
            _check_for_lost_database(owner, manifests, place)
        if owner.empty and not has_content(context, place):
            return None
        manifest = take_backup(alias, config, place, compress=True, schedule=SCHEDULE)
        context.inform(f"took the nightly backup {manifest.file} in {place}")
        held.check()
        remove_old(context, place, keep, manifest)
    _update_statistics(context)
    return manifest


def _is_between(manifest: Manifest, since: datetime, until: datetime) -> bool:
    """Return whether a backup was taken in that period. Older releases round its time down to the second."""
    is_rounded = "." not in manifest.time
    return (since.replace(microsecond=0) if is_rounded else since) <= manifest.moment < until


def has_content(context: Context, place: Place) -> bool:
    """Return whether a cluster whose file was empty has something to back up, once it has caught up.

    If the cluster is for the uploads of a site that is in use, its tables are created now. That is not done if the
    place has backups, since the cluster may then have to be restored instead.
    """
    if not is_empty(context.config, context.config.timeout):
        return True
    site = site_of(context.alias)
    in_use = site in aliases() and not owner_for(context.of(site)).empty
    return in_use and not find_backups(place) and uploads.create_tables(context.alias)


def _update_statistics(context: Context) -> None:
    """Update the statistics, on the machine that took the backup. A failure is retried the next night."""
    try:
        if tables := analyze(context.alias):
            context.inform(f"updated the query planner's statistics of {', '.join(tables)}")
    except Error as error:
        context.warn(f"the query planner's statistics of {context.alias} were not updated: {error}")


def _check_for_lost_database(owner: Owner, manifests: list[Manifest], place: Place) -> None:
    """Raise CommandError if this database may be the unrestored replacement of a lost one.

    After its first backup, a restore would prefer that backup to those of the lost database.
    """
    if any(each.alias == owner.alias for each in manifests):
        raise CommandError(
            f"the backups in {place} belong to another database, perhaps this site's lost one. Restore them "
            "(manage.py raft restore), or confirm that this database is new by taking its first backup yourself "
            f"(manage.py raft backup --database {owner.alias})"
        )
