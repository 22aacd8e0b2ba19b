"""The replicated state machine, which applies log entries so that every node has the same database."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import apsw

from ...common.protocols import NEWEST
from .. import free_space, tables
from ..determinism.capabilities import c_functions_of_schema
from ..determinism.connections import PAGE_SIZE, SQLiteConnection, TimeLimit
from ..determinism.functions import Registrar
from ..entry import (
    Base,
    Entry,
    Item,
    ItemKind,
    LoggedTransaction,
    Outcome,
    RequestId,
    SeenChanges,
    Status,
    decode_entry,
    decode_transaction,
    encode_outcome,
    without_seen,
)
from ..errors import MalformedEntry, NodeFault, NotBatchable
from ..file.content import pin
from ..file.database_file import DatabaseFile
from ..rules import CLOCK_SINCE, ITEMS_SINCE
from .aborts import Abort, RequestFault, Work, cause_of
from .draft import Draft, numbers_in
from .ledger import Ledger
from .locks import Locks, LockState, LoggedLockRequest, decode_lock_request, load_known
from .parts import Incomplete, Part, Parted, PartTable, decode_part, decode_parted
from .replacing import Replacer
from .restoring import Restore, decode_restore
from .row_locks import Holders, may_be_blocked, read_holders
from .transactions import Decision, TransactionLost, TransactionRunner, fault, verbs
from .write_sets import RefusedRequest, find_conflict

LARGEST_KEPT = 64 * 1024
"""The size limit in bytes for storing a request's outcome. A larger outcome is stored without its result rows."""


NOT_ALONE = "a restore must be alone in its entry"

BRIEF_SECONDS = 0.025
"""The time limit for applying entries on the loop thread, which must not block. It is half a heartbeat."""
MAX_BATCH_SECONDS = 0.15
"""The time limit of any other batch. A batch that exceeds it is undone, and its entries are applied one by one.

Readers see no entry of a batch before its COMMIT. So one slow entry would hold back the earlier ones, for which
current reads may be waiting.
"""
# The steps of SQLite's virtual machine between two checks of MAX_BATCH_SECONDS.
_BATCH_STEPS = 20_000


class StateMachine:
    """The state machine, which applies log entries on the apply connection. No other connection commits to the file.

    Two invariants hold. First, an entry's effects, the outcomes and ``applied_index`` are committed atomically, so
    each entry is applied exactly once despite any failure. Second, the file, the digest and the outcomes depend on
    the entries alone, and not on batching, restarts or any other activity of this process.

    - ``file`` maintains the WAL. Before each entry, ``file.watch`` checks whether another program wrote to the file.
    - ``replacer`` replaces the content as a whole.
    - ``verifications`` names the comparisons of the members' content that the last applied entry ordered.
    - ``begins`` is a callback that gets each request's position in the entry before the request runs. It is not
      called for position 0, unless the entry was restarted.
    - ``before_commit`` is a callback that may delay the COMMIT of an entry outside a batch.
    - ``confirm`` is a callback that gets each entry's result before the COMMIT, and may raise NodeFault.
    - ``last_abort`` is the log index of the newest abort that has taken effect in the file.
    - ``holders`` has the row locks that older releases have published, as of ``applied_index``.

    Any thread may read these:

    - ``state`` has the applied index, version, running digest and other counters, as of the last COMMIT.
    - ``work`` is the request being executed, and ``vacuumed`` the index of the entry that last ran VACUUM.
    - ``archive`` is the log's archive, or None if none was begun.
    - ``c_functions`` names the schema's functions that rely on the C library, such as `sin`.

    Otherwise the machine, ``file`` and ``replacer`` belong to one thread at a time. Readers and the speculative
    connection have separate connections. The speculative connection must be rolled back before :meth:`apply`.
    """

    def __init__(
        self,
        path: Path,
        registrars: Iterable[Registrar],
        *,
        mode: int = 0o600,
        durable: bool = True,
        page_size: int = PAGE_SIZE,
        supported: int | None = None,
    ) -> None:
        """Open the database at ``path``, or create one with ``mode`` and ``page_size``. Existing content is kept.

        ``supported`` is the newest protocol version whose entries the machine applies. None means the newest version
        that this release implements.

        Raises apsw.Error if the file cannot be used.
        """
        self.file = DatabaseFile(path, registrars, mode=mode, durable=durable, page_size=page_size)
        self.replacer = Replacer(self)
        self._supported = NEWEST if supported is None else supported
        self._batching = self._brief = False
        self._batch: Draft | None = None
        # The fixed outcomes of the current entry's requests that must not run, by position. See apply().
        self._failed: Mapping[int, Outcome] = {}
        self._last_abort = 0
        self._committing = False
        # _shown is the highest index that was committed since the file was opened. _showing is the same, except that
        # it rises just before a COMMIT, since readers may see the entry before the COMMIT returns.
        self._shown = self._showing = 0
        self.work: Work | None = None
        self.vacuumed = 0
        self.verifications: list[bytes] = []
        self.begins: Callable[[int], object] = lambda _position: None
        self.before_commit: Callable[[], object] = lambda: None
        self.confirm: Callable[[Draft], object] = lambda _draft: None
        self.open()

    def open(self) -> None:
        """Open the file and load the state. Call this method again only after :meth:`close`."""
        self.file.open()
        self._connection = self.file.connection
        try:
            self._runner = TransactionRunner(self._connection)
            self.load()
            self.file.note_written_back()
        except BaseException:
            self._connection.close(True)
            raise

    def load(self) -> None:
        """Read the committed state from the file."""
        self.state = tables.load_state(self._connection)
        # Take back what will_show() has announced for a COMMIT that has failed.
        self._shown = self._showing = max(self._shown, self.applied_index)
        self._origins = tables.load_origins(self._connection)
        self._parted = tables.load_parted(self._connection)
        self.archive = tables.load_archive(self._connection)
        self._locks = load_known(self._connection)
        self.holders: Holders = read_holders(self._connection)
        self.last_abort = tables.load_number(self._connection, tables.LAST_ABORT)
        self.c_functions = c_functions_of_schema(self._connection)

    def reset(self) -> None:
        """Reload the state and clear all caches, after the content of the file was replaced."""
        self.load()
        self._runner.reset_caches()
        self.file.watch.reset()

    def pin(self) -> SQLiteConnection:
        """Open a read-only connection that keeps seeing the current content while later entries are applied."""
        return pin(self.file.path, self.file.registrars)

    @property
    def path(self) -> Path:
        """The path of the database file."""
        return self.file.path

    @property
    def applied_index(self) -> int:
        """The index of the last log entry in the file, or 0 for a new file."""
        return self.state.applied_index

    @property
    def visible_index(self) -> int:
        """The highest log index that readers may have seen in the file since it was opened. Any thread."""
        return self._showing

    def will_show(self, index: int) -> None:
        """Raise :attr:`visible_index`. This must precede every COMMIT that brings the file to the entry ``index``."""
        self._showing = max(self._showing, index)

    @property
    def base(self) -> Base:
        """The lineage, version and last request of the committed state, which a transaction names as its base."""
        return self.state.base

    @property
    def digest(self) -> bytes:
        """A running hash (32 bytes) of all applied requests and their results, by which nodes detect divergence.

        Nodes with the same ``applied_index`` must have the same digest.
        """
        return self.state.digest

    @property
    def latest(self) -> tables.State:
        """Like :attr:`state`, but including the entries of an open :meth:`batch`, which are not committed yet."""
        return self.state if self._batch is None else self._batch.state

    @property
    def locks(self) -> Locks:
        """The locks as of ``applied_index``. Any thread may read the locks, but must not change them."""
        time = self.state.time
        return Locks(self._locks, time, time)

    @property
    def last_token(self) -> int:
        """The highest number issued so far as a lock's fencing token, or as a waiter's place in a lock's queue."""
        return self._locks.last

    @property
    def protocol(self) -> int:
        """The protocol version that the cluster uses, as of ``applied_index``."""
        return self.state.protocol

    @property
    def c_functions_of_writes(self) -> frozenset[str]:
        """Like :attr:`c_functions`, but for the writes applied since the file was opened. Any thread may read it."""
        return self._runner.c_functions

    @property
    def parted(self) -> int:
        """The number of large transactions whose parts are stored."""
        return len(self._parted)

    @property
    def statement(self) -> str:
        """The SQL of the statement that is running, or that ran last. Any thread may read this property."""
        return self._runner.statement

    @statement.setter
    def statement(self, text: str) -> None:
        self._runner.statement = text

    def counts(self) -> dict[str, int]:
        """Count the registered writing processes, stored outcomes, and large transactions with stored parts."""
        outcomes: Any = self._connection.execute("SELECT count(*) FROM _raftsqlite_outcome").fetchall()[0][0]
        return {"origins": len(self._origins), "outcomes": outcomes, "parted": self.parted}

    def holds_tables(self) -> bool:
        """Return whether the file holds any tables besides the package's own."""
        return tables.holds_tables(self._connection)

    def is_open(self, origin: bytes) -> bool:
        """Return whether this origin (a writing process) is registered, so that its requests are accepted."""
        return origin in self._origins

    @property
    def database(self) -> bytes | None:
        """The id by which backups name this database, or None before the first backup."""
        return tables.load_database(self._connection)

    def has_backup(self, name: bytes) -> bool:
        """Return whether the backup with this name (16 bytes) belongs to this database."""
        return tables.has_backup(self._connection, name)

    def outcome(self, request: RequestId) -> Outcome | None:
        """Return the stored outcome of a request, or None if no outcome is stored.

        An outcome with the status DONE may lack its ``result``. The request is then committed, but its result rows
        were not stored, because they were too large or the sender already had them from its dry run.
        """
        return tables.load_outcome(self._connection, request)

    @property
    def unlogged(self) -> int:
        """The log index up to which the content has changes made outside the log, as by another program, or else 0.

        Such content cannot be rebuilt by replaying the log from the start.
        """
        noted = tables.load_number(self._connection, tables.UNLOGGED)
        return noted or int(self.applied_index == 0 and self.holds_tables())

    def interrupt(self) -> None:
        """Interrupt any running statement, so that :meth:`apply` raises NodeFault. Any thread may call this."""
        self.file.connection.interrupt()

    def sync(self) -> int:
        """Sync the file, and return the index of the last entry that is now durable.

        Any thread may call this method, which blocks no other thread. Raises OSError, after which the content of the
        disk is unknown.
        """
        index = self.state.applied_index
        self.file.wal.sync()
        return index

    def close(self) -> None:
        """Close the database, leaving the -wal file in place. Idempotent."""
        self._runner.close()
        self.file.close()

    @contextmanager
    def batch(self, *, brief: bool = False) -> Iterator[None]:
        """Apply all entries of this block in one SQLite transaction, with the same results as one by one.

        The outcomes are valid only after the block has ended. Any exception undoes all of the entries, which the
        caller must then apply one by one. Only NotBatchable, by which :meth:`apply` refuses an entry, may be caught
        within the block.

        Pass ``brief`` on a thread that must not block. The batch then accepts only direct INSERTs of one row, is
        interrupted after :data:`BRIEF_SECONDS`, and runs no checkpoint.
        """
        self._batching = True
        self._brief = brief
        try:
            seconds, steps = (BRIEF_SECONDS, None) if brief else (MAX_BATCH_SECONDS, _BATCH_STEPS)
            with TimeLimit(self._connection, seconds, steps):
                yield
            if self._batch is not None:
                self._commit(self._batch)
        except BaseException:
            self._recover()
            raise
        finally:
            self._batching = False
            self._brief = False
            self._batch = None
            self.work = None
        if not brief:
            self.file.wal.committed()

    def apply(
        self,
        index: int,
        term: int,
        data: bytes,
        *,
        failed: int | None = None,
        aborts: Mapping[int, Abort] | None = None,
    ) -> list[tuple[RequestId, Outcome]]:
        """Apply the encoded log entry ``data`` with ``index`` and ``term``, and return the outcomes in entry order.

        The request at position ``failed`` is not executed, and ends with an error by an operator's decision. The
        requests named in ``aborts`` are not executed either. ``aborts`` holds the cluster's decisions about this
        entry, keyed by the log index of each decision.

        An entry that is already in the file returns an empty list. Outside of :meth:`batch`, the method raises only
        NodeFault, or the subclass RequestFault if one request is to blame. The file is then in the state after the
        previous entry, and the call may be repeated (immediately, if the fault's ``retry`` is true).
        """
        if index <= self.state.applied_index:
            return []
        if self._batch is None and self._connection.in_transaction:
            self._recover()
        self._runner.statement = ""
        if self._batching:
            return self._join(index, term, decode_entry(data))
        # The results that are fixed for a restart of the entry, by position. None marks a request that must run once
        # more to find out why it has failed (see TransactionLost).
        forced: dict[int, Decision | None] = {}
        self._failed = {abort.position: abort.outcome for abort in (aborts or {}).values()}
        self._last_abort = max(aborts or (0,))
        if failed is not None:
            self._failed[failed] = _DECIDED
        try:
            self.file.wal.repair()
            answers = self._apply(index, term, decode_entry(data), forced)
        except Exception as error:
            work, self.work = self.work, None
            committing = self._committing
            self._recover()
            node_fault = self._fault(error)
            cause = cause_of(node_fault) if index > self.applied_index else None
            if cause is not None and committing:
                work = self._find_by_dry_runs(index, term, decode_entry(data), forced)
            if cause is not None and work is not None:
                raise RequestFault(str(node_fault), work, cause) from (node_fault.__cause__ or node_fault)
            raise node_fault from node_fault.__cause__
        except BaseException:
            self._recover()
            raise
        finally:
            self._failed = {}
            self._last_abort = 0
            self._committing = False
            self.work = None
        self.file.wal.committed()
        return answers

    def _fault(self, error: Exception) -> NodeFault:
        if isinstance(error, NodeFault):
            return error
        node_fault = fault(error)
        node_fault.retry = node_fault.retry or (
            free_space.of_disks(error) and free_space.use_best_temporary_folder(self.file.path)
        )
        node_fault.__cause__ = error
        return node_fault

    def _find_by_dry_runs(
        self, index: int, term: int, entry: Entry, forced: dict[int, Decision | None]
    ) -> Work | None:
        """Find the request to blame after the entry's COMMIT has failed, or return None if no request is to blame.

        Among several requests, a binary search finds the first that fails. Each of its runs is rolled back.
        """
        items = self._decode(entry)
        suspects = [
            Work(position, operation.request)
            for position, (_, _, operation) in enumerate(items)
            if isinstance(operation, _Abortable) and position not in self._failed
        ]
        if len(suspects) < 2:
            return next(iter(suspects), None)
        faults: list[NodeFault] = []

        def fails(last: Work) -> bool:
            self._connection.set_commit_hook(lambda: True)  # turns a COMMIT that passed its checks into a rollback
            try:
                draft = self._draft(index, term, entry)
                self._runner.begin({})
                self._run(draft, items[: last.position + 1], forced)
                self._save(draft)
                self._connection.cache_flush()
                self._runner.commit()
            except Exception as error:
                if getattr(error, "extendedresult", None) != apsw.SQLITE_CONSTRAINT_COMMITHOOK:
                    faults.append(self._fault(error))
                    return True
            finally:
                self._recover()
                self._connection.set_commit_hook(None)
            return False

        first = bisect_left(suspects, True, key=fails)
        if first == len(suspects) or not all(map(cause_of, faults)):
            return None
        return suspects[first]

    def _recover(self) -> None:
        """Roll back to the last commit, both in the file and in memory."""
        with suppress(apsw.Error):
            self._runner.abandon()
        # Reload the state from the file, because a COMMIT that failed may still have been written.
        with suppress(apsw.Error):
            self.load()

    def _apply(
        self, index: int, term: int, entry: Entry, forced: dict[int, Decision | None]
    ) -> list[tuple[RequestId, Outcome]]:
        while True:
            try:
                return self._attempt(index, term, entry, forced)
            except TransactionLost as lost:
                # A statement ended the whole SQLite transaction (OR ROLLBACK, RAISE(ROLLBACK)), which must not affect
                # the entry's other requests. Start the entry again, with this request's decision fixed. No position
                # causes more than two restarts.
                forced[lost.position] = lost.decision
                self._runner.abandon()
                self.work = None

    def _attempt(
        self, index: int, term: int, entry: Entry, forced: dict[int, Decision | None]
    ) -> list[tuple[RequestId, Outcome]]:
        if entry.solo and len(entry.items) != 1:
            raise MalformedEntry("a solo entry must hold exactly one item")
        items = self._decode(entry)
        self.file.watch.check_files()
        first = items[0][2] if entry.solo else None
        alone = self._solo(index, term, entry, first, forced) if entry.solo and not self._failed else None
        if isinstance(alone, Outcome):
            assert isinstance(first, Restore)
            return [(first.request, alone)]
        self.work = None
        draft = self._draft(index, term, entry)
        self._runner.begin({} if alone is None else alone.pragmas)
        self.file.watch.check_commits()
        answers = self._run(draft, items, forced)
        self.confirm(draft)
        self.before_commit()
        self._committing = True
        self._commit(draft)
        return answers

    def _join(self, index: int, term: int, entry: Entry) -> list[tuple[RequestId, Outcome]]:
        """Apply an entry within the SQLite transaction of the current batch."""
        items = self._decode(entry)
        draft = self._batch
        for _, _, operation in items:
            if not isinstance(operation, LoggedTransaction) or not self._runner.may_share(operation):
                raise NotBatchable
            if operation.row_claim or (self._brief and not self._runner.is_brief(operation)):
                raise NotBatchable
        if entry.solo or (self._brief and self.file.wal.needs_disk):
            raise NotBatchable
        if draft is None:
            if not self._brief:
                self.file.wal.repair()
            self.file.watch.check_files(thorough=not self._brief)
            draft = self._batch = self._draft(index, term, entry)
            self._runner.begin({})
            self.file.watch.check_commits()
        else:
            before, draft.state = draft.state, draft.state.at(index, term, entry.time)
            draft.locks.step(before.time, draft.state.time)
        answers = self._run(draft, items, {})
        self.confirm(draft)
        return answers

    def _run(
        self, draft: Draft, items: list[_Decoded], forced: dict[int, Decision | None]
    ) -> list[tuple[RequestId, Outcome]]:
        self._connection.log_time = draft.state.time
        answers: list[tuple[RequestId, Outcome]] = []
        for position, (item, seen, operation) in enumerate(items):
            draft.free_rows(self._connection)
            if operation is None:
                draft.apply_maintenance(item)
                continue
            outcome = self._settled(draft, operation.request)
            if outcome is None:
                if isinstance(operation, LoggedLockRequest):
                    outcome = draft.request_lock(operation)
                elif isinstance(operation, RefusedRequest):
                    outcome = draft.abort(operation, Outcome(Status.NEEDS_DRY_RUN))
                elif position in self._failed:
                    outcome = draft.abort(operation, self._failed[position])
                elif isinstance(operation, Part):
                    self._begin(Work(position, operation.request), again=bool(forced))
                    outcome = draft.keep_part(operation)
                else:
                    untried = isinstance(operation, LoggedTransaction) and operation.is_direct
                    self._begin(Work(position, operation.request, untried), again=bool(forced))
                    suspected = position in forced and forced[position] is None
                    outcome = self._decide(
                        draft, operation, seen, forced.get(position), position, suspected=suspected
                    )
                self.work = None
            answers.append((operation.request, outcome))
        draft.free_rows(self._connection)
        return answers

    def _begin(self, work: Work, *, again: bool) -> None:
        """Publish ``work`` as the running request, and pass its position to the callback ``begins``.

        The callback is skipped for an entry's first request, unless the entry is being applied ``again``.
        """
        if work.position or again:
            self.begins(work.position)
        self.work = work

    def _commit(self, draft: Draft) -> None:
        locks = self._save(draft)
        self.will_show(draft.state.applied_index)
        self._runner.commit()
        self._shown = self._showing
        self.state = draft.state
        self._locks = locks
        self.holders = draft.holders
        self.last_abort = self._last_abort or self.last_abort
        self.verifications = draft.verifications
        self._origins = draft.ledger.merged()
        self._parted = draft.parts.held
        self.archive = draft.archive
        self.c_functions = c_functions_of_schema(self._connection) if draft.redefined else self.c_functions

    def _solo(
        self, index: int, term: int, entry: Entry, operation: _Request | None, forced: dict[int, Decision | None]
    ) -> LoggedTransaction | Outcome | None:
        """Do the work that must precede BEGIN, for an entry whose only request needs its own SQLite transaction.

        A restore or VACUUM runs here, because neither can run within a transaction. A successful restore completes
        the entry, and its outcome is returned. In all other cases, return the entry's transaction or None, so that
        the caller can set that transaction's pragmas. The result of a VACUUM or of a refused restore is put into
        ``forced``, for the caller to record.
        """
        draft = self._draft(index, term, entry)
        self.work = Work(0, operation.request) if isinstance(operation, _Abortable) else None
        if isinstance(operation, Restore) and not forced and self._settled(draft, operation.request) is None:
            refused = self.replacer.restore(draft, operation, entry.clock)
            if refused is None:
                self.verifications = []
                return Outcome(Status.DONE)
            forced[0] = refused
        alone = self._alone(draft, operation)
        vacuums = alone is not None and not forced and "VACUUM" in verbs(alone.statements)
        # VACUUM runs a second time if this process dies before the entry is committed, which is harmless.
        if alone is not None and vacuums and self._settled(draft, alone.request) is None:
            self.file.watch.check_commits()
            forced[0] = self._runner.vacuum(alone)
            self.vacuumed = index
        return alone

    def _save(self, draft: Draft) -> LockState:
        draft.drop_parts()
        draft.ledger.save()
        tables.save_state(self._connection, draft.state)
        if draft.archive is not None and draft.archive != self.archive:
            tables.save_archive(self._connection, draft.archive)
        for name, (last, following) in draft.left.items():
            tables.save_left(self._connection, name, last, following)
        if self._last_abort:
            tables.save_number(self._connection, tables.LAST_ABORT, self._last_abort)
        for backup in draft.backups:
            tables.save_backup(self._connection, backup, draft.state.applied_index)
        if draft.state.protocol != self.state.protocol:
            tables.save_protocol(self._connection, draft.state.protocol)
        if draft.state.definitions != self.state.definitions:
            tables.save_number(self._connection, tables.DEFINITIONS, draft.state.definitions)
        return draft.locks.save(self._connection)

    def _decode(self, entry: Entry) -> list[_Decoded]:
        """Decode an entry's items. Raises NodeFault if the entry needs a newer protocol than this node supports."""
        since = max(1, CLOCK_SINCE if entry.clock else 1, *map(_since, entry.items))
        if since > self._supported:
            raise NodeFault(
                f"the cluster uses protocol {since} from here on, and this node speaks {self._supported} at most: "
                "upgrade django-raftsqlite on it"
            )
        return [(item, seen, _wanted(item)) for item, seen in map(without_seen, entry.items)]

    def _draft(self, index: int, term: int, entry: Entry) -> Draft:
        state = self.state.at(index, term, entry.time)
        ledger = Ledger(self._connection, self._origins)
        locks = Locks(self._locks, self.state.time, state.time)
        parts = PartTable(self._connection, self._parted)
        return Draft(state, ledger, parts, entry.solo, self.archive, locks, self.holders)

    def _alone(self, draft: Draft, operation: _Request | None) -> LoggedTransaction | None:
        """Return the transaction that ``operation`` stands for, reassembling a large one from its stored parts.

        Return None if parts are missing, or if ``operation`` is not a transaction.
        """
        if isinstance(operation, Parted):
            try:
                return draft.parts.transaction(operation)
            except Incomplete:
                return None  # _decide() gives this request the outcome INCOMPLETE
        return operation if isinstance(operation, LoggedTransaction) else None

    def _settled(self, draft: Draft, request: RequestId) -> Outcome | None:
        """Return the stored outcome of a request that has already run, or None if the request is new.

        The outcome is REFUSED if the sender is not registered or the request is too old, because an earlier execution
        may have been forgotten.
        """
        origin = draft.ledger.origin(request.origin)
        if origin is None or request.sequence < origin.low_water:
            # Never treat such a request as new, because an earlier execution may already be forgotten.
            outcome = Outcome(Status.REFUSED, message="its origin is not open, or its outcome was forgotten")
            draft.record(Decision(outcome), request)
            return outcome
        return draft.ledger.outcome(request)

    def _decide(
        self,
        draft: Draft,
        operation: LoggedTransaction | Parted | Restore,
        seen: SeenChanges | None,
        forced: Decision | None,
        position: int,
        *,
        suspected: bool,
    ) -> Outcome:
        """Run or refuse a request that has no outcome yet, and store its outcome in ``draft``.

        ``forced`` is a result that an earlier attempt at this entry has fixed, and replaces the run. ``suspected``
        marks the second run after SQLITE_FULL. ``seen`` is the hash of the changes that the author's dry run made.
        """
        request = operation.request
        state = draft.state
        draft.ledger.heard_of(request, operation.low_water, state.version, state.time)
        parted = not isinstance(operation, LoggedTransaction)
        try:
            transaction = draft.parts.transaction(operation) if isinstance(operation, Parted) else operation
            if isinstance(operation, Parted) and isinstance(transaction, LoggedTransaction) and transaction.is_direct:
                self.work = Work(position, request, budgeted=True)
            if isinstance(transaction, Restore):
                decision = forced or Decision(Outcome(Status.ERROR, code=apsw.SQLITE_MISUSE, message=NOT_ALONE))
            elif (refusal := self._refusal(draft, transaction)) is not None:
                decision = Decision(refusal)
            else:
                decision = forced or self._runner.run(
                    position, transaction, seen=seen, solo=draft.solo, suspected=suspected, state=state
                )
                if transaction.row_claim is not None and decision.changed:
                    draft.change_row_claim(self._connection, transaction.row_claim)
        except Incomplete as incomplete:
            decision = Decision(Outcome(Status.INCOMPLETE, message=str(incomplete)))
        if decision.changed:
            state.version += 1
            state.last = request.to_bytes()
            if decision.defined:
                draft.defined()
        draft.record(decision, request)
        if parted:
            draft.parts.drop(request)
        # A conflict is stored too. The base may name a transaction that was still in flight, and so become current
        # later. A duplicate of this request must not succeed then, because the author has already rerun the
        # transaction.
        kept = encode_outcome(decision.outcome)
        if len(kept) > LARGEST_KEPT:
            kept = encode_outcome(replace(decision.outcome, result=None, groups=None))
        draft.ledger.keep(request, kept, state.version)
        return decision.outcome

    def _refusal(self, draft: Draft, transaction: LoggedTransaction) -> Outcome | None:
        """Return the outcome of a transaction that must not run, or None."""
        for lost in filter(None, map(draft.locks.broken, transaction.fences)):
            return Outcome(Status.FENCED, message=lost)
        if transaction.base not in (None, draft.state.base):
            return Outcome(Status.CONFLICT, message="the state it was based on is gone")
        if not transaction.is_direct:
            expected = transaction.preconditions
            why = expected and find_conflict(self._connection, expected, draft.state)
            return Outcome(Status.CONFLICT, message=why) if why else None
        if transaction.definitions not in (None, draft.state.definitions):
            return Outcome(Status.CONFLICT, message="the schema for which it was meant is gone")
        texts = {statement.sql for statement in transaction.statements} if draft.holders else ()
        blocked = any(may_be_blocked(self._connection, draft.holders, sql) for sql in texts)
        return Outcome(Status.NEEDS_DRY_RUN) if blocked else None


_DECIDED = Outcome(
    Status.ERROR,
    code=apsw.SQLITE_ABORT,
    message="no node could apply it, and an operator decided that it failed (raft recover)",
)

_Abortable = LoggedTransaction | Parted | Part | Restore
_Request = _Abortable | LoggedLockRequest | RefusedRequest
_Decoded = tuple[Item, SeenChanges | None, _Request | None]


def _wanted(item: Item) -> _Request | None:
    """Return the request in an item, or None for a maintenance item, which is no process's request."""
    if item.kind is ItemKind.TRANSACTION:
        return decode_transaction(item.payload)
    if item.kind is ItemKind.PARTED_TRANSACTION:
        return decode_parted(item.payload)
    if item.kind is ItemKind.PART:
        return decode_part(item.payload)
    if item.kind is ItemKind.RESTORE:
        return decode_restore(item.payload)
    if item.kind is ItemKind.LOCK:
        return decode_lock_request(item.payload)
    return RefusedRequest.decode(item.payload) if item.kind is ItemKind.REFUSAL else None


def _since(item: Item) -> int:
    """Return the protocol version that an item requires."""
    return numbers_in(item)[0] if item.kind is ItemKind.PROTOCOL else ITEMS_SINCE.get(item.kind, 1)
