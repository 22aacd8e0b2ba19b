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

import apsw
from django.db import Error, ProgrammingError, connections, router
from django.db.migrations.operations.base import Operation
from django.db.migrations.utils import resolve_relation
from django.db.models import Model, QuerySet
from django.db.transaction import TransactionManagementError

from .backend.consistency import reads
from .backend.gateway import Gateway, gateway
from .backend.gateway.connections import fenced, has_node, require_node
from .backend.migrating import watches
from .backend.migrating.watches import CHANGES, NEWEST, POSITIONS, WATCHED, Watched, from_json, table_of
from .backend.own_sql import own_cursor
from .core.common.clock import monotonic
from .core.common.interruptions import is_interruption
from .core.common.waiting import pause_before
from .errors import (
    CommitOutcomeUnknown,
    HostLost,
    LeaseTimeout,
    LockLost,
    LockTimeout,
    TransactionConflict,
    Unavailable,
)
from .locks import Held, lock

__all__ = ["Unwatch", "Watch", "follow"]

logger = logging.getLogger("django_raftsqlite.changes")

T = TypeVar("T")

BATCH_CHANGES = 1000
PAUSE_SECONDS = 0.1
"""The pause of a consumer that has caught up. Each batch costs a write, so a busy table must give large ones."""
POLL_SECONDS = 1.0
"""The longest wait for a log entry, and the pause after an outage."""
LOCK_WAIT_SECONDS = 3600.0

_OUTAGES = (Unavailable, HostLost, LeaseTimeout, CommitOutcomeUnknown, TransactionConflict)


class Watch(Operation):
    """A migration operation that records all changes of a model's rows from now on, for :func:`follow`.

    ``model_name`` is a model of the migration's app, or a label such as ``"auth.User"``. The operation does
    nothing on other backends, and for an unmanaged model without a table. It raises NotSupportedError if the
    table lacks the model's primary key.
    """

    reduces_to_sql = False
    _adds = True

    def __init__(self, model_name: str) -> None:
        if not isinstance(model_name, str):
            raise TypeError(f'{type(self).__name__}({model_name!r}): give the name of the model, such as "Article".')
        self.model_name = model_name

    def state_forwards(self, app_label: str, state: Any) -> None:
        if found := self._model_state(app_label, state):
            found.bases = (*(base for base in found.bases if base is not Watched), *[Watched] * self._adds)
            state.reload_model(found.app_label, found.name_lower, delay=True)

    def database_forwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:  # noqa: ARG002
        self._run(app_label, schema_editor, to_state, adds=self._adds)

    def database_backwards(self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any) -> None:  # noqa: ARG002
        found = self._model_state(app_label, to_state)
        self._run(app_label, schema_editor, to_state, adds=Watched in found.bases if found else not self._adds)

    def describe(self) -> str:
        return f"{type(self).__name__} the changes of {self.model_name}"

    def _model_state(self, app_label: str, state: Any) -> Any:
        """Return the state of the concrete model, or None if it is automatic, or its app has no migrations."""
        key = resolve_relation(self.model_name, app_label)
        return state.models.get(state.get_concrete_model_key(key)) if key in state.models else None

    def _run(self, app_label: str, editor: Any, state: Any, *, adds: bool) -> None:
        model = state.apps.get_model(*resolve_relation(self.model_name, app_label))._meta.concrete_model
        if not (has_node(editor.connection) and router.allow_migrate_model(editor.connection.alias, model)):
            return
        if not adds:
            links = (field.remote_field.through for field in model._meta.local_many_to_many)
            for each in (model, *(link for link in links if link._meta.auto_created)):
                watches.remove(editor, table_of(each))
        elif model._meta.can_migrate(editor.connection) or watches.fits(editor, model):
            watches.add_watch(editor, model)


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

    A batch has up to 1,000 ``changes``, and their distinct ``keys``. If ``missed`` is true, any row may have changed.

    ``name``
        One process of the cluster follows under this name, and the others wait. A batch is done when the loop asks
        for the next one, so a batch that ends in ``break`` or an exception comes again.
    ``timeout`` (seconds)
        End the loop after waiting this long for a change, or for the other process. An outage of this length raises
        its error. By default, the loop never ends, and outlasts outages.
    ``lease`` (seconds)
        That of the consumer's lock. If its process dies, another one continues after about as long.
    ``using``
        The database. By default, it is the one to which the models are written.

    Raises ProgrammingError if a model or one of its parents is not watched, or if the models are in several
    databases. Raises TransactionManagementError within a transaction.
    """
    if not (isinstance(name, str) and models and all(isinstance(m, type) and issubclass(m, Model) for m in models)):
        raise TypeError('follow() takes a name and model classes, as in follow("search", Article).')
    owners: list[Any] = [each._meta.auto_created or each for each in models]
    aliases = {each._meta.label: using or router.db_for_write(each) for each in owners}
    using, *others = {*aliases.values()}
    if others:
        raise ProgrammingError(f"follow({name!r}) reads one database, so write a consumer for each: {aliases}.")
    require_node(connections[using])
    wait = LOCK_WAIT_SECONDS if timeout is None else min(timeout, LOCK_WAIT_SECONDS)
    own_lock = lock(watches.LOCK + name, lease=lease, wait=wait, using=using)
    return _Consumer(name, models, inf if timeout is None else timeout, using).run(own_lock)


class _Position(NamedTuple):
    """The id of the last change that is done. It is valid only for these ``tables``, and in this lineage."""

    tables: str = ""
    lineage: str = ""
    id: int = 0


class _Consumer:
    """One call of :func:`follow`. It belongs to the thread of the loop."""

    def __init__(self, name: str, models: Sequence[Any], timeout: float, using: str) -> None:
        self._name = name
        self._timeout = timeout
        self._using = using
        concrete = [model._meta.concrete_model for model in models]
        self._models = {
            table_of(each): each for model in concrete for each in (model, *model._meta.get_parent_list())
        }
        self._own = {table_of(each) for model in concrete for each in _with_same_key(model)}
        self._routes = [*dict.fromkeys(route for model in concrete for route in _routes(model, concrete))]
        self._most_rows = BATCH_CHANGES // (1 + 2 * len(self._routes))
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
                with suppress(LockLost):  # wait for the lock again
                    yield from self._batches(held)
                    return
            finally:
                own_lock.__exit__(None, None, None)

    def _batches(self, held: Held) -> Iterator[Batch]:
        self._retrying(held.check)  # this node then has the last holder's position
        while True:
            index = self._retrying(lambda: gateway(self._using).applied_index())
            batch, done, position = self._retrying(self._read)
            if not done.tables:  # a reset during the first batch must find a row to delete
                self._retrying(partial(self._save, held, _Position(id=position.id)))
            if batch.missed or batch.changes:
                self._retrying(held.check)
                yield from self._hand_out(held, batch, position)
            elif position != done:
                self._retrying(partial(self._save, held, position))
            is_full = position.id - done.id >= self._most_rows
            if not (batch.missed or batch.changes or is_full) and monotonic() >= self._deadline:
                return
            if not is_full:
                time.sleep(min(PAUSE_SECONDS, self._timeout))
                self._retrying(partial(self._wait, index))

    def _hand_out(self, held: Held, batch: Batch, position: _Position) -> Iterator[Batch]:
        """Yield a batch, and store the position after it.

        If the lock was lost meanwhile, the loop may have overwritten what its next holder wrote to the other system.
        That holder then has to reload.
        """
        try:
            yield batch
            self._deadline = monotonic() + self._timeout
            self._retrying(partial(self._save, held, position))
        except LockLost:
            self._retrying(self._reset)
            raise
        except GeneratorExit:
            with suppress(Error):  # the loop has ended, and cannot wait for an outage to pass
                if not _is_held(held):
                    self._reset()
            raise

    def _reset(self) -> None:
        with own_cursor(connections[self._using]) as cursor:
            cursor.execute(f"DELETE FROM {POSITIONS} WHERE name = %s", [self._name])

    def _wait(self, index: int) -> None:
        if (left := self._deadline - monotonic()) > 0:
            gateway(self._using).wait_for_entry(index, timeout=min(left, POLL_SECONDS))

    def _read(self) -> tuple[Batch, _Position, _Position]:
        """Return the next batch, and the positions before and after it, from one snapshot of this node's file."""
        editor = connections[self._using].schema_editor()
        has_links = any(column is not target for column, _, target in self._routes)
        with reads("local", using=self._using):
            # A position that has passed links without their ends is not valid.
            tables = self._tables + " with ends" * has_links
            names = {watches.require(editor, model): table for table, model in self._models.items()}
        reader: Any
        among = f"IN ({', '.join('?' * len(names))})"
        with gateway(self._using).reading() as reader:
            since = reader.execute(f"SELECT ifnull(max(since), 0) FROM {WATCHED} WHERE name {among}", [*names]).get
            stored = reader.execute(f"SELECT tables, lineage, id FROM {POSITIONS} WHERE name = ?", (self._name,))
            done = _Position(*(stored.get or ()))
            oldest, last = reader.execute(f"SELECT (SELECT ifnull(min(id), 1) FROM {CHANGES}), {NEWEST}").get
            newest = _Position(tables, Gateway.lineage(reader).hex(), last)
            if done[:2] != newest[:2] or not max(since, oldest - 1) <= done.id <= last:
                return Batch([], missed=True), done, newest
            query = f"SELECT * FROM {CHANGES} WHERE id > ? AND tbl_name {among} ORDER BY id LIMIT {self._most_rows}"
            try:
                rows = [(n, names[name], *rest) for n, name, *rest in reader.execute(query, (done.id, *names))]
                batch = Batch([change for _, change in sorted(self._changes(rows), key=lambda each: each[0])])
            except Exception as error:  # a field may raise anything
                if is_interruption(error) or isinstance(error, Error | apsw.Error):
                    raise
                logger.warning(
                    "the consumer %r reloads, since a key of %s cannot be read: %r", self._name, self._tables, error
                )
                return Batch([], missed=True), done, newest
        return batch, done, newest._replace(id=rows[-1][0]) if len(rows) == self._most_rows else newest

    def _changes(self, rows: list[Any]) -> Iterator[tuple[float, Change]]:
        """Yield the stored changes as those of the followed models, each with its id."""
        read = partial(_read_value, connections[self._using])
        for number, table, pk, text in (row for row in rows if row[1] in self._own):
            fields = self._models[table]._meta.pk_fields
            key = read(fields[0], pk) if len(fields) == 1 else tuple(map(read, fields, from_json(json.loads(pk))))
            yield number, Change(table, key, text.partition("{")[0])
        for column, model, target in self._routes:
            numbers = {}
            for number, _, pk, text in (row for row in rows if row[1] == table_of(column.model)):
                if column is target:
                    numbers[read(column, pk)] = number
                elif "{" in text or column.model._meta.auto_created:  # the triggers of 0.9.0 record no ends
                    ends = from_json(json.loads(text[text.index("{") :])[column.column.lower()])
                    numbers |= {read(column, end): number for end in ends if end is not None}
            present = QuerySet[Any](model, using=self._using).filter(**{f"{target.attname}__in": [*numbers]})
            for value, key in present.order_by().values_list(target.attname, "pk"):
                yield numbers.get(value, inf), Change(table_of(model), key, "update")

    def _save(self, held: Held, position: _Position) -> None:
        """Store a position, unless a reset has deleted the row. Only a position without tables creates that."""
        insert = f"INSERT OR IGNORE INTO {POSITIONS} (tables, lineage, id, name) VALUES (%s, %s, %s, %s)"
        update = f"UPDATE {POSITIONS} SET tables = %s, lineage = %s, id = %s WHERE name = %s"
        connection = connections[self._using]
        with fenced(connection, held._held), own_cursor(connection) as cursor:
            cursor.execute(update if position.tables else insert, [*position, self._name])

    def _retrying(self, step: Callable[[], T]) -> T:
        """Run a step outside of any transaction, and repeat it during an outage."""
        connection = connections[self._using]
        said = None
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
                if not pause_before(self._deadline, POLL_SECONDS):
                    raise
                if said is not type(error):
                    said = type(error)
                    logger.warning("the consumer %r waits for the database: %s", self._name, error)


def _is_held(held: Held) -> bool:
    try:
        held.check()
    except LockLost:
        return False
    return True


def _with_same_key(model: Any) -> list[Any]:
    """Return a model and the parents whose primary key it shares. Nobody knows the keys of an automatic table."""
    link = model._meta.pk.remote_field
    inherits = link and link.parent_link and link.field.target_field.primary_key
    return [] if model._meta.auto_created else [model, *(_with_same_key(link.model) if inherits else ())]


def _routes(model: Any, followed: Sequence[Any]) -> Iterator[tuple[Any, Any, Any]]:
    """Yield each column whose changes are updates of other rows, with the model and the field that find those."""
    for parent in model._meta.get_parent_list():
        if table_of(parent) not in map(table_of, _with_same_key(model)):
            yield parent._meta.pk, model, parent._meta.pk
    if owners := _owners_of_links(model):
        links = _links(model, owners)
        ends = [(link, to, end) for link, to in links for end in followed if issubclass(end, to)]
        for link, to, end in ends or [(link, to, to) for link, to in links if to is model._meta.auto_created]:
            yield link, end, link.target_field if link.is_relation else to._meta.pk


def _owners_of_links(model: Any) -> list[Any]:
    """Return the models that have a many-to-many field whose links are the rows of ``model``."""
    fields = (field for each in model._meta.apps.get_models() for field in each._meta.local_many_to_many)
    return [
        field.model for field in fields if (link := field.remote_field.through) and table_of(link) == table_of(model)
    ]


def _links(model: Any, owners: list[Any]) -> list[tuple[Any, Any]]:
    """Return each field of a table of links that refers to rows, with the model of those rows."""
    links = [(each, each.related_model._meta.concrete_model) for each in model._meta.fields if each.is_relation]
    generic = [each.fk_field for each in model._meta.private_fields if hasattr(each, "fk_field")]  # django-taggit
    return links + [(model._meta.get_field(name), owner) for name in generic for owner in owners]


def _read_value(connection: Any, field: Any, stored: Any) -> Any:
    """Return a stored key as a query would. Raises ValueError, or what the field raises, if it is malformed."""
    value = stored
    column = field.get_col(field.model._meta.db_table)
    for convert in connection.ops.get_db_converters(column) + column.get_db_converters(connection):
        value = convert(value, column, connection)
    if field.get_prep_value(value) is None:
        raise ValueError(f"{stored!r} is no value of {field}")
    return value
