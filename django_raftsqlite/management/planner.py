"""The query planner's statistics, as the verbs that replace rows update them and ``raft status`` judges them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import apsw
from django.core.management.base import CommandError
from django.db import Error

from ..core.sqlite.determinism.connections import open_reader
from ..ops.verdict import Finding
from ..statistics import analyze, outdated_tables
from .context import Context


def update_statistics(context: Context) -> None:
    """Analyze the tables that need it, as the last step of a command."""
    try:
        tables = analyze(context.alias)
    except Error as error:
        raise CommandError(
            f"the rows are in place, but the query planner's statistics were not updated: {error}. "
            f"Run: manage.py raft analyze --database {context.alias}"
        ) from error
    if tables:
        context.inform(f"Analyzed {', '.join(tables)}.")


def missing_statistics(context: Context) -> Iterator[Finding]:
    """Yield a finding if this machine's file has large tables whose statistics are missing or far off."""
    try:
        with closing(open_reader(context.config.name, context.config.registrars)) as reader:
            tables = outdated_tables(reader)
    except apsw.Error:  # other findings name the troubles of the file
        return
    if tables:
        yield Finding(
            f"Queries may be slow, because the statistics of {', '.join(tables)} are missing or far off. "
            f"Run `manage.py raft analyze --database {context.alias}`."
        )
