"""The four ways in which the content of the database is replaced as a whole."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import apsw

from ..entry import DEFINITIONS_SINCE, LOCKS_SINCE, Outcome, Status, encode_outcome
from ..errors import NodeFault
from ..file.copying import BYTES_AT_ONCE, SYNC_BYTES, inspect_copy, need_space, open_copy, pace, put_in_place
from ..tables import (
    NO_LINEAGE,
    NO_REQUEST,
    create,
    forget_archive,
    forget_backups,
    forget_log,
    load_state,
    save_definitions,
    save_protocol,
    save_state,
    save_unlogged,
)
from .draft import Draft
from .locks import CLOCK_TOKENS_SINCE, Locks, load_known
from .parts import Incomplete
from .restoring import Restore, assemble, left_tokens, unfit, write_state
from .transactions import Decision

if TYPE_CHECKING:
    from .machine import StateMachine


class Replacer:
    """Gives a state machine's file another content, and then has the machine load its state from that.

    - :meth:`install` copies another node's pages into the file, for a member that lags.
    - :meth:`replace` exchanges the file itself, for a member whose file cannot be trusted.
    - :meth:`adopt` accepts what another program made of the file.
    - :meth:`restore` copies a backup into the file, when the machine applies a restore.

    It has no state of its own, and belongs to the thread that uses the state machine.
    """

    def __init__(self, machine: StateMachine) -> None:
        self._machine = machine
        self._file = machine.file

    def install(self, copy: Path, go_on: Callable[[], object]) -> None:
        """Replace the content by another node's copy, in one SQLite transaction, and sync it.

        Open readers see the old state until their transaction ends, and the new one then. ``go_on`` is called again
        and again, and may raise to end it. After an exception ``applied_index`` tells whether the file is the old or
        the new one; after OSError it may be the old one again if the machine loses power. Raises ForeignWrite,
        LostWrite, NoSpace, apsw.Error, and NodeFault for a copy that is not newer, or has another layout.
        """
        self._file.watch.check()
        self._file.wal.repair()
        self._machine.statement = "a copy of another node's database"
        try:
            self._copy_pages(copy, go_on)
        except Exception:
            self._file.after_failed_write()
            raise
        finally:
            self._machine.load()
        self._machine.reset()
        self._machine.sync()

    def adopt(self, index: int, term: int, *, foreign: bool = False) -> None:
        """Accept what another program made of the file as the state after the log entry ``index`` of ``term``.

        This is for a group of one, where nobody has another content. A new lineage begins, since no transaction has
        seen this state. It is on the disk when this returns. ``foreign`` means that the file may be another
        database's, so the backups that it lists are not claimed. With ``index`` 0, a new log begins. Scratch must be
        rolled back. Raises OSError and apsw.Error.
        """
        connection = self._file.connection
        create(connection)  # in another site's file they are missing
        connection.execute("BEGIN IMMEDIATE")
        try:
            found, former = load_state(connection), self._machine.state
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
                clock = time.time_ns() // 1_000_000 if state.protocol >= CLOCK_TOKENS_SINCE else 0
                locks.begin_lineage(self._machine.last_token, clock)
                locks.save(connection)
            if foreign:
                forget_backups(connection)
            if index == 0:
                forget_log(connection)
            save_unlogged(connection, max(index, 1))
            connection.execute("COMMIT")
        except BaseException:
            connection.execute("ROLLBACK")
            raise
        self._machine.reset()
        self._machine.sync()

    def replace(self, copy: Path, go_on: Callable[[], object]) -> None:
        """Put another node's copy in the place of the file, even if that is damaged or gone, and sync it.

        Programs that have the old file open still see that one, so readers must be notified. Scratch must be closed.
        ``go_on`` is as for :meth:`install`. Raises NoSpace, OSError and apsw.Error, and NodeFault if ``copy`` is not
        a node's database.
        """
        self._machine.statement = "a copy of another node's database"
        inspect_copy(copy)
        put = put_in_place(copy, self._file.path, self._file.mode, go_on)
        self._file.leave_wal()
        self._machine.close()
        try:
            put()
        finally:
            self._machine.open()
        self._machine.sync()

    def restore(self, draft: Draft, restore: Restore, clock: int) -> Decision | None:
        """Replace the content by the file that was sent in parts, in one SQLite transaction.

        ``clock`` is the wall clock in the entry. Return None when that is done. Otherwise return the refusal, which
        is the same on all nodes.
        """
        self._machine.statement = "a restore"
        staged = self._file.path.with_name(f"{self._file.path.name}-restore")
        state, ledger, locks, request = draft.state, draft.ledger, draft.locks, restore.request
        try:
            assemble(draft.parts.content(restore.parted), staged, self._file.mode)
            problem = unfit(staged, self._file.layout)
            if problem is not None:
                return Decision(Outcome(Status.ERROR, code=apsw.SQLITE_NOTADB, message=problem))
            state.lineage, state.last = restore.lineage, request.to_bytes()
            state.version += 1
            draft.defined()
            if state.protocol >= LOCKS_SINCE:
                locks.begin_lineage(left_tokens(staged), clock if state.protocol >= CLOCK_TOKENS_SINCE else 0)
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

            write_state(staged, self._file.connection, save)
            self._file.watch.check_before()
            self._copy_pages(staged, lambda: None)
        except Incomplete as incomplete:
            return Decision(Outcome(Status.INCOMPLETE, message=str(incomplete)))
        finally:
            staged.unlink(missing_ok=True)
        self._machine.reset()
        return None

    def _copy_pages(self, copy: Path, go_on: Callable[[], object]) -> None:
        found, applied = inspect_copy(copy), self._machine.applied_index
        if found.index <= applied or found.layout != self._file.layout:
            raise NodeFault(f"a copy at {found.index} with {found.layout} cannot replace {applied}")
        # All of it goes through the WAL, and then into the file.
        need_space(self._file.path.parent, 2 * found.size - self._file.path.stat().st_size)
        source = open_copy(copy)
        try:
            with self._file.connection.backup("main", source, "main") as backup:
                done = 0
                while not backup.done:
                    go_on()
                    backup.step(BYTES_AT_ONCE // found.layout.page_size)
                    done += BYTES_AT_ONCE
                    if done >= SYNC_BYTES:
                        done = 0
                        pace(self._machine.sync)
        finally:
            source.close(True)
