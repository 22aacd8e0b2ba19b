"""``manage.py raft recover`` starts a new cluster from this node's data; see ``core/node/start/recovery.py``."""

from __future__ import annotations

from django.core.management.base import CommandError

from ...core.exceptions import OperationalError
from ...core.node.start import members_file
from ...core.node.start.recovery import HasQuorum, Plan, plan_recovery
from ..arguments import Verbs, add_database, check_address
from ..context import Context, command_errors
from ..members import address_in


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "recover",
        help="start a new cluster from this node's data, when more than half of the voters are lost for good, or "
        "when no member can apply what is committed",
    )
    parser.add_argument(
        "--members",
        nargs="+",
        required=True,
        metavar="HOST:PORT",
        help="the members of the new cluster, including this node; the others start empty",
    )
    parser.add_argument(
        "--fail-request",
        action="store_true",
        help="mark as failed the request that this node could not apply, or was applying when it stopped",
    )
    parser.add_argument(
        "--lose-later-writes",
        action="store_true",
        help="with --fail-request, also lose the later writes that depend on it",
    )
    parser.add_argument(
        "--alone",
        action="store_true",
        help="leave out the clusters that follow this one, because another machine has more of their data; "
        "--fail-request implies it",
    )
    parser.add_argument(
        "--yes", action="store_true", help="recover; without --yes, only print the plan, with exit status 1"
    )
    add_database(parser)


def run(context: Context) -> None:
    """Print the plans of all clusters, and carry them out if ``--yes`` was given."""
    options = context.options
    for address in options["members"]:
        check_address(address)
    if options["lose_later_writes"] and not options["fail_request"]:
        raise CommandError("--lose-later-writes needs --fail-request")
    groups = [context] if options["alone"] or options["fail_request"] else context.groups()
    plans: dict[str, Plan] = {}
    for group in groups:
        members = [address_in(group, address, context) for address in options["members"]]
        if len(groups) > 1:
            plan = _plan_among_others(group, members, follower=group is not context)
        else:
            with command_errors():
                plan = plan_recovery(
                    group.config,
                    members,
                    fail_request=options["fail_request"],
                    lose_later_writes=options["lose_later_writes"],
                )
        if isinstance(plan, str):
            context.write(f"{group.alias}: skipped, because {plan}.\n")
        else:
            plans[group.alias] = plan
            context.write(f"{group.alias}: {plan.text}\n" if len(groups) > 1 else plan.text)
    if not plans:
        raise CommandError("no cluster needs to be recovered on this machine")
    if not options["yes"]:
        raise CommandError("nothing was done; add --yes to do it")
    for plan in plans.values():
        with command_errors():
            plan.carry_out()
        context.write(f"{plan.config.address} will found a new cluster when you start it")


def _plan_among_others(group: Context, members: list[str], *, follower: bool) -> Plan | str:
    """Return the plan for one of several clusters, or why it needs none. Raises CommandError."""
    config = group.config
    known = members_file.read(config.folder)
    if follower and (known is None or not known.roles):
        return "this machine has no data for that cluster"
    if known is not None and known.voters == {config.address} and known.roles.keys() == set(members):
        return "it has already been recovered"
    try:
        return plan_recovery(config, members)
    except HasQuorum:
        return "a majority of its voters is running"
    except OperationalError as error:
        hint = " To recover one cluster at a time, add --alone or --database." if follower else ""
        raise CommandError(f"{group.alias}: {error}. Nothing was done.{hint}") from error
