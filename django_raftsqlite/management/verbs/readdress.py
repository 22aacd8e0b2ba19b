"""``manage.py raft readdress`` tells a stopped member the new addresses of all members."""

from __future__ import annotations

from ...core.node.start import members_file
from ...core.node.start.recovery import readdress
from ..arguments import Verbs, add_database, check_address
from ..context import Context, command_errors
from ..members import address_in


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "readdress", help="change the addresses of all members; run it on each member while all are stopped"
    )
    parser.add_argument(
        "addresses", nargs="+", metavar="OLD=NEW", help="a member's old and new HOST:PORT; the same on all members"
    )
    add_database(parser)


def run(context: Context) -> None:
    """Record the members' new addresses, in each cluster that does not know them yet."""
    addresses = {old: new for old, _, new in (pair.partition("=") for pair in context.options["addresses"])}
    for address in (*addresses, *addresses.values()):
        check_address(address, "Write OLD=NEW, each as HOST:PORT")
    groups = context.groups()
    for group in groups:
        moves = {address_in(group, old, context): address_in(group, new, context) for old, new in addresses.items()}
        known = members_file.read(group.config.folder)
        members = set() if known is None else known.roles.keys()
        gone = moves.keys() - moves.values()
        if len(groups) > 1 and gone and gone.isdisjoint(members) and members >= set(moves.values()):
            context.write(f"{group.alias}: {group.config.address} already has the new addresses")
        elif group is not context and not members:
            context.write(f"{group.alias}: this machine has no data for that cluster yet")
        else:
            with command_errors():
                done = readdress(group.config, moves)
            context.write(f"{group.alias}: {done}" if len(groups) > 1 else done)
