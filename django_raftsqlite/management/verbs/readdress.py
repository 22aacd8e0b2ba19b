"""``manage.py raft readdress`` tells a stopped member the new addresses of all members."""

from __future__ import annotations

from ...node.recovery import readdress
from ..arguments import Verbs, add_database, check_address
from ..context import Context, command_errors


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "readdress",
        help="when all machines have new addresses: tell them to this stopped member, and to each of the others",
    )
    parser.add_argument(
        "addresses",
        nargs="+",
        metavar="OLD=NEW",
        help="a member's old and new HOST:PORT; the same on all members",
    )
    add_database(parser)


def run(context: Context) -> None:
    """Record the members' new addresses."""
    addresses = {old: new for old, _, new in (pair.partition("=") for pair in context.options["addresses"])}
    for address in (*addresses, *addresses.values()):
        check_address(address, "Write OLD=NEW, each as HOST:PORT")
    with command_errors():
        context.write(readdress(context.config, addresses))
