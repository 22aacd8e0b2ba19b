"""``manage.py raft retry`` makes a stuck node try again at once."""

from __future__ import annotations

from ..arguments import Verbs, add_database, add_timeout
from ..context import Context


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "retry",
        help="retry a stuck node's failed log entry now, without waiting for the next attempt; exit status 1 if it "
        "fails again",
    )
    add_timeout(parser, 60.0)
    add_database(parser)


def run(context: Context) -> None:
    with context.attach() as node:
        context.write(node.retry(timeout=context.options["timeout"]))
