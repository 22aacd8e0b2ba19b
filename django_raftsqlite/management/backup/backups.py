"""The arguments, messages and confirmations of the verbs that back up or replace a database."""

from __future__ import annotations

import sys
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path
from typing import NamedTuple

import apsw
from django.core.management.base import CommandError
from django.db import DatabaseError

from ...cache.restores import caches_to_empty, empty_caches
from ...core.common.encryption import UnusableKey
from ...core.common.progress import Progress
from ...core.exceptions import Error
from ...ops.backups.catalogue import read_catalogue
from ...ops.backups.keeping import NoBackup, find_backups
from ...ops.backups.manifest import Manifest
from ...ops.backups.ownership import Owner, OwnerDescription, owner_of
from ...ops.backups.places import Folder, Place, PlaceError, refuse_companion, storage_place
from ...ops.backups.pruning import Pruning
from ...ops.backups.restoring import TIMEOUT_SECONDS, Ready, RestoreFailed, is_empty
from ...ops.backups.taking import BackupFailed
from ...ops.backups.times import parse_recovery_target
from ...ops.checks.compatibility import mismatches
from ..arguments import add_timeout
from ..context import Context


def add_storage(parser: ArgumentParser) -> None:
    parser.add_argument("--storage", metavar="ALIAS", help="a key of STORAGES")


def add_replacing(parser: ArgumentParser) -> None:
    """Add the arguments that :func:`replace_contents` reads."""
    parser.add_argument("--yes", "--noinput", "--no-input", action="store_true", help="do not ask for confirmation")
    add_timeout(parser, TIMEOUT_SECONDS, "how long any one step may take")


def at_least_one(text: str) -> int:
    """Parse the number of backups to keep, for argparse."""
    if not text.isdecimal() or int(text) < 1:
        raise ArgumentTypeError(f"{text!r} is not a number of 1 or more")
    return int(text)


def moment(text: str) -> datetime:
    """Parse a point in time, for argparse."""
    try:
        return parse_recovery_target(text)
    except ValueError as error:
        raise ArgumentTypeError(str(error)) from error


@contextmanager
def backup_errors() -> Iterator[None]:
    """Turn a failed or interrupted backup or restore into a CommandError."""
    try:
        yield
    except (BackupFailed, RestoreFailed, NoBackup, UnusableKey, PlaceError, Error) as error:
        raise CommandError(str(error)) from error
    except KeyboardInterrupt:
        raise CommandError("interrupted; raft backups and raft status show what was done", returncode=130) from None


def progress_for(context: Context) -> Progress:
    """Return a display of progress, which is silent if ``--verbosity`` is 0."""
    return Progress(context.write if context.options.get("verbosity", 1) else None)


def owner_for(context: Context) -> Owner:
    """Return the records that identify this database's backups."""
    try:
        return owner_of(context.config, context.alias)
    except apsw.Error as error:
        raise CommandError(f"{context.config.name} cannot be read: {error}") from error


def named_path(text: str) -> Path:
    """Return the path that an argument names. Raises CommandError."""
    if not text:  # it may come from a variable that is not set
        raise CommandError('the name of the directory is empty: write "." for the current one')
    return Path(text)


def stored_place(context: Context, advice: str) -> Place:
    """Return the place in ``--storage``, or else in the archive's storage. Raises CommandError with the advice."""
    if (storage := context.options.get("storage")) is not None:
        return storage_place(storage, context.alias)
    if context.config.archive is None:
        raise CommandError(
            f'{advice}, or --storage with one of STORAGES. OPTIONS["archive"] is not set for {context.alias}'
        )
    return context.config.archive.open()


def destination(context: Context) -> tuple[Place, str | None]:
    """Return the place that DEST names, or else the :func:`stored_place`, and the file's name if one was given."""
    if (dest := context.options["dest"]) is None:
        return stored_place(context, "give a destination: a DEST"), None
    if context.options["storage"] is not None:
        raise CommandError("give a DEST or --storage, not both")
    path = named_path(dest).absolute()
    if path.is_dir():
        return Folder(path, context.config.mode), None
    if not path.parent.is_dir() or dest.endswith("/"):
        raise CommandError(f"there is no directory {path if dest.endswith('/') else path.parent}")
    refuse_companion(path)
    return Folder(path.parent, context.config.mode), path.name


def remove_old(context: Context, place: Place, keep: int, taken: Manifest) -> None:
    """Remove all but the newest ``keep`` backups of the kind just ``taken``, and the log that no backup needs."""
    archive = context.config.archive
    has_archive = archive is not None and str(archive.open()) == str(place)
    catalogue = read_catalogue(place, place if has_archive else None, find_backups(place))
    owner = owner_for(context)
    pruning = Pruning(place, catalogue, owner, context.config.backup_key)
    removed = pruning.remove_backups(keep, schedule=taken.schedule, taken=taken)
    for name in removed:
        context.inform(f"removed {name}")
    _report_foreign_backups(context, place, [each for each in catalogue.manifests if each.file not in removed], owner)
    if has_archive and (segments := pruning.remove_segments(removed)):
        context.inform(f"removed {segments} segments of the log from before the oldest backup")
    for line in pruning.spared:
        context.inform(line)


def _report_foreign_backups(context: Context, place: Place, left: Sequence[Manifest], owner: Owner) -> None:
    """Say which backups --keep leaves alone, if that may surprise."""
    unknown = [each for each in left if owner.whose(each) is OwnerDescription.UNKNOWN and each.alias == context.alias]
    if unknown:
        context.inform(
            f"{len(unknown)} more backups were kept, because their database is unknown. Adopt those of this "
            "database, so that --keep counts them: raft backups --adopt NAME"
        )
    if any(owner.whose(each) is OwnerDescription.COPY for each in left):
        context.inform(
            f"a copy of this database keeps its backups in {place}, too, so older backups were kept. Give the copy "
            "another location, and adopt the backups that it leaves here"
        )


class Replacement(NamedTuple):
    """The content that is ``ready`` for a cluster, and ``what`` it is. ``begin`` is called before it is sent."""

    cluster: Context
    ready: Ready
    what: str
    begin: Callable[[], object] = lambda: None


def replace_contents(replacements: Sequence[Replacement]) -> None:
    """Replace the content of each cluster. Ask before the first is changed, if anything would be lost in any."""
    # The settings are read first, so that a wrong one raises ImproperlyConfigured before anything is changed.
    caches = {each.cluster.alias: caches_to_empty(each.cluster.alias) for each in replacements}
    precious = [each for each in replacements if not _is_safe(each.cluster)]
    if precious:
        _ask(precious)
    for number, each in enumerate(replacements):
        cluster = each.cluster
        if number and each not in precious and not _is_safe(cluster):  # it was written to meanwhile
            _ask([each])
        each.begin()
        each.ready.restore(cluster.options["timeout"])
        cluster.inform(f"{cluster.alias} holds the content of {each.what}, on all members.")
        for warning in mismatches(cluster.alias):
            cluster.warn(warning)
        try:
            for name in empty_caches(cluster.alias, caches[cluster.alias]):
                cluster.inform(f'The cache "{name}" was emptied, except for sessions and locks.')
        except DatabaseError as error:
            cluster.inform(f"The cache was not emptied ({error}). When its cluster answers, call cache.clear().")


def _is_safe(cluster: Context) -> bool:
    return cluster.options["yes"] or is_empty(cluster.config, cluster.options["timeout"])


def _ask(replacements: Sequence[Replacement]) -> None:
    names = [each.cluster.config.name.name for each in replacements]
    lines = [
        f"Everything in {each.cluster.alias} ({name}), on all members, will be replaced by {each.what}.\n"
        for each, name in zip(replacements, names, strict=True)
    ]
    confirm(f"all content of {' and '.join(names)}", f"{''.join(lines)}Type the database's file name", names[-1])


def confirm(what: str, question: str, word: str) -> None:
    """Raise CommandError unless the user types ``word``, and so agrees that ``what`` is replaced."""
    if not sys.stdin.isatty():
        raise CommandError(f"{what} would be replaced: add --yes, or run this in a terminal")
    try:
        answer = input(f"{question}, {word}, to continue: ")
    except (KeyboardInterrupt, EOFError):
        raise CommandError("nothing was changed") from None
    if answer.strip() != word:
        raise CommandError("nothing was changed")
