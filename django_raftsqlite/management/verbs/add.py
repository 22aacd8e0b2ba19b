"""``manage.py raft add`` adds a member to the cluster."""

from __future__ import annotations

from ..arguments import Verbs, add_database, add_timeout
from ..context import Context
from ..members import CHANGE_TIMEOUT_SECONDS, change_members


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("add", help="add a member; it becomes a voter when it has caught up")
    parser.add_argument("address", metavar="HOST:PORT", help='its OPTIONS["node"]')
    parser.add_argument("--learner", action="store_true", help="never let it vote: a read replica")
    add_timeout(parser, CHANGE_TIMEOUT_SECONDS)
    add_database(parser)


def run(context: Context) -> None:
    change_members(context, "add", learner=context.options["learner"])
