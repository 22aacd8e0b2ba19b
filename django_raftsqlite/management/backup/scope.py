"""What the arguments of the verbs for backups name: the clusters, the places of their backups, and the key."""

from __future__ import annotations

import shlex
from argparse import ArgumentParser, ArgumentTypeError
from collections.abc import Callable, Collection, Sequence
from pathlib import Path
from typing import cast

from django.core.management.base import CommandError

from ...backend.configuration.purposes import only_caches
from ...backend.nodes import aliases
from ...core.common.encryption import KeyFile
from ...core.node.log.archive_segments import ROOT
from ...core.sqlite.file.recognition import explain_non_database
from ...ops.backups.manifest import SUFFIX
from ...ops.backups.places import Folder, Place
from ..context import Context, configuration_of
from .backups import named_path, stored_place
from .nightly import archived_aliases


def names_place(context: Context) -> bool:
    """Return whether the arguments name a directory, a file or a storage."""
    return any(context.options.get(option) is not None for option in ("dest", "source", "storage"))


def is_site_wide(context: Context) -> bool:
    """Return whether the arguments name neither a place nor a database."""
    return not names_place(context) and context.options.get("database") is None


def covered(context: Context) -> list[Context]:
    """Return a context for each cluster that the arguments cover. A cluster comes before those that follow it."""
    found = archived_aliases() if is_site_wide(context) else []
    return [context.of(alias) for alias in found] or [context]


def with_data() -> list[str]:
    """Return the aliases of this backend that hold more than caches."""
    return [alias for alias in aliases() if not only_caches(alias)]


def for_each(clusters: Sequence[Context], work: Callable[[Context], object]) -> None:
    """Do the work for every cluster, even after a failure. Raises CommandError with all failures."""
    problems = []
    for cluster in clusters:
        try:
            work(cluster)
        except CommandError as error:
            if len(clusters) == 1 or error.returncode != 1:
                raise
            problems.append(f"{cluster.alias}: {error}")
    if problems:
        raise CommandError("\n".join(problems))


def tell_left_out(context: Context, verb: str, done: Collection[str]) -> None:
    """Name the clusters with data that are not among ``done``. Standard output stays as scripts know it."""
    for alias in with_data() if context.options.get("verbosity", 1) else ():
        if alias not in done:
            how = (
                "it has no archive"
                if configuration_of(alias).node.archive is None
                else f"`raft {verb}` covers it if you name no path, storage or database"
            )
            context.command.stderr.write(f"The database {alias} was left out: {how}.", style_func=str)


def add_key(parser: ArgumentParser) -> None:
    def path(text: str) -> str:
        if not text:  # it may come from a variable that is not set
            raise ArgumentTypeError("the name of the key's file is empty")
        if "AGE-SECRET-KEY-" in text.upper():
            raise ArgumentTypeError("name the key's file, not the key itself")
        return text

    parser.add_argument(
        "--key", type=path, metavar="FILE", help="the key of encrypted backups, or a pipe; default: the archive's"
    )


def key_for(context: Context) -> KeyFile:
    """Return the keys that ``--key`` names, which are read only once, or else those of the settings."""
    named = context.options.get("key")
    if named is not None and not isinstance(named, KeyFile):  # all databases of a run share the options
        named = cast("dict[str, object]", context.options)["key"] = KeyFile(Path(named).absolute()).loaded(once=True)
    return named or context.config.backup_key


def source(context: Context) -> tuple[Place, str | None]:
    """Return the place that SOURCE names, or the :func:`stored_place`, and the file's name (None for the newest)."""
    named = context.options.get("source", context.options.get("dest"))
    if named is None or context.options.get("storage") is not None:
        return stored_place(context, "name what to restore or list: a path"), named
    path = named_path(named).absolute()
    if path.is_dir():
        within = path / "raftsqlite" / context.alias  # as in a copy of a whole storage
        return Folder(within if within.is_dir() and not any(path.glob(f"*.sqlite3*{SUFFIX}")) else path), None
    if path.is_file() and not path.with_name(path.name + SUFFIX).exists() and explain_non_database(path) is None:
        raise CommandError(
            f"{path} is a SQLite database without a manifest, so `raft backup` did not write it. To replace the "
            f"cluster's content with it: manage.py raft load {shlex.quote(named)}"
        )
    return Folder(path.parent), path.name


def archive_beside(context: Context, place: Place) -> Place | None:
    """Return the backups' own place if it has an archive, and otherwise the archive of the settings, if any."""
    if ROOT in place.folders():
        return place
    return None if context.config.archive is None else context.config.archive.open()
