"""Which clusters ``backup``, ``backups``, ``restore`` and ``drill`` cover, and which ones they leave out."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from django.core.management.base import CommandError

from ...configuration.purposes import only_caches
from ...status import aliases
from ..context import Context, configuration_of
from .nightly import archived_aliases


def names_place(context: Context) -> bool:
    """Return whether the arguments name a directory, a file or a storage."""
    return any(context.options.get(option) is not None for option in ("dest", "source", "storage"))


def is_site_wide(context: Context) -> bool:
    """Return whether the arguments name neither a place nor a database."""
    return not names_place(context) and context.options.get("database") is None


def covered(context: Context) -> list[Context]:
    """Return the run on each cluster that the arguments cover, each before those that follow it."""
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


def tell_left_out(context: Context, verb: str, done: Iterable[str]) -> None:
    """Name the clusters with data that are not among ``done``. Standard output stays as scripts know it."""
    done = set(done)
    for alias in with_data() if context.options.get("verbosity", 1) else ():
        if alias not in done:
            how = (
                "it has no archive"
                if configuration_of(alias).node.archive is None
                else f"`raft {verb}` covers it if you name no path, storage or database"
            )
            context.command.stderr.write(f"The database {alias} was left out: {how}.", style_func=str)
