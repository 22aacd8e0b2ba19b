"""The children of ``raft serve``: the web server, the workers, the check before a reload, and the nightly backup."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ..common.clock import monotonic
from .child import Child, Service, describe_exit
from .children import Children

GRACE = 60.0
"""Seconds in which a child has to end, by default."""
NODE_STOP = 30.0
"""Seconds that the nodes may need to stop after that."""
CHECK_TIMEOUT = 120.0
"""Seconds in which the new code has to load."""
RESTART = 4
"""The check's exit status if the new code cannot share the running nodes."""
FIRST_ATTEMPT = 10.0
LONGEST_RETRY = 3600.0
"""Seconds. The pause after a failed backup doubles from the first of these to the second."""


@dataclass(frozen=True, slots=True)
class Backup:
    """The program that takes the backup if it is due. ``next_due()`` is the Unix time at which the next one is."""

    program: Service
    next_due: Callable[[], float]


class Services:
    """Keeps ``lasting`` running, and replaces those children after a reload if ``check`` succeeds.

    A child that was asked to stop is killed after ``grace`` seconds. ``reloaded`` is called when a reload has ended,
    with the Unix time of its beginning, and None or the reason for which the old children stay. The main thread owns
    everything, and its signal handlers may call :meth:`reload` and :meth:`wake`.
    """

    def __init__(
        self,
        lasting: Sequence[Service],
        *,
        check: Service,
        backup: Backup | None,
        grace: float,
        announce: Callable[[str], None],
        reloaded: Callable[[float, str | None], None],
    ) -> None:
        self._lasting, self._check, self._backup, self._grace = lasting, check, backup, grace
        self._announce, self._reloaded = announce, reloaded
        self._children = Children(lambda _name, _line: None, announce)
        self._deadlines: dict[Child, float] = {}
        self._reload_asked = False
        self._reload_began: float | None = None
        self._backup_due = self._backup_after = time.time() + FIRST_ATTEMPT
        self._backup_pause = FIRST_ATTEMPT

    def start(self) -> None:
        """Start the lasting children."""
        for service in self._lasting:
            self._children.start_afresh(service)

    def reload(self) -> None:
        """Ask for a reload. During a reload, another one follows it."""
        self._reload_asked = True
        self.wake()

    def wake(self) -> None:
        """Make :meth:`step` return."""
        self._children.wake()

    def step(self, timeout: float) -> None:
        """Wait for up to ``timeout`` seconds, and do what is due."""
        for child, status in self._children.wait(timeout):
            self._deadlines.pop(child, None)
            if child.program is self._check:
                self._on_checked(status)
            elif self._backup is not None and child.program is self._backup.program:
                self._on_backup_ended(status)
            elif child.stopping:
                self._children.start_afresh(child.program)
            else:
                self._children.restart_later(child, status)
        for child, deadline in list(self._deadlines.items()):
            if monotonic() > deadline:
                self._announce(f"{child.program.name} (pid {child.pid}) did not end in time, and is killed")
                child.kill()
                self._deadlines[child] = float("inf")
        if self._reload_began is not None and not self._deadlines:
            self._end_reload(None)
        if self._reload_asked and self._reload_began is None:
            self._begin_reload()
        if self._backup is not None and time.time() >= self._backup_due:
            self._begin_backup(self._backup)

    def close(self, hurry: Callable[[], bool]) -> None:
        """Stop all children, and return when they have ended."""
        self._children.close(self._grace, hurry)

    def _begin_reload(self) -> None:
        self._reload_asked, self._reload_began = False, time.time()
        try:
            self._children.start(self._check)
        except OSError as error:
            self._end_reload(f"the new code cannot be started ({error})")
        else:
            self._deadlines[self._children.running[self._check.name]] = monotonic() + CHECK_TIMEOUT

    def _on_checked(self, status: int) -> None:
        if status == RESTART:
            self._end_reload("the new code needs new nodes: restart the service")
        elif status != 0:
            self._end_reload(f"the new code does not load (its check {describe_exit(status)})")
        else:
            for service in self._lasting:
                child = self._children.running.get(service.name)
                if child is None:
                    self._children.start_afresh(service)
                else:
                    child.interrupt()
                    self._deadlines[child] = monotonic() + self._grace

    def _end_reload(self, problem: str | None) -> None:
        assert self._reload_began is not None
        began, self._reload_began = self._reload_began, None
        self._reloaded(began, problem)

    def _begin_backup(self, backup: Backup) -> None:
        self._backup_due = float("inf")
        self._backup_after = backup.next_due()  # as of now: this attempt may last beyond that moment
        try:
            self._children.start(backup.program)
        except OSError as error:
            self._announce(f"{backup.program.name} cannot be started ({error})")
            self._on_backup_ended(1)

    def _on_backup_ended(self, status: int) -> None:
        if status == 0:
            self._backup_due, self._backup_pause = self._backup_after, FIRST_ATTEMPT
        else:
            self._backup_due = min(time.time() + self._backup_pause, self._backup_after)
            self._backup_pause = min(2 * self._backup_pause, LONGEST_RETRY)
