"""System checks of the models and the stored schema against ``OPTIONS["compatibility"]``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing
from typing import Any

from django.apps import apps
from django.core import checks
from django.db import Error, connections, router

from ..configuration import Configuration
from ..consistency import reads
from ..postgresql.constraints import DEFERRABLE_HINT, deferrable_faults
from ..postgresql.marker import stored_compatibility


def of_constraints(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Refuse the constraints that an alias with the setting cannot enforce."""
    aliases = [alias for alias, each in configurations.items() if each.compatibility == "postgresql"]
    for model in apps.get_models() if aliases else ():
        meta = model._meta
        if any(meta.can_migrate(connections[each]) and router.allow_migrate_model(each, model) for each in aliases):
            for fault in deferrable_faults(model, meta.constraints):
                yield checks.Error(fault, hint=DEFERRABLE_HINT, obj=model, id="raftsqlite.E030")


def of_database(connection: Any) -> Iterator[checks.CheckMessage]:
    """Warn if the database is made for the other value of the setting."""
    try:
        with reads("local"):
            stored = stored_compatibility(connection)
    except Error:
        return  # the node has no content yet
    if stored not in {None, connection.compatibility}:
        harm = (
            "constraints may be missing, and lookups may miss stored values"
            if stored == "sqlite"
            else "this process stores values that lookups with the setting may miss"
        )
        yield checks.Warning(
            f'{connection.alias}: OPTIONS["compatibility"] is "{connection.compatibility}", but the database is made '
            f'for "{stored}": {harm}.',
            hint="Give all machines the same setting, and then run: "
            f"manage.py raft compatibility --database {connection.alias}",
            id="raftsqlite.W050",
        )


def mismatches(alias: str) -> list[str]:
    """Return the warning of :func:`of_database`, if there is one, as text for a command."""
    with closing(connections.create_connection(alias)) as connection:
        return [f"{each.msg} {each.hint}" for each in of_database(connection)]
