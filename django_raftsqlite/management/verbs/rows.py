"""``manage.py raft rows`` brings single rows back from a point in time, while the site keeps running."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from datetime import datetime
from functools import partial
from posixpath import splitext
from typing import Any

from django.apps import apps
from django.core.exceptions import ValidationError
from django.core.management.base import CommandError
from django.db import DatabaseError, connections, router, transaction

from ...backups.exporting import export
from ...backups.moments import Target, written
from ...backups.restoring import catch_up
from ...backups.rows import Found, Past, Row, opened
from ...backups.taking import scratch_folder
from ...gateway.connections import serializable
from ...storage import GroupStorage
from ...storage.history import History, file_fields
from ...storage.store import clean_name
from ..arguments import Verbs, add_database
from ..backup.backups import backup_errors, moment, progress_for
from ..backup.states import States
from ..context import Context


def add(verbs: Verbs) -> None:
    """Add the verb and its arguments."""
    parser = verbs.add_parser(
        "rows", help="bring back rows from a point in time, with the rows and files that were deleted along with them"
    )
    parser.add_argument("model", metavar="MODEL", help="such as shop.Order")
    parser.add_argument("keys", nargs="+", metavar="PK", help="the primary keys")
    parser.add_argument(
        "--to", required=True, type=moment, metavar="TIME", help='such as 2026-11-20T14:03:00Z or "10 min ago"'
    )
    parser.add_argument("--overwrite", action="store_true", help="also give rows that still exist their past values")
    add_database(parser, "the model's database")


@backup_errors()
def run(context: Context) -> None:
    """Restore the moment into a scratch file, and copy the rows from there in one transaction."""
    try:
        model = apps.get_model(context.options["model"])
        keys = [model._meta.pk.to_python(key) for key in context.options["keys"]]
    except (LookupError, ValueError, ValidationError) as error:
        raise CommandError(f"name a model and its primary keys, such as shop.Order 4711: {error}") from error
    cluster, time = context.of(context.options["database"] or router.db_for_write(model)), context.options["to"]
    if cluster.config.archive is None:
        raise CommandError(f'OPTIONS["archive"] is not set for {cluster.alias}, so it has no past states')
    catch_up(cluster.config, cluster.config.timeout)
    fetch = States.of(cluster).fetcher(Target(time=time))
    try:
        with scratch_folder(cluster.config) as folder:
            export(cluster.config, fetch, folder / "past.sqlite3", progress_for(cluster))
            with opened(folder / "past.sqlite3") as past:
                found = past.compare(_named(past, model, keys, time, cluster.alias), cluster.alias)
        _write(cluster, found, time)
    except DatabaseError as error:
        raise CommandError(f"the rows were not brought back: {error}") from error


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


def _write(cluster: Context, found: Found, time: datetime) -> None:
    if found.changed and not cluster.options["overwrite"]:
        raise CommandError(
            f"nothing was changed: {', '.join(map(str, found.changed))} still exists, with other values. Add "
            "--overwrite to replace them"
        )
    rows = [*found.missing, *found.changed]
    _bring_files(cluster, rows, time)
    with serializable(connections[cluster.alias]), transaction.atomic(using=cluster.alias):
        for row in found.missing:
            row.insert(cluster.alias)
        for row in found.changed:
            row.update(cluster.alias)
    counts = Counter(row.model._meta.label for row in rows)
    done = ", ".join(f"{count} of {label}" for label, count in counts.items())
    cluster.inform(
        f"These rows are back: {done}." if rows else "The rows are as they were then: nothing was changed."
    )
    if found.nulled:
        nulled = ", ".join(f"{count} in {name}" for name, count in found.nulled.items())
        cluster.command.stderr.write(f"References that SET_NULL cleared were not restored: {nulled}.")


def _bring_files(cluster: Context, rows: Sequence[Row], time: datetime) -> None:
    """Store the rows' deleted files again. A name that a later file has taken stays that file's."""
    histories: dict[str, History] = {}
    for row in rows:
        for field, storage in file_fields(row.model):
            if not row.values.get(field.column):
                continue
            name, store = clean_name(row.values[field.column]), storage.store
            if storage.database not in histories:
                histories[storage.database] = History(store, time.timestamp())
            holder, present = histories[storage.database].holder(name), store.find(name)
            if holder is None:
                cluster.command.stderr.write(f"the file {name!r} of {row} is gone, so its {field.name} is empty")
                row.values[field.column] = ""
            elif holder.entry != present:
                content = store.read(holder.entry, 0, holder.entry.size)
                rename = partial(_other_name, storage, name, field.max_length)
                saved = row.values[field.column] = store.save(name, content, size=holder.entry.size, rename=rename)
                cluster.inform(f"The file of {row} is back, as {saved!r}.")


def _other_name(storage: GroupStorage, name: str, max_length: int | None) -> str:
    """Return a random variant of a name, even if the storage would overwrite the file that has the name."""
    return storage.get_available_name(storage.get_alternative_name(*splitext(name)), max_length)
