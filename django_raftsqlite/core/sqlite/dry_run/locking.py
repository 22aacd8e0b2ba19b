"""The dry run of a statement, which finds the row locks that it needs. Taking them is up to the caller."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from itertools import takewhile
from typing import Any

import apsw

from .. import service_tables
from ..determinism import clock
from ..determinism.connections import SQLiteConnection
from ..determinism.vfs import raise_dropped
from ..entry import AccessSet, Found, NewIds, Result, RowLock, Statement, rowcount_digest, unpack
from ..errors import StatementError, convert_error
from ..lock_modes import KEY, LOCKED, PROBE, WHOLE
from ..replay.digest import Recorder
from ..replay.execution import run
from ..sql.classify import markers
from ..sql.judgement import Judge, Judgement
from ..sql.selects import locks_no_keys, parse_locking_select, split_key, tables_read
from ..text import masked, traits
from .commands import Replay
from .passing import OthersLocks, passes
from .pinned_rows import access_set
from .reread_rows import RereadRows, can_reread
from .touched_rows import KeysOf, TouchedRows

_VERB = re.compile(r"\b(INSERT|UPDATE)\b(\s+OR\s+\w+)?", re.IGNORECASE)
_UPSERT = re.compile(r"\bON\s+CONFLICT\s*(\(|DO\b)", re.IGNORECASE)
_COLLISIONS = {apsw.SQLITE_CONSTRAINT_UNIQUE, apsw.SQLITE_CONSTRAINT_PRIMARYKEY, apsw.SQLITE_CONSTRAINT_ROWID}


def replay(connection: SQLiteConnection, command: Replay, prepare: Callable[[str], object] = str) -> Result:
    """Run the statements that repeat a write set's row-local writes. ``prepare`` first gets each one's SQL.

    The result's ``rowcount`` is 0 if a statement has changed another number of rows than expected, and otherwise -1.
    """
    try:
        for encoded in command.encoded:
            for sql, parameters, moment, seed, expect in unpack(encoded):
                prepare(sql)
                clock.enter(moment, seed)
                connection.execute(sql, parameters)
                if expect is not None and rowcount_digest(connection.changes()) != expect:
                    return Result(rowcount=0)
    finally:
        clock.leave()
        raise_dropped()
    return Result()


def with_new_ids(
    connection: SQLiteConnection, keys_of: KeysOf, judgement: Judgement, execute: Callable[[], Result]
) -> Result:
    """Call ``execute``, and put the ids that an INSERT has used up into the result's ``new_ids``.

    The connection's last rowid is cleared before an INSERT, so that the result shows only a rowid that this one made.
    """
    if not judgement.is_insert:
        return execute()
    # A statement that calls last_insert_rowid() or the like must see its author's rowid instead.
    if not judgement.counters:
        connection.counters.forget_rowid()
    table = keys_of(judgement.target)
    if table is None or not table.automatic or table.name.startswith(service_tables.PREFIX):
        return execute()
    before: Any = connection.execute(table.highest_id, (table.name,)).get
    result = execute()
    if (after := connection.execute(table.highest_id, (table.name,)).get) > before:
        result.new_ids = NewIds(table.name, table.automatic, before + 1, after, table.reservable)
    return result


class Locking:
    """The runner of one transaction's statements, which gives each write and locking read an access set.

    If the transaction ``takes_locks``, a write's access set also says how to repeat the write, if possible by SQL
    that names its rows and values. A failed write is then undone completely. On a private view (``is_view``), undoing
    it is left to the caller, and a large write raises LargeWrite.

    ``undid_changes`` becomes true when this class has rolled changes back to a savepoint of its own.
    """

    def __init__(
        self,
        connection: SQLiteConnection,
        recorder: Recorder,
        keys_of: KeysOf,
        judge: Judge,
        *,
        takes_locks: bool,
        is_view: bool = False,
    ) -> None:
        self._connection = connection
        self._recorder = recorder
        self._keys_of = keys_of
        self._judge = judge
        self._takes_locks = takes_locks
        self._is_view = is_view
        self._others: OthersLocks = {}
        # For each SQL text, the positions of the columns that it has changed so far. The rewritten form sets all of
        # them, so that a loop's writes keep one shape, and can be merged.
        self._assigned: defaultdict[str, set[int]] = defaultdict(set)
        self.undid_changes = False

    def run(self, statement: Statement, judgement: Judgement, others: OthersLocks | None = None) -> Result:
        """Run a statement. Raises StatementError, and the exceptions of APSW and of user functions.

        ``others`` has the keys that other transactions have locked, by table. A large write locks whole tables,
        unless it may meet one of those locks. It then locks single rows.
        """
        self._others = others or {}
        sql = statement.sql
        if judgement.operation and not judgement.target.startswith("sqlite_"):
            return self._write(statement, judgement)
        if markers(sql) and traits(sql).verb == "SELECT":
            return self._select(statement)
        locks = self._whole(judgement.redefined) if judgement.redefined else None
        result = run(self._connection, statement)
        result.access_set = AccessSet(locks) if locks else None
        return result

    def _write(self, statement: Statement, judgement: Judgement) -> Result:
        try:
            # After some errors, SQLite keeps the rows that the write had already changed. They would have no locks.
            with self._savepoint(keep=True) if self._takes_locks and not self._is_view else nullcontext():
                result, touched = self._recorded(statement, judgement, may_pass=self._takes_locks)
                if touched.needs_reread and self._takes_locks and can_reread(touched):
                    result, touched = self._reread(statement, touched)
        except apsw.ConstraintError as error:
            failure = convert_error(error)
            if failure.code in _COLLISIONS and self._connection.in_transaction:
                failure.access_set = self._colliding(statement, judgement)
            raise failure from error
        locks = touched.locks()
        found = touched.found()
        if judgement.may_have_skipped_rows(result.rowcount):
            colliding = self._colliding(statement, judgement, set(locks))
            locks = [*colliding.locks, *locks]
            found = colliding.found or found
        result.access_set = AccessSet(locks, list(touched.references()), found=found)
        if self._takes_locks:
            most = self._connection.limit(apsw.SQLITE_LIMIT_VARIABLE_NUMBER)
            # Reread rows lack the values of columns that this run has not set, so no others can be written.
            assigned = set[int]() if touched.is_reread else self._assigned[statement.sql]
            result.access_set = access_set(result.access_set, touched, result.rowcount, assigned, most)
            # A statement with ``expect`` is being replayed, and the replay compares the digest.
            if statement.expect is not None and not result.access_set.digest:
                result.access_set = result.access_set._replace(digest=touched.digest())
        return result

    def _recorded(
        self, statement: Statement, judgement: Judgement, *, may_pass: bool = False
    ) -> tuple[Result, TouchedRows]:
        all_rows = bool(self._others) and self._may_meet_locks(judgement.target)
        touched = TouchedRows(self._connection, self._keys_of, judgement, all_rows=all_rows, only_small=self._is_view)
        proof = partial(passes, self._connection, self._others) if all_rows and may_pass else None
        return touched.record(partial(run, self._connection, statement), self._recorder.shadow, proof), touched

    def _reread(self, statement: Statement, first: TouchedRows) -> tuple[Result, TouchedRows]:
        """Undo a run that was too large to record, and read its rows before and after another."""
        self._undo_statement()
        reread = RereadRows(self._connection, first)
        result, touched = self._recorded(statement, first.judgement)
        if touched.needs_reread:
            reread.name_rows(touched)
        return result, touched

    def _may_meet_locks(self, target: str) -> bool:
        """Return whether a write to ``target`` may need a lock in a table where other transactions have locks."""
        table = self._keys_of(target)
        if table is None or table.has_triggers or table.cascades:
            return True
        return not {"", table.name, *(parent for parent, _, _ in table.parents)}.isdisjoint(self._others)

    def _colliding(self, statement: Statement, judgement: Judgement, written: Collection[RowLock] = ()) -> AccessSet:
        """Return the locks for a write that has collided with existing rows, on a primary key or a unique value.

        Another transaction may be changing such a row, and so ending the collision. The write therefore *probes* the
        row: it waits for the row's writer, but takes no lock. SQLite does not say which rows collided. So the write
        is tried with OR REPLACE, which deletes exactly those, and is then undone.

        Some locks come before the probes. An UPDATE first locks the rows that it updates. An INSERT first locks the
        unique values that it has ``written`` before the first that it skipped. If an INSERT of the values a, b and c
        has skipped b, it locks a, and then probes b. The caller adds the lock on c.
        """
        if (touched := self._replaced(_replacing(statement), judgement)) is None:
            # The rows are unknown, so wait for the writers of any row of the table.
            return AccessSet([RowLock(judgement.target, WHOLE, PROBE)])
        locks = touched.locks()
        rows = {row.lock: row for row in touched.rows}
        if judgement.is_insert:
            kept = list(takewhile(written.__contains__, (lock for lock in locks if lock not in rows)))
        else:
            kept = [lock for lock, row in rows.items() if row.operation == "UPDATE"]
        numbered = (lock for lock, row in rows.items() if row.operation == "INSERT" and row.table.reservable)
        own = {lock[:2] for lock in (*numbered, *written)}
        probes = (lock._replace(mode=PROBE) for lock in locks if lock[:2] not in own)
        return AccessSet([*kept, *probes], found=touched.found())

    def _replaced(self, rewritten: Statement, original: Judgement) -> TouchedRows | None:
        """Try a write that was ``rewritten`` with OR REPLACE, undo it, and return the rows that it touched.

        Return None if it fails, or if SQLite reads the new text as another operation, or as one that still skips rows
        or is an upsert.
        """
        with suppress(apsw.SQLError, apsw.ConstraintError, apsw.BindingsError, StatementError):
            judgement = self._judge.check(rewritten.sql)
            is_same = (judgement.operation, judgement.target) == (original.operation, original.target)
            if is_same and not (judgement.collisions.skips or judgement.is_upsert):
                with self._connection.counters.uncounted(), self._savepoint(keep=False):
                    return self._recorded(rewritten, judgement)[1]
        return None

    @contextmanager
    def _savepoint(self, *, keep: bool) -> Iterator[None]:
        """Undo the changes of the block, unless it succeeds and ``keep`` is true."""
        connection = self._connection
        kept = False
        connection.execute("SAVEPOINT _raftsqlite_statement")
        try:
            yield
            kept = keep
        finally:
            if connection.in_transaction:
                if not kept:
                    self._undo_statement()
                connection.execute("RELEASE _raftsqlite_statement")

    def _undo_statement(self) -> None:
        self.undid_changes = True
        self._connection.execute("ROLLBACK TO _raftsqlite_statement")

    def _select(self, statement: Statement) -> Result:
        """Run a SELECT ... FOR UPDATE, and return its result with the locks that it needs.

        The key columns of the locked tables are added to the SELECT, and removed from its result. If that is not
        possible, the statement locks the whole of each table that it reads.
        """
        select = parse_locking_select(statement.sql)
        named = {} if select is None else {alias: self._keys_of(table) for alias, table in select.locked.items()}
        tables = {alias: table for alias, table in named.items() if table is not None}
        if select is None or not tables or len(tables) < len(named):
            locks = self._tables_read(statement)
            result = run(self._connection, statement)
            result.access_set = AccessSet(locks, is_row_local=True)
            return result
        columns = {alias: table.identity.expressions for alias, table in tables.items()}
        added = sum(map(len, columns.values()))
        mode = LOCKED if select.no_key else LOCKED | KEY
        keyed = run(self._connection, statement._replace(sql=select.with_columns(columns)))
        found = Found(columns, [row[-added:] for row in keyed.rows])
        rows = [(tables[alias], key) for each in found.keys for alias, key in split_key(columns, each)]
        result = Result((keyed.columns or ())[:-added], [row[:-added] for row in keyed.rows])
        result.access_set = AccessSet(
            [RowLock(table.name, table.identity.key(key), mode) for table, key in rows],
            found=found,
            is_row_local=True,
            rows=[(table.name, key, None) for table, key in rows],
        )
        return result

    def _tables_read(self, statement: Statement) -> list[RowLock]:
        """Return a lock on each table that a SELECT reads. Raise StatementError if one of them cannot be locked."""
        tables = tables_read(self._connection, statement.sql, statement.parameters)
        if self._takes_locks and (others := sorted(name for name in tables if not self._keys_of(name))):
            why = f"select_for_update() cannot lock {others[0]}, which is a virtual or internal table"
            raise StatementError(0, f"{why}: select the rows of an ordinary table instead", "unsupported")
        return self._whole(tables, LOCKED if locks_no_keys(statement.sql) else LOCKED | KEY)

    def _whole(self, candidates: Iterable[str], mode: int = LOCKED) -> list[RowLock]:
        """Return a lock on each of the names that is a table."""
        return [RowLock(name, WHOLE, mode) for name in sorted(candidates) if self._keys_of(name)]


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
