"""The execution of statements on scratch with regard to row locks: what a statement locks, and whether it waits."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from itertools import chain, islice, takewhile
from typing import NamedTuple

import apsw

from ..determinism.connections import Connection
from ..entry import Footprint, Result, Row, RowLock, RowNames, Statement
from ..errors import StatementError, convert_error
from ..replay.digest import Recorder
from ..replay.execution import run
from ..replay.row_locks import (
    ADMISSION,
    CHANGED,
    EVERYTHING,
    KEY,
    LOCKED,
    MAX_KEYS,
    WHOLE,
    Blocked,
    Holders,
    describe,
    redefined_names,
)
from ..sql.classify import FOR_UPDATE_SKIP_LOCKED, markers
from ..sql.selects import KeyedSelect, parse_locking_select, tables_read
from ..sql.table_keys import TableKeys
from ..text import DDL, has_keyword, masked, target_table, traits
from . import settled
from .pinned_rows import footprint
from .touched_rows import KeysOf, Reference, TouchedRows

_VERB = re.compile(r"\b(INSERT|UPDATE)\b(\s+OR\s+\w+)?", re.IGNORECASE)
_UPSERT = re.compile(r"\bON\s+CONFLICT\s*(\(|DO\b)", re.IGNORECASE)
_SKIPPING = re.compile(
    r"\b((INSERT|UPDATE)\s+OR\s+IGNORE|DO\s+NOTHING|DO\s+UPDATE\b.*\bWHERE)\b", re.IGNORECASE | re.DOTALL
)
_COLLISIONS = {apsw.SQLITE_CONSTRAINT_UNIQUE, apsw.SQLITE_CONSTRAINT_PRIMARYKEY, apsw.SQLITE_CONSTRAINT_ROWID}


class Locker(NamedTuple):
    """A transaction's part in row locking. Every transaction waits for the locks on the rows that it writes.

    A transaction that ``takes_locks`` gets a footprint with each result. An ``exclusive`` one waits for all locks.
    The COMMIT of one that ``locks_parents`` keeps the free parents of its rows while it waits for another.
    """

    transaction: str = ""
    takes_locks: bool = False
    exclusive: bool = False
    locks_parents: bool = False


class Locking:
    """The runner of one trial's statements, if the transaction takes row locks or others have published some.

    After Blocked, a write may be partly done, and the trial must be rolled back. ``undid_changes`` becomes true when
    this class has rolled changes back to a savepoint of its own. With ``all_rows``, even large statements lock their
    rows one by one. They also do if they may meet another transaction's locks.
    """

    def __init__(
        self, connection: Connection, recorder: Recorder, keys_of: KeysOf, locker: Locker, holders: Holders
    ) -> None:
        self._connection = connection
        self._recorder = recorder
        self._keys_of = keys_of
        self._locker = locker
        name, mine = locker.transaction, holders.get(locker.transaction)
        self._holders = holders if len(holders) > (mine is not None) else Holders()
        # Only the rows of tables in which others hold or await a lock are compared one by one.
        self._contended = holders.tables(without=name) | holders.awaited_tables(without=name)
        self._keyed = holders.tables(KEY, without=name)
        if mine is not None and locker.locks_parents:
            self._keyed |= mine.tables  # the parents that it has locked so far
        if mine is not None and mine.wanted is not None and mine.wanted.mode == KEY:
            self._keyed.add(mine.wanted.table)  # an earlier waiter for that row goes first
        self._admitted = not locker.takes_locks or (mine is not None and mine.is_admitted)
        self._references: list[Reference] = []
        self._referring: list[RowLock] = []
        self._settled_references: list[bytes] = []
        self._assigned: defaultdict[str, set[int]] = defaultdict(set)  # the columns that each SQL text has changed
        self.undid_changes = self.all_rows = False

    def run(self, statement: Statement) -> Result:
        """Run a statement. Raises Blocked, and the exceptions of APSW and of user functions."""
        sql, kind = statement.sql, traits(statement.sql)
        if kind.dml and target_table(sql).startswith(("sqlite_", "_raftsqlite_")):
            return run(self._connection, statement)  # the transaction is stepping aside
        if self._locker.exclusive:
            self._acquire([EVERYTHING])
        if kind.dml:
            return self._write(statement)
        if kind.verb in DDL:
            self._acquire(self._whole(redefined_names(sql)))
        elif kind.verb == "SELECT" and markers(sql):
            return self._select(statement)
        return run(self._connection, statement)

    def refers_from(self, encoded: bytes) -> None:
        """Record the settled rows that got references, as ``settled.WRITE_ROWS`` names them."""
        self._settled_references.append(encoded)

    def check_references(self) -> None:
        """Raise Blocked if another transaction has deleted or locked a row to which the trial wrote a reference.

        Even a transaction that takes no locks keeps the rows of those writes while it waits.
        """
        kept = [] if self._locker.takes_locks else self._referring
        self._wait_for(self._parents(), chain(kept, self._free_parents() if self._locker.locks_parents else ()))

    def _parents(self) -> Iterator[RowLock]:
        for encoded in self._settled_references if self._keyed else ():
            yield from settled.parents(self._connection, self._keys_of, encoded, self._keyed)
        yield from (each.parent for each in self._references if each.remains(self._connection))

    def _free_parents(self) -> Iterator[RowLock]:
        for parent in self._parents():
            lock = parent._replace(mode=LOCKED)
            if not self._blocker(parent) and set(self._holders.holding(lock)) <= {self._locker.transaction}:
                yield lock

    def _write(self, statement: Statement) -> Result:
        target, takes_locks = target_table(statement.sql), self._locker.takes_locks
        try:
            with self._savepoint(keep=True) if takes_locks else nullcontext():  # OR FAIL must leave no unlocked rows
                result, touched = self._recorded(statement)
        except apsw.ConstraintError as error:
            if convert_error(error).code in _COLLISIONS and self._connection.in_transaction:
                self._wait_for_colliding(statement)
            raise
        if self._holders:
            locks = touched.locks()
            new = {row.lock for row in touched.rows if row.operation == "INSERT"}
            self._acquire(locks, new)
            found, keeps_all = touched.references(self._keyed), self._locker.locks_parents
            if references := [each for each in found if keeps_all or self._blocker(each.parent)]:
                self._references += references
                # The statement will run again, and may then get other rowids.
                numbered = new.intersection(row.lock for row in touched.rows if row.table.is_named_by_rowid)
                self._referring += [lock for lock in locks if lock not in numbered]
            if _may_skip_rows(statement.sql, self._keys_of(target)):
                self._wait_for_colliding(statement, set(locks))
        if not takes_locks:
            return result
        if statement.expect is None or touched.is_large:  # whose digest omits the unchanged rows and columns
            most_parameters = self._connection.limit(apsw.SQLITE_LIMIT_VARIABLE_NUMBER)
            result.footprint = footprint(touched, result.rowcount, self._assigned[statement.sql], most_parameters)
        else:  # The author has the footprint, and only compares its digest.
            result.footprint = Footprint(digest=touched.digest())
        return result

    def _recorded(self, statement: Statement) -> tuple[Result, TouchedRows]:
        all_rows = self.all_rows or (bool(self._holders) and self._may_meet_locks(statement.sql))
        touched = TouchedRows(self._connection, self._keys_of, statement.sql, all_rows=all_rows)
        return touched.record(lambda: run(self._connection, statement), self._recorder.shadow), touched

    def _may_meet_locks(self, sql: str) -> bool:
        table = self._keys_of(target_table(sql))
        if table is None or table.has_triggers or table.cascades:
            return True
        return table.name in self._contended or any(parent in self._keyed for parent, _, _ in table.parents)

    def _wait_for_colliding(self, statement: Statement, written: Collection[RowLock] = ()) -> None:
        """Raise Blocked if a write collided with a row that another transaction has changed or deleted.

        SQLite does not say which row that was, so the write is tried with OR REPLACE, which deletes the row.
        An UPDATE first queues for its own rows. An INSERT keeps the ``written`` values before the first that it
        skipped.
        """
        table = RowLock(target_table(statement.sql), WHOLE, LOCKED)
        if not self._blocker(table):
            return
        try:
            with self._connection.counters.uncounted(), self._savepoint(keep=False):
                touched = self._recorded(_replacing(statement))[1]
            locks, rows = touched.locks(), {row.lock: row.operation for row in touched.rows}
        except (apsw.SQLError, apsw.ConstraintError, apsw.BindingsError):
            locks, rows = [table], {}  # the row stays unknown, so any changed row of the table counts
        if traits(statement.sql).insert:
            kept = list(takewhile(written.__contains__, (lock for lock in locks if lock not in rows)))
        else:
            kept = [lock for lock, operation in rows.items() if operation == "UPDATE"]
            self._acquire(kept)
        self._wait_for((lock._replace(mode=CHANGED) for lock in locks), kept)

    @contextmanager
    def _savepoint(self, *, keep: bool) -> Iterator[None]:
        """Undo the changes of the block, unless it succeeds and ``keep`` is true."""
        connection, kept = self._connection, False
        connection.execute("SAVEPOINT _raftsqlite_statement")
        try:
            yield
            kept = keep
        finally:
            if connection.in_transaction:
                if not kept:
                    self.undid_changes = True
                    connection.execute("ROLLBACK TO _raftsqlite_statement")
                connection.execute("RELEASE _raftsqlite_statement")

    def _select(self, statement: Statement) -> Result:
        select = parse_locking_select(statement.sql)
        named = {} if select is None else {alias: self._keys_of(table) for alias, table in select.locked.items()}
        tables = {alias: table for alias, table in named.items() if table is not None}
        if select is None or not tables or len(tables) < len(named):
            locks = self._tables_read(statement)
            self._acquire(locks)
            result, existing = run(self._connection, statement), []
        else:
            result, rows = self._select_with_keys(KeyedSelect(select, tables), statement)
            mode = LOCKED if select.no_key else LOCKED | KEY
            locks = [RowLock(table.name, table.identity.key(key), mode) for table, key in rows]
            self._acquire(locks)
            names = (RowNames(each.name, [key for table, key in rows if table is each]) for each in tables.values())
            existing = [each for each in names if each.keys]
        if self._locker.takes_locks:
            result.footprint = Footprint(locks, quick=True, existing=existing)
        return result

    def _tables_read(self, statement: Statement) -> list[RowLock]:
        """Return a lock on each table that a SELECT reads. Raise StatementError if one of them cannot be locked."""
        tables = tables_read(self._connection, statement.sql, statement.parameters)
        if self._locker.takes_locks and (others := sorted(name for name in tables if not self._keys_of(name))):
            why = f"select_for_update() cannot lock {others[0]}, which is a virtual or internal table"
            raise StatementError(0, f"{why}: select the rows of an ordinary table instead", "unsupported")
        return self._whole(tables)

    def _select_with_keys(
        self, keyed: KeyedSelect, statement: Statement
    ) -> tuple[Result, list[tuple[TableKeys, Row]]]:
        """Run a locking read. Return its result, and the table and name of each row that it locks."""
        select, added = keyed.select, len(keyed.columns)
        if self._holders and FOR_UPDATE_SKIP_LOCKED in markers(statement.sql).values():
            result = self._select_free(keyed, statement)
        else:
            sql = select.extended(keyed.columns, (), select.limit, select.offset)
            result = run(self._connection, statement._replace(sql=sql))
        shown = Result((result.columns or ())[:-added], [row[:-added] for row in result.rows])
        return shown, [(keyed.tables[alias], key) for row in result.rows for alias, key in keyed.keys(row)]

    def _select_free(self, keyed: KeyedSelect, statement: Statement) -> Result:
        """Run a SELECT with SKIP LOCKED.

        SQLite sorts first, and returns a spare row for each lock, so that only a few rows need a test. The locks of a
        large transaction count in full only if that proves necessary. If a join repeats locked rows so often that the
        spare rows run out, the SELECT runs again without the locked ones.
        """
        select, names = keyed.select, {table.name for table in keyed.tables.values()}
        others = [holder for name, holder in self._holders.items() if name != self._locker.transaction]
        enough = sum(holder.count_in(name) + 1 for holder in others for name in names)
        spare = min(enough, MAX_KEYS)
        held: dict[str, set[int]] = {}  # decoded only for a second round
        needed = None if select.limit is None else select.offset + select.limit
        none_is_free = any(holder.mode_of(name, WHOLE) for holder in others for name in names)
        locked: dict[tuple[str, Row], None] = {}
        while True:
            limit, known = None if needed is None else needed + spare, len(locked)
            sql = select.extended(keyed.columns, ["0"] if none_is_free else keyed.without(locked), limit, 0)
            result = run(self._connection, statement._replace(sql=sql))
            free = list(islice((row for row in result.rows if self._is_free(keyed, row, locked, held)), needed))
            complete = not has_keyword(select.ending, "LIMIT") if limit is None else len(result.rows) < limit
            if complete or len(free) == needed or (limit is None and len(locked) == known):
                return Result(result.columns, free[select.offset :])
            if limit is not None and spare < enough:
                spare, locked = enough, {}
                held = {name: {key for holder in others for key in holder.keys_in(name)} for name in names}
            else:
                spare *= 2

    def _is_free(
        self, keyed: KeyedSelect, row: Row, locked: dict[tuple[str, Row], None], held: dict[str, set[int]]
    ) -> bool:
        """Return whether a result's row can be locked at once. If not, add the obstacle's name to ``locked``."""
        for alias, key in keyed.keys(row):
            table = keyed.tables[alias]
            lock = RowLock(table.name, table.identity.key(key), LOCKED)
            if lock.key in held.get(table.name, ()) or self._blocker(lock):
                locked[alias, key] = None
                return False
        return True

    def _whole(self, candidates: Iterable[str]) -> list[RowLock]:
        """Return a lock on each of the names that is a table."""
        return [RowLock(name, WHOLE, LOCKED) for name in sorted(candidates) if self._keys_of(name)]

    def _acquire(self, locks: Sequence[RowLock], new: Collection[RowLock] = ()) -> None:
        """Raise Blocked at the first lock that is not free.

        The waiter keeps the earlier locks, so that transactions which lock rows in the same order never deadlock. It
        does not keep the ``new`` rows, whose ids the next INSERT gets.
        """
        if not self._holders:
            return
        if locks and not self._admitted:
            self._wait_for(RowLock(table, WHOLE, ADMISSION) for table in sorted({lock.table for lock in locks}))
            self._admitted = True  # from now on, a transaction that waits for a table may be waiting for this one
        for place, lock in enumerate(locks):
            if lock.table in self._contended or not lock.table:
                earlier = (each for each in islice(locks, place) if each not in new)
                self._wait_for([lock._replace(mode=LOCKED)], earlier)

    def _wait_for(self, requests: Iterable[RowLock], granted: Iterable[RowLock] = ()) -> None:
        for request in requests:
            if other := self._blocker(request):
                raise Blocked(request, list(granted), describe(self._holders, other))

    def _blocker(self, request: RowLock) -> str | None:
        return next(self._holders.blockers(self._locker.transaction, request), None)


def _may_skip_rows(sql: str, table: TableKeys | None) -> bool:
    """Return whether a write may ignore a row that collides with another."""
    if traits(sql).verb == "DELETE":
        return False
    return (table is not None and table.ignores_collisions) or _SKIPPING.search(masked(sql)) is not None


def _replacing(statement: Statement) -> Statement:
    """Return an INSERT or UPDATE with OR REPLACE in place of its own handling of collisions."""
    sql, parameters = statement[:2]
    code = masked(sql)
    if (verb := _VERB.search(code)) is None:
        return statement
    end = len(sql) if (upsert := _UPSERT.search(code)) is None else upsert.start()
    if isinstance(parameters, Sequence):
        parameters = parameters[: len(parameters) - code.count("?", end)]
    return statement._replace(sql=f"{sql[: verb.end(1)]} OR REPLACE {sql[verb.end() : end]}", parameters=parameters)
