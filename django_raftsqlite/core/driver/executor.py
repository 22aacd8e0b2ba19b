"""The routing of each statement: to a local reader, to the open transaction, or through the node."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar, cast

import apsw

from ..common.clock import monotonic
from ..common.interruptions import interruptible, is_waiting, on_interruption, raise_if_interruption
from ..common.priority import ReadThrottle
from ..exceptions import (
    CommitOutcomeUnknown,
    Error,
    IntegrityError,
    LeaseTimeout,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    TransactionConflict,
)
from ..node.api import LeaseLost, LockTimeouts, Moved, NeedsDryRun, Node
from ..node.messages.locks import Access
from ..sqlite.determinism.capabilities import c_functions_of_statement
from ..sqlite.determinism.connections import SQLiteConnection
from ..sqlite.determinism.functions import NO_ROW
from ..sqlite.entry import Base, Counts, Fence, Parameters, Result, RowLock, Statement
from ..sqlite.errors import StatementError
from ..sqlite.sql import pragmas
from ..sqlite.sql.classify import Classified, Kind, classify, classify_read, may_count, private_names
from ..sqlite.sql.direct_writes import Schema
from ..sqlite.tables import read_base
from ..sqlite.text import DEFINING, DML, QUERIES, has_keyword, masked, statements, traits
from . import imitation
from .counting import Counting, Inserted
from .errors import (
    from_reader,
    from_statement,
    operational,
    private_write_too_late,
    read_only_error,
    refuse_unless_reading,
)
from .freshness import LOCAL, Freshness, ensure
from .functions.capabilities import (
    all_have_new_functions,
    refuse_if_members_differ,
    refuse_too_new_function,
    too_new_function,
)
from .functions.local import Functions
from .literals import MAX_PARAMETERS, with_literals
from .locking.owner import RowLocked
from .read_committed.provisional_rowids import forget_committed_rowids, refuse_last_rowid, refuse_new_rowids
from .read_committed.transaction import ReadCommittedTransaction
from .reading import Answer, Reader, Readers, bind, moment
from .script import Read
from .serializable import SerializableTransaction
from .states import TransactionState
from .transaction import Transaction, read_from_file
from .types import adapt_all
from .waiting.deadline import Deadline, Limits, wait_for_write_lock
from .waiting.modes import POLICIES, UNDER_WRITE_LOCK, Mode, Policy
from .waiting.warning import WARN_AFTER_SECONDS, caller, warn_if_others_waited

_T = TypeVar("_T")

_ON_TABLES = QUERIES | DEFINING
_LOG_TIME = re.compile(r"\braftsqlite_time\s*\(\s*\)", re.IGNORECASE)


class Executor:
    """The executor of one Connection's statements. The caller holds the Connection's lock.

    Each statement may run on a different SQLite connection. The executor therefore keeps all state that affects a
    statement's meaning: pragmas such as ``foreign_keys``, open savepoints and the transaction.

    - ``functions`` tracks which SQLite connections have a given function, collation or module.
    - ``begin_word`` is None in autocommit mode. Otherwise an INSERT, UPDATE or DELETE outside a transaction begins
      one implicitly, and ``begin_word`` is the word after that BEGIN, such as "IMMEDIATE" or "".
    - With ``is_like_psycopg``, a savepoint or a change of the schema also begins a transaction implicitly, and a
      COMMIT that violates a constraint ends the transaction.
    - ``must_stay()`` is true within a TestCase, whose transaction keeps the write lock. ``is_between_blocks()`` is
      true there while the tested code has no atomic block of its own open.
    """

    def __init__(
        self,
        node: Node,
        readers: Readers,
        *,
        timeout: float,
        reads: Callable[[], Freshness] | None,
        transaction_mode: str | None,
        committed: Callable[[], None] | None = None,
        patient: bool = True,
    ) -> None:
        self.read_committed = False
        self.relaxes_immediate = False
        self.is_like_psycopg = False
        self.read_only = False
        self._patient = patient
        # Whether a statement is under way, so that _alone() refuses another. False while a statement runs on a
        # reader, since a SQL function may then run further statements.
        self._is_busy = False
        # The state on which an ended transaction ran, which may include COMMITs that this node's file still lacks.
        # The next read waits for their outcome, so that what the application has seen does not vanish again.
        self._seen: Base | None = None
        # The value of _seen for which a read has waited already.
        self._awaited: Base | None = None
        self.timeout = timeout
        self.transaction: Transaction | None = None
        self.begin_word: str | None = None
        self.functions = Functions(readers)
        self.trace: Callable[[str], object] | None = None
        self.write_observers: list[Callable[[str], object]] = []
        self.fences: Sequence[Fence] = ()
        self.must_stay: Callable[[], bool] = lambda: False
        self.is_between_blocks: Callable[[], bool] = lambda: False
        self._tested_block = imitation.Block()
        self.counting = Counting()
        self._node = node
        self._readers = readers
        self._read_throttle = ReadThrottle()
        self._reads = reads
        self._committed = committed or (lambda: None)
        self._transaction_mode = transaction_mode or ""
        self._pragmas: dict[str, int] = {}

    def _new_deadline(self) -> Deadline:
        apply_timeout = self._node.config.apply_timeout
        return Deadline(
            Limits.of(self.timeout, apply_timeout, read_committed=self.read_committed, patient=self._patient)
        )

    def finish(self, action: Callable[[], None]) -> None:
        """Run ``action``, such as a commit or rollback, which may end the open transaction.

        If the transaction has ended, return to autocommit mode. If a write was, or may have been, committed, call the
        ``committed`` callback.
        """
        transaction = self._opened
        try:
            action()
        except BaseException as error:
            self._note_unknown(error)
            is_open = transaction.state is not TransactionState.OVER
            if is_open and self.is_like_psycopg and isinstance(error, IntegrityError):
                transaction.rollback()
            raise
        finally:
            if transaction.state is TransactionState.OVER:
                self.transaction = None
                self._seen = transaction.seen or self._seen
            if transaction.committed:
                if transaction.schema_words:
                    self._readers.forget_schema()
                self._committed()

    def _note_unknown(self, error: BaseException) -> None:
        # An interruption (KeyboardInterrupt, a timeout's signal) also leaves the outcome unknown.
        if isinstance(error, CommitOutcomeUnknown) or not isinstance(error, Error):
            self._committed()

    def _recover(self, interruption: BaseException) -> None:
        self._is_busy = False
        if self.transaction is not None:
            self.finish(partial(self.transaction.interrupted, interruption))
        self._readers.recover()

    def _alone(self, action: Callable[..., _T], *arguments: Any) -> _T:
        """Call ``action``, or raise ProgrammingError if this connection is in the middle of another statement.

        That happens if a signal handler or a finalizer uses the connection. The interrupted statement may hold a
        mutex, or have a transaction half changed. The call is allowed only if that statement has no transaction, and
        was interrupted in a wait.
        """
        if (was_busy := self._is_busy) and (self.transaction is not None or not is_waiting()):
            raise ProgrammingError(
                "This connection is in the middle of a statement. A signal handler or finalizer must not use it:"
                " let the handler set a flag, or raise an exception."
            )
        try:
            self._is_busy = True
            return action(*arguments)
        finally:
            # If a handler's call has left a transaction open, the handler began it, and must be able to go on with
            # it.
            self._is_busy = was_busy and self.transaction is None

    @interruptible
    def commit(self) -> None:
        """Commit the open transaction, if there is one."""
        if self.transaction is not None:
            self._alone(self.finish, self.transaction.commit)

    @interruptible
    def rollback(self) -> None:
        """Roll back the open transaction, if there is one."""
        if self.transaction is not None:
            self._is_busy = False  # a signal handler may close the connection at any time
            self._alone(self.finish, self.transaction.rollback)

    @interruptible
    def run(self, sql: str, parameters: Any) -> Answer:
        """Run one statement."""
        return self._alone(self._run, sql, parameters)

    def _run(self, sql: str, parameters: Any) -> Answer:
        if type(parameters) in (tuple, list) and len(parameters) > MAX_PARAMETERS:
            sql, parameters = with_literals(sql, parameters)
        home = self._readers.home or self._readers.current()
        try:
            classified = classify(home.connection, sql)
            if classified.kind is Kind.READ and self.transaction is not None:
                classified = self._with_hidden_counting(self.transaction, sql, classified)
        except Exception as error:
            raise_if_interruption(error)
            classified = self._classified_after(error, sql)
        if self.trace is not None:
            self.trace(sql)
        if self.read_only:
            refuse_unless_reading(classified)
            if classified.pragma == ("query_only", None):
                return Answer((("query_only", None),), [(1,)])
        if (inserted := self.counting.inserted) is not None and inserted.is_provisional:
            refuse_last_rowid(self._readers, sql, classified)
        transaction = self.transaction
        if transaction is not None:
            classified = self._admitted_to(transaction, sql, parameters, classified)
            if classified.kind is Kind.READ:
                return self._read_in(self._opened, sql, parameters, classified)
        elif classified.for_update:
            return self._begin_with_locking_read(sql, parameters, classified)
        elif classified.kind is Kind.READ:
            return self._read_alone(home, sql, parameters, classified)
        return _RUN[classified.kind](self, sql, parameters, classified)

    def _admitted_to(self, transaction: Transaction, sql: str, parameters: Any, classified: Classified) -> Classified:
        """Prepare ``transaction`` for a statement, and return its classification there. Raise if it must not run."""
        transaction.deadline.restart()
        if classified.kind is not Kind.ROLLBACK:
            transaction.check()
        forget_committed_rowids(transaction, self.is_between_blocks)
        refuse_new_rowids(self._readers, transaction, sql, classified)
        if (classified.private or transaction.schema_words) and self.must_stay():
            return self._in_test_case(transaction, sql, parameters, classified)
        return classified

    def _in_test_case(
        self, transaction: Transaction, sql: str, parameters: Any, classified: Classified
    ) -> Classified:
        """Reclassify a TestCase's statement that may use temporary tables, or raise what production would raise."""
        is_new = classified.private and classified.keyword == "CREATE" and self._readers.drop_empty_private_schema()
        if not (is_new or imitation.has_temporary_tables(transaction)) or classified.keyword not in _ON_TABLES:
            return classified
        transaction = self._able_to_write(transaction)
        transaction.write(self._pragmas, reason=sql)
        schemas = imitation.schemas_of(transaction, sql, self._adapted(sql, parameters))
        block = None if self.is_between_blocks() else self._tested_block
        imitation.refuse_as_in_production(transaction, block, schemas)
        if classified.kind is Kind.READ:
            return classified
        return replace(classified, kind=Kind.WRITE, private=not imitation.is_replicated_write(schemas))

    def _with_hidden_counting(self, transaction: Transaction, sql: str, classified: Classified) -> Classified:
        """Mark a transaction's read as ``counting`` if it may call `changes()` or a related function via a view."""
        if transaction.is_writing or classified.for_update or transaction.policy.reads_take_lock:
            # A dry run knows those counters only if they are sent along, so a new view must not be missed.
            self._readers.check_schema()
        schema = self._readers.schema()
        if transaction.defines_counting or transaction.schema_words & {"view", "rename"}:
            is_counting = transaction.defines_counting or schema.views_count
        else:
            is_counting = schema.may_hide_counting(sql)
        return replace(classified, counting=True) if is_counting else classified

    def _begin_with_locking_read(self, sql: str, parameters: Any, classified: Classified) -> Answer:
        """Run a SELECT ... FOR UPDATE for which no transaction is open.

        Unless the connection is in autocommit mode, this begins a transaction, because a lock that ends with its
        statement is useless. Python's sqlite3 has no locking read, and so no such rule.
        """
        if self.begin_word is None:
            return self._read_locked(sql, parameters, classified)
        self._begin(self.begin_word or self._transaction_mode)
        return self._read_in(self._opened, sql, parameters, classified)

    def _read_alone(self, reader: Reader, sql: str, parameters: Any, classified: Classified) -> Answer:
        """Run a read on this node's newest state, without a transaction's snapshot."""
        self._read_throttle.give_way()
        self._freshen()
        return self._select(reader, sql, parameters, classified)

    def _select(self, reader: Reader, sql: str, parameters: Any, classified: Classified) -> Answer:
        if reader.open or not self._readers.serves(reader):
            reader = self._readers.idle()
        answer = self._run_on(reader, sql, parameters, classified)
        if "defer_foreign_keys" in self._pragmas and has_keyword(sql, "FROM"):
            self._end_deferral()  # Only a read of a table starts a transaction.
        return answer

    def _run_on(
        self, reader: Reader, sql: str, parameters: Any, classified: Classified, read: Read | None = None
    ) -> Answer:
        counting = self.counting
        connection = reader.connection
        if classified.counting or reader.private:
            connection.counters.continue_from(counting.counts())
        elif counting.total:  # the cached schema may lack a view that reads the counters
            connection.counters.continue_from(counting.peek())
        self._is_busy = False  # a SQL function may run further statements
        answer = self.functions.select(reader, sql, parameters, read)
        self._is_busy = True
        return answer

    def run_many(self, sql: str, sets: Iterable[Any]) -> int:
        """Run a DML statement once for each set of parameters, and return the sum of the rowcounts."""
        if not isinstance(sql, str):
            raise TypeError(f"executemany() argument 1 must be str, not {type(sql).__name__}")
        if traits(sql).verb not in DML:
            raise ProgrammingError("executemany() can only execute DML statements.")
        return sum(max(self.run(sql, parameters).rowcount, 0) for parameters in sets)

    def batchable_statement(self, sql: str, parameters: Any, schema: Schema) -> Statement | None:
        """Return the bound statement if it may be sent in one transaction with other writes, or else None.

        Only an INSERT, UPDATE, DELETE or REPLACE qualifies, and only if it needs no dry run.
        """
        if type(parameters) in (tuple, list) and len(parameters) > MAX_PARAMETERS:
            sql, parameters = with_literals(sql, parameters)
        reader = self._readers.current()
        try:
            classified = classify(reader.connection, sql)
            self.functions.check_write(sql)
            eligible = (
                classified.kind is Kind.WRITE
                and classified.dml
                and not classified.counting
                and not c_functions_of_statement(sql, parameters)
                and not schema.c_functions_for(classified)
                and not too_new_function(self._node, self._idle_reader, sql)
            )
            if eligible and schema.is_direct(self._idle_reader, sql, classified, parameters):
                return Statement(sql, bind(reader, sql, parameters), *moment())
        except Exception as error:  # any other is raised when the caller runs the statement alone
            raise_if_interruption(error)
        return None

    def table_locks(self, sql: str, schema: Schema) -> list[RowLock]:
        """Return the table locks that stand for a direct write. It is refused if another's lock conflicts."""
        return schema.table_locks(self._idle_reader, sql)

    def may_write_new_functions(self) -> bool:
        """Return whether all members have the SQL functions of the newest protocol."""
        return all_have_new_functions(self._node, self._idle_reader)

    def _idle_reader(self) -> SQLiteConnection:
        return self._readers.idle().connection

    # ---- statements by kind

    def _read_in(self, transaction: Transaction, sql: str, parameters: Any, classified: Classified) -> Answer:
        transaction.reads += 1
        self._tested_block.is_writing |= classified.for_update
        needs_write_lock = classified.for_update or transaction.policy.reads_take_lock
        if needs_write_lock:
            transaction = self._able_to_write(transaction)
        if isinstance(transaction, ReadCommittedTransaction):
            return self._read_newest(transaction, sql, parameters, classified)
        assert isinstance(transaction, SerializableTransaction)
        if transaction.is_writing or needs_write_lock:
            self.functions.check_locked_read(sql)
        if classified.for_update and not transaction.policy.locks_rows:
            transaction.lock()
        if classified.skip_locked:
            if not transaction.is_writing:
                empty = self._lock_unless_empty(transaction, sql, parameters, classified)
                if empty is not None:
                    return empty
        elif needs_write_lock:
            transaction.write(self._pragmas, reason=sql, nowait=classified.nowait)
        if transaction.is_writing:
            return self._read_in_session(transaction, sql, parameters, classified)
        return self._read_snapshot(transaction, sql, parameters, classified)

    def _read_in_session(
        self, transaction: SerializableTransaction, sql: str, parameters: Any, classified: Classified
    ) -> Answer:
        if self._reads is not None:
            self._reads()  # The session satisfies every read level, but the callback must still see the read.
        is_plain = not (classified.for_update or classified.counting)
        is_long = self._readers.chunked
        if is_plain and is_long and (answer := self._read_long(transaction, sql, parameters)):
            return answer
        is_local = is_plain and not is_long and classified.keyword == "SELECT"
        if is_local and (result := transaction.read_locally(sql, self._adapted(sql, parameters))) is not None:
            return _answer(result)
        return _answer(self._execute_in(transaction, sql, parameters, classified, writes=False))

    def _read_long(self, transaction: Transaction, sql: str, parameters: Any) -> Answer | None:
        """Run the SELECT of an ``iterator()`` on a reader, if it precedes the transaction's first write."""
        if transaction.has_written or self._readers.current().private:
            return None
        adapted = self._adapted(sql, parameters)

        def select(reader: Reader) -> Answer:
            return self.functions.select(reader, sql, adapted, transaction.record(sql, adapted, None))

        return read_from_file(transaction, self._node, self._readers, select)

    def _read_newest(
        self, transaction: ReadCommittedTransaction, sql: str, parameters: Any, classified: Classified
    ) -> Answer:
        """Run a read committed SELECT: on an ordinary reader, unless it needs the write set or takes locks."""
        reader = self._readers.current()
        if not (transaction.is_writing or classified.for_update):
            # A read committed transaction has a snapshot only after a write to a temporary table.
            transaction.close_snapshot()
            return self._read_alone(reader, sql, parameters, classified)
        is_plain = classified.keyword == "SELECT" and not (
            classified.for_update or transaction.policy.reads_take_lock
        )
        if is_plain and not reader.private and transaction.is_unaffected(sql):
            return self._select(self._readers.current(), sql, parameters, classified)
        self.functions.check_locked_read(sql)
        transaction.write(self._pragmas, reason=sql)
        return _answer(self._execute_in(transaction, sql, parameters, classified, writes=False))

    def _read_snapshot(self, transaction: Transaction, sql: str, parameters: Any, classified: Classified) -> Answer:
        self._read_throttle.give_way()
        reader = transaction.reader
        if reader is None:
            reader = self._open_snapshot(transaction)
        elif not self._readers.serves(reader):
            raise TransactionConflict(
                "this node's database was replaced with a healthy member's copy after this transaction began to read"
            )
        read = None
        if reader.private and private_names(reader.connection, sql):
            transaction.record_unrepeatable(sql, "used temporary or attached tables")
        elif (why := self.functions.reader_only(sql)) is not None:
            transaction.record_unrepeatable(sql, f"needs its own connection ({why})")
        else:
            parameters = self._adapted(sql, parameters)
            read = transaction.record(sql, parameters, self._counts(classified))
        return self._run_on(reader, sql, parameters, classified, read)

    def _lock_unless_empty(
        self, transaction: SerializableTransaction, sql: str, parameters: Any, classified: Classified
    ) -> Answer | None:
        """Take the write lease for a SELECT with SKIP LOCKED, but only if the SELECT returns rows.

        Return None if the lease was taken, or else the empty result.

        A worker that polls an empty queue must cost the cluster nothing, and must not conflict with another worker
        that took the same row. So the SELECT first runs outside the transaction, on this node's newest state. If it
        finds rows, it runs again once the transaction has the write lock. If the wait for the write lock times out,
        the rows count as locked, and the result is empty.
        """
        self._freshen()
        probe = self._run_on(self._readers.idle(), sql, parameters, classified)
        if probe.stream is not None:
            probe.stream.close()
        elif not probe.rows:
            return probe
        again = Statement(sql, self._adapted(sql, parameters), *moment(), counts=self._counts(classified))
        try:
            transaction.write(self._pragmas, reason=sql, unless_empty=again)
        except LeaseTimeout:
            return Answer(probe.columns)
        return None if transaction.is_writing else Answer(probe.columns)

    def _read_locked(self, sql: str, parameters: Any, classified: Classified) -> Answer:
        """Run SELECT ... FOR UPDATE in autocommit mode: wait for the lease (unless NOWAIT), read, and release."""
        # SKIP LOCKED lets a transaction continue with other rows. Outside a transaction, a held lock is an error, as
        # with sqlite3.
        classified = replace(classified, skip_locked=False)
        self._begin()
        try:
            answer = self._read_in(self._opened, sql, parameters, classified)
            self.finish(self._opened.commit)
        finally:
            self.rollback()
        return answer

    def _write(self, sql: str, parameters: Any, classified: Classified) -> Answer:
        self._read_throttle.note_write()
        self.functions.check_write(sql)
        refuse_too_new_function(self._node, self._idle_reader, sql, self.timeout)
        for observer in self.write_observers:
            observer(sql)
        refuse_if_members_differ(self._node, c_functions_of_statement(sql, parameters), self.timeout)
        begins = classified.dml or (self.is_like_psycopg and not classified.solo)
        if self.transaction is None and self.begin_word is not None and begins:
            self._begin(self.begin_word or self._transaction_mode)
        if self.transaction is None:
            return self._submit(sql, parameters, classified)
        self._tested_block.is_writing |= not (classified.private or self.is_between_blocks())
        transaction = self._able_to_write(self.transaction)
        transaction.write(self._pragmas, reason=sql)
        refuse_if_members_differ(
            self._node, self._readers.schema().c_functions_for(classified), self.timeout, in_schema=True
        )
        result = self._execute_in(transaction, sql, parameters, classified, writes=True)
        if classified.keyword in DEFINING:
            transaction.note_schema_change(sql)
        return self._written(result, classified, transaction.inserted)

    def _submit(self, sql: str, parameters: Any, classified: Classified) -> Answer:
        """Run a write in autocommit mode.

        Such a write depends on no earlier read, so a conflict or a lost lease only causes a retry, until the timeout.
        """
        pragmas = dict(self._pragmas)
        changes = self.counting.changes
        self._end_deferral()
        deadline = self._new_deadline()
        until = deadline.for_write_lock()
        # Whether the write runs as a read committed transaction, and so waits for single rows, if it meets locks.
        locks_rows = self.read_committed and classified.dml
        # True once an attempt was refused or has met a row lock. The write then runs as a transaction.
        near_locks = False
        while True:
            schema = self._readers.schema()
            refuse_if_members_differ(self._node, schema.c_functions_for(classified), self.timeout, in_schema=True)
            try:
                if near_locks:
                    timed = self._with_log_time(sql, classified, deadline)
                    mode = Mode.READ_COMMITTED if locks_rows else Mode.DEFERRED
                    result = self._try(timed, parameters, classified, pragmas, deadline, mode=mode)
                elif schema.is_direct(self._idle_reader, sql, classified, parameters):
                    result = self._send(sql, parameters, classified, pragmas, deadline, schema=schema)
                else:
                    result = self._try(sql, parameters, replace(classified, nowait=locks_rows), pragmas, deadline)
            except (NeedsDryRun, LeaseTimeout) as error:
                if isinstance(error, LeaseTimeout) and not isinstance(error.__cause__, RowLocked):
                    raise
                near_locks = True
                continue
            except (LeaseLost, TransactionConflict) as error:
                self._readers.forget_schema()
                self.counting.changes = changes
                if monotonic() >= until:
                    raise LeaseTimeout(
                        f"database is locked: the write had to start over too often: {error}"
                    ) from error
                continue
            if classified.keyword in DEFINING:
                self._readers.forget_schema()
            return self._written(result, classified, self._inserted_by(sql, result))

    def _inserted_by(self, sql: str, result: Result) -> Inserted | None:
        """Return the rowid that a write in autocommit mode has inserted, if any.

        If the write had met row locks, it would have run as a read committed transaction, where a rowid that is no
        column is only provisional. The application must not see a difference, so the same rule applies here.
        """
        if result.lastrowid is None:
            return None
        is_provisional = self.read_committed and self._readers.schema().hides_rowid.get(self._idle_reader, sql)
        return Inserted(result.lastrowid, is_provisional=is_provisional)

    def _with_log_time(self, sql: str, classified: Classified, deadline: Deadline) -> str:
        """Replace `raftsqlite_time()` by the present log time, since a dry run has no log entry yet."""
        if "raftsqlite_time" not in classified.functions:
            return sql
        until = deadline.for_write_lock()
        now = f"({wait_for_write_lock(lambda _: self._node.log_time(writes=True), deadline.limits, until)})"
        for call in reversed(list(_LOG_TIME.finditer(masked(sql)))):
            sql = sql[: call.start()] + now + sql[call.end() :]
        return sql

    def _send(
        self,
        sql: str,
        parameters: Any,
        classified: Classified,
        pragmas: dict[str, int],
        deadline: Deadline,
        *,
        schema: Schema,
    ) -> Result:
        """Send a write straight to the log, without a dry run on the speculative connection, and return the result.

        Raise LeaseLost if the ``schema`` has changed since the write was judged safe to send this way.
        """
        try:
            bound = bind(self._readers.current(), sql, parameters)
        except OperationalError as error:
            if not self._catch_up_after(error.__cause__, sql):
                raise
            bound = bind(self._readers.idle(), sql, parameters)
        statement = Statement(sql, bound, *moment(), counts=self._counts(classified))
        submit = partial(
            self._node.submit,
            statement,
            pragmas,
            solo=classified.solo or not pragmas.get("foreign_keys", 1),
            definitions=schema.definitions,
            fences=self.fences,
            access=Access(self.table_locks(sql, schema)),
        )
        began = monotonic()
        try:
            result = wait_for_write_lock(
                lambda seconds: submit(timeout=seconds), deadline.limits, deadline.for_write_lock()
            )
        except StatementError as error:
            self._count_failure(classified)
            self._warn_if_long(sql, began)
            raise from_statement(error) from error
        except BaseException as error:
            self._note_unknown(error)
            raise
        self._committed()
        self._warn_if_long(sql, began)
        return result

    def _warn_if_long(self, sql: str, began: float) -> None:
        if monotonic() - began > WARN_AFTER_SECONDS:
            warn_if_others_waited(self._node, sql, caller())

    def _try(
        self,
        sql: str,
        parameters: Any,
        classified: Classified,
        pragmas: dict[str, int],
        deadline: Deadline,
        *,
        mode: Mode = Mode.DEFERRED,
    ) -> Result:
        """Run a write on the speculative connection or on a view first, and commit the write only afterwards.

        A statement that fails or never ends thus affects only this node, not every member. Raise TransactionConflict
        if the caller should run the write again.
        """
        timeouts = LockTimeouts(self.timeout, deadline.limits.statement, autocommit=True)
        transaction = self._open(mode, deadline, timeouts=timeouts)
        result: Result | None = None
        failure: IntegrityError | None = None
        try:
            transaction.write(pragmas, reason=sql)
            try:
                result = self._execute_in(transaction, sql, parameters, classified, writes=True)
            except IntegrityError as error:
                failure = error
            # A violated constraint is reported only if the write ran on the newest state. COMMIT checks that.
            commits = failure is None or failure.sqlite_errorcode & 0xFF == apsw.SQLITE_CONSTRAINT
            if commits and transaction.state is not TransactionState.OVER:
                self.finish(transaction.commit)
        finally:
            if self.transaction is not None:
                self.finish(transaction.rollback)
        if result is None:
            assert failure is not None
            raise failure
        result.lastrowid = transaction.inserted.observe() if transaction.inserted else None  # after any rerun
        return result

    def _counts(self, classified: Classified) -> Counts | None:
        """Return the counters behind ``last_insert_rowid()`` and ``changes()``, if a statement needs them."""
        return self.counting.counts() if classified.counting else None

    def _count_failure(self, classified: Classified) -> None:
        if classified.dml:
            self.counting.changes = 0

    def _written(self, result: Result, classified: Classified, inserted: Inserted | None) -> Answer:
        answer = _answer(result)
        if classified.dml:
            answer.rowcount = result.rowcount
            self.counting.wrote(result.rowcount, inserted)
        if classified.insert and result.rowcount:
            answer.inserted = self.counting.inserted
        return answer

    def _local(self, sql: str, parameters: Any, classified: Classified) -> Answer:
        transaction = self.transaction
        if transaction is not None and classified.private and classified.keyword not in {"ATTACH", "DETACH"}:
            reader = self._reader_for_private_write(transaction, sql)
        else:
            reader = self._readers.idle()
        if classified.private:
            reader.reusable = False
        if classified.pragma is not None and classified.pragma[1] is None and not classified.private:
            sql = f"PRAGMA {classified.pragma[0]}"
        try:
            answer = self._run_on(reader, sql, parameters, classified)
            if answer.stream is not None:
                answer.stream.drain()
        except (IntegrityError, OperationalError):
            self._count_local(reader, classified)
            raise
        if classified.dml:
            answer.rowcount = self._count_local(reader, classified)
        if classified.insert:
            answer.inserted = self.counting.inserted
        return answer

    def _reader_for_private_write(self, transaction: Transaction, sql: str) -> Reader:
        """Return the reader on which a transaction writes its temporary and attached tables, if it still may."""
        if transaction.policy.reads_take_lock:
            transaction.write(self._pragmas, reason=sql)
        if transaction.is_writing or transaction.savepoint_depth:
            in_test = (
                " A TestCase can write only the temporary tables that it has created: use a TransactionTestCase."
            )
            raise private_write_too_late(in_test if self.must_stay() else "")
        return transaction.reader or self._open_snapshot(transaction)

    def _count_local(self, reader: Reader, classified: Classified) -> int:
        if classified.dml:
            rowid = reader.connection.last_insert_rowid()
            inserted = Inserted(rowid, is_provisional=rowid == NO_ROW) if classified.insert else None
            self.counting.wrote(reader.connection.changes(), inserted)
        return self.counting.changes

    def _state_pragma(self, _sql: str, _parameters: Any, classified: Classified) -> Answer:
        assert classified.pragma is not None
        name, value = classified.pragma
        transaction = self.transaction
        deferring = transaction if name == "defer_foreign_keys" else None
        if value is None:
            now = int(deferring.defer_foreign_keys) if deferring else self._pragmas.get(name, pragmas.STATE[name])
            return Answer(((name, None),), [(now,)])
        on = pragmas.boolean(value) or 0
        if transaction is not None:
            if name == "foreign_keys":
                return Answer()  # A no-op in a transaction: https://sqlite.org/pragma.html#pragma_foreign_keys
            if transaction.is_writing:
                self._execute_in(transaction, f"PRAGMA {name} = {on}", None, classified, writes=True, undone=False)
        if deferring:
            deferring.defer_foreign_keys = bool(on)
            return Answer()
        # No state pragma affects the result of a read, so the readers need no update.
        if on == pragmas.STATE[name]:
            self._pragmas.pop(name, None)
        else:
            self._pragmas[name] = on
        return Answer()

    def _begin_statement(self, _sql: str, _parameters: Any, classified: Classified) -> Answer:
        if self.transaction is not None:
            raise operational("cannot start a transaction within a transaction")
        self._begin(classified.begin_mode or "")
        return Answer()

    def _begin(self, word: str = "", *, implicit: bool = False) -> None:
        transaction = self._open(self._mode_for(word.upper()), self._new_deadline(), implicit=implicit)
        transaction.defer_foreign_keys = bool(self._pragmas.pop("defer_foreign_keys", 0))

    def _mode_for(self, word: str) -> Mode:
        """Return the mode of a transaction that begins with ``BEGIN word``."""
        immediate = word in {"IMMEDIATE", "EXCLUSIVE"}
        if immediate and self.read_only:
            return Mode.DEFERRED  # as serializable, and without the write lock
        if immediate and not (self.read_committed and self.relaxes_immediate):
            return Mode.IMMEDIATE
        if not self.read_committed:
            return Mode.DEFERRED
        return Mode.RELAXED_IMMEDIATE if immediate else Mode.READ_COMMITTED

    def _new(self, policy: Policy, deadline: Deadline, **options: Any) -> Transaction:
        shared = (self._node, self._readers, deadline)
        options = {"policy": policy, "fences": self.fences, **options}
        if policy.checks_reads:
            return SerializableTransaction(*shared, must_stay=self.must_stay, patient=self._patient, **options)
        return ReadCommittedTransaction(*shared, freshen=self._freshen, **options)

    def _open(self, mode: Mode, deadline: Deadline, **options: Any) -> Transaction:
        transaction = self._new(POLICIES[mode], deadline, **options)
        on_interruption(transaction.rollback)  # the caller never learns of a transaction that its statement began
        self._is_busy = True
        self.transaction = transaction
        return transaction

    def _able_to_write(self, transaction: Transaction) -> Transaction:
        """Return the transaction in which a write or a locking read runs.

        In a TestCase, a read committed transaction is first replaced by one that keeps the write lock.
        """
        if transaction.policy.checks_reads or transaction.is_writing:
            return transaction
        if self.must_stay():
            transaction = self._serialize(UNDER_WRITE_LOCK)
            transaction.lock()
        return transaction

    def _serialize(self, policy: Policy) -> Transaction:
        """Replace a read committed transaction that has not begun to write by a serializable one."""
        earlier = self._opened
        self.transaction = earlier.hand_over(self._new(policy, earlier.deadline, activity=earlier.activity))
        return self.transaction

    @interruptible
    def keep_turn(self) -> None:
        """Make the open transaction, if there is one, take the write lease at its next statement and keep it."""
        if self.read_only:
            raise read_only_error("the write lock")
        if (transaction := self.transaction) is not None:
            if not (transaction.policy.checks_reads or transaction.is_writing):
                transaction = self._serialize(POLICIES[Mode.IMMEDIATE])
            transaction.keep_turn()

    def _end_deferral(self) -> None:
        """Switch ``defer_foreign_keys`` off, as SQLite does after the next statement outside a transaction."""
        self._pragmas.pop("defer_foreign_keys", None)

    def _end_statement(self, _sql: str, _parameters: Any, classified: Classified) -> Answer:
        if self.transaction is None:
            self._end_deferral()
            raise operational(f"cannot {classified.kind.value} - no transaction is active")
        self.finish(self.transaction.commit if classified.kind is Kind.COMMIT else self.transaction.rollback)
        return Answer()

    def _savepoint(self, _sql: str, _parameters: Any, classified: Classified) -> Answer:
        name = classified.savepoint or ""
        if classified.kind is Kind.SAVEPOINT:
            if self.transaction is None:
                self._begin(implicit=self.begin_word is None or not self.is_like_psycopg)
            action = self._opened.savepoint
        elif self.transaction is None:
            self._end_deferral()
            raise operational(f"no such savepoint: {name}")
        else:
            action = self._opened.release if classified.kind is Kind.RELEASE else self._opened.rollback_to
        self.finish(lambda: action(name))
        if self.transaction is not None and self.is_between_blocks():  # the code's outermost block begins or ends
            self._tested_block = imitation.Block(self.transaction.savepoint_depth)
        return Answer()

    # ---- transactions

    @property
    def _opened(self) -> Transaction:
        assert self.transaction is not None
        return self.transaction

    def _execute_in(
        self,
        transaction: Transaction,
        sql: str,
        parameters: Any,
        classified: Classified,
        *,
        writes: bool,
        undone: bool = True,
    ) -> Result:
        adapted = self._adapted(sql, parameters)
        if writes:
            with suppress(apsw.Error):  # which the write itself reports
                self._readers.check_schema()
        counts = self._counts(classified)
        try:
            return transaction.execute(
                sql, adapted, writes=writes, undone=undone, counts=counts, nowait=classified.nowait
            )
        except Exception as error:
            if not isinstance(error, NotSupportedError):
                self._count_failure(classified)
            if self._readers.current().private and "no such table" in str(error):
                raise NotSupportedError(
                    f"{error}; temporary and attached tables exist on this connection only and cannot be used after"
                    " the first write of a transaction"
                ) from error
            raise
        finally:
            if transaction.state is TransactionState.OVER:
                self.transaction = None
                self._seen = transaction.seen or self._seen

    def _adapted(self, sql: str, parameters: Any) -> Parameters:
        if isinstance(parameters, dict) or (parameters is not None and hasattr(parameters, "keys")):
            try:
                return cast("Parameters", bind(self._readers.current(), sql, parameters))
            except Exception as error:
                # The transaction may have created a table that the reader lacks. Running the statement reports any
                # real error.
                if not isinstance(error.__cause__, apsw.SQLError):
                    raise
        return adapt_all(parameters) or None

    @interruptible
    def await_readable(self) -> None:
        """Wait for the read level, unless the open transaction already has the state that it reads."""
        transaction = self.transaction
        is_serializable = transaction is not None and transaction.policy.checks_reads
        if not (is_serializable and (self._opened.is_writing or self._opened.base is not None)):
            self._readers.current()
            self._freshen()

    def _freshen(self, *, barrier: bool = True) -> bool:
        """Wait until this node satisfies the connection's read level.

        A transaction that locks rows must find every acknowledged row, so its level is at least "current".

        ``barrier=False`` is for a statement whose row locks will show whether it has missed a write. At the level
        "current", the node may then lag behind, and the method returns True if it does. Otherwise it returns False.
        """
        freshness = LOCAL if self._reads is None else self._reads()
        is_current = freshness.level == "current"
        if self._seen is not None and (is_current or self._seen is not self._awaited):
            # The weaker levels wait only once for a state, so that their reads go on during an outage.
            self._awaited = self._seen
            if self._catch_up_with(self._seen):
                self._seen = None
            # The outcome is unknown. A read lease vouches only for what members' files have shown, and not for what
            # the speculative connection has shown. So ask the leader.
            elif is_current:
                freshness = freshness._replace(level="leader")
        takes_locks = self.transaction is not None and self.transaction.policy.locks_rows
        if takes_locks and freshness.level != "current":
            # Nothing would detect later that a stale read had missed a row.
            freshness = freshness._replace(level="leader")
        if freshness.level == "current" and not barrier:
            return self._node.await_current(timeout=self.timeout, may_lag=True)
        if freshness is not LOCAL:
            ensure(freshness, self._node, self._readers, self.timeout)
        return False

    def _catch_up_with(self, seen: Base) -> bool:
        """Wait for the outcome of the COMMITs that were under way when a transaction saw them in its session.

        An empty COMMIT queues behind them. Return whether the outcome is known.
        """
        applied = read_base(self._readers.idle().connection)
        if applied.lineage != seen.lineage or applied.version >= seen.version:
            return True
        deadline = monotonic() + self.timeout
        with suppress(OperationalError):
            while (left := deadline - monotonic()) > 0:
                if self._node.reach(*seen[:2], timeout=left):
                    return True
                with suppress(Moved, LeaseLost):
                    session = self._node.begin({}, reason="COMMIT", timeout=left)
                    try:
                        session.commit([], timeout=left)
                    finally:
                        session.rollback()
                    return True
        return False

    def _open_snapshot(self, transaction: Transaction) -> Reader:
        self._freshen()
        reader = self._readers.idle()
        transaction.open_snapshot(reader)
        return reader

    def _catch_up_after(self, error: BaseException | None, sql: str) -> bool:
        """Catch up with the cluster after a write failed to prepare, and return whether to prepare the write again.

        An ``error`` such as "no such table" may only mean that this node has not applied a migration yet. So the call
        waits until all committed entries are applied, or raises. This is done only for writes in autocommit mode.
        """
        if self.transaction is not None or not isinstance(error, apsw.SQLError) or "syntax error" in str(error):
            return False
        if traits(sql).verb not in DML | DEFINING:
            return False
        self._node.read_barrier(timeout=self.timeout)
        return True

    def _classified_after(self, error: Exception, sql: Any) -> Classified:
        if self._catch_up_after(error, sql):
            try:
                return classify(self._readers.idle().connection, sql)
            except Exception as again:
                raise_if_interruption(again)
                error = again
        return self._classified_by_text(sql, error)

    def _classified_by_text(self, sql: Any, error: Exception) -> Classified:
        """Classify a statement by its text alone, because preparing the statement on a reader raised ``error``.

        Outside a transaction, raise the error instead. Within a transaction, the statement must still be executed,
        for two reasons. The transaction may have changed the schema, so that the statement is valid on the
        speculative connection. And an error raised here would be missing from the script, which must record every
        result.
        """
        if not isinstance(sql, str):
            raise TypeError(f"execute() argument 1 must be str, not {type(sql).__name__}") from error
        transaction = self.transaction
        if not isinstance(error, apsw.SQLError) or transaction is None:
            raised = from_reader(error)
            raise raised from (None if raised is error else error)
        if len(list(statements(sql))) > 1:
            raise ProgrammingError("You can only execute one statement at a time.")
        if (text := traits(sql)).verb in {"SELECT", "VALUES", "EXPLAIN"}:
            return classify_read(sql, text.verb)
        return Classified(Kind.WRITE, text.verb, dml=text.dml, insert=text.insert, counting=may_count(sql))


def _answer(result: Result) -> Answer:
    return Answer(result.columns or (), result.rows)


_RUN: dict[Kind, Callable[[Executor, str, Any, Classified], Answer]] = {
    Kind.WRITE: Executor._write,
    Kind.BEGIN: Executor._begin_statement,
    Kind.COMMIT: Executor._end_statement,
    Kind.ROLLBACK: Executor._end_statement,
    Kind.SAVEPOINT: Executor._savepoint,
    Kind.RELEASE: Executor._savepoint,
    Kind.ROLLBACK_TO: Executor._savepoint,
    Kind.STATE_PRAGMA: Executor._state_pragma,
    Kind.LOCAL: Executor._local,
    Kind.EMPTY: lambda *_: Answer(),
}
