"""``manage.py raft consumer reset`` makes a consumer of the change feed reload."""

from __future__ import annotations

from django.core.management.base import CommandError
from django.db import connections

from ...backend.migrating.watches import EXISTS, POSITIONS
from ...backend.postgresql.marker import look_up
from ..arguments import Verbs, add_database
from ..context import Context, command_errors


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("consumer", help="make a consumer of the change feed reload, or forget a stopped one")
    parser.add_argument("action", choices=["reset"], metavar="reset", help="exit status 1 if it has no position")
    parser.add_argument("name", metavar="NAME", help="the first argument of its follow()")
    add_database(parser)


def run(context: Context) -> None:
    context.check_database()
    connection = connections[context.alias]
    name = context.options["name"]
    with command_errors():
        known = look_up(connection, f"SELECT name FROM {POSITIONS}") if look_up(connection, EXISTS) else []
        if (name,) not in known:
            others = ", ".join(repr(each) for (each,) in known) or "none"
            raise CommandError(f"the consumer {name!r} has no position in {context.alias}. Those with one: {others}")
        look_up(connection, f"DELETE FROM {POSITIONS} WHERE name = ?", name)
    context.inform(f'The consumer "{name}" of {context.alias} was reset. Its next batch tells it to reload.')
