"""The execution of an entry's transactions on the apply connection, each in a savepoint of one SQLite transaction."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from itertools import chain, islice

import apsw

from ..determinism.capabilities import c_functions_of_statement
from ..determinism.connections import SQLiteConnection
from ..entry import (
    SEEN_BYTES,
    Answer,
    ChangeFormat,
    LoggedTransaction,
    Outcome,
    Result,
    SeenChanges,
    Statement,
    Statements,
    Status,
    pack,
    result_digest,
)
from ..errors import Damaged, NodeFault, StatementError
from ..file.page_cache import WriterCache
from ..rules import rules_of
from ..sql.pragmas import STATE, StatePragmas
from ..tables import State, announce_statistics
from ..text import CONTROL, DDL, DEFINING, DML, former_words, tokens, traits
from .digest import MAX_MEMORY_BYTES, Recorder, by_key, feed_schema
from .execution import result_of, run
from .inserts import Inserts, Target
from .parts import StoredStatements
from .replaced_rows import ReplacedRows
from .rowids import LARGEST_BYTES, Rowids
from .table_digest import WrittenRows, hash_tables, written_tables
from .write_sets import find_miswritten

MAX_ROWS = 500
"""The most rows that a direct write may change and still have them hashed. Above that, nodes compare the count."""
MAX_ROWS_WHILE_MOVING = 20_000
"""MAX_ROWS while the members run different SQLites. Above it, they read the written rows back and hash those."""

_RETRIED = (apsw.BusyError, apsw.LockedError, apsw.InterruptError, apsw.ProtocolError)
_DEFERRED_FAILED = StatementError(apsw.SQLITE_CONSTRAINT_FOREIGNKEY, "FOREIGN KEY constraint failed")
_NO_ROWID_LEFT = StatementError(apsw.SQLITE_FULL, "database or disk is full: the table's largest rowid is in use")


@dataclass(slots=True)
class Decision:
    """The result of running a transaction: the outcome for the sender, and the facts that the state machine records.

    ``changed`` means that rows or the schema may have changed, so the database gets a new version. ``defined`` means
    that the schema or the statistics may have changed. ``rowcounts`` (one per statement) and ``changes`` (a hash or
    count of the changes) go into the running digest, by which nodes compare their history.
    """

    outcome: Outcome
    rowcounts: list[int] = field(default_factory=list)
    changed: bool = False
    defined: bool = False
    changes: bytes = b""
    # Whether ``changes`` fails to cover all changed rows, as a mere count does.
    partial: bool = False


def verbs(statements: Statements) -> frozenset[str]:
    """Return the verbs of the statements, such as INSERT, CREATE and VACUUM."""
    if isinstance(statements, StoredStatements):
        return statements.verbs
    return frozenset([traits(statement.sql).verb for statement in statements])


class TransactionLost(Exception):
    """The request at ``position`` made SQLite roll back the whole log entry, which must be restarted.

    ``decision`` is the result to record for that request. It is None after SQLITE_FULL, which may mean a full disk or
    an exhausted AUTOINCREMENT. The request must then run once more, to find out which.
    """

    def __init__(self, position: int, decision: Decision | None) -> None:
        super().__init__(position)
        self.position = position
        self.decision = decision


def fault(error: Exception) -> NodeFault:
    """Wrap an exception in a NodeFault, which says that this node, and not the request, has failed."""
    if isinstance(error, apsw.CorruptError | apsw.NotADBError):
        return Damaged(f"SQLite finds the database file damaged: {error}")
    return NodeFault(f"{type(error).__name__}: {error}", retry=isinstance(error, _RETRIED))


class TransactionRunner:
    """The runner of a log entry's transactions on the apply connection.

    No transaction leaves connection state, such as pragmas or `changes()`, that a later one could see. ``statement``
    is the SQL that is running, or that ran last. ``c_functions`` collects the SQL functions that rely on the C
    library, such as `sin`, from every INSERT, UPDATE and DELETE.
    """

    def __init__(self, connection: SQLiteConnection) -> None:
        self._connection = connection
        self._recorder = Recorder(connection)
        self._cache = WriterCache(connection)
        self._inserts = Inserts(connection)
        self._rowids = Rowids(connection, self._as_read)
        self._pragmas = StatePragmas(connection)
        self._replaced: ReplacedRows | None = None
        self._changed_schema = False
        self._rules = rules_of(1)
        # Whether the members run different SQLites, which calls for a more thorough digest.
        self._moving = False
        self._written: WrittenRows | None = None
        self.statement = ""
        self.c_functions: frozenset[str] = frozenset()

    def begin(self, state: Mapping[str, int]) -> None:
        """Begin the SQLite transaction of an entry.

        ``state`` holds the pragmas of a transaction that has the entry to itself, such as ``foreign_keys=OFF``.
        """
        self._pragmas.set_outside(state)
        self._connection.execute("BEGIN IMMEDIATE")
        self._changed_schema = False

    def may_share(self, transaction: LoggedTransaction) -> bool:
        """Return whether the transaction may be applied in one SQLite transaction with other log entries.

        DDL may not. Nor may anything while the database has shadow tables, which a virtual table may write at COMMIT.
        """
        return not self._recorder.shadow and DDL.isdisjoint(verbs(transaction.statements))

    def is_brief(self, transaction: LoggedTransaction) -> bool:
        """Return whether the transaction is quick enough for a thread that must not block.

        Only a direct write that inserts one row qualifies, because it runs none of the application's code.
        """
        return transaction.definitions is not None and self._target(transaction) is not None

    def _target(self, transaction: LoggedTransaction) -> Target | None:
        statements = transaction.statements
        if (
            not isinstance(statements, tuple)
            or len(statements) != 1
            or transaction.groups
            or not transaction.is_direct
        ):
            return None
        return self._inserts.target(statements[0].sql)

    def commit(self) -> None:
        self._connection.execute("COMMIT")
        self._cache.end()
        self._pragmas.transaction_ended()

    def abandon(self) -> None:
        """Roll back any open SQLite transaction, and discard the cached state that depends on that transaction."""
        self._recorder.stop()
        if self._connection.in_transaction:
            self._connection.execute("ROLLBACK")
        self._cache.end()
        self._pragmas.transaction_ended()
        self._rowids.forget()
        if self._changed_schema:
            self._reload_schema()

    def reset_caches(self) -> None:
        """Reset the cached schema and rowids, after the content of the file was replaced."""
        self._rowids.forget()
        self._reload_schema()

    def close(self) -> None:
        self._recorder.stop()

    def vacuum(self, transaction: LoggedTransaction) -> Decision:
        """Run a transaction that consists of a VACUUM, outside of any SQLite transaction."""
        if len(transaction.statements) != 1:
            return _failed(StatementError(apsw.SQLITE_ERROR, "cannot VACUUM from within a transaction"))
        try:
            (statement,) = transaction.statements
            self.statement = statement.sql
            result = run(self._connection, statement)
        except Exception as error:
            known = result_of(error)
            if known is None:
                raise
            return _failed(known)
        finally:
            self._reload_schema()
        return Decision(Outcome(Status.DONE, result), [result.rowcount], changed=True)

    def run(
        self,
        position: int,
        transaction: LoggedTransaction,
        *,
        seen: SeenChanges | None,
        solo: bool,
        suspected: bool,
        state: State,
    ) -> Decision:
        """Run the transaction at ``position`` in the current entry within a savepoint, and return the result.

        The savepoint is used even for an entry's only transaction, because savepoints affect virtual tables. ``seen``
        describes the rows changed in the sender's dry run, if known. ``solo`` means that the transaction has the
        entry to itself. ``state`` has the cluster's protocol and reference. ``suspected`` marks a second run after
        SQLITE_FULL. An exhausted AUTOINCREMENT then fails the transaction, whereas a full disk is a fault of the
        node.

        Raises TransactionLost, NodeFault, or SQLite's error if that error is a fault of the node.
        """
        pragmas = transaction.pragmas
        if not solo and (
            transaction.solo or pragmas.get("foreign_keys", STATE["foreign_keys"]) != STATE["foreign_keys"]
        ):
            return _failed(StatementError(apsw.SQLITE_ERROR, "this transaction must be alone in its log entry"))
        rules = self._rules = rules_of(state.protocol)
        self._moving = state.reference.moving
        digested = self._thoroughly if self._moving else self._digested
        done = verbs(transaction.statements)
        definitions = not DDL.isdisjoint(done)
        connection = self._connection
        connection.execute("SAVEPOINT _raftsqlite")
        self._pragmas.set_within(pragmas)

        def run() -> Decision:
            connection.counters.restart(marked=rules.marks_counters, steady=rules.steadies_counters)
            if transaction.groups:
                return self._run_groups(position, transaction, suspected)
            decision = self._run_in_savepoint(position, transaction, suspected)
            if decision.changed and seen and seen.tables and hash_tables(connection, seen.tables) != seen.digest:
                self._undo()
                return _different(
                    f'other values in {", ".join(seen.tables):.200}; a function from OPTIONS["functions"] must give '
                    "the same result each time"
                )
            return decision

        def undo() -> None:
            self._undo()
            self._reload_schema()
            self._pragmas.set_within(pragmas)

        ended = self._rowids.at_end() if rules.reruns_transactions and not DML.isdisjoint(done) else None
        replaced = self._replaced_rows()
        is_unseen = rules.detects_replaced_rows and not pragmas.get("recursive_triggers")
        at_risk = replaced.before(transaction.statements, defines=definitions) if is_unseen else []
        decision = digested(run, transaction, done, seen)
        if ended is not None and decision.changed and self._rowids.may_draw(transaction.statements, ended):
            undo()
            drawn = self._rowids.draws(run, undo)
            decision = _failed(_NO_ROWID_LEFT) if drawn else digested(run, transaction, done, seen)
        if at_risk:
            replaced.after(at_risk)
        connection.execute("RELEASE _raftsqlite")
        if definitions:
            self._reload_schema()
        return decision

    def _thoroughly(
        self, run: Callable[[], Decision], logged: LoggedTransaction, done: frozenset[str], seen: SeenChanges | None
    ) -> Decision:
        """Like :meth:`_digested`, but also hash the returned rows, and the rows whose changes are only counted."""
        with self._unrecorded_changes(done) as hash_changes:
            decision = self._digested(run, logged, done, seen)
        answers = [decision.outcome.result, *chain(*decision.outcome.groups or ())]
        decision.changes += pack([each.rows for each in answers if isinstance(each, Result)])
        if decision.partial:
            decision.changes += hash_changes()
            decision.partial = False
        return decision

    @contextmanager
    def _unrecorded_changes(self, done: frozenset[str]) -> Iterator[Callable[[], bytes]]:
        """Yield a function that hashes, after the block, what the block has written."""
        if not self._rules.hashes_written_rows:
            with written_tables(self._connection, defines=not DDL.isdisjoint(done)) as tables:
                yield lambda: hash_tables(self._connection, tables)
            return
        self._written = WrittenRows(self._connection)
        try:
            with self._written.watching():
                yield self._written.digest
        finally:
            self._written = None

    def _digested(
        self,
        run: Callable[[], Decision],
        transaction: LoggedTransaction,
        done: frozenset[str],
        seen: SeenChanges | None,
    ) -> Decision:
        """Run a transaction, and return the result with a hash or count of the changes, by which nodes are compared.

        ``done`` holds the transaction's SQL verbs. After DDL, the schema is hashed instead of the rows.
        """
        if not DDL.isdisjoint(done):
            self._changed_schema = True
            decision = run()
            if decision.changed:
                decision.defined = not DEFINING.isdisjoint(done)
                if "ANALYZE" in done:
                    announce_statistics(self._connection)
                digest = hashlib.blake2b(digest_size=32)
                feed_schema(digest, self._connection)
                decision.changes = digest.digest()
                decision.partial = True
                self._rowids.forget()
            return decision
        if not self._rules.bounds_digests:
            return self._recorded(run, None)
        if seen is None:
            return self._one_row(run, transaction) or self._bounded(run)
        unrecorded = seen.way in {ChangeFormat.COUNTED, ChangeFormat.TABLES}
        return self._counted(run()) if unrecorded else self._recorded(run, seen)

    def _recorded(self, run: Callable[[], Decision], seen: SeenChanges | None) -> Decision:
        """Run a transaction, and return the result with a hash of all changed rows.

        ``seen`` is the hash from the sender's dry run. If the two differ, the transaction is undone and fails.
        """
        self._recorder.start()
        try:
            decision = run()
            if decision.changed:
                decision.changes = self._changes(keyed=self._rules.hashes_by_key, compared=seen is not None)
                if seen is not None:
                    # The dry run may have hashed in another format, if the cluster's protocol was raised since.
                    keyed = seen.way is ChangeFormat.BY_KEY
                    is_same_way = keyed == self._rules.hashes_by_key
                    changes = decision.changes if is_same_way else self._changes(keyed=keyed, compared=True)
                    replayed = self._recorder.by_row() if seen.way is ChangeFormat.BY_ROW else changes[:SEEN_BYTES]
                    if replayed != seen.digest:
                        self._undo()
                        return _different("not the rows that its author saw change, or not in the same way")
            return decision
        finally:
            self._recorder.stop()

    def _one_row(self, run: Callable[[], Decision], transaction: LoggedTransaction) -> Decision | None:
        """Run an INSERT of one row, and hash the new row without SQLite's session extension, which is slower.

        The hash is the same as that of :meth:`_bounded`. Return None, with nothing changed, for any other transaction
        or if the row cannot be read back.
        """
        target = self._target(transaction)
        if target is None:
            return None
        decision = run()
        if decision.changed:
            result = decision.outcome.result
            changes = self._inserts.changeset(target, None if result is None else result.lastrowid)
            if changes is None:
                self._undo()
                return None
            if LARGEST_BYTES in changes:
                self._rowids.forget()
            # Without a row in the change feed, there is only one write, which by_key() would leave as it is.
            if self._rules.hashes_by_key and target.is_watched:
                changes = by_key(changes)
            decision.changes = hashlib.blake2b(changes, digest_size=32).digest()
        return decision

    def _bounded(self, run: Callable[[], Decision]) -> Decision:
        """Run a transaction, and hash the changed rows if they are few and small. Otherwise only count the rows.

        All nodes must make the same choice. The number of rows is the same everywhere, but the memory that recording
        them takes is not. So if the recording of a few rows runs out of memory, the transaction is undone and the
        size of the rows is measured. That size then decides whether the next run hashes or counts the rows.
        """
        most = MAX_ROWS_WHILE_MOVING if self._moving else MAX_ROWS

        def are_many() -> bool:
            return self._connection.counters.written() > most

        self._recorder.start(MAX_MEMORY_BYTES, are_many)
        try:
            decision = run()
            if not decision.changed or are_many():
                return self._counted(decision)
            self._recorder.check_size()
            if self._recorder.complete:
                decision.changes = self._changes(keyed=self._rules.hashes_by_key)
                return decision
        finally:
            self._recorder.stop()
        self._undo()
        if self._rules.reruns_transactions and self._recorder.is_too_large(run, self._undo):
            return self._counted(run())
        return self._recorded(run, None)

    def _counted(self, decision: Decision) -> Decision:
        """Put the number of rows written, instead of a hash of the rows, into ``decision``, and return it."""
        if decision.changed:
            decision.changes = self._count()
            decision.partial = True
        return decision

    def _count(self) -> bytes:
        self._rowids.forget()
        return self._connection.counters.written().to_bytes(8, "big")

    def _changes(self, *, keyed: bool, compared: bool = False) -> bytes:
        """Return the hash of the recorded changes, or their count if SQLite cannot list them.

        ``compared`` means that the hash is compared with a dry run's. The shortcut for a single write is then not
        taken, since a dry run has no count of writes, and never takes it.
        """
        digest = hashlib.blake2b(digest_size=32)
        one_write = not compared and self._connection.counters.written() == 1
        try:
            if self._recorder.feed(digest, keyed=keyed, one_write=one_write):
                self._rowids.forget()
        except apsw.SQLError:
            return self._count()
        return digest.digest()

    def _run_in_savepoint(self, position: int, transaction: LoggedTransaction, suspected: bool) -> Decision:
        connection = self._connection
        answer: Result | None = None
        rowcounts: list[int] = []
        autocommit = transaction.is_direct and len(transaction.statements) == 1
        for statement in transaction.statements:
            if transaction.row_claim or transaction.preconditions:
                self._cache.grow_if_spilled()
            seen: Result | StatementError
            try:
                seen = self._run_statement(position, statement, suspected)
            except _Undone as undone:
                seen = undone.error
                if autocommit and undone.kept:
                    # In autocommit mode, SQLite keeps the changes that an OR FAIL statement made before failing,
                    # unless a deferred foreign key is violated. Every other failing statement has already been
                    # undone.
                    if self._open_foreign_keys():
                        self._undo()
                        return _failed(_DEFERRED_FAILED)
                    return _failed(seen, changed=connection.counters.written() != 0)
            code, result = (seen.code, None) if isinstance(seen, StatementError) else (0, seen)
            if statement.expect is not None and not transaction.is_direct:
                if result_digest(code, result) != statement.expect:
                    self._undo()
                    if transaction.base is None:
                        why = seen if result is None else "it found other rows"
                        return Decision(Outcome(Status.CONFLICT, message=f"a write failed at COMMIT ({why})"))
                    return _different(f"another result on replay: {statement.sql[:200]}")
            elif isinstance(seen, StatementError):
                self._undo()
                return _failed(seen)
            if result is not None:
                rowcounts.append(result.rowcount)
                answer = result if autocommit else None
            self._recorder.check_size()
        return self._conclude(transaction, answer, rowcounts)

    def _conclude(self, transaction: LoggedTransaction, answer: Result | None, rowcounts: list[int]) -> Decision:
        """Check the deferred foreign keys and the rows' expected hashes, after a transaction's last statement."""
        connection = self._connection
        # Unlike COMMIT, the RELEASE of a nested savepoint does not check deferred foreign keys.
        if self._open_foreign_keys():
            self._undo()
            return _failed(_DEFERRED_FAILED)
        if transaction.preconditions and (table := find_miswritten(connection, transaction.preconditions)):
            self._undo()
            return _different(
                f"its writes to {table} left other rows when they were repeated. This is a bug in django-raftsqlite:"
                " please report it, with the table's definition and the statements. Until then, call"
                " connection.connection.keep_turn() before the transaction's first query"
            )
        return Decision(Outcome(Status.DONE, answer), rowcounts, changed=True)

    def _run_groups(self, position: int, transaction: LoggedTransaction, suspected: bool) -> Decision:
        connection = self._connection
        statements = iter(transaction.statements)
        groups = []
        rowcounts = []
        for size in transaction.groups:
            connection.execute("SAVEPOINT _raftsqlite_group")
            group = self._run_group(position, list(islice(statements, size)), suspected)
            connection.execute("RELEASE _raftsqlite_group")
            groups.append(group)
            rowcounts += [-1 if isinstance(answer, StatementError) else answer.rowcount for answer in group]
        return Decision(Outcome(Status.DONE, groups=groups), rowcounts, changed=True)

    def _run_group(self, position: int, statements: Sequence[Statement], suspected: bool) -> list[Answer]:
        """Run a group of statements atomically, and return the answers up to and including the first error."""
        answers: list[Answer] = []
        kept = True
        for statement in statements:
            try:
                answers.append(self._run_statement(position, statement, suspected))
            except _Undone as undone:
                answers.append(undone.error)
                # A group of one statement keeps the changes before an OR FAIL, as in autocommit mode.
                kept = undone.kept and len(statements) == 1
                break
            self._recorder.check_size()
        if kept and self._open_foreign_keys():
            answers[-1] = _DEFERRED_FAILED
            kept = False
        if not kept:
            self._connection.execute("ROLLBACK TO _raftsqlite_group")
        return answers

    def _run_statement(self, position: int, statement: Statement, suspected: bool) -> Result:
        """Run one statement. Raises _Undone for an error that all nodes get, such as a constraint violation."""
        connection = self._connection
        self.statement = statement.sql
        verb = traits(statement.sql).verb
        if (verb in CONTROL and not _is_rollback_to(statement.sql)) or verb == "VACUUM":
            raise _Undone(StatementError(apsw.SQLITE_ERROR, f"{verb} cannot be part of a replicated transaction"))
        if verb in DML:  # the functions of a definition are counted with the schema instead
            self.c_functions |= c_functions_of_statement(statement.sql, statement.parameters)
        if suspected and self._rowids.exhausted(statement.sql):
            raise _Undone(_NO_ROWID_LEFT)
        if self._written is not None:
            self._written.before(statement.sql)
        try:
            result = run(connection, statement)
        except apsw.FullError as error:
            if suspected:
                raise
            raise TransactionLost(position, None) from error
        except Exception as error:
            known = result_of(error, tried=self._rules.trusts_dry_runs)
            if known is None:
                raise
            if not connection.in_transaction:
                # SQLite releases differ in which errors end the whole transaction.
                raise TransactionLost(position, _failed(known)) from error
            raise _Undone(known, kept=isinstance(error, apsw.Error)) from error
        rowid = None if self._rules.reruns_transactions else result.lastrowid
        if rowid is not None and self._rowids.unforeseeable(*statement[:2], rowid):
            raise _Undone(_NO_ROWID_LEFT)
        if not connection.in_transaction:
            raise NodeFault(f"a statement ended the transaction: {statement.sql[:200]}")
        return result

    def _open_foreign_keys(self) -> bool:
        """Return whether a deferred foreign key is violated. If not, no foreign key will make COMMIT fail."""
        if self._connection.status(apsw.SQLITE_DBSTATUS_DEFERRED_FKS)[0]:
            return True
        if self._rules.mends_orphans:
            self._pragmas.clear_deferred()
        return False

    def _undo(self) -> None:
        self._connection.execute("ROLLBACK TO _raftsqlite")

    def _as_read(self, sql: str) -> str:
        return sql if self._rules.reads_whole_names else former_words(sql)

    def _replaced_rows(self) -> ReplacedRows:
        reads_whole_names = self._rules.reads_whole_names
        if self._replaced is None or self._replaced.reads_whole_names != reads_whole_names:
            self._replaced = ReplacedRows(self._connection, reads_whole_names=reads_whole_names)
        return self._replaced

    def _reload_schema(self) -> None:
        """Reload the schema and statistics from the file, as a newly started node would, and clear related caches.

        The statistics of a rolled-back ANALYZE would otherwise stay in memory for the rest of a batch. The cached
        pragma values are cleared too, because DDL may have set pragmas.
        """
        self._connection.execute("PRAGMA writable_schema = RESET")
        self._recorder.schema_changed()
        self._replaced = None
        self._inserts.forget()
        self._rowids.forget()
        self._pragmas.forget()


class _Undone(Exception):
    """A statement failed with an error that all nodes get, so the error is its result and not a fault of this node.

    ``kept`` means that changes made before the error may remain, as with OR FAIL.
    """

    def __init__(self, error: StatementError, *, kept: bool = False) -> None:
        super().__init__(error)
        self.error = error
        self.kept = kept


def _is_rollback_to(sql: str) -> bool:
    words = [token.text.upper() for token in tokens(sql)]
    return words[0] == "ROLLBACK" and "TO" in words


def _different(how: str) -> Decision:
    return Decision(Outcome(Status.REPLAY_DIFFERS, message=how))


def _failed(error: StatementError, *, changed: bool = False) -> Decision:
    return Decision(Outcome(Status.ERROR, None, error.code, error.message), changed=changed)
