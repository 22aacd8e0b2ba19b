"""``manage.py raft transactions`` lists the transactions that hold or await the write lock or row locks."""

from __future__ import annotations

import json

from ..arguments import Verbs, add_database, add_format
from ..context import Context
from ..text import at_work


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "transactions", help="list the transactions of all nodes that hold or await the write lock or row locks"
    )
    add_format(parser)
    add_database(parser)


def run(context: Context) -> None:
    status = context.status()
    context.write(
        json.dumps(status["transactions"], indent=2) if context.options["format"] == "json" else at_work(status)
    )
