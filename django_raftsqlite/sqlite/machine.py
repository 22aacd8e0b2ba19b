"""The replicated state machine: log entries in, the same file on every node out."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

import apsw

from . import room
from .computing import borrowed
from .connections import Connection, TimeLimit, open_writer
from .content import pin
from .copying import (
    PAGES_AT_ONCE,
    SYNC_BYTES,
    Layout,
    inspect_copy,
    layout_of,
    need_space,
    open_copy,
    pace,
    put_in_place,
)
from .draft import Draft, numbers_in
from .entry import (
    CLOCK_SINCE,
    DEFINITIONS_SINCE,
    LOCKS_SINCE,
    NEWEST,
    SINCE,
    Base,
    Entry,
    Item,
    ItemKind,
    Outcome,
    RequestId,
    SeenChanges,
    Status,
    Transaction,
    decode_entry,
    decode_transaction,
    encode_outcome,
    without_seen,
)
from .errors import MalformedEntry, NodeFault, NotInGroup
from .functions import Registrar
from .ledger import Ledger
from .locks import Locks, LockState, LoggedLockRequest, decode_asked, load_known
from .parts import Incomplete, Part, Parted, PartTable, decode_part, decode_parted
from .restoring import Restore, decode_restore, give_state, left_tokens, put_together, unfit
from .tables import (
    NO_LINEAGE,
    NO_REQUEST,
    Archive,
    State,
    create,
    forget_archive,
    forget_backups,
    has_backup,
    holds_tables,
    load_archive,
    load_database,
    load_origins,
    load_outcome,
    load_parted,
    load_state,
    load_unlogged,
    save_archive,
    save_backup,
    save_definitions,
    save_left,
    save_protocol,
    save_state,
    save_unlogged,
)
from .transactions import Decision, TransactionLost, TransactionRunner, fault, verbs
from .wal import WriteAheadLog
from .watch import Watch
from .whole import Whole, fold, known_by

LARGEST_KEPT = 64 * 1024
"""Bytes of an encoded outcome that are kept with its rows; a larger one is kept without them."""


NOT_ALONE = "a restore must be alone in its entry"

BRIEF_SECONDS = 0.025
"""After which a brief group is given up: half a heartbeat."""


class StateMachine:
    """The apply connection: the only one that ever commits to the file.

    Invariants: the effects of an entry, its outcomes and ``applied_index`` are committed together or not at all, so
    an entry is applied exactly once whatever happens in between. File, digest and outcomes after an entry follow from
    the entries alone: not from how they were batched, nor from restarts, nor from anything else this process did.

    ``watch`` finds out whether another program wrote to the file, and is asked before each entry. ``verifications``
    are those that the last entry ordered, of the state after it. ``begins`` gets the position in its entry of each
    further item that is about to be applied.

    One thread at a time. Readers and scratch have connections of their own; scratch must be rolled back before
    :meth:`apply`.
    """

    def __init__(
        self,
        path: Path,
        registrars: Iterable[Registrar],
        *,
        mode: int = 0o600,
        durable: bool = True,
        speaks: int | None = None,
    ) -> None:
        """Open ``path``, which is made with ``mode`` if missing; an existing SQLite database is taken over as it is.

        ``speaks`` is the newest version of the protocol whose entries it applies; None: all that it can.

        Raises apsw.Error when the file cannot be used.
        """
        self._path = path
        self._registrars = tuple(registrars)
        self._mode = mode
        self._durable = durable
        self._speaks = NEWEST if speaks is None else speaks
        self._grouping = self._brief = False
        self._group: Draft | None = None
        self.verifications: list[bytes] = []
        self.begins: Callable[[int], object] = lambda _position: None
        self._written_back: Callable[[Whole], object] = lambda _whole: None
        self._open()

    def _open(self) -> None:
        self._connection = open_writer(self._path, self._registrars, self._mode, self._durable, applies=True)
        try:
            room.make_use_of(self._path)
            create(self._connection)
            self._runner = TransactionRunner(self._connection)
            self._wal = WriteAheadLog(
                self._connection,
                durable=self._durable,
                written=self._on_written_back,
            )
            self.watch = Watch(self._path, self._connection)
            self._layout = layout_of(self._connection)
            self._load()
            self._on_written_back()
        except BaseException:
            self._connection.close(True)
            raise

    def _load(self) -> None:
        self._state = load_state(self._connection)
        self._origins = load_origins(self._connection)
        self._parted = load_parted(self._connection)
        self._archive = load_archive(self._connection)
        self._locks = load_known(self._connection)
        self._borrowed = borrowed(self._connection)

    def tell_written_back(self, tell: Callable[[Whole], object]) -> None:
        """``tell`` what the file is known by without its -wal, now and whenever all of that is written back."""
        self._written_back = tell
        self._on_written_back()

    def _on_written_back(self) -> None:
        self.watch.note()
        with suppress(apsw.Error):
            frames, written = self._wal.frames()
            if frames == written >= 0:
                self._written_back(known_by(self._connection))

    def pin(self) -> Connection:
        """A reader of the present state, whatever is applied later; for :func:`~.content.hash_content`."""
        return pin(self._path, self._registrars)

    @property
    def path(self) -> Path:
        """The database file."""
        return self._path

    @property
    def applied_index(self) -> int:
        """Index of the last log entry in the file; 0 in a fresh one."""
        return self._state.applied_index

    @property
    def applied_term(self) -> int:
        """Term of that entry."""
        return self._state.applied_term

    @property
    def time(self) -> int:
        """Log time (milliseconds) of the newest entry in the file; any thread."""
        return self._state.time

    @property
    def base(self) -> Base:
        """The identity of the committed state."""
        return self._state.base

    @property
    def lineage(self) -> bytes:
        """16 bytes; zeros until a restore or a recovery gives another."""
        return self._state.lineage

    @property
    def digest(self) -> bytes:
        """32 bytes over all that was decided so far; equal on all nodes at equal ``applied_index``."""
        return self._state.digest

    @property
    def latest(self) -> State:
        """The state after the latest entry, which within :meth:`group` is not committed yet."""
        return self._state if self._group is None else self._group.state

    @property
    def archive(self) -> Archive | None:
        """The archive of the group's log, if it was begun; any thread."""
        return self._archive

    @property
    def locks(self) -> Locks:
        """The locks as of ``applied_index``, which are not to be changed; any thread."""
        time = self._state.time
        return Locks(self._locks, time, time)

    @property
    def protocol(self) -> int:
        """The version of the protocol that the group uses, as of ``applied_index``."""
        return self._state.protocol

    @property
    def borrowed(self) -> frozenset[str]:
        """Return what the schema leaves to the C library (:func:`~.computing.borrowed`); any thread."""
        return self._borrowed

    @property
    def borrowed_by_writes(self) -> frozenset[str]:
        """Return what writes have left to the C library since the file was opened; any thread."""
        return self._runner.borrowed

    @property
    def parted(self) -> int:
        """Of how many transactions parts are kept."""
        return len(self._parted)

    @property
    def statement(self) -> str:
        """The text of the statement that is being applied, or was last; any thread."""
        return self._runner.statement

    def counts(self) -> dict[str, int]:
        """How many origins are open, how many outcomes are kept for them, and of how many transactions parts."""
        outcomes: Any = self._connection.execute("SELECT count(*) FROM _raftsqlite_outcome").fetchall()[0][0]
        return {"origins": len(self._origins), "outcomes": outcomes, "parted": self.parted}

    def holds_tables(self) -> bool:
        """Whether the file holds anything but our own tables."""
        return holds_tables(self._connection)

    def is_open(self, origin: bytes) -> bool:
        """Whether requests of this origin are accepted."""
        return origin in self._origins

    @property
    def database(self) -> bytes | None:
        """The id of this database in its backups; None before the first one."""
        return load_database(self._connection)

    def has_backup(self, name: bytes) -> bool:
        """Whether the backup that 16 bytes name is one of this database."""
        return has_backup(self._connection, name)

    def outcome(self, request: RequestId) -> Outcome | None:
        """The kept outcome of a request.

        DONE with ``result`` None: it is committed, and its rows were too many to keep, or its author had seen them.
        """
        return load_outcome(self._connection, request)

    @property
    def wal_bytes(self) -> int:
        """Size of the -wal file; any thread. Raises OSError."""
        return self._wal.size

    @property
    def wal_seen(self) -> int:
        """Size of the -wal file as far as the latest entry tells, without another look at it."""
        return max(self.watch.wal_bytes, self._wal.committed_bytes)

    def will_shrink(self) -> bool:
        """Whether the file gets shorter when all of the WAL is written back, as after VACUUM. Raises OSError and
        apsw.Error.
        """
        pages: Any = self._connection.execute("PRAGMA page_count").fetchall()[0][0]
        return self._path.stat().st_size > pages * self._layout.page_size and self.wal_bytes > 0

    def mend(self) -> None:
        """See :meth:`WriteAheadLog.mend`."""
        self._wal.mend()

    def frames(self) -> tuple[int, int]:
        """See :meth:`WriteAheadLog.frames`."""
        return self._wal.frames()

    def write_back(self) -> tuple[int, int]:
        """See :meth:`WriteAheadLog.write_back`."""
        return self._wal.write_back()

    def empty_wal(self, keep_waiting: Callable[[], bool]) -> bool:
        """Write all of the WAL back and truncate it to nothing; False where its readers did not end in time.

        Nobody can write meanwhile; ``keep_waiting`` is asked again and again while a reader is in the way, and
        sleeps as long as it wants. Raises apsw.Error, and then nothing is lost: what was not written back stays.
        Raises LostWrite, and ForeignWrite; scratch must be rolled back.
        """
        self.watch.check_before()
        return self._wal.empty(keep_waiting)

    def fold(self) -> Whole | None:
        """Leave one whole file, which can be looked at, copied and moved; nothing may be applied afterwards.

        None where somebody else has it open: then the -wal belongs to it, and as much as possible was written back.
        Scratch must be closed. Raises LostWrite, Damaged and apsw.Error.
        """
        self.mend()
        with self._wal.noticing():
            whole = fold(self._connection)
        if whole is None:
            self.write_back()
        return whole

    @property
    def layout(self) -> Layout:
        """The layout of the file, which it keeps for life."""
        return self._layout

    def install(self, copy: Path, go_on: Callable[[], object]) -> None:
        """Replace the content by another node's copy, in one SQLite transaction, and sync it.

        Open readers see the old state until their transaction ends, and the new one then. ``go_on`` is called again
        and again, and may raise to end it. After an exception ``applied_index`` tells whether the file is the old or
        the new one; after OSError it may be the old one again if the machine loses power. Raises ForeignWrite,
        LostWrite, NoSpace, apsw.Error, and NodeFault for a copy that is not newer, or has another layout.
        """
        self.watch.check()
        self.mend()
        self._runner.statement = "a copy of another node's database"
        try:
            self._take_over(copy, go_on)
        finally:
            self._load()
        self._taken_over()
        self.sync()

    def adopt(self, index: int, term: int, *, foreign: bool = False) -> None:
        """Take what another program made of the file for the state after the log entry ``index`` of ``term``.

        For a group of one, where nobody has another content. A new lineage begins, since no transaction has seen this
        state; it is on the disk when this returns. ``foreign``: the file may be another database's, so the backups
        that it knows are not claimed. Scratch must be rolled back. Raises OSError and apsw.Error.
        """
        connection = self._connection
        create(connection)  # in another site's file they are missing
        connection.execute("BEGIN IMMEDIATE")
        try:
            found, former = load_state(connection), self._state
            state = replace(
                found,
                applied_index=index,
                applied_term=term,
                lineage=os.urandom(len(NO_LINEAGE)),
                version=max(found.version, former.version) + 1,
                last=NO_REQUEST,
                time=max(found.time, former.time),
                protocol=max(found.protocol, former.protocol),
                definitions=max(found.definitions, former.definitions),
            )
            save_state(connection, state)
            save_protocol(connection, state.protocol)
            if state.protocol >= DEFINITIONS_SINCE:
                save_definitions(connection, state.definitions + 1)
            forget_archive(connection)
            if state.protocol >= LOCKS_SINCE:
                locks = Locks(load_known(connection), state.time, state.time)
                locks.begin_lineage(self._locks.last)
                locks.save(connection)
            if foreign:
                forget_backups(connection)
            save_unlogged(connection, index)
            connection.execute("COMMIT")
        except BaseException:
            connection.execute("ROLLBACK")
            raise
        self._taken_over()
        self.sync()

    @property
    def unlogged(self) -> int:
        """Up to which index the log does not lead to this content; 0 where it does."""
        return load_unlogged(self._connection) or int(self.applied_index == 0 and self.holds_tables())

    def _taken_over(self) -> None:
        self._load()
        self._runner.forget_all()
        self.watch.reset()

    def leave_wal(self) -> None:
        """Write nothing of the WAL to the file when this is closed: it belongs to another one, or is not whole."""
        self._connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)

    def replace(self, copy: Path, go_on: Callable[[], object]) -> None:
        """Put another node's copy in the place of the file, whatever has become of that, and sync it.

        Programs that have the old file open still see that one, so readers must be notified. Scratch must be closed.
        ``go_on`` is as for :meth:`install`. Raises NoSpace, OSError and apsw.Error, and NodeFault if it is not a
        copy.
        """
        self._runner.statement = "a copy of another node's database"
        inspect_copy(copy)
        put = put_in_place(copy, self._path, self._mode, go_on)
        self.leave_wal()
        self.close()
        try:
            put()
        finally:
            self._open()
        self.sync()

    def _take_over(self, copy: Path, go_on: Callable[[], object]) -> None:
        found = inspect_copy(copy)
        if found.index <= self.applied_index or found.layout != self._layout:
            raise NodeFault(f"a copy at {found.index} with {found.layout} cannot replace {self.applied_index}")
        # All of it goes through the WAL, and then into the file.
        need_space(self._path.parent, 2 * found.size - self._path.stat().st_size)
        source = open_copy(copy)
        try:
            with self._connection.backup("main", source, "main") as backup:
                done = 0
                while not backup.done:
                    go_on()
                    backup.step(PAGES_AT_ONCE)
                    done += PAGES_AT_ONCE * found.layout.page_size
                    if done >= SYNC_BYTES:
                        done = 0
                        pace(self.sync)
        finally:
            source.close(True)

    def interrupt(self) -> None:
        """End the statement that is being applied, if there is one: :meth:`apply` raises NodeFault. Any thread."""
        self._connection.interrupt()

    def sync(self) -> int:
        """Have the file on the disk up to an index, which is returned: it never goes back behind it. Any thread.

        It holds nobody up but the disk. Raises OSError, after which nothing is known.
        """
        index = self._state.applied_index
        self._wal.sync()
        return index

    def close(self) -> None:
        """Close the file; -wal stays beside it. Idempotent."""
        self._runner.close()
        if self._wal.lost is not None:
            with suppress(apsw.ConnectionClosedError):
                self.leave_wal()
        self._connection.close(True)

    @contextmanager
    def group(self, *, brief: bool = False) -> Iterator[None]:
        """Let the entries that are applied in this block share BEGIN and COMMIT, and nothing else.

        Their outcomes count only when the block has ended. After any exception, all of them are undone, and are to be
        applied one by one. The exception that may be caught within the block is NotInGroup.

        ``brief`` is for a thread that must not be held up: only plain INSERTs of one row join, under a
        :class:`~.connections.TimeLimit`, and a checkpoint is left to the next entry that is applied without it.
        """
        self._grouping, self._brief = True, brief
        try:
            with TimeLimit(self._connection, BRIEF_SECONDS) if brief else nullcontext():
                yield
            if self._group is not None:
                self._commit(self._group)
        except BaseException:
            self._recover()
            raise
        finally:
            self._grouping, self._brief, self._group = False, False, None
        if not brief:
            self._wal.committed()

    def apply(
        self, index: int, term: int, data: bytes, *, failed: int | None = None
    ) -> list[tuple[RequestId, Outcome]]:
        """Apply the log entry ``index`` of ``term``, whose encoding is ``data``; the outcomes in its order.

        The request at the position ``failed`` is not executed: it ends with an error, by people's decision.

        An entry that is in the file already gives nothing. Outside of :meth:`group`, raises NodeFault and nothing
        else: then the file is as it was after the entry before, and the call may be made again (at once, where
        ``retry`` is true).
        """
        if index <= self._state.applied_index:
            return []
        if self._group is None and self._connection.in_transaction:
            self._recover()
        self._runner.statement = ""
        if self._grouping:
            return self._join(index, term, decode_entry(data))
        try:
            self.mend()
            answers = self._apply(index, term, decode_entry(data), {} if failed is None else {failed: _decided()})
        except NodeFault:
            self._recover()
            raise
        except Exception as error:
            self._recover()
            trouble = fault(error)
            trouble.retry = trouble.retry or (room.of_disks(error) and room.make_use_of(self._path))
            raise trouble from error
        except BaseException:
            self._recover()
            raise
        self._wal.committed()
        return answers

    def _recover(self) -> None:
        """Back to the last commit, in the file and in memory."""
        with suppress(apsw.Error):
            self._runner.abandon()
        # The file decides what was committed: a COMMIT that failed may yet have been written.
        with suppress(apsw.Error):
            self._load()

    def _apply(
        self, index: int, term: int, entry: Entry, forced: dict[int, Decision | None]
    ) -> list[tuple[RequestId, Outcome]]:
        while True:
            try:
                return self._attempt(index, term, entry, forced)
            except TransactionLost as lost:
                # A statement ended the whole SQLite transaction (OR ROLLBACK, RAISE(ROLLBACK)): the others of the
                # batch must not suffer. Again from the first, with this one decided. No position comes up thrice.
                forced[lost.position] = lost.decision
                self._runner.abandon()

    def _attempt(
        self, index: int, term: int, entry: Entry, forced: dict[int, Decision | None]
    ) -> list[tuple[RequestId, Outcome]]:
        if entry.solo and len(entry.items) != 1:
            raise MalformedEntry("a solo entry holds one item")
        items = self._decode(entry)
        self.watch.check_files()
        first = items[0][2] if entry.solo else None
        alone = self._solo(index, term, entry, first, forced) if entry.solo else None
        if isinstance(alone, Outcome):
            assert isinstance(first, Restore)
            return [(first.request, alone)]
        draft = self._draft(index, term, entry)
        self._runner.begin({} if alone is None else alone.pragmas)
        self.watch.check_data_version()
        answers = self._run(draft, items, forced)
        self._commit(draft)
        return answers

    def _join(self, index: int, term: int, entry: Entry) -> list[tuple[RequestId, Outcome]]:
        """Apply an entry within the SQLite transaction of its group."""
        items, draft = self._decode(entry), self._group
        for _, _, asked in items:
            if not isinstance(asked, Transaction) or not self._runner.may_share(asked):
                raise NotInGroup
            if self._brief and not self._runner.is_brief(asked):
                raise NotInGroup
        if entry.solo or (self._brief and self._wal.needs_disk):
            raise NotInGroup
        if draft is None:
            if not self._brief:
                self.mend()
            self.watch.check_files()
            draft = self._group = self._draft(index, term, entry)
            self._runner.begin({})
            self.watch.check_data_version(thorough=not self._brief)
        else:
            before, draft.state = draft.state, draft.state.at(index, term, entry.time)
            draft.locks.step(before.time, draft.state.time)
        return self._run(draft, items, {})

    def _run(
        self, draft: Draft, items: list[_Decoded], forced: dict[int, Decision | None]
    ) -> list[tuple[RequestId, Outcome]]:
        self._connection.log_time = draft.state.time
        answers: list[tuple[RequestId, Outcome]] = []
        for position, (item, seen, asked) in enumerate(items):
            if position:
                self.begins(position)
            if asked is None:
                draft.apply_upkeep(item)
                continue
            outcome = self._settled(draft, asked.request)
            if outcome is None:
                if isinstance(asked, Part):
                    outcome = draft.keep_part(asked)
                elif isinstance(asked, LoggedLockRequest):
                    outcome = draft.ask_lock(asked)
                else:
                    suspected = position in forced and forced[position] is None
                    outcome = self._decide(draft, asked, seen, forced.get(position), position, suspected=suspected)
            answers.append((asked.request, outcome))
        return answers

    def _commit(self, draft: Draft) -> None:
        locks = self._save(draft)
        self._runner.commit()
        self._state, self._locks = draft.state, locks
        self.verifications = draft.verifications
        self._origins = draft.ledger.merged()
        self._parted = draft.parts.held
        self._archive = draft.archive
        self._borrowed = borrowed(self._connection) if draft.redefined else self._borrowed

    def _solo(
        self, index: int, term: int, entry: Entry, asked: _Request | None, forced: dict[int, Decision | None]
    ) -> Transaction | Outcome | None:
        """Do what cannot be done in a SQLite transaction, and have its decision ``forced``.

        Return the transaction, which says how the one around it begins; or the outcome of a restore that is done.
        """
        draft = self._draft(index, term, entry)
        if isinstance(asked, Restore) and not forced and self._settled(draft, asked.request) is None:
            refused = self._restore(draft, asked)
            if refused is None:
                return Outcome(Status.DONE)
            forced[0] = refused
        alone = self._alone(draft, asked)
        vacuums = alone is not None and not forced and "VACUUM" in verbs(alone.statements)
        # It may run twice, when this process dies before the entry is committed, which changes nothing.
        if alone is not None and vacuums and self._settled(draft, alone.request) is None:
            self.watch.check_before()
            try:
                forced[0] = self._runner.vacuum(alone)
            finally:
                self.watch.note()
        return alone

    def _save(self, draft: Draft) -> LockState:
        draft.drop_parts()
        draft.ledger.save()
        save_state(self._connection, draft.state)
        if draft.archive is not None and draft.archive != self._archive:
            save_archive(self._connection, draft.archive)
        for name, (last, following) in draft.left.items():
            save_left(self._connection, name, last, following)
        for backup in draft.backups:
            save_backup(self._connection, backup, draft.state.applied_index)
        if draft.state.protocol != self._state.protocol:
            save_protocol(self._connection, draft.state.protocol)
        if draft.state.definitions != self._state.definitions:
            save_definitions(self._connection, draft.state.definitions)
        return draft.locks.save(self._connection)

    def _restore(self, draft: Draft, restore: Restore) -> Decision | None:
        """Take over the content of the file that was sent in parts, in one SQLite transaction; or why not, which is
        the same on all nodes.
        """
        self._runner.statement = "a restore"
        staged = self._path.with_name(f"{self._path.name}-restore")
        state, ledger, locks, request = draft.state, draft.ledger, draft.locks, restore.request
        try:
            put_together(draft.parts.content(restore.parted), staged, self._mode)
            problem = unfit(staged, self._layout)
            if problem is not None:
                return Decision(Outcome(Status.ERROR, code=apsw.SQLITE_NOTADB, message=problem))
            state.lineage, state.last = restore.lineage, request.to_bytes()
            state.version += 1
            draft.defined()
            if state.protocol >= LOCKS_SINCE:
                locks.begin_lineage(left_tokens(staged))
            decision = Decision(Outcome(Status.DONE), changed=True, changes=restore.parted.sha256 + restore.lineage)
            draft.record(decision, request)

            def save(connection: apsw.Connection) -> None:
                ledger.connection = connection
                ledger.heard_of(request, restore.low_water, state.version, state.time)
                ledger.keep(request, encode_outcome(decision.outcome), state.version)
                ledger.save()
                save_state(connection, state)
                if state.definitions:  # older versions, which do not count, take a row more for another content
                    save_definitions(connection, state.definitions)
                locks.save(connection)

            give_state(staged, self._connection, save)
            self.watch.check_before()
            self._take_over(staged, lambda: None)
        except Incomplete as incomplete:
            return Decision(Outcome(Status.INCOMPLETE, message=str(incomplete)))
        finally:
            staged.unlink(missing_ok=True)
        self._taken_over()
        self.verifications = []
        return None

    def _decode(self, entry: Entry) -> list[_Decoded]:
        """Decode the items; stop before what a newer version of this program has put into the log."""
        since = max(1, CLOCK_SINCE if entry.clock else 1, *map(_since, entry.items))
        if since > self._speaks:
            raise NodeFault(
                f"the group uses protocol {since} from here on, and this node speaks {self._speaks} at most: upgrade "
                "django-raftsqlite on it"
            )
        return [(item, seen, _wanted(item)) for item, seen in map(without_seen, entry.items)]

    def _draft(self, index: int, term: int, entry: Entry) -> Draft:
        state, ledger = self._state.at(index, term, entry.time), Ledger(self._connection, self._origins)
        locks = Locks(self._locks, self._state.time, state.time)
        return Draft(state, ledger, PartTable(self._connection, self._parted), entry.solo, self._archive, locks)

    def _alone(self, draft: Draft, asked: _Request | None) -> Transaction | None:
        """The transaction of a solo entry, which says how the SQLite transaction around it begins."""
        if isinstance(asked, Parted):
            try:
                return draft.parts.transaction(asked)
            except Incomplete:
                return None  # decided as such in its turn
        return asked if isinstance(asked, Transaction) else None

    def _settled(self, draft: Draft, request: RequestId) -> Outcome | None:
        """The outcome of a request that is not to be executed (again)."""
        origin = draft.ledger.origin(request.origin)
        if origin is None or request.sequence < origin.low_water:
            # Never treated as new: what it did may be forgotten already.
            outcome = Outcome(Status.REFUSED, message="its origin is not open, or its outcome was forgotten")
            draft.record(Decision(outcome), request)
            return outcome
        return draft.ledger.outcome(request)

    def _decide(
        self,
        draft: Draft,
        asked: Transaction | Parted | Restore,
        seen: SeenChanges | None,
        forced: Decision | None,
        position: int,
        *,
        suspected: bool,
    ) -> Outcome:
        request, state = asked.request, draft.state
        draft.ledger.heard_of(request, asked.low_water, state.version, state.time)
        parted = not isinstance(asked, Transaction)
        try:
            transaction = draft.parts.transaction(asked) if isinstance(asked, Parted) else asked
            fences = () if isinstance(transaction, Restore) else transaction.fences
            lost = next(filter(None, map(draft.locks.broken, fences)), None) if fences else None
            if lost is not None:
                decision = Decision(Outcome(Status.FENCED, message=lost))
            elif isinstance(transaction, Restore):
                decision = forced or Decision(Outcome(Status.ERROR, code=apsw.SQLITE_MISUSE, message=NOT_ALONE))
            elif transaction.base is not None and transaction.base != state.base:
                decision = Decision(Outcome(Status.CONFLICT, message="the state it was based on is gone"))
            elif transaction.base is None and transaction.definitions not in (None, state.definitions):
                decision = Decision(Outcome(Status.CONFLICT, message="the schema for which it was meant is gone"))
            else:
                decision = forced or self._runner.run(
                    position, transaction, seen=seen, solo=draft.solo, suspected=suspected, protocol=state.protocol
                )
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
        # A conflict is kept, too: the base may come to be later, when it names a transaction that was still on its
        # way, and a copy of this request must not win then, since its author has run the transaction again.
        kept = encode_outcome(decision.outcome)
        if len(kept) > LARGEST_KEPT:
            kept = encode_outcome(replace(decision.outcome, result=None, groups=None))
        draft.ledger.keep(request, kept, state.version)
        return decision.outcome


def _decided() -> Decision:
    message = "no node could apply it, and an operator decided that it failed (raft recover)"
    return Decision(Outcome(Status.ERROR, code=apsw.SQLITE_ABORT, message=message))


_Request = Transaction | Parted | Part | Restore | LoggedLockRequest
_Decoded = tuple[Item, SeenChanges | None, _Request | None]


def _wanted(item: Item) -> _Request | None:
    """The request in an item, None for those that are nobody's."""
    if item.kind is ItemKind.TRANSACTION:
        return decode_transaction(item.payload)
    if item.kind is ItemKind.PARTED_TRANSACTION:
        return decode_parted(item.payload)
    if item.kind is ItemKind.PART:
        return decode_part(item.payload)
    if item.kind is ItemKind.RESTORE:
        return decode_restore(item.payload)
    if item.kind is ItemKind.LOCK:
        return decode_asked(item.payload)
    return None


def _since(item: Item) -> int:
    """The version of the protocol that an item needs."""
    return numbers_in(item)[0] if item.kind is ItemKind.PROTOCOL else SINCE.get(item.kind, 1)
