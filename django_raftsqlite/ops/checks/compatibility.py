"""System checks of the models and the stored schema against ``OPTIONS["compatibility"]``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from typing import Any

from django.apps import apps
from django.core import checks
from django.db import Error, connections, models, router

from ...backend.configuration import Configuration
from ...backend.consistency import reads
from ...backend.functions.decimals import STORED_DIGITS
from ...backend.postgresql.agreement import disagreement
from ...backend.postgresql.collation.editor import findings
from ...backend.postgresql.constraints import DEFERRABLE_HINT, clock_faults, deferrable_faults
from ...backend.postgresql.expressions.now import FRACTION, now_sql
from ...backend.postgresql.marker import look_up, stored_setup


def of_constraints(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Refuse the constraints that an alias with the setting cannot enforce."""
    aliases = [alias for alias, each in configurations.items() if each.compatibility == "postgresql"]
    for model in apps.get_models() if aliases else ():
        meta = model._meta
        if any(meta.can_migrate(connections[each]) and router.allow_migrate_model(each, model) for each in aliases):
            for fault in deferrable_faults(model, meta.constraints):
                yield checks.Error(fault, hint=DEFERRABLE_HINT, obj=model, id="raftsqlite.E030")
            # An error would stop a site whose table an earlier release has created.
            yield from (checks.Warning(fault, obj=model, id="raftsqlite.W051") for fault in clock_faults(model))


def of_decimals(configurations: Mapping[str, Configuration]) -> Iterator[checks.CheckMessage]:
    """Warn of the decimal fields with so many places that a value such as 20/3 cannot be stored exactly."""
    for alias, configuration in configurations.items():
        if configuration.round_decimals:
            continue
        ours = (model for model in apps.get_models() if router.allow_migrate_model(alias, model))
        if names := [str(field) for model in ours for field in model._meta.local_fields if _refuses_a_third(field)]:
            yield checks.Warning(
                f"{alias}: SQLite keeps {STORED_DIGITS} digits of a decimal, so saving a value such as 20/3 raises "
                f"DataError in these fields: {', '.join(names)}.",
                hint='Set OPTIONS["round_decimals"] = True to round such values, or use fewer decimal_places.',
                id="raftsqlite.W060",
            )


def _refuses_a_third(field: Any) -> bool:
    if not isinstance(field, models.DecimalField):
        return False
    places: Any = field.decimal_places  # Django's own check names a value that is no number
    return places is None or (str(places).isdecimal() and int(places) > STORED_DIGITS)


def of_database(connection: Any) -> Iterator[checks.CheckMessage]:
    """Refuse a database that is made for the other setup, and warn of one that is made for another time zone."""
    try:
        with reads("local"):
            stored = stored_setup(connection)
            outdated = _with_outdated_now(connection) if stored == connection.compatibility else []
    except Error:
        return  # the node has no content yet
    if outdated:
        yield checks.Warning(
            f"{connection.alias}: in these tables, a default with Now() does not give the time in the zone "
            f"{connection.timezone_name or 'of this machine'}: {', '.join(outdated)}.",
            hint=f"Run: manage.py raft compatibility --database {connection.alias}",
            id="raftsqlite.W052",
        )
    if found := disagreement(connection, stored):
        yield checks.Error(found[0], hint=found[1], id="raftsqlite.E050")


def _with_outdated_now(connection: Any) -> list[str]:
    """Return the tables whose SQL for ``Now()`` was written for another zone, or for other rules of the zone."""
    query = "SELECT name, sql FROM sqlite_schema WHERE type = 'table' AND instr(sql, ?) ORDER BY name"
    found = look_up(connection, query, FRACTION) if connection.compatibility == "postgresql" else []
    return [name for name, sql in found if FRACTION in sql.replace(now_sql(connection.timezone_name), "")]


def mismatches(alias: str) -> list[str]:
    """Return the messages of :func:`of_database` and that about the option "collation", as text for a command."""
    with closing(connections.create_connection(alias)) as connection:
        found = [f"{each.msg} {each.hint}" for each in of_database(connection)]
        with suppress(Error), reads("local"):
            found = found or list(findings(connection))
        return found
