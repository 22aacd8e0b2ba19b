"""``manage.py raft end`` ends a transaction of any node."""

from __future__ import annotations

from ..arguments import Verbs, add_database, add_timeout
from ..context import Context, user_name


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "end",
        help="roll back a transaction on any node, so that its program gets an error; exit status 1 if it cannot "
        "be ended, for example because it has been committed",
    )
    parser.add_argument("id", metavar="ID", help="as `raft transactions` shows it")
    add_timeout(parser, 5.0)
    add_database(parser)


def run(context: Context) -> None:
    """End the transaction, in the name of the user who runs the command."""
    who = f"{user_name()} with `raft end` on {context.config.address}"
    with context.attach() as node:
        context.write(node.end_transaction(context.options["id"], who, timeout=context.options["timeout"]))
