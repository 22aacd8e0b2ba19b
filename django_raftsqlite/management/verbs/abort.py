"""``manage.py raft abort`` aborts a request that no member in reach can apply; see ``node/group/aborts.py``."""

from __future__ import annotations

from django.core.management.base import CommandError

from ..arguments import Verbs, add_database, add_timeout
from ..context import Context, user_name

RISK = """\
The request will have no effect, and its caller gets an error if it is still waiting. If a member named above
has applied it, the caller may have been told that it is committed: that write is then LOST, and the member becomes
suspect and copies the database from the others."""


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "abort",
        help="abort the request that the reachable members are stuck on, if a missing member keeps the cluster from "
        "doing so; the nodes keep running",
    )
    parser.add_argument(
        "--yes", action="store_true", help="do it; without it, only print the request, with exit status 1"
    )
    add_timeout(parser, 30.0)
    add_database(parser)


def run(context: Context) -> None:
    """Print the request and who may have applied it, and abort it if ``--yes`` was given."""
    with context.attach() as node:
        undecided = node.status().get("undecided")
        if undecided is None:
            raise CommandError(
                "this node knows of no request that needs an operator's decision: it is not stuck on a request, a "
                "voter has applied that request, or the cluster is about to abort it. See `manage.py raft status`"
            )
        if not undecided["abortable"]:
            raise CommandError(undecided["text"])
        context.write(f"{undecided['text']}.\n\n{RISK}")
        if not context.options["yes"]:
            raise CommandError("nothing was done; add --yes to do it")
        who = f"{user_name()} with `raft abort` on {context.config.address}"
        context.write(node.abort(undecided["index"], undecided["position"], who, timeout=context.options["timeout"]))
