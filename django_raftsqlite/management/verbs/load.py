"""``manage.py raft load`` replaces the group's content by any SQLite file."""

from __future__ import annotations

from pathlib import Path

from ...backups.restoring import from_file
from ..arguments import Verbs, add_database
from ..backups import add_replacing, backup_errors, progress_for, replace_content
from ..context import Context


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser("load", help="replace the cluster's entire content with any SQLite file")
    parser.add_argument("source", metavar="FILE", help="a SQLite file, such as one of django.db.backends.sqlite3")
    add_replacing(parser)
    add_database(parser)


@backup_errors()
def run(context: Context) -> None:
    """Replace the group's content by the file."""
    path = Path(context.options["source"])
    with from_file(context.config, path, progress_for(context)) as ready:
        replace_content(context, ready, str(path))
