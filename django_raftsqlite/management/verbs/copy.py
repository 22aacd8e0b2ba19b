"""``manage.py raft copy`` moves a site's rows between this backend and PostgreSQL or Django's SQLite backend.

- Each table that has a model is copied, whatever its managers or ``managed`` say. The target computes generated
  columns.
- JSON is compared by value. A fractional decimal from SQLite is rounded to its field's places, as Django reads it.
- If the source is a replica, the command warns, and waits until the replica has replayed what it has received.
- The target's triggers do not fire, except those that maintain a SQLite virtual table.
- The target's other tables keep their rows. On PostgreSQL, one that refers to a copied table, or inherits from one,
  must be empty. Foreign keys there must be deferred, as Django's are.
- In the PostgreSQL setup, arrays and search vectors are copied in both directions. A column that is a ``tsvector`` on
  only one side is emptied. So are the additional text columns of a search table such as Wagtail's.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import apsw
from django.core.exceptions import ImproperlyConfigured
from django.core.management.base import CommandError
from django.db import Error, connections
from django.db.migrations.loader import MigrationLoader

from ...backend.configuration.setups import with_setups
from ...backend.gateway.connections import serializable
from ...backend.nodes import aliases
from ...core.sqlite.determinism.connections import open_reader, open_writer
from ...core.sqlite.file.copying import copy_database
from ...ops.backups.restoring import RestoreFailed, catch_up, from_fetched
from ...ops.backups.taking import keep_reserve
from ...ops.copying.codecs import is_compatible
from ...ops.copying.copy import Copy
from ...ops.copying.differences import differences
from ...ops.copying.engines import CopyFailed, Engine, Postgresql, Sqlite
from ...ops.copying.plan import Plan
from ..arguments import Verbs, add_settings
from ..backup.backups import Replacement, add_replacing, backup_errors, confirm, progress_for, replace_contents
from ..context import Context
from ..planner import update_statistics
from . import compatibility


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser("copy", help="copy all models' rows from or to PostgreSQL or SQLite, and compare them")
    parser.add_argument("--from", dest="source", required=True, metavar="ALIAS", help="the database to read")
    parser.add_argument("--to", dest="target", required=True, metavar="ALIAS", help="a migrated database")
    parser.add_argument("--inexact", action="store_true", help="accept values that change, such as long decimals")
    add_replacing(parser)
    add_settings(parser)


@backup_errors()
def run(context: Context) -> None:
    """Replace the target's rows in one step, after they were compared with one snapshot of the source."""
    source = context.of(context.options["source"])
    target = context.of(context.options["target"])
    old, new = _connections(source.alias, target.alias)
    try:
        with _opened(source) as old_engine, _opened(target) as new_engine:
            _check_migrations(source, target)
            plan = Plan(old_engine, new_engine)
            told = plan.notes + differences(plan)
        for note in told:
            context.warn(note)
        if not context.options["yes"]:
            what = f"the rows of all models in {target.alias} ({new.settings_dict['NAME']})"
            confirm(what, f"This replaces {what}.\nType its alias", target.alias)
        if target.alias in aliases():
            copy = _copy_to_cluster(source, target)
        else:
            with _opened(target, writes=True) as engine:
                copy = _copy(source, engine)
        _check_committed(copy, target)
    except (CopyFailed, ImproperlyConfigured) as error:
        raise CommandError(f"nothing was changed: {error}") from error
    except (Error, apsw.Error, old.Database.Error, new.Database.Error) as error:
        raise CommandError(f"the copy failed, and can be run again: {error}") from error
    for note in (each for each in copy.notes if each not in told):
        context.warn(note)
    if is_compatible(new):
        from ...backend.postgresql.inverted.commands import finish_builds  # noqa: PLC0415 - only for this setting

        with _own_connection(target.alias) as connection:
            if old.vendor == "sqlite" and not is_compatible(old):
                compatibility.run(target)  # nothing has checked these values' lengths, ranges and spelling
            finish_builds(connection, progress_for(target))
    if target.alias in aliases():
        update_statistics(target)
    context.inform(f"done: {copy.rows:,} rows of {len(copy.written)} tables were copied and compared.")


def _connections(*names: str) -> list[Any]:
    for name in names:
        if name not in connections or connections[name].vendor not in {"sqlite", "postgresql"}:
            raise CommandError(
                f"{name!r} is no SQLite or PostgreSQL database; DATABASES has {', '.join(connections)}"
            )
    if not set(names) & set(aliases()):
        fault = '--from or --to must name a database whose ENGINE is "django_raftsqlite"'
        raise CommandError(fault if aliases() else with_setups(fault))
    found = [connections[name] for name in names]
    if len({(each.vendor, Path(each.settings_dict["NAME"] or each.alias).resolve()) for each in found}) == 1:
        raise CommandError("--from and --to name the same database")
    return found


def _check_migrations(source: Context, target: Context) -> None:
    """Refuse different migrations. Records of migrations whose files are gone do not count."""
    applied = {}
    for side in (target, source):
        loader = MigrationLoader(connections[side.alias])
        applied[side.alias] = loader.applied_migrations.keys() & loader.graph.nodes.keys()
    for alias, own in applied.items():
        if lacking := set.union(*applied.values()) - own:
            raise CopyFailed(
                f"{alias} lacks {len(lacking)} of the other database's migrations, such as {'.'.join(min(lacking))}. "
                'Run manage.py migrate while it is the "default" database'
            )


@contextmanager
def _own_connection(alias: str) -> Iterator[Any]:
    """Give the alias a new connection until the block ends. It is in autocommit mode, and not from a pool."""
    usual = connections[alias]
    own = connections.create_connection(alias)
    if not usual.in_atomic_block and not usual.settings_dict["AUTOCOMMIT"]:
        usual.close()  # its open transaction may hold locks
    options = {name: value for name, value in usual.settings_dict["OPTIONS"].items() if name != "pool"}
    own.settings_dict = {**usual.settings_dict, "AUTOCOMMIT": True, "OPTIONS": options}
    connections[alias] = own
    try:
        own.ensure_connection()
        yield own
    finally:
        connections[alias] = usual
        own.close()


@contextmanager
def _opened(side: Context, *, writes: bool = False) -> Iterator[Engine]:
    """Yield a database within one transaction. A cluster is only read, from this machine's file."""
    if side.alias in aliases():
        catch_up(side.config, side.options["timeout"])
        with closing(open_reader(side.config.name, side.config.registrars)) as reader, reader:
            yield Sqlite(side.alias, reader, connections[side.alias].timezone)
        return
    with _own_connection(side.alias) as connection:
        if connection.vendor == "postgresql":
            connection.cursor().execute("BEGIN")
            yield Postgresql(connection, side.options["timeout"])
        else:
            connection.disable_constraint_checking()
            with serializable(connection):  # at read committed, IMMEDIATE would let other writers pass
                connection.cursor().execute("BEGIN IMMEDIATE" if writes else "BEGIN")
            yield Sqlite(side.alias, connection.connection, connection.timezone)
        if writes:
            connection.cursor().execute("COMMIT")


def _copy(source: Context, target: Engine) -> Copy:
    with _opened(source) as engine:
        copy = Copy(engine, target)
        copy.run(progress_for(source), inexact=source.options["inexact"])
    return copy


def _copy_to_cluster(source: Context, target: Context) -> Copy:
    """Fill a copy of the cluster's file, load it as ``raft load`` does, and read the rows back from the cluster."""
    config = target.config
    check_space = partial(keep_reserve, config)

    def fill(path: Path) -> Copy:
        copy_database(config.name, path, config.mode, check_space)
        with closing(open_writer(path, config.registrars, durable=False)) as writer:
            writer.release_files()
            writer.pragma("journal_mode", "delete")
            writer.pragma("foreign_keys", False)
            with writer:
                # The old rows' statistics could pass for those of the new ones.
                writer.execute("DROP TABLE IF EXISTS sqlite_stat1; DROP TABLE IF EXISTS sqlite_stat4")
                filled = _copy(source, Sqlite(target.alias, writer, connections[target.alias].timezone, check_space))
        return filled

    with from_fetched(config, fill, progress_for(target)) as (ready, copy):
        confirmed = replace(target, options={**target.options, "yes": True})
        replace_contents([Replacement(confirmed, ready, source.alias)])
    return copy


def _check_committed(copy: Copy, target: Context) -> None:
    target.inform(f"reading the rows back from {target.alias}")
    try:
        with _opened(target) as engine:
            label = copy.first_difference(engine)
    except (CopyFailed, RestoreFailed) as error:
        raise CommandError(f"the rows were loaded, but could not be read back: {error}") from error
    if label:
        raise CommandError(
            f"the rows were loaded, but {label} now differs from the source. Stop all programs that write to "
            f"{target.alias}, and run the command again"
        )
