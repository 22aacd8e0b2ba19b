"""``manage.py raft transfer`` makes another voter the leader."""

from __future__ import annotations

from ..arguments import Verbs, add_database, add_timeout
from ..context import Context
from ..members import CHANGE_TIMEOUT_SECONDS, change_members


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("transfer", help="make another voter the leader")
    parser.add_argument("address", metavar="HOST:PORT", nargs="?", default="", help="default: the best-suited voter")
    add_timeout(parser, CHANGE_TIMEOUT_SECONDS)
    add_database(parser)


def run(context: Context) -> None:
    change_members(context, "transfer")
