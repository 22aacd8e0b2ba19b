"""``manage.py raft rows`` brings single rows back from a point in time, while the site keeps running."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from datetime import datetime
from functools import partial
from pathlib import Path
from posixpath import splitext
from typing import Any

from django.apps import apps
from django.core.exceptions import ValidationError
from django.core.management.base import CommandError
from django.db import DatabaseError, connections, router, transaction

from ...backend.gateway import gateway
from ...backend.gateway.connections import serializable
from ...backend.postgresql.marker import MARKER
from ...core.sqlite.determinism.connections import open_for_inspection
from ...core.sqlite.replay.restoring import read_counters
from ...core.sqlite.tables import LAST_LOAD, load_number
from ...ops.backups.exporting import export
from ...ops.backups.lost_rows import LostRows
from ...ops.backups.migrations import migrations_between
from ...ops.backups.planner import Target
from ...ops.backups.restoring import catch_up
from ...ops.backups.rows import PAST, Past, Row, opened
from ...ops.backups.taking import scratch_folder
from ...ops.backups.times import written
from ...storage import GroupStorage
from ...storage.history import History, file_fields
from ...storage.store import clean_name
from ..arguments import Verbs, add_database
from ..backup.backups import backup_errors, moment, progress_for
from ..backup.states import State, States
from ..context import Context
from . import compatibility


def add(verbs: Verbs) -> None:
    parser = verbs.add_parser(
        "rows", help="bring back rows from a point in time, with the rows and files that were deleted along with them"
    )
    parser.add_argument("model", metavar="MODEL", help="such as shop.Order")
    parser.add_argument("keys", nargs="+", metavar="PK", help="the primary keys")
    parser.add_argument(
        "--to", required=True, type=moment, metavar="TIME", help='such as 2026-11-20T14:03:00Z or "10 min ago"'
    )
    parser.add_argument("--overwrite", action="store_true", help="also give rows that still exist their past values")
    parser.add_argument("--dry-run", action="store_true", help="only show what would come back")
    parser.add_argument(
        "--force", action="store_true", help="go on although a migration or a load may have changed what rows mean"
    )
    add_database(parser, "the model's database")


@backup_errors()
def run(context: Context) -> None:
    """Restore the point in time into a scratch file, and copy the rows from there in one transaction."""
    try:
        model = apps.get_model(context.options["model"])
        keys = [model._meta.pk.to_python(key) for key in context.options["keys"]]
    except (LookupError, ValueError, ValidationError) as error:
        raise CommandError(f"name a model and its primary keys, such as shop.Order 4711: {error}") from error
    cluster = context.of(context.options["database"] or router.db_for_write(model))
    time = context.options["to"]
    if cluster.config.archive is None:
        raise CommandError(f'OPTIONS["archive"] is not set for {cluster.alias}, so it has no past states')
    catch_up(cluster.config, cluster.config.timeout)
    states = States.of(cluster)
    fetch = states.fetcher(Target(time=time))
    try:
        with scratch_folder(cluster.config) as folder:
            state = export(cluster.config, fetch, folder / "past.sqlite3", progress_for(cluster))
            with opened(folder / "past.sqlite3", cluster.alias) as past:
                switched = _is_marked(PAST) != _is_marked(cluster.alias)
                obstacles, added = migrations_between(PAST, cluster.alias)
                _refuse(cluster, "these migrations lie in between, and may have changed the rows", obstacles)
                lost = LostRows(past, _named(past, model, keys, time, cluster.alias))
                _refuse(cluster, "these columns are gone", past.dropped)
                targets = {other for row in (*lost.missing, *lost.changed) for _, other in past.referred(row)}
                others = _listed(row for row in targets if row.live not in (None, row.values))
                if _may_repeat_ids(states, state, folder / "past.sqlite3"):
                    _refuse(cluster, "after a load, flush or rebuild, other rows may have the same ids", others)
        _show(cluster, lost, others)
        if cluster.options["dry_run"]:
            cluster.inform("Nothing was changed, because of --dry-run.")
        else:
            _write(cluster, lost, time, added)
            if switched:
                cluster.inform('These rows were stored with another OPTIONS["compatibility"], and are now converted.')
                compatibility.run(cluster)
    except (DatabaseError, OverflowError) as error:
        raise CommandError(f"the rows were not brought back: {error}") from error


def _is_marked(alias: str) -> bool:
    return MARKER in connections[alias].introspection.table_names(include_views=True)


def _named(past: Past, model: Any, keys: Sequence[Any], time: datetime, using: str) -> list[Row]:
    found = [past.rows(model, _stored_key(model, key, using)) for key in keys]
    if absent := [str(key) for key, rows in zip(keys, found, strict=True) if not rows]:
        raise CommandError(
            f"nothing was changed: {model._meta.label} had no row {', '.join(absent)} at {written(time)}. Choose a "
            "time after the row was created, and before it was deleted"
        )
    return [row for rows in found for row in rows]


def _stored_key(model: Any, key: Any, using: str) -> dict[str, Any]:
    parts = zip(model._meta.pk_fields, key if model._meta.is_composite_pk else [key], strict=True)
    return {field.column: field.get_db_prep_value(value, connections[using]) for field, value in parts}


def _refuse(cluster: Context, problem: str, names: Sequence[str]) -> None:
    if names and not cluster.options["force"]:
        raise CommandError(
            f"nothing was changed: {problem}: {'; '.join(names)}. To read the past yourself, use raft restore --to "
            "TIME --into FILE. To copy the rows as they were stored, add --force, and try it with --dry-run first"
        )


def _may_repeat_ids(states: States, state: State, path: Path) -> bool:
    """Return whether the cluster may have given an id to another row since the past state in ``path``."""
    with gateway(states.cluster.alias).reading() as reader, closing(open_for_inspection(path)) as past:
        is_foreign = state.base.archive not in (states.owner.archive, *states.owner.left)
        live = read_counters(reader)
        was_reset = any(live.get(table, 0) < last for table, last in read_counters(past).items())
        return is_foreign or was_reset or load_number(reader, LAST_LOAD) > state.index


def _listed(rows: Iterable[Row], fields: Iterable[tuple[Row, Any]] = ()) -> list[str]:
    """Return a line for each model, or each field, with the rows' keys."""
    keys: dict[str, list[str]] = {}
    for name, row in (*((row.model._meta.label, row) for row in rows), *((str(key), row) for row, key in fields)):
        keys.setdefault(name, []).append("/".join(map(str, row.key.values())))
    return [f"{name} {', '.join(each)}" for name, each in keys.items()]


def _show(cluster: Context, lost: LostRows, others: list[str]) -> None:
    if lost.changed and not cluster.options["overwrite"]:
        raise CommandError(
            f"nothing was changed: {', '.join(map(str, lost.changed))} still exists, with other values. Add "
            "--overwrite to replace them"
        )
    needed = {*lost.needed}
    warn = cluster.warn
    for say, title, lines in (
        (cluster.inform, "Rows to bring back", _listed(row for row in lost.missing if row not in needed)),
        (warn, "Rows to bring back only because others need them", _listed(lost.needed)),
        (cluster.inform, "Rows to overwrite", _listed(lost.changed)),
        (cluster.inform, "Cleared references to set again", _listed((), lost.relinked)),
        (
            warn,
            "Rows to leave deleted, since they were not asked for or belong to such a row",
            _listed(lost.left_out),
        ),
        (warn, "References that cannot come back, because their rows stay deleted", _listed((), lost.cleared)),
        (warn, "References to leave, because they point elsewhere now", _listed((), lost.replaced)),
        (warn, "They refer to rows that have changed since. Check that those are still the same objects", others),
    ):
        if lines:
            say("\n  ".join([f"{title}:", *lines]))


def _write(cluster: Context, lost: LostRows, time: datetime, added: Mapping[tuple[str, str], Any]) -> None:
    rows = [*lost.missing, *lost.changed]
    alias = cluster.alias
    _bring_files(cluster, rows, time)
    with serializable(connections[alias]), transaction.atomic(using=alias):
        for row, key in lost.cleared:
            row.values[key.column] = _value_on_delete(key, alias)
        for row in lost.changed:
            row.update(alias, row.values)
        for row in lost.missing:
            row.insert(alias, added)
        for row, key in lost.relinked:
            row.update(alias, {key.column: row.values[key.column]}, only_if_null=key.column)
    counts = Counter(row.model._meta.label for row in rows)
    done = ", ".join(f"{count} of {label}" for label, count in counts.items())
    cluster.inform(
        f"These rows are back: {done}." if rows else "The rows are as they were then: nothing was changed."
    )


def _value_on_delete(key: Any, using: str) -> Any:
    """Return the stored value that ``SET_NULL``, ``SET_DEFAULT`` or ``SET()`` gives a foreign key."""
    on_delete = key.remote_field.on_delete
    if hasattr(on_delete, "deconstruct"):
        value = given() if callable(given := on_delete.deconstruct()[1][0]) else given
    else:
        value = key.get_default() if on_delete.__name__.endswith("DEFAULT") else None
    return key.get_db_prep_save(getattr(value, key.target_field.attname, value), connections[using])


def _bring_files(cluster: Context, rows: Sequence[Row], time: datetime) -> None:
    """Store the rows' deleted files again. A name that a later file has taken stays that file's."""
    histories: dict[str, History] = {}
    for row in rows:
        for field, storage in file_fields(row.model):
            if not row.values.get(field.column):
                continue
            name = clean_name(row.values[field.column])
            store = storage.store
            if storage.database not in histories:
                histories[storage.database] = History(store, time.timestamp())
            holder = histories[storage.database].holder(name)
            present = store.find(name)
            if holder is None:
                cluster.warn(f"the file {name!r} of {row} is gone, so its {field.name} is empty")
                row.values[field.column] = ""
            elif holder.entry != present:
                content = store.read(holder.entry, 0, holder.entry.size)
                rename = partial(_other_name, storage, name, field.max_length)
                saved = row.values[field.column] = store.save(name, content, size=holder.entry.size, rename=rename)
                cluster.inform(f"The file of {row} is back, as {saved!r}.")


def _other_name(storage: GroupStorage, name: str, max_length: int | None) -> str:
    """Return a random variant of a name, even if the storage would overwrite the file that has the name."""
    return storage.get_available_name(storage.get_alternative_name(*splitext(name)), max_length)
