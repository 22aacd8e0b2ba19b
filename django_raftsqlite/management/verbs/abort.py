"""``manage.py raft abort`` aborts a request that no member in reach can apply; see
``core/node/cluster/aborts.py``.
"""

from __future__ import annotations

from django.core.management.base import CommandError

from ...core.common.clock import monotonic
from ...core.common.waiting import pause_before
from ...core.node.attach.client import AttachedNode
from ...core.node.start.recovery import refusal
from ...core.node.status_types import UndecidedStatus
from ..arguments import Verbs, add_database, add_timeout
from ..context import Context, user_name

RISK = """\
The request will have no effect, and its caller gets an error if it is still waiting. If a member named above
has applied it, the caller may have been told that it is committed: that write is then LOST, and the member becomes
suspect and copies the database from the others."""
CURE = """\
fix the cause on this machine, such as a lack of disk space or memory, and run `manage.py raft retry`.
Or start the member that has applied the request."""
POLL_SECONDS = 0.1


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "abort",
        help="abort the request that the reachable members are stuck on, if a missing member keeps the cluster from "
        "doing so; the nodes keep running",
    )
    parser.add_argument(
        "--yes", action="store_true", help="abort the request; without --yes, only print it, with exit status 1"
    )
    parser.add_argument(
        "--lose-later-writes", action="store_true", help="also lose the later writes that depend on the request"
    )
    add_timeout(parser, 30.0)
    add_database(parser)


def run(context: Context) -> None:
    """Print the request, who may have applied it and what depends on it. Abort it if ``--yes`` was given."""
    options = context.options
    with context.attach() as node:
        undecided = _counted(node, options["timeout"])
        later = undecided["later_writes"]
        context.write(f"{undecided['text']}.\n\n")
        if later["dependent"] and not options["lose_later_writes"]:
            raise CommandError(refusal(context.config, later["text"], CURE))
        context.write(f"{RISK}\n\n{later['text']}".rstrip())
        if not options["yes"]:
            raise CommandError("nothing was done; add --yes to do it")
        who = f"{user_name()} with `raft abort` on {context.config.address}"
        context.write(node.abort(undecided["index"], undecided["position"], who, timeout=options["timeout"]))


def _counted(node: AttachedNode, timeout: float) -> UndecidedStatus:
    """Return the undecided request, once the node has counted the writes behind it. Raises CommandError."""
    deadline = monotonic() + timeout
    while True:
        undecided = node.status().get("undecided")
        if undecided is None:
            raise CommandError(
                "this node knows of no request that needs an operator's decision: it is not stuck on a request, a "
                "voter has applied that request, or the cluster is about to abort it. Run this command on a "
                "member whose `manage.py raft status` shows UNDECIDED"
            )
        if not undecided["abortable"]:
            raise CommandError(undecided["text"])
        if "later_writes" in undecided:
            return undecided
        if not pause_before(deadline, POLL_SECONDS):
            raise CommandError(
                f"{undecided['text']}.\n\nNothing was done, because the writes after that request were not counted "
                f"within {timeout:g} s. That needs a leader, and so a majority of the voters: see `manage.py raft "
                "status`. If the log is long, the node is still counting: try again."
            )
