"""``manage.py raft load`` replaces the cluster's content by any SQLite file."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

from django.core.management.base import CommandError

from ...ops.backups.restoring import from_file
from ..arguments import Verbs, add_database
from ..backup.backups import Replacement, add_replacing, backup_errors, named_path, progress_for, replace_contents
from ..backup.scope import with_data
from ..context import Context
from ..planner import update_statistics


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("load", help="replace the cluster's entire content with any SQLite file")
    parser.add_argument(
        "source",
        metavar="FILE",
        help="a SQLite file, such as one of django.db.backends.sqlite3, or the directory of raft restore --into",
    )
    add_replacing(parser)
    add_database(parser, "default, or each database that has a file in the directory")


@backup_errors()
def run(context: Context) -> None:
    """Replace the cluster's content by the file, or that of each cluster by its file in the directory."""
    source = named_path(context.options["source"])
    paths = _files_in(context, source) if source.is_dir() else {context.alias: source}
    with ExitStack() as stack:
        replacements = []
        for alias, path in reversed(paths.items()):
            cluster = context.of(alias)
            ready = stack.enter_context(from_file(cluster.config, path, progress_for(cluster)))
            replacements.append(Replacement(cluster, ready, str(path)))
        replace_contents(replacements)
    for each in replacements:
        update_statistics(each.cluster)


def _files_in(context: Context, folder: Path) -> dict[str, Path]:
    wanted = with_data() if context.options["database"] is None else [context.alias]
    found = {path.stem: path for path in sorted(folder.glob("*.sqlite3"))}
    if not found.keys() & wanted:
        raise CommandError(f"the directory {folder} has no file {' or '.join(f'{each}.sqlite3' for each in wanted)}")
    for alias in found.keys() - wanted:
        context.inform(f"{found[alias]} is left out: this command loads {', '.join(wanted)}.")
    return {alias: found[alias] for alias in wanted if alias in found}
