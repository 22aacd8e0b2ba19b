"""The ways in which the content of the database is replaced as a whole."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import apsw

from .. import tables
from ..entry import Outcome, Status, encode_outcome
from ..errors import NodeFault
from ..file.copying import (
    BYTES_AT_ONCE,
    SYNC_BYTES,
    duplicate,
    inspect_copy,
    need_space,
    open_copy,
    pace,
    put_in_place,
)
from ..rules import rules_of
from . import indexes
from .draft import Draft
from .locks import Locks, load_known
from .parts import Incomplete
from .restoring import Restore, assemble, end_expiring_rows, left_tokens, unfit, write_state
from .row_locks import drop_unclaimed, read_holders
from .transactions import Decision

if TYPE_CHECKING:
    from .machine import StateMachine


class Replacer:
    """The operations that replace the content of a state machine's file, and then reload the machine's state.

    - :meth:`install` copies another node's pages into the file, for a member that lags.
    - :meth:`replace` exchanges the whole file, for a member whose file cannot be trusted.
    - :meth:`renew` writes the files anew with the same content, after one was removed or swapped for a copy.
    - :meth:`adopt` accepts another program's changes to the file.
    - :meth:`restore` copies a backup into the file, when the machine applies a restore.
    - :meth:`rebuild_indexes` replaces what another SQLite has computed.

    The replacer keeps no state, and belongs to the thread that uses the state machine.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._file = machine.file

    def install(self, copy: Path, check_cancelled: Callable[[], object]) -> None:
        """Replace the content with another node's copy in one SQLite transaction, and sync the file.

        Each open reader sees the old state until its transaction ends. ``check_cancelled`` is called repeatedly, and
        may raise to cancel. Raises ForeignWrite, LostWrite, NoSpace, OSError and apsw.Error, and NodeFault for a copy
        that is not newer or has a different page size or encoding.

        After an exception, the machine's ``applied_index`` shows whether the file has the old or the new content.
        After OSError, a power failure may bring the old content back.
        """
        self._file.watch.check()
        self._file.wal.repair()
        self._machine.statement = "a copy of another node's database"
        try:
            self._copy_pages(copy, check_cancelled)
        finally:
            self._machine.load()
        self._machine.reset()
        self._machine.sync()

    def adopt(self, index: int, term: int, *, foreign: bool = False, replaced: bool = False) -> None:
        """Accept a file that another program has changed, and declare it the state after log entry ``index``.

        Use this only in a cluster of one node, where no other member has different content. A new lineage begins, so
        that no transaction based on the earlier content can commit. The state is durable when the method returns.

        ``term`` is the entry's term, and ``index`` 0 begins a new log. Pass ``foreign`` if the file may come from
        another database: its record of backups is then deleted. Pass ``replaced`` if the file's log time may be
        another one: its expiring rows then end, as in a restore. The speculative connection must be rolled back
        first. Raises OSError and apsw.Error.
        """
        connection = self._file.connection
        tables.create(connection)  # a file from another site may lack the package's tables
        connection.execute("BEGIN IMMEDIATE")
        try:
            stored = tables.load_state(connection)
            former = self._machine.state
            state = replace(
                stored,
                applied_index=index,
                applied_term=term,
                lineage=os.urandom(len(tables.NO_LINEAGE)),
                version=max(stored.version, former.version) + 1,
                last=tables.NO_REQUEST,
                time=max(stored.time, former.time),
                protocol=max(stored.protocol, former.protocol),
                definitions=max(stored.definitions, former.definitions),
            )
            tables.save_state(connection, state)
            tables.save_protocol(connection, state.protocol)
            rules = rules_of(state.protocol)
            if rules.counts_definitions:
                tables.save_number(connection, tables.DEFINITIONS, state.definitions + 1)
            tables.forget_archive(connection)
            if rules.has_locks:
                locks = Locks(load_known(connection), state.time, state.time)
                clock = time.time_ns() // 1_000_000 if rules.continues_tokens_from_clock else 0
                locks.begin_lineage(self._machine.last_token, clock)
                locks.save(connection)
                drop_unclaimed(connection, read_holders(connection), locks)
            if foreign:
                tables.forget_backups(connection)
            if replaced:
                end_expiring_rows(connection)
            if index == 0:
                tables.forget_log(connection)
            tables.save_number(connection, tables.UNLOGGED, max(index, 1))
            connection.execute("COMMIT")
        except BaseException:
            connection.execute("ROLLBACK")
            raise
        self._machine.reset()
        self._machine.sync()

    def rebuild_indexes(self) -> None:
        """Rebuild all computed indexes or none, and sync the file. Raises UnfitRows, OSError and apsw.Error."""
        with self._file.connection as connection:
            if problem := indexes.rebuild(connection):
                raise indexes.UnfitRows(problem)
        self._machine.reset()
        self._machine.sync()

    def replace(self, copy: Path, check_cancelled: Callable[[], object]) -> None:
        """Replace the file, which may be damaged or missing, with another node's copy, and sync the new file.

        Connections that have the old file open keep seeing the old file, so readers must be notified. The speculative
        connection must be closed first. ``check_cancelled`` works as in :meth:`install`. Raises NoSpace, OSError and
        apsw.Error, and NodeFault if ``copy`` is not a node's database.
        """
        self._machine.statement = "a copy of another node's database"
        inspect_copy(copy)
        put = put_in_place(copy, self._file.path, self._file.mode, check_cancelled)
        self._file.leave_wal()
        self._machine.close()
        try:
            put()
        finally:
            self._machine.open()
        self._machine.sync()

    def renew(self) -> None:
        """Put copies of the open main and -wal files in place, and open those. A crash at any point loses nothing.

        Both are copied, because SQLite ties a process's -shm to the main file's inode. The speculative connection and
        the readers are treated as for :meth:`replace`. Raises NoSpace, NodeFault, OSError and apsw.Error.
        """
        file = self._file
        state = self._machine.state
        main = Path(file.connection.filename)
        wal = Path(file.connection.filename_wal)
        file.connection.execute("BEGIN IMMEDIATE")  # keeps other programs from committing or truncating the WAL
        try:
            file.watch.check_commits()
            new_wal = duplicate(file.watch.checksums.wal.descriptor, wal, file.mode, lambda: None)
            new_main = duplicate(file.connection.files.main.descriptor, main, file.mode, lambda: None)
            if file.watch.find_mismatch():
                raise NodeFault(f"{main} has changed again")
            new_wal.replace(wal)
            Path(f"{main}-shm").unlink(missing_ok=True)
            new_main.replace(main)
        finally:
            file.connection.execute("ROLLBACK")
            for path in (main, wal):
                Path(f"{path}-sound").unlink(missing_ok=True)
        self._machine.close()
        self._machine.open()
        self._machine.sync()
        if self._machine.state != state:
            raise NodeFault(f"{wal} has lost writes, which the next start takes from the log")

    def restore(self, draft: Draft, restore: Restore, clock: int) -> Decision | None:
        """Replace the content with a backup that was sent through the log in parts, in one SQLite transaction.

        ``clock`` is the wall-clock time in the log entry, from which the locks' fencing tokens continue. Return None
        on success. If parts are missing or the file is unusable, return the failure, which is the same on all nodes.
        """
        self._machine.statement = "a restore"
        staged = self._file.path.with_name(f"{self._file.path.name}-restore")
        state = draft.state
        ledger = draft.ledger
        locks = draft.locks
        request = restore.request
        try:
            assemble(draft.parts.content(restore.parted), staged, self._file.mode)
            problem = unfit(staged, self._file.layout)
            if problem is not None:
                return Decision(Outcome(Status.ERROR, code=apsw.SQLITE_NOTADB, message=problem))
            state.lineage = restore.lineage
            state.last = request.to_bytes()
            state.version += 1
            draft.defined()
            if draft.rules.has_locks:
                locks.begin_lineage(left_tokens(staged), clock if draft.rules.continues_tokens_from_clock else 0)
            decision = Decision(Outcome(Status.DONE), changed=True, changes=restore.parted.sha256 + restore.lineage)
            draft.record(decision, request)
            self._machine.confirm(draft)

            def save(connection: apsw.Connection) -> None:
                ledger.connection = connection
                drop_unclaimed(connection, read_holders(connection), locks)
                ledger.heard_of(request, restore.low_water, state.version, state.time)
                ledger.keep(request, encode_outcome(decision.outcome), state.version)
                ledger.save()
                tables.save_state(connection, state)
                if state.definitions:  # older versions lack this counter, and would see an extra row as divergence
                    tables.save_number(connection, tables.DEFINITIONS, state.definitions)
                locks.save(connection)

            if draft.rules.rebuilds_indexes:  # the sender may have had another SQLite
                indexes.log_problem(indexes.rebuild_copy(staged, self._file.registrars))
            write_state(staged, self._file.connection, save)
            self._file.watch.check_commits()
            self._copy_pages(staged, lambda: None)
        except Incomplete as incomplete:
            return Decision(Outcome(Status.INCOMPLETE, message=str(incomplete)))
        finally:
            staged.unlink(missing_ok=True)
        self._machine.reset()
        return None

    def _copy_pages(self, copy: Path, check_cancelled: Callable[[], object]) -> None:
        copied = inspect_copy(copy)
        applied = self._machine.applied_index
        if copied.index <= applied or copied.layout != self._file.layout:
            raise NodeFault(
                f"a copy at entry {copied.index} with {copied.layout} cannot replace the database at entry {applied}"
            )
        # Every page is written twice: to the WAL, and then to the main file.
        need_space(self._file.path.parent, 2 * copied.size - self._file.path.stat().st_size)
        self._machine.will_show(copied.index)
        source = open_copy(copy)
        try:
            with self._file.connection.backup("main", source, "main") as backup:
                done = 0
                while not backup.done:
                    check_cancelled()
                    backup.step(BYTES_AT_ONCE // copied.layout.page_size)
                    done += BYTES_AT_ONCE
                    if done >= SYNC_BYTES:
                        done = 0
                        pace(self._machine.sync)
        finally:
            source.close(True)
