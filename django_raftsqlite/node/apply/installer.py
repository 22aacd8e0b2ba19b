"""The installation of another node's copy of the database, between two entries."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from ...common.shortages import is_shortage
from ...sqlite.errors import Distrust
from ...sqlite.replay.machine import StateMachine
from ..interfaces import Host
from ..threads import Stopped
from .file_guard import FileGuard
from .speculation import WriterArbiter

if TYPE_CHECKING:
    from .applier import Applier

logger = logging.getLogger("django_raftsqlite.node")

Done = Callable[[Exception | None], object]


@dataclass(eq=False, repr=False)
class Installer:
    """A stateless helper that replaces the database's content by another node's copy.

    If an error leaves the content on disk unknown, the helper puts the node into the failed state.

    :meth:`install` is called on the loop thread. The work is done on the apply thread.
    """

    host: Host
    machine: StateMachine
    arbiter: WriterArbiter
    guard: FileGuard
    applier: Applier

    def install(self, copy: Path, index: int, done: Done, *, resync: bool = False) -> None:
        """Replace the database's content by ``copy``, another node's database as of the log index ``index``.

        The entries that the applier already has are applied first, or dropped if the applier is halted. ``resync``
        means that the file cannot be trusted, so the whole file is replaced rather than overwritten through SQLite.

        ``done`` is called on the apply thread, with None or with the error that left the old content in place. Give
        the applier no further entries until then. If an error leaves the content on disk unknown, the node fails
        and ``done`` is not called.
        """
        self.applier.hand_over()
        self.applier.call(lambda: self._install(copy, index, done, resync=resync))

    def _install(self, copy: Path, index: int, done: Done, *, resync: bool) -> None:
        machine, guard, problem = self.machine, self.guard, None
        if guard.halted != resync or (not resync and index <= machine.applied_index):
            done(Stopped())
            return
        with self.applier.working_on(index):
            try:
                self._write(copy, resync=resync)
            except Distrust as error:
                done(error)
                guard.distrust(error)
                return
            except Exception as error:
                problem = error
                if not resync and (isinstance(error, OSError) or machine.applied_index >= index):
                    guard.halted = True
                    logger.exception("the copy %s cannot be installed", copy)
                    reason = f"a copy of another node's database could not be installed: {error}"
                    self.host.fail(reason, reopens=is_shortage(error))
                    return
        if problem is None:
            self.applier.continue_after_copy(resync=resync)
        done(problem)
        self.host.settle([])

    def _write(self, copy: Path, *, resync: bool) -> None:
        with self.arbiter.apply():
            if resync:
                with self.arbiter.without_speculation():
                    self.machine.replacer.replace(copy, self._stop_if_closing)
            else:
                self.machine.replacer.install(copy, self._stop_if_closing)
                self.arbiter.replaced()

    def _stop_if_closing(self) -> None:
        if self.applier.closing:
            raise Stopped
