"""Keeps the processes of a local cluster running, and restarts them one after the other."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from math import inf

from ...core.common.clock import monotonic
from ...core.common.shortages import outlives_shortages
from ..processes.child import Child, Program, describe_exit
from ..processes.children import Children

STOP_GRACE_SECONDS = 10.0
RETURN_GRACE_SECONDS = 60.0


@dataclass(frozen=True, slots=True)
class Report:
    """A node's report about itself. ``asked`` is monotonic() before it was asked.

    ``leader`` is the *name* of the leader's program, or None; ``serving`` is whether its pages are served.
    """

    asked: float
    leader: str | None
    term: int
    commit_index: int
    applied_index: int
    serving: bool


class Supervisor:
    """Runs one program per node until :meth:`stop`.

    A program that ends is started again after a delay that doubles (0.5 s up to 8 s) while it ends early. A new
    leader is announced. :meth:`roll` restarts one program after the other, the leader's last, each only when the
    one before is back, so that a cluster of three never has two nodes away on account of this.
    The programs in ``afterwards`` are run once, one after the other, as soon as there is a leader; then ``done`` is
    announced. When one fails, those after it are not run.

    :meth:`run` owns everything, in one thread, which must be the main thread or outlive the children. :meth:`stop`
    and :meth:`roll` may be called by signal handlers and other threads. ``probe`` is called by a thread of its own.
    """

    def __init__(
        self,
        programs: Sequence[Program],
        *,
        probe: Callable[[str], Report | None],
        show: Callable[[str, str], None],
        announce: Callable[[str], None],
        restart: bool = True,
        afterwards: Sequence[Program] = (),
        done: str = "ready",
        poll: float = 0.2,
    ) -> None:
        self._programs = {program.name: program for program in programs}
        self._announce = announce
        self._restart = restart
        self._afterwards = deque(afterwards)
        self._done = done
        self._probe = probe
        self._poll = poll
        self._reports: dict[str, Report | None] = dict.fromkeys(self._programs)  # the probing thread sets the values
        self._over = threading.Event()
        self._children = Children(show, announce)
        self._leader: tuple[str, int] | None = None
        self._stops = 0
        self._roll_asked = False

    def stop(self) -> None:
        """Stop every child and end :meth:`run`; a second call does not wait for them any longer."""
        self._stops += 1
        self._children.wake()

    def roll(self) -> None:
        """Restart the children one at a time. A call during a rolling restart schedules another one."""
        self._roll_asked = True
        self._children.wake()

    def run(self) -> int:
        """Supervise the children. Return 0 after :meth:`stop`, or 1 if all have ended and none is restarted."""
        probing = threading.Thread(target=self._probe_all, name="cluster watch", daemon=True)
        probing.start()
        try:
            for program in self._programs.values():
                self._children.start(program)
            while not self._stops:
                if self._children.none_left:
                    self._announce("no node is left")
                    return 1
                self._step()
                if self._roll_asked:
                    self._roll_asked = False
                    self._restart_all()
            return 0
        finally:
            self._children.close(STOP_GRACE_SECONDS, lambda: self._stops > 1)
            self._over.set()
            probing.join()

    @outlives_shortages
    def _probe_all(self) -> None:
        while not self._over.wait(self._poll):
            for name in self._programs:
                self._reports[name] = self._probe(name)

    def _step(self) -> None:
        for child, status in self._children.wait(self._poll):
            self._on_exit(child, status)
        self._announce_leader()

    def _step_until(self, done: Callable[[], bool], seconds: float, unless: Callable[[], bool] = bool) -> bool:
        deadline = monotonic() + seconds
        while not done():
            if unless() or self._stops or monotonic() > deadline:
                return False
            self._step()
        return True

    def _on_exit(self, child: Child, status: int) -> None:
        name = child.program.name
        if name not in self._programs:
            self._go_on_after(name, status)
        elif child.stopping:
            return
        elif self._restart:
            self._children.restart_later(child, status)
        else:
            self._announce(f"{name} (pid {child.pid}) {describe_exit(status)}; it is not restarted")

    def _announce_leader(self) -> None:
        known = [(report.term, report.leader) for report in self._reports.values() if report and report.leader]
        if not known:
            return
        term, leader = max(known)
        before = self._leader
        if before is None or term > before[1]:
            self._leader = (leader, term)
            self._announce(f"{leader} is the leader (term {term})")
        if before is None:
            self._start_next_afterwards()

    def _start_next_afterwards(self) -> None:
        if self._afterwards and not self._stops:
            self._children.start(self._afterwards.popleft())

    def _go_on_after(self, name: str, status: int) -> None:
        if status == 0:
            if not self._afterwards:
                self._announce(self._done)
            self._start_next_afterwards()
        elif not self._stops:
            self._afterwards.clear()
            self._announce(f"{name} {describe_exit(status)}")

    def _restart_all(self) -> None:
        remaining = list(self._programs)
        while remaining and not self._stops:
            leader = self._leader[0] if self._leader else None
            name = next((each for each in remaining if each != leader), remaining[0])
            remaining.remove(name)
            if not self._restart_one(name) and not self._stops:
                self._announce(
                    f"{name} did not come back: the nodes not restarted yet keep the old code; fix it and save again"
                )
                return
        if not self._stops:
            self._announce("every node runs the new code")

    def _restart_one(self, name: str) -> bool:
        """Restart a child, and return whether it serves again and has caught up."""
        self._announce(f"restarting {name}")
        running = self._children.running
        target = max((report.commit_index for report in self._reports.values() if report), default=0)
        for end, seconds in (Child.interrupt, STOP_GRACE_SECONDS), (Child.kill, inf):
            if name in running and not self._stops:
                end(running[name])
                self._step_until(lambda: name not in running, seconds)
        if self._stops:
            return False
        self._children.start_afresh(self._programs[name])

        def is_back() -> bool:
            child = running.get(name)
            report = self._reports[name]
            if child is None or report is None or report.asked <= child.started:
                return False
            return report.serving and report.leader is not None and report.applied_index >= target

        return self._step_until(is_back, RETURN_GRACE_SECONDS, unless=lambda: name not in running)
