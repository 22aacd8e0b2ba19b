"""Keeps the processes of a local cluster running, and restarts them one after the other."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ...common.clock import monotonic
from ...common.shortages import outlives_shortages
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

    :meth:`run` owns everything, in one thread, which must be the main thread or outlive the children.
    :meth:`stop` and :meth:`roll` may be called by signal handlers and other threads. ``probe`` is called by a
    thread of its own.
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
        self._watch = _Watch(list(self._programs), probe, poll)
        self._poll = poll
        self._children = Children(show, announce)
        self._roll = _Roll()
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
        self._watch.start()
        try:
            for program in self._programs.values():
                self._children.start(program)
            while not self._stops:
                if self._children.none_left:
                    self._announce("no node is left")
                    return 1
                self._step()
            return 0
        finally:
            self._children.close(STOP_GRACE_SECONDS, lambda: self._stops > 1)
            self._watch.stop()

    def _step(self) -> None:
        for child, status in self._children.wait(self._poll):
            self._on_exit(child, status)
        self._announce_leader()
        self._advance_roll(monotonic())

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
        known = [(report.term, report.leader) for report in self._watch.reports().values() if report.leader]
        if not known:
            return
        term, leader = max(known)
        assert leader is not None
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

    def _advance_roll(self, now: float) -> None:
        roll = self._roll
        if not roll.active:
            if not self._roll_asked:
                return
            self._roll_asked = False
            roll.begin(list(self._programs))
        if roll.current is None:
            leader = self._leader[0] if self._leader else None
            name = roll.choose(leader)
            if name is None:
                self._announce("every node runs the new code")
                return
            self._announce(f"restarting {name}")
            roll.target = max((report.commit_index for report in self._watch.reports().values()), default=0)
            roll.deadline = now + STOP_GRACE_SECONDS
            if (child := self._children.running.get(name)) is not None:
                child.interrupt()
            roll.restarted = False
        elif not roll.restarted:
            child = self._children.running.get(roll.current)
            if child is None:
                self._children.start_afresh(self._programs[roll.current])
                roll.restarted, roll.deadline = True, now + RETURN_GRACE_SECONDS
            elif now > roll.deadline:
                child.kill()
        else:
            self._await_return(roll.current, now)

    def _await_return(self, name: str, now: float) -> None:
        child = self._children.running.get(name)
        report = self._watch.reports().get(name)
        if child is None or now > self._roll.deadline:
            self._roll.abandon()
            self._announce(
                f"{name} did not come back: the nodes not restarted yet keep the old code; fix it and save again"
            )
        elif (
            report is not None
            and report.asked > child.started
            and report.serving
            and report.leader is not None
            and report.applied_index >= self._roll.target
        ):
            self._roll.current = None


class _Roll:
    """The state of a rolling restart: the names to come, and the one that is being restarted."""

    def __init__(self) -> None:
        self.remaining: list[str] = []
        self.active = False
        self.current: str | None = None
        self.restarted = False
        self.deadline = 0.0
        self.target = 0

    def begin(self, names: list[str]) -> None:
        self.remaining, self.active, self.current = names, True, None

    def choose(self, leader: str | None) -> str | None:
        """Return the next node to restart, with the leader last, or None when all are done."""
        if not self.remaining:
            self.abandon()
            return None
        self.current = next((name for name in self.remaining if name != leader), self.remaining[0])
        self.remaining.remove(self.current)
        return self.current

    def abandon(self) -> None:
        self.remaining, self.active, self.current = [], False, None


class _Watch:
    """A thread that polls every node, and keeps the newest reports for the supervisor's thread."""

    def __init__(self, names: Sequence[str], probe: Callable[[str], Report | None], poll: float) -> None:
        self._names, self._probe, self._poll = names, probe, poll
        self._reports: dict[str, Report] = {}
        self._lock = threading.Lock()
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, name="cluster watch", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        self._over.set()
        self._thread.join()

    def reports(self) -> dict[str, Report]:
        with self._lock:
            return dict(self._reports)

    @outlives_shortages
    def _run(self) -> None:
        while not self._over.wait(self._poll):
            for name in self._names:
                report = self._probe(name)
                with self._lock:
                    if report is None:
                        self._reports.pop(name, None)
                    else:
                        self._reports[name] = report
