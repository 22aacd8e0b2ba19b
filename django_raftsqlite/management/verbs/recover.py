"""``manage.py raft recover`` starts a new group from this node's data; see ``node/recovery.py``."""

from __future__ import annotations

from django.core.management.base import CommandError

from ...node.recovery import plan_recovery
from ..arguments import Verbs, add_database, check_address
from ..context import Context, command_errors


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "recover",
        help="start a new group from this node's data, when more than half of the voters are lost for good, or "
        "when no member can apply what is committed",
    )
    parser.add_argument(
        "--members",
        nargs="+",
        required=True,
        metavar="HOST:PORT",
        help="the members of the new group, including this node; the others begin empty",
    )
    parser.add_argument(
        "--fail-request",
        action="store_true",
        help="decide that the request failed that this node could not apply, or was applying when it ended",
    )
    parser.add_argument(
        "--yes", action="store_true", help="do it; without it, only print the plan, with exit status 1"
    )
    add_database(parser)


def run(context: Context) -> None:
    """Print the plan, and carry it out if ``--yes`` was given."""
    config, options = context.config, context.options
    for address in options["members"]:
        check_address(address)
    with command_errors():
        plan = plan_recovery(config, options["members"], fail_request=options["fail_request"])
        context.write(plan.text)
        if not options["yes"]:
            raise CommandError("nothing was done; write --yes to do it")
        plan.carry_out()
    context.write(f"{config.address} begins a new group when it is started")
