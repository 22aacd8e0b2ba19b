"""Virtual time: a heap of events, and tasks (greenlets) that run until blocked. A seed always gives the same run."""

from __future__ import annotations

import hashlib
import heapq
import itertools
import random
import traceback
from collections.abc import Callable
from typing import Any, ClassVar

import greenlet

MOST_CLOCK_READINGS = 100_000
MOST_EVENTS = 3_000_000
"""The maximum number of events in one run. More events mean that a task loops without letting time pass."""


class Died(greenlet.GreenletExit):
    """Raised in the tasks of a dead process. Not an Exception, so that the product never catches the error."""


class Violation(AssertionError):
    """A broken invariant that the simulation has found.

    It ends the run even if the product catches it. The applier, for one, would take it for a fault of the node, which
    a copy of the database then covers up.
    """

    def __init__(self, text: str) -> None:
        super().__init__(text)
        if (world := World.running) is not None:
            world.fail(self)


class Process:
    """A simulated operating-system process, with separate clocks and with tasks that end when the process dies.

    ``rate`` and ``offset`` make the monotonic clock differ from that of every other process. ``wall`` is the error of
    the wall clock in seconds, and may be changed at any time. The process is stopped (SIGSTOP) until
    ``stalled_until``. Unless ``calls_left`` is None, the process completes that many system calls and dies during the
    next. ``lease_rate`` is the rate of the clock that times read leases, which a machine's processes may share.
    """

    def __init__(self, world: World, name: str) -> None:
        self.world = world
        self.name = name
        self.pid = next(world.identifiers)
        self.alive = True
        self.tasks: dict[Task, None] = {}
        self.stalled_until = 0.0
        self.calls_left: int | None = None
        self.offset = world.random.uniform(100.0, 100_000.0)
        self.rate = self.lease_rate = world.random.uniform(0.97, 1.03)
        self.wall = 0.0
        self.loop: Any = None
        self.connections: list[Any] = []
        self.descriptors: dict[int, None] = {}
        self.sessions: dict[Any, None] = {}
        self.after: Callable[[], None] | None = None
        self.on_death: Callable[[], None] = lambda: None

    def monotonic(self) -> float:
        """Return the time of the process's monotonic clock, in seconds."""
        return self.offset + self.world.now * self.rate

    def boottime(self) -> float:
        """Return the time of the clock for read leases. Each process has its own offset, as in a time namespace."""
        return self.offset + self.world.now * self.lease_rate

    def system_call(self) -> None:
        """Count a system call, during which the process may be killed. Raises Died."""
        if not self.alive:
            raise Died
        if self.calls_left is not None:
            self.calls_left -= 1
            if self.calls_left < 0:
                self.alive = False
                self.world.note(f"{self.name} is killed within a system call")
                self.world.soon(self.on_death)
                raise Died

    def kill(self) -> None:
        """End all tasks of the process, wherever each one waits. Must not be called from a task of this process."""
        self.alive = False
        for task in list(self.tasks):
            task.kill()


class Task:
    """A simulated thread of a process. A task runs without interruption until the next wait."""

    def __init__(self, process: Process, name: str, target: Callable[[], Any]) -> None:
        self.process = process
        self.name = name
        self.ident = next(process.world.identifiers)
        self.ticket = 0
        self.done = False
        self.joiners: list[tuple[Task, int]] = []
        self._target = target
        self.greenlet = greenlet.greenlet(self._main, process.world.hub)
        process.tasks[self] = None

    def _main(self, _value: object = None) -> None:
        try:
            self._target()
        finally:
            self.done = True
            self.process.tasks.pop(self, None)
            for task, ticket in self.joiners:
                task.process.world.wake(task, ticket)

    def kill(self) -> None:
        world, self.ticket = self.process.world, self.ticket + 1
        if self.done:
            return
        if not self.greenlet:  # the task has not started
            self.done = True
            self.process.tasks.pop(self, None)
            return
        before, world.task = world.task, self
        try:
            self.greenlet.throw(Died)
        finally:
            world.task = before
        assert self.done, f"{self.process.name}: {self.name} outlived its process"


class World:
    """The clock, the order of events and the randomness of a simulation.

    ``now`` is the true time in seconds. ``note`` adds a line to the trace, whose SHA-256 shows whether two runs were
    the same. Every draw from ``random`` affects the rest of the run.
    """

    running: ClassVar[World | None] = None
    """The world that is processing events."""

    def __init__(self, seed: int | str, *, keep_trace: bool = False) -> None:
        self.seed = seed
        self.random = random.Random(f"world {seed}")
        self.now = 1000.0
        self.task: Task | None = None
        self.events = 0
        self._clock_readings = 0
        self.identifiers = itertools.count(1000)  # of processes and threads
        self.trace: list[str] | None = [] if keep_trace else None
        self.recent: list[str] = []
        self.failure: BaseException | None = None
        self._digest = hashlib.sha256()
        self._heap: list[tuple[float, int, Callable[[], None]]] = []
        self._order = 0
        self.hub = greenlet.getcurrent()

    @property
    def process(self) -> Process | None:
        """The process of the running task, or None outside a task."""
        return None if self.task is None else self.task.process

    def note(self, text: str) -> None:
        """Add a line to the trace and to the digest."""
        line = f"{self.now - 1000:10.6f} {text}"
        self._digest.update(line.encode())
        if self.trace is not None:
            self.trace.append(line)

    def remark(self, text: str) -> None:
        """Add an explanatory line to the trace without changing the digest."""
        if self.trace is not None:
            self.trace.append(f"{self.now - 1000:10.6f}   ({text})")

    @property
    def digest(self) -> str:
        """The SHA-256 of the trace so far."""
        return self._digest.hexdigest()

    def count_clock_reading(self) -> None:
        """Fail a task that polls the clock without waiting, because virtual time would never pass for it."""
        self._clock_readings += 1
        if self._clock_readings == MOST_CLOCK_READINGS:
            raise Violation("a thread is in a busy loop:\n" + "".join(traceback.format_stack(limit=12)))

    def fail(self, error: Exception) -> None:
        """End the run after the current event, unless the error comes from a process that is dying."""
        if self.failure is None and (self.process is None or self.process.alive):
            self.failure = error

    # Events

    def at(self, moment: float, event: Callable[[], None]) -> None:
        """Schedule ``event`` for ``moment``. The event must not wait."""
        self._order += 1
        heapq.heappush(self._heap, (moment, self._order, event))

    def after(self, seconds: float, event: Callable[[], None]) -> None:
        """Schedule ``event`` for ``seconds`` from now."""
        self.at(self.now + seconds, event)

    def soon(self, event: Callable[[], None]) -> None:
        """Schedule ``event`` for the current time, after the events that are already due."""
        self.at(self.now, event)

    def run(self, until: float, done: Callable[[], bool] | None = None) -> bool:
        """Process events up to the time ``until``, or until ``done()`` is true; return whether ``done()`` became
        true.

        An exception from a task is raised here.
        """
        heap = self._heap
        while heap and heap[0][0] <= until:
            if done is not None and done():
                return True
            moment, _, event = heapq.heappop(heap)
            self.now = max(self.now, moment)
            self.events += 1
            self._clock_readings = 0
            if self.events > MOST_EVENTS:
                raise Violation(f"more than {MOST_EVENTS} events: something turns in circles")
            outer, World.running = World.running, self
            try:
                event()
            finally:
                World.running = outer
                if self.failure is not None:  # rather than an error that it has caused
                    raise self.failure
        if done is not None and done():
            return True
        self.now = max(self.now, until)
        return False

    # Tasks

    def spawn(self, process: Process, target: Callable[[], Any], name: str) -> Task:
        """Start a task in ``process``. Raises Died if the process is dead."""
        if not process.alive:
            raise Died
        task = Task(process, name, target)
        self.wake(task, task.ticket)
        return task

    def wake(self, task: Task, ticket: int) -> None:
        """Resume a task that waits under ``ticket`` after a short delay, unless the task is woken earlier."""
        if not task.done:
            self.after(self.random.random() * 0.0001, lambda: self._resume(task, ticket, True))

    def ticket(self) -> tuple[Task, int]:
        """Return the current task and the ticket with which to end that task's next wait."""
        task = self.task
        assert task is not None, "only a task can wait"
        return task, task.ticket

    def wait(self, seconds: float | None = None) -> bool:
        """Wait to be woken; return False if ``seconds`` pass first on the process's clock. Raises Died."""
        task = self.task
        assert task is not None, "only a task can wait"
        if not task.process.alive:
            raise Died
        ticket = task.ticket
        if seconds is not None:
            self.after(max(seconds, 0.0) / task.process.rate, lambda: self._resume(task, ticket, False))
        woken: bool = self.hub.switch()
        return woken

    def sleep(self, seconds: float) -> None:
        """Suspend the current task for ``seconds``."""
        self.wait(seconds)

    def _resume(self, task: Task, ticket: int, woken: bool) -> None:
        if task.done or task.ticket != ticket:
            return
        process = task.process
        if process.stalled_until > self.now:
            self.at(process.stalled_until, lambda: self._resume(task, ticket, woken))
            return
        task.ticket += 1
        self.task = task
        try:
            task.greenlet.switch(woken)
        except Exception as error:
            self.fail(error)
        finally:
            self.task = None
        if process.after is not None and process.alive:
            process.after()
