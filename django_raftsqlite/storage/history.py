"""Finds the file that had a name at a past moment, and gives names back after a restore of the site.

A file has its name from ``modified`` until it is deleted. If a restore brings a deleted file back, the file did not
have its name between the deletion and that restore. The table GAPS records such periods, so that later restores stay
exact. The cluster that holds the files is never rewound.
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from math import inf
from typing import Any, NamedTuple

from django.apps import apps
from django.conf import settings
from django.core.exceptions import SuspiciousFileOperation
from django.core.files.storage import storages
from django.db import DEFAULT_DB_ALIAS, DatabaseError, models, router
from django.db.backends.utils import strip_quotes
from django.utils.module_loading import import_string

from ..backend.configuration.following import followed_by
from ..backend.gateway import OwnTable, SQLiteConnection, folded, quoted
from ..backend.gateway.batches import Asked
from .backend import GroupStorage
from .store import _DELETE, _UNDELETE, Entry, Store, clean_name

SLACK_SECONDS = 1.0
"""Seconds by which the time of a file may differ from that of the row that names it."""

GAPS = OwnTable(
    "raftsqlite_files_gaps",
    "CREATE TABLE IF NOT EXISTS raftsqlite_files_gaps(file INTEGER NOT NULL, since REAL, until REAL) STRICT",
)
_DELETED = "SELECT id, name, size, sha256, modified, changed FROM raftsqlite_files WHERE state = 'deleted'"
_STORED_COLUMNS = (
    "SELECT tables.name, columns.name FROM sqlite_schema AS tables, pragma_table_xinfo(tables.name) AS columns "
    "WHERE tables.type = 'table' AND tables.rootpage > 0"
)


class Version(NamedTuple):
    """A file that has or had a name. ``deleted`` is Unix time, and infinite while the file is stored."""

    entry: Entry
    deleted: float


@dataclass(slots=True)
class Outcome:
    """The result of :meth:`History.restore`, as lists of names.

    ``revived`` names have their earlier file again, ``displaced`` names were taken from a later file, and the earlier
    file of a ``missing`` name is gone.
    """

    revived: list[str] = field(default_factory=list)
    displaced: list[str] = field(default_factory=list)
    missing: list[str] = field(default_factory=list)


class History:
    """The files of a store at the Unix time ``moment``. One thread uses it. Raises the exceptions of django.db."""

    def __init__(self, store: Store, moment: float) -> None:
        store.database.catch_up()
        self._store = store
        self._moment = moment
        self._began = time.time()
        self._deleted: dict[str, list[Version]] = {}
        for row in store._rows(f"{_DELETED} AND changed > ?", moment - SLACK_SECONDS):
            self._deleted.setdefault(row[1], []).append(Version(Entry(*row[:5]), row[5]))
        gaps = "SELECT file, min(since) FROM raftsqlite_files_gaps WHERE until > ? GROUP BY file"
        self._gap_since: dict[int, float] = dict(store._rows(gaps, moment))

    def holder(self, name: str, *, slack: float = SLACK_SECONDS) -> Version | None:
        """Return the file that had the name at the moment, or else within ``slack`` seconds of it."""
        versions = list(self._deleted.get(name, ()))
        if (present := self._store.find(name, ask_leader=False)) is not None:
            versions.append(Version(present, inf))

        def distance(version: Version) -> float:
            since = version.entry.modified  # an import may give a file a future time, which says nothing
            since = since if since <= version.deleted + SLACK_SECONDS else -inf
            return max(since - self._moment, self._moment - version.deleted, 0.0)

        gap_since = {each: self._gap_since.get(each.entry.id, inf) for each in versions}
        near = [each for each in versions if gap_since[each] > self._moment and distance(each) <= slack]
        # An import keeps a file's old modification time, so several files may seem to have had the name at the
        # moment. The right one is the first that lost the name afterwards.
        return min(near, key=lambda each: (distance(each), min(gap_since[each], each.deleted)), default=None)

    def restore(self, named: Iterable[str]) -> Outcome:
        """Give each name back to its file of the moment. ``named`` are the names in the site's restored rows."""
        outcome = Outcome()
        needed = set(named)
        for name in sorted(needed | self._deleted.keys()):
            holder = self.holder(name, slack=SLACK_SECONDS if name in needed else 0.0)
            present = self._store.find(name, ask_leader=False)
            if holder is not None:
                if holder.deleted != inf:
                    (outcome.revived if self._revive(holder) else outcome.missing).append(name)
                    outcome.displaced += [] if present is None else [name]
            elif name in needed and present is None:
                outcome.missing.append(name)
            elif name in needed and present is not None and self._replaces_swept(present):
                self._store.delete(name)
                outcome.missing.append(name)
                outcome.displaced.append(name)
        return outcome

    def _replaces_swept(self, present: Entry) -> bool:
        """Return whether a later file may have taken the name of one that the sweep has removed."""
        return self._moment + self._store.keep_deleted < self._began and present.modified < self._began

    def _revive(self, version: Version) -> bool:
        """Store a deleted file again in place of the name's present file. Return False if it was swept meanwhile."""
        entry = version.entry
        now = time.time()
        batch: list[Asked] = [
            ("INSERT INTO raftsqlite_files_gaps VALUES (?, ?, ?)", (entry.id, version.deleted, now)),
            (_DELETE, (now, self._store.keep_deleted, entry.name)),
            (_UNDELETE, (entry.id,)),
        ]
        return self._store._write(batch, GAPS) == 1


def file_fields(model: type[models.Model]) -> Iterator[tuple[models.FileField, GroupStorage]]:
    """Yield the fields in a model's own table whose files are in a GroupStorage, each with that storage."""
    for each in model._meta.local_fields:
        if isinstance(each, models.FileField) and isinstance(each.storage, GroupStorage):
            yield each, each.storage


def group_storages() -> dict[str, GroupStorage]:
    """Return a GroupStorage of STORAGES or of a model's field for each database that holds files."""
    found = {storage.database: storage for model in apps.get_models() for _, storage in file_fields(model)}
    for alias, given in settings.STORAGES.items():
        try:
            backend = import_string(given["BACKEND"])
        except (ImportError, KeyError):  # a storage that this machine never uses
            continue
        if isinstance(backend, type) and issubclass(backend, GroupStorage):
            storage: Any = storages[alias]
            found[storage.database] = storage
    return found


def site_of(files: str) -> str:
    """Return the alias whose rows name the files in the database ``files``."""
    return followed_by(files) or DEFAULT_DB_ALIAS


def storages_of(alias: str) -> list[GroupStorage]:
    """Return the storages whose files the rows of a database name, one for each database of files."""
    return [storage for files, storage in group_storages().items() if site_of(files) == alias]


def names_in_rows(database: str, using: str) -> Iterator[str]:
    """Yield the names of the files in ``database`` that the rows in the database ``using`` refer to."""
    for model, column in _columns(database, using):
        names = model._base_manager.using(using).order_by().values_list(column.attname, flat=True)
        try:
            yield from _clean(names.iterator())
        except DatabaseError as error:
            if "no such " not in str(error):  # the restored tables may be older than the models
                raise


def reused_names(storage: GroupStorage, rows: SQLiteConnection, written: float) -> list[str]:
    """Return the names in a copy of the site's database that may belong to other files now, or are free for those.

    ``rows`` reads the copy, which is not newer than the Unix time ``written``. Raises the exceptions of django.db.
    """
    storage.store.database.catch_up()
    doubtful = {row[1] for row in storage.store._rows(_DELETED)}
    doubtful |= {entry.name for entry in storage.store.below("") if entry.modified > written}
    named: set[str] = set()
    for table, column in _columns_in_copy(storage.database, rows) if doubtful else ():
        found = rows.execute(f"SELECT {quoted(column)} FROM {quoted(table)} WHERE typeof({quoted(column)}) = 'text'")
        named |= doubtful.intersection(_clean(each for (each,) in found))
    return sorted(named)


def _columns_in_copy(database: str, rows: SQLiteConnection) -> set[tuple[str, str]]:
    """Return the tables and columns in which a copy may name the files in ``database``.

    If the copy lacks a file field's column, that column may have been renamed since. Then every column of the copy
    that no model has today counts too.
    """
    stored: Any = rows.execute(_STORED_COLUMNS).fetchall()
    present = {(folded(table), folded(column)) for table, column in stored}
    wanted = {_place_of(model, column) for model, column in _columns(database, site_of(database))}
    if wanted <= present:
        return wanted
    models_of_today = apps.get_models(include_auto_created=True)
    known = {_place_of(model, each) for model in models_of_today for each in model._meta.local_concrete_fields}
    return present - (known - wanted)


def _place_of(model: type[models.Model], column: Any) -> tuple[str, str]:
    return folded(strip_quotes(model._meta.db_table)), folded(strip_quotes(column.column))


def _columns(database: str, using: str) -> Iterator[tuple[type[models.Model], models.FileField]]:
    """Yield the fields in the database ``using`` whose files are in ``database``, each after its model."""
    for model in apps.get_models():
        for column, storage in file_fields(model):
            if storage.database == database and router.db_for_write(model) == using:
                yield model, column


def _clean(names: Iterable[object]) -> Iterator[str]:
    for name in filter(None, names):
        with suppress(SuspiciousFileOperation):  # no file can have such a name
            yield clean_name(name)
