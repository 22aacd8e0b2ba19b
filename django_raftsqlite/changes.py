"""The change feed: :class:`Watch` chooses the models in a migration, and :func:`follow` yields their changes."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any, Literal, NamedTuple, TypeVar

from django.db import ProgrammingError, connections, router
from django.db.backends.utils import strip_quotes
from django.db.migrations.operations.base import Operation
from django.db.models import Model
from django.db.transaction import TransactionManagementError

from .common.clock import monotonic
from .errors import (
    CommitOutcomeUnknown,
    HostLost,
    LeaseTimeout,
    LockLost,
    LockTimeout,
    TransactionConflict,
    Unavailable,
)
from .gateway import Gateway, gateway
from .gateway.connections import fenced, has_node, require_node
from .locks import Held, lock
from .migrating import watches
from .migrating.watches import CHANGES, EXISTS, FOLLOWERS, NEWEST, TRIGGERS, WATCHED

__all__ = ["Unwatch", "Watch", "follow"]

logger = logging.getLogger("django_raftsqlite.changes")

T = TypeVar("T")

BATCH_CHANGES = 1000
PAUSE_SECONDS = 0.1
"""The pause of a follower that has caught up. Each batch costs a write, so a busy table must give large ones."""
POLL_SECONDS = 1.0
"""The longest wait for a log entry, and the pause after an outage."""
LOCK_WAIT_SECONDS = 3600.0

_OUTAGES = (Unavailable, HostLost, LeaseTimeout, CommitOutcomeUnknown, TransactionConflict)


class Watch(Operation):
    """A migration operation that records all changes of a model's rows from now on, for :func:`follow`.

    ``model_name`` is a model of the migration's app, or a label such as ``"auth.User"``. On other backends, the
    operation does nothing. It raises NotSupportedError until all members run a release that has it.
    """

    reduces_to_sql = False
    _adds = True

    def __init__(self, model_name: str) -> None:
        if not isinstance(model_name, str):
            raise TypeError(f'{type(self).__name__}({model_name!r}): give the name of the model, such as "Article".')
        self.model_name = model_name

    def state_forwards(self, app_label: str, state: Any) -> None:
        pass

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:  # noqa: ARG002
        self._run(app_label, schema_editor, to_state, adds=self._adds)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:  # noqa: ARG002
        self._run(app_label, schema_editor, to_state, adds=not self._adds)

    def describe(self) -> str:
        return f"{type(self).__name__} the changes of {self.model_name}"

    def _run(self, app_label: str, editor: Any, state: Any, *, adds: bool) -> None:
        app, _, name = self.model_name.rpartition(".")
        model = state.apps.get_model(app or app_label, name)._meta.concrete_model
        if model._meta.auto_created:  # Django replaces such a table by another, and a deleted link's id says nothing
            raise ValueError(f"{self.model_name} cannot be watched: give its ManyToManyField a `through` model.")
        if has_node(editor.connection) and router.allow_migrate_model(editor.connection.alias, model):
            if adds:
                watches.add(editor, _table_of(model), [field.column for field in model._meta.pk_fields])
            else:
                watches.remove(editor, _table_of(model))


class Unwatch(Watch):
    """A migration operation that undoes :class:`Watch`."""

    _adds = False


class Change(NamedTuple):
    """A write of the row with the primary key ``key``."""

    table: str
    key: Any
    operation: Literal["insert", "update", "delete"]


class Batch(NamedTuple):
    """Some ``changes`` in commit order. If ``missed`` is true, there are none, and any row may have changed."""

    changes: list[Change]
    missed: bool = False

    @property
    def keys(self) -> list[Any]:
        """The primary keys of the changes, each once."""
        return list(dict.fromkeys(change.key for change in self.changes))


def follow(
    name: str, *models: type[Model], timeout: float | None = None, lease: float = 10.0, using: str | None = None
) -> Generator[Batch, None, None]:
    """Yield batches of the watched models' changes, in commit order, and each change at least once.

    A batch has up to 1,000 ``changes``, each with a ``table``, a primary ``key``, and the ``operation`` "insert",
    "update" or "delete". Its ``keys`` are those keys, each once. If its ``missed`` is true, reload everything.

    ``name``
        One process of the cluster follows under this name, and the others wait. A batch is done when the loop asks
        for the next one, so a batch that ends in ``break`` or an exception comes again.
    ``timeout`` (seconds)
        End the loop after waiting this long for a change, or for the other process. An outage of this length raises
        its error. By default, the loop never ends, and outlasts outages.
    ``lease`` (seconds)
        That of the follower's lock. If its process dies, another one continues after about as long.
    ``using``
        The database. By default, it is the one to which the first model is written.

    Raises ProgrammingError if a model or one of its parents is not watched, and TransactionManagementError within a
    transaction.
    """
    if not (isinstance(name, str) and models and all(isinstance(m, type) and issubclass(m, Model) for m in models)):
        raise TypeError('follow() takes a name and model classes, as in follow("search", Article).')
    using = using or router.db_for_write(models[0])
    require_node(connections[using])
    wait = LOCK_WAIT_SECONDS if timeout is None else min(timeout, LOCK_WAIT_SECONDS)
    own_lock = lock(watches.LOCK + name, lease=lease, wait=wait, using=using)
    return _Follower(name, models, inf if timeout is None else timeout, using).run(own_lock)


class _Position(NamedTuple):
    """The id of the last change that is done. It is valid only for these ``tables``, and in this lineage."""

    tables: str = ""
    lineage: str = ""
    id: int = 0


class _Follower:
    """One call of :func:`follow`. It belongs to the thread of the loop."""

    def __init__(self, name: str, models: Sequence[Any], timeout: float, using: str) -> None:
        self._name, self._timeout, self._using = name, timeout, using
        self._models = {_table_of(each): each for model in models for each in (model, *model._meta.get_parent_list())}
        self._tables = json.dumps(sorted(self._models))
        self._deadline = inf

    def run(self, own_lock: lock) -> Generator[Batch, None, None]:
        """Yield batches whenever this process has the lock."""
        self._deadline = monotonic() + self._timeout
        while True:
            try:
                held = self._retrying(own_lock.__enter__)
            except LockTimeout:
                if monotonic() >= self._deadline:
                    return
                continue
            try:
                with suppress(LockLost):  # the next holder repeats the unfinished batch
                    yield from self._batches(held)
                    return
            finally:
                own_lock.__exit__(None, None, None)

    def _batches(self, held: Held) -> Iterator[Batch]:
        self._retrying(held.check)  # this node then has the last holder's position
        while True:
            index = self._retrying(lambda: gateway(self._using).applied_index())
            batch, done, position = self._retrying(self._read)
            if batch.missed or batch.changes:
                self._retrying(held.check)
                yield batch
                self._deadline = monotonic() + self._timeout
            if position != done:
                self._retrying(partial(self._save, held, position))
            if not (batch.missed or batch.changes) and monotonic() >= self._deadline:
                return
            if len(batch.changes) < BATCH_CHANGES:
                time.sleep(min(PAUSE_SECONDS, self._timeout))
                self._retrying(partial(self._wait, index))

    def _wait(self, index: int) -> None:
        if (left := self._deadline - monotonic()) > 0:
            gateway(self._using).wait_for_entry(index, timeout=min(left, POLL_SECONDS))

    def _read(self) -> tuple[Batch, _Position, _Position]:
        """Return the next batch, and the positions before and after it, from one snapshot of this node's file."""
        reader: Any
        with gateway(self._using).reading() as reader:
            names, since = self._watched(reader)
            stored = reader.execute(f"SELECT tables, lineage, id FROM {FOLLOWERS} WHERE name = ?", (self._name,))
            done = _Position(*(stored.get or ()))
            oldest, last = reader.execute(f"SELECT (SELECT ifnull(min(id), 1) FROM {CHANGES}), {NEWEST}").get
            newest = _Position(self._tables, Gateway.lineage(reader).hex(), last)
            if done[:2] != newest[:2] or not max(since, oldest - 1) <= done.id <= last:
                return Batch([], missed=True), done, newest
            rows = reader.execute(
                f"SELECT id, tbl_name, pk, operation FROM {CHANGES} "
                f"WHERE id > ? AND tbl_name IN ({', '.join('?' * len(names))}) ORDER BY id LIMIT {BATCH_CHANGES}",
                (done.id, *names),
            ).fetchall()
        keys = {name: _key_reader(self._models[table], connections[self._using]) for name, table in names.items()}
        batch = Batch([Change(names[name], keys[name](pk), operation) for _, name, pk, operation in rows])
        return batch, done, newest._replace(id=rows[-1][0]) if len(rows) == BATCH_CHANGES else newest

    def _watched(self, reader: Any) -> tuple[dict[str, str], int]:
        """Return the tables by their names in the changes, and the id since which all their changes are there."""
        intact = f"(SELECT count(*) = 4 FROM {TRIGGERS} AND tbl_name = ?1 COLLATE NOCASE)"
        query = f"SELECT name, since FROM {WATCHED} WHERE name = ?1 AND {intact}"
        names, since = {}, 0
        for table, model in self._models.items():
            if not (found := reader.execute(EXISTS).get and reader.execute(query, (table,)).get):
                raise ProgrammingError(
                    f'follow({self._name!r}): the table {table} is not watched. Add Watch("{model._meta.label}") to '
                    "a new migration, and run migrate."
                )
            names[found[0]], since = table, max(since, found[1])
        return names, since

    def _save(self, held: Held, position: _Position) -> None:
        connection = connections[self._using]
        with fenced(connection, held._held), connection.cursor() as cursor:
            cursor.execute(f"REPLACE INTO {FOLLOWERS} VALUES (%s, %s, %s, %s)", [self._name, *position])

    def _retrying(self, step: Callable[[], T]) -> T:
        """Run a step outside of any transaction, and repeat it during an outage."""
        connection, said = connections[self._using], None
        while True:
            try:
                if not connection.get_autocommit():
                    raise TransactionManagementError(
                        f"follow({self._name!r}) cannot run within a transaction. Put atomic() inside the loop, and "
                        "test with TransactionTestCase."
                    )
                with connection.wrap_database_errors:
                    return step()
            except _OUTAGES as error:
                if monotonic() >= self._deadline:
                    raise
                if said is not type(error):
                    said = type(error)
                    logger.warning("the follower %r waits for the database: %s", self._name, error)
            time.sleep(POLL_SECONDS)


def _table_of(model: Any) -> str:
    return strip_quotes(model._meta.db_table)


def _key_reader(model: Any, connection: Any) -> Callable[[Any], Any]:
    """Return the function that turns a stored key into the model's ``pk``, as a query would."""
    columns = [field.get_col(model._meta.db_table) for field in model._meta.pk_fields]
    converters = [connection.ops.get_db_converters(each) + each.get_db_converters(connection) for each in columns]

    def read(stored: Any) -> Any:
        values = [stored] if len(columns) == 1 else watches.split_key(stored)
        for place, column in enumerate(columns):
            for convert in converters[place]:
                values[place] = convert(values[place], column, connection)
        return values[0] if len(columns) == 1 else tuple(values)

    return read
