"""The private views on which read committed transactions run, and a process's pool of them."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import apsw

from ...common.interruptions import Condition
from ...common.shortages import is_shortage
from ..determinism.functions import Registrar
from ..determinism.names import scan
from ..entry import NewIds, Result, Statement
from ..errors import convert_error
from ..file.private_connection import PrivateConnection
from ..replay.digest import Recorder
from ..replay.write_sets import hash_definition, reservation
from ..service_tables import PREFIX
from ..sql.judgement import Judge, refusals_of_schema
from ..sql.pragmas import StatePragmas
from ..sql.table_keys import TableKeys, read_table_keys
from ..text import ONE_ROW, target_table
from .commands import Replay
from .locking import Locking, replay, with_new_ids
from .touched_rows import LargeWrite

logger = logging.getLogger("django_raftsqlite.sqlite")

VIEWS_KEPT = 8
"""The number of views that a process keeps open. It opens more only for statements that have waited for one."""
VIEW_WAIT_SECONDS = 0.1
"""How long a statement waits for an idle view while VIEWS_KEPT are in use, before it opens another."""


class NoView(Exception):
    """A transaction has outgrown its private view, or none can be opened."""


class Catalog:
    """A cache of the tables' keys and hashed definitions, for one version of the schema.

    Threads share it without a lock. If two of them miss the same table, both read it, and store the same value.
    """

    def __init__(self, lineage: bytes, definitions: int) -> None:
        self.lineage = lineage
        self.definitions = definitions
        self._keys: dict[str, TableKeys] = {}
        self._hashes: dict[str, int] = {}

    def keys_of(self, connection: apsw.Connection, table: str) -> TableKeys | None:
        """Return the keys of an ordinary table. The connection must see this version of the schema."""
        if table not in self._keys and (keys := read_table_keys(connection, table)) is not None:
            self._keys[table] = keys
        return self._keys.get(table)

    def hash_of(self, connection: apsw.Connection, table: str) -> int:
        """Return the hash of a table's definition."""
        if table not in self._hashes:
            self._hashes[table] = hash_definition(connection, table)
        return self._hashes[table]


class CommittedState(NamedTuple):
    """A ``reader`` in a transaction, with the ``applied`` log index and the ``catalog`` of its snapshot."""

    reader: apsw.Connection
    applied: int
    catalog: Catalog


class View:
    """A snapshot of the database, on which one transaction's writes are replayed. Nothing here can commit.

    - ``borrower`` is the transaction that uses the view now, or None if the view is idle.
    - ``content`` is a token that a transaction sets to say which writes the view holds. With the same token, it gets
      this view back for its next statement, and needs no replay if nothing was committed meanwhile.
    - ``committed`` describes the snapshot without those writes.
    - ``generation`` identifies the database file. It changes when the file is replaced.
    """

    committed: CommittedState

    def __init__(self, pool: ViewPool, private: PrivateConnection, generation: int) -> None:
        self.borrower: object = None
        self.content: object = None
        self.generation = generation
        self.private = private
        self._pool = pool
        self._connection = private.connection
        self._foreign = self._connection.registry.foreign
        self._judge = Judge(self._connection)
        self._pragmas = StatePragmas(self._connection, self._judge.forget)
        self._recorder = Recorder(self._connection)
        self._catalog: Catalog | None = None
        self._can_undo = False

    def reset(self, pragmas: Mapping[str, int]) -> None:
        """Discard all writes, and move to the newest snapshot. Raises apsw.Error."""
        self.content = None
        self._can_undo = False
        self.private.refresh()
        self._pragmas.transaction_ended()
        self._pragmas.set_outside(pragmas)
        self.private.begin()
        self._pragmas.set_within(pragmas)
        self._connection.counters.restart(marked=True, steady=True)
        self.committed = self._pool.state_of(self.private.source)
        if self.committed.catalog is not self._catalog:
            self._catalog = self.committed.catalog
            self._connection.execute("SELECT 1 FROM sqlite_schema LIMIT 0")  # which loads the new schema
            self._recorder.schema_changed()
            self._judge.forget()
        self._locking = Locking(
            self._connection, self._recorder, self._keys_of, self._judge, takes_locks=True, is_view=True
        )

    def _keys_of(self, table: str) -> TableKeys | None:
        return self.committed.catalog.keys_of(self._connection, table)

    def execute(self, command: Statement | Replay) -> Result:
        """Run a command. A statement gets an access set.

        Raises StatementError, LargeWrite, NoView and apsw.InterruptError.
        """
        assert self.private.source.in_transaction, "a view must not be used without its snapshot"
        if isinstance(command, Statement) and self._connection.registry.may_register(command.sql):
            raise NoView
        try:
            if isinstance(command, Replay):
                return replay(self._connection, command)
            judgement = self._judge.check(command.sql)
            run = partial(self._locking.run, command, judgement)
            return with_new_ids(self._connection, self._keys_of, judgement, run)
        except (LargeWrite, apsw.InterruptError):
            raise
        except Exception as error:
            converted = convert_error(error)
            if self.private.is_full:
                raise NoView from error
            raise converted from error

    def names_foreign_code(self, sql: str) -> bool:
        """Return whether a statement names a function, collation or module of the project or of an extension."""
        return bool(self._foreign) and not self._foreign.isdisjoint(scan(sql).words)

    def inserts_alone(self, sql: str) -> bool:
        """Return whether an INSERT of values is unaffected by the transaction's earlier writes, unless it collides.

        Such an INSERT can run on a view that lacks those writes.
        """
        table = self._keys_of(target_table(sql))
        if table is None or not table.is_plain or table.name.startswith(PREFIX) or self.names_foreign_code(sql):
            return False
        return table.reservable or not table.is_named_by_rowid

    def mark(self) -> None:
        """Set the point to which :meth:`undo` returns."""
        self._connection.execute("RELEASE mark; SAVEPOINT mark" if self._can_undo else "SAVEPOINT mark")
        self._can_undo = True

    def undo(self) -> None:
        """Undo the writes since :meth:`mark`."""
        self._connection.execute("ROLLBACK TO mark")

    def next_id(self, sql: str) -> NewIds | None:
        """Return the id that an INSERT of one row would take from its table's AUTOINCREMENT counter.

        Return None for any other statement, and if the INSERT may need more locks than that id, as for a unique value
        or a trigger. The caller can then not ask for the locks before the dry run.
        """
        table = self._keys_of(target_table(sql)) if ONE_ROW.fullmatch(sql) else None
        if table is None or not (table.automatic and table.reservable) or table.uniques or table.has_triggers:
            return None
        first = self._connection.execute(table.highest_id, (table.name,)).get + 1
        return None if table.name.startswith(PREFIX) else NewIds(table.name, table.automatic, first, first, True)

    def continue_ids_from(self, table: str, first: int) -> None:
        """Make ``first`` the next id of a table with AUTOINCREMENT, unless its counter is higher already."""
        with self._connection.counters.uncounted():
            for write in reservation(table, first - 1):
                self._connection.execute(*write)
                if self._connection.changes():
                    break

    @property
    def in_transaction(self) -> bool:
        """Whether SQLite has not rolled the view back, as it does for OR ROLLBACK."""
        return self._connection.in_transaction

    @property
    def violates_foreign_keys(self) -> bool:
        """Whether a deferred foreign key is violated."""
        return bool(self._connection.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0])


class ViewPool:
    """The private views of one process on one file. Thread-safe.

    A view is only a cache: its writes can always be replayed on another. It is lent for one statement, and holds no
    snapshot in between. ``permit`` returns the file's generation, or raises while the file must not be read, as for
    the :class:`~..file.readers.ReaderPool`. A forked child must neither use nor close the pool.
    """

    def __init__(self, path: Path, registrars: Iterable[Registrar], permit: Callable[[], int]) -> None:
        self._path = path
        self._registrars = tuple(registrars)
        self._permit = permit
        self._changed = Condition()
        self._views: list[View] = []  # the most recently used is last
        # The borrowers that are opening a new view. Each counts against VIEWS_KEPT already.
        self._openers: set[object] = set()
        self._catalog = Catalog(b"", 0)
        self._closed = self._has_warned = False

    def state_of(self, reader: apsw.Connection) -> CommittedState:
        """Describe the snapshot of a reader's transaction."""
        definitions = "SELECT value FROM _raftsqlite_meta WHERE key = 'definitions'"
        row: Any = reader.execute(f"SELECT applied_index, lineage, ({definitions}) FROM _raftsqlite_state").get
        catalog = self._catalog
        version = (row[1], int.from_bytes(row[2] or b"", "big"))
        if (catalog.lineage, catalog.definitions) != version:
            catalog = self._catalog = Catalog(*version)
        return CommittedState(reader, row[0], catalog)

    def borrow(self, borrower: object, content: object, pragmas: Mapping[str, int]) -> View:
        """Lend a view of the newest snapshot. It has the wanted ``content`` if possible, and is otherwise empty.

        Raises NoView, and any exception of ``permit``.
        """
        generation = self._permit()
        while (view := self._take(borrower, content)) is not None:
            with suppress(apsw.Error):
                if view.generation == generation:
                    if view.content is not content or not view.private.resume():
                        view.reset(pragmas)
                    return view
            self.discard(borrower)
        try:
            view = View(self, PrivateConnection(self._path, self._registrars), generation)
            view.borrower = borrower
            with self._changed:
                self._views.append(view)
            view.reset(pragmas)
        except apsw.Error as error:
            self.discard(borrower)
            if not (self._has_warned or is_shortage(error)):
                self._has_warned = True
                logger.warning("transactions run one at a time, since %s has no private view: %s", self._path, error)
            raise NoView from error
        finally:
            self._openers.discard(borrower)
        return view

    def refusals_of_schema(self) -> list[tuple[str, str]]:
        """Return each table or view whose definition makes writes be refused, with why. Raises as :meth:`borrow`."""
        borrower = object()
        try:
            return list(refusals_of_schema(self.borrow(borrower, borrower, {}).private.connection))
        finally:
            self.discard(borrower)

    def _take(self, borrower: object, content: object) -> View | None:
        """Reserve an idle view for ``borrower``, or return None if the caller should open another.

        The order of preference is a view with the wanted ``content``, one with no content, a new one if there is
        room, and the least recently used one, whose content is then lost.
        """
        with self._changed:
            if self._views and (last := self._views[-1]).content is content and last.borrower is None:
                last.borrower = borrower
                return last
            self._changed.wait_for(lambda: self._has_room() or self._idle(), VIEW_WAIT_SECONDS)
            idle = self._idle()
            best = [view for view in idle if view.content is content] or [v for v in idle if v.content is None]
            if not best and (self._has_room() or not idle):
                self._openers.add(borrower)
                return None
            view = best[-1] if best else idle[0]
            view.borrower = borrower
            self._views = [*(each for each in self._views if each is not view), view]
            return view

    def _idle(self) -> list[View]:
        return [view for view in self._views if view.borrower is None]

    def _has_room(self) -> bool:
        return len(self._views) + len(self._openers) < VIEWS_KEPT

    def give_back(self, view: View) -> None:
        """Release a view's snapshot, and let others use the view."""
        view.private.suspend()
        with self._changed:
            if not self._closed and (len(self._views) <= VIEWS_KEPT or len(self._idle()) < VIEWS_KEPT):
                view.borrower = None
                self._changed.notify()
                return
        self.discard(view.borrower)

    def forget(self, content: object) -> None:
        """Mark the views that hold ``content`` as free for any transaction, since those writes are outdated."""
        for view in tuple(self._views):
            if view.content is content:
                view.content = None

    def discard(self, borrower: object) -> None:
        """Close a borrower's view, which a failure may have left in any state."""
        with self._changed:
            self._openers.discard(borrower)
            views = [view for view in self._views if view.borrower is borrower]
        for view in views:
            view.private.close()
            with self._changed:
                self._views.remove(view)

    def interrupt(self, borrower: object) -> None:
        """Interrupt the statement that a borrower is running."""
        with self._changed, suppress(apsw.ConnectionClosedError):
            for view in self._views:
                if view.borrower is borrower:
                    view.private.connection.interrupt()

    def close(self) -> None:
        """Close the idle views now, and each of the others when it is given back."""
        with self._changed:
            self._closed = True
            for view in self._idle():
                view.borrower = self
        self.discard(self)
