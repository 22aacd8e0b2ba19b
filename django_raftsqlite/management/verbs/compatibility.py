"""``manage.py raft compatibility`` makes an existing database agree with ``OPTIONS["compatibility"]``."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from django.core.management.base import CommandError
from django.db import Error, connections

from ...backend.consistency import reads
from ...backend.postgresql.agreement import converting
from ...backend.postgresql.marker import SWITCHING, look_up, stored_setup
from ...backend.postgresql.plain_sqlite import SCHEMA, try_schema
from ..arguments import Verbs, add_database
from ..backup.backups import progress_for
from ..context import Context
from ..planner import update_statistics


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "compatibility",
        help='after OPTIONS["compatibility"] or OPTIONS["collation"] has changed on all machines, make the '
        "constraints, indexes and stored values agree with it; names the rows that are in the way, and can be "
        "repeated",
    )
    add_database(parser)


def run(context: Context) -> None:
    """Rewrite the values, change the schema, and check both."""
    from ...backend.postgresql.inverted.commands import finish_builds  # noqa: PLC0415
    from ...backend.postgresql.switching import switch  # noqa: PLC0415 - other verbs need no translations

    context.check_database()
    connection: Any = connections[context.alias]
    try:
        with reads("leader", using=context.alias), converting(context.alias):
            faults = switch(connection, context.inform)
    except Error as error:
        faults = [str(error)]
    if faults:
        raise CommandError("\n".join(["the switch is not complete:", *faults, _advice(connection)]))
    finish_builds(connection, progress_for(context))
    update_statistics(context)
    context.inform(f'done: {context.alias} agrees with "compatibility": "{connection.compatibility}".')
    if connection.compatibility != "postgresql":
        for line in try_schema(look_up(connection, SCHEMA)).lines():
            context.inform(line)


def _advice(connection: Any) -> str:
    """Say how to go on after a failure. Rows can be corrected only with settings that the database agrees with."""
    again = f"run again: manage.py raft compatibility --database {connection.alias}"
    stored = None
    with suppress(Error):
        stored = stored_setup(connection)
    if stored in (None, connection.compatibility):
        return f"Correct this, and {again}"
    if stored == SWITCHING:
        return (
            "The database serves no queries until this command succeeds. To correct rows or to migrate, first run it "
            f"with the former setting. Then, with the new setting, {again}"
        )
    return f"Nothing was changed. Correct this with the former setting. Then, with the new setting, {again}"
