"""``manage.py raft remove`` removes a member from the cluster."""

from __future__ import annotations

from ..arguments import Verbs, add_database, add_timeout
from ..context import Context
from ..members import CHANGE_TIMEOUT_SECONDS, change_members


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("remove", help="remove a member, whether it is running or not")
    parser.add_argument("address", metavar="HOST:PORT", help='its OPTIONS["node"]')
    add_timeout(parser, CHANGE_TIMEOUT_SECONDS)
    add_database(parser)


def run(context: Context) -> None:
    change_members(context, "remove")
