"""The apply thread's handling of a database file that is damaged, or was changed by another program."""

from __future__ import annotations

import logging
from collections.abc import Callable
from contextlib import nullcontext, suppress
from typing import Protocol

import apsw

from ...sqlite.errors import Distrust, ForeignWrite, NodeFault
from ...sqlite.file.checksums import Expected
from ...sqlite.file.copying import NoSpace
from ...sqlite.replay.indexes import rebuild_or_log
from ...sqlite.replay.machine import StateMachine
from ..threads import Stopped, call_and_wait
from .speculation import WriterArbiter

logger = logging.getLogger("django_raftsqlite.node")


class FileListener(Protocol):
    """What :class:`FileGuard` asks of the hosted node, and tells it, on the apply thread."""

    def alone(self) -> bool:
        """Return whether there is no other member."""

    def expect_file(self, expected: Expected | None) -> bool:
        """Record for the next start which pages the file lacks, if any. Return False if the node's folder is gone."""

    def on_wrong_file(self, error: Distrust) -> None:
        """Handle the discovery that the database file cannot be trusted.

        Nothing more is applied until the file is replaced by another member's copy.
        """

    def on_renewed(self) -> None:
        """Reopen all readers, and a node that had stopped, because the files were written anew."""

    def on_touched(self, reason: str) -> None:
        """Have the members compare their content, because this node cannot tell whether its own has changed."""

    def on_adopted(self, reason: str, index: int) -> None:
        """Handle another program's changes to the database file, which this single-node cluster has accepted."""


class ApplyThread(Protocol):
    """What :class:`FileGuard` needs of the applier, whose thread it shares."""

    closing: bool

    def call(self, job: Callable[[], object]) -> None:
        """Queue ``job`` for the apply thread. Any thread."""

    def refresh_state(self) -> None:
        """Publish the database's state, which has changed in some other way than by a log entry."""


class FileGuard:
    """The guard that detects writes by other programs, and decides whether entries may still be applied to the file.

    ``halted`` means that no entry is applied until the file is replaced. Any thread may read and set ``halted``, but
    only :meth:`replaced` clears the flag. ``resyncs`` counts the replacements, and may be read by any thread.
    ``awaits_file`` means that a single node has stopped, and that :meth:`renew` should be tried now and then.

    Any thread that may block can call :meth:`confirm`. The other methods belong to the apply thread, or to the thread
    that closes the applier after the apply thread has ended.
    """

    def __init__(
        self,
        listener: FileListener,
        machine: StateMachine,
        arbiter: WriterArbiter,
        *,
        applier: ApplyThread,
        halted: bool,
    ) -> None:
        self._listener = listener
        self._machine = machine
        self._file = machine.file
        self._arbiter = arbiter
        self._applier = applier
        self.halted = halted
        self.resyncs = 0
        self.awaits_file = False

    def check(self) -> None:
        """Check now whether another program has changed the database file, and raise ForeignWrite if so."""
        self._file.watch.check()
        if self._file.watch.unsure:
            self._file.watch.unsure = False
            self._listener.on_touched(f"another program may have written to {self._file.path.name}")

    def confirm(self, go_on: Callable[[], object], *, resyncs: int) -> None:
        """Wait until the apply thread confirms that no other program has changed the data that the caller read.

        The wait is needed because such a write may go undetected for up to a second. The caller passes the value that
        ``self.resyncs`` had before the read, so that a replacement of the file is noticed. ``go_on`` is called
        repeatedly, and may raise to end the wait.

        Raises Distrust if the file cannot be trusted. Raises Stopped if the applier is halted, or the file was
        replaced meanwhile.
        """
        answer = call_and_wait(self._applier.call, self._answer, go_on)
        if isinstance(answer, Exception):
            raise answer
        if self.resyncs != resyncs:
            raise Stopped

    def _answer(self) -> Exception | bool:
        """Return True if no other program has changed the file, or else the error for :meth:`confirm` to raise."""
        if self.halted:
            return Stopped()
        try:
            self.check()
        except Distrust as error:
            self.distrust(error)
            return error
        except Exception as error:
            return error
        return True

    def repair_wal(self) -> None:
        """Write the WAL again if an fsync of it has failed, without waiting for the next entry."""
        try:
            with self._arbiter.apply():
                self._file.wal.repair()
        except Distrust as error:
            self.distrust(error)
        except (apsw.Error, NodeFault) as error:  # the next entry will meet the same error
            logger.warning("%s", error)

    def distrust(self, error: Distrust) -> None:
        """Stop applying entries to a file that can no longer be trusted, and notify the host.

        There are two exceptions. If another program edited the file and this node is the only member, the node
        accepts the edited content. And if files were removed or replaced, but the content is the same, it goes on.
        """
        if isinstance(error, ForeignWrite):
            if not error.edited:
                self._file.leave_wal()
                if self.renew():
                    logger.warning("%s. The content is unchanged, so the node continues", error)
                    return
            elif self._listener.alone() and self._adopt(str(error)):
                return
        self.halted = True
        self._listener.on_wrong_file(error)

    def is_overwritten(self) -> bool:
        """Return whether the main file has other content than it should, or cannot be read."""
        with suppress(apsw.Error, OSError):
            return self._file.watch.find_mismatch() is not None
        return True

    def renew(self) -> bool:
        """Open the files anew if the main file has the right content, and return whether that was done."""
        self.awaits_file = False
        try:
            expected = self._file.watch.find_mismatch()
            if not self._listener.expect_file(expected) or expected is not None:
                self.awaits_file = self._listener.alone()
                return False
            with (
                self._arbiter.apply(),
                nullcontext() if self._applier.closing else self._arbiter.without_speculation(),
            ):
                self._machine.replacer.renew()
        except (apsw.Error, OSError, NodeFault, NoSpace) as error:
            logger.warning("the files of %s cannot be written anew: %s", self._file.path, error)
            self.awaits_file = isinstance(error, NoSpace) and self._listener.alone()
            return False
        self.resyncs += 1
        self._listener.on_renewed()
        return True

    def _adopt(self, reason: str) -> bool:
        machine = self._machine
        try:
            with self._arbiter.apply():
                self._file.wal.repair()
                rebuild_or_log(self._file.connection)  # the program has written with its own SQLite
                machine.replacer.adopt(machine.applied_index, machine.state.applied_term)
                self._arbiter.replaced()
        except apsw.BusyError:  # the program still has the write lock, and the next check finds its commit again
            return not self._applier.closing
        except (apsw.Error, OSError, NodeFault):
            logger.exception("what another program wrote to %s cannot be adopted", machine.path)
            return False
        self._applier.refresh_state()
        self._listener.on_adopted(reason, machine.applied_index)
        return True

    def replaced(self) -> None:
        """Allow entries to be applied again, because another node's copy has replaced the file."""
        self.resyncs += 1
        self.halted = False
