"""``manage.py raft snapshot`` flushes the database file and truncates this node's Raft log."""

from __future__ import annotations

from ..arguments import Verbs, add_database, add_timeout
from ..context import Context


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "snapshot",
        help="flush the database file to disk and truncate this node's Raft log; this is not a backup, and it "
        "happens automatically as the log grows",
    )
    add_timeout(parser, 60.0)
    add_database(parser)


def run(context: Context) -> None:
    with context.attach() as node:
        context.write(node.snapshot(timeout=context.options["timeout"]))
