"""``manage.py raft analyze`` updates the statistics of the query planner."""

from __future__ import annotations

from django.db import Error

from ...statistics import analyze
from ..arguments import Verbs, add_database
from ..context import Context, command_errors


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "analyze",
        help="update the query planner's statistics for large tables that are new, or have halved or doubled in size",
    )
    add_database(parser)


def run(context: Context) -> None:
    context.check_database()
    with command_errors(Error):
        tables = analyze(context.alias)
    context.inform(f"Analyzed {', '.join(tables)}." if tables else "No table was analyzed.")
