"""``manage.py raft analyze`` updates the statistics of the query planner."""

from __future__ import annotations

from django.core.management.base import CommandError
from django.db import Error

from ...statistics import analyze
from ..arguments import Verbs, add_database
from ..context import Context


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "analyze",
        help="update the query planner's statistics for large tables that are new, or have halved or doubled in size",
    )
    add_database(parser)


def run(context: Context) -> None:
    context.check_database()
    try:
        tables = analyze(context.alias)
    except Error as error:
        raise CommandError(str(error)) from error
    context.inform(f"Analyzed {', '.join(tables)}." if tables else "No table was analyzed.")
