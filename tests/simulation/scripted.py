"""A simulation of three machines without clients or faults, in which a test scripts every event."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any

from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.exceptions import Error
from tests.support.scratch import scratch_folder

from .clients import leave_to_the_dead
from .guests import Share
from .machine import Machine
from .scenario import Scenario
from .simulation import Simulation, prepared
from .world import Process


class Visit:
    """One thread's use of a connection. ``result`` is the return value or the error; ``seconds`` is the duration."""

    over = False
    result: Any = None
    seconds = 0.0


class Scripted(Simulation):
    """A simulation that a test drives. At the start, ``first`` leads, and ``second`` and ``third`` follow."""

    first: Machine
    second: Machine
    third: Machine

    @cached_property
    def _shared(self) -> dict[Process, Share]:
        return {}

    def begin(
        self,
        machine: Machine,
        act: Callable[[Connection], Any],
        process: Process | None = None,
        *,
        shares: bool = False,
    ) -> Visit:
        """Start a thread with a connection, by default in the process that hosts the node.

        The thread has an origin and a watcher of its own, unless it ``shares`` them with other such threads.
        """
        visit, process = Visit(), process or machine.process

        def run() -> None:
            began = self.world.now
            node = Share(machine, process)
            connection = Connection(
                self._shared.setdefault(process, node) if shares else node, timeout=self.scenario.timeout
            )
            try:
                try:
                    visit.result = act(connection)
                except Error as error:
                    visit.result = error
                visit.seconds = self.world.now - began
                connection.close()
            finally:
                leave_to_the_dead(connection)
            visit.over = True

        self.world.spawn(process, run, "visit")
        return visit

    def end(self, visit: Visit) -> Visit:
        self.wait(lambda: visit.over, 200.0, "the thread ends")
        return visit

    def do(self, machine: Machine, act: Callable[[Connection], Any]) -> Visit:
        return self.end(self.begin(machine, act))

    def guest(self, machine: Machine) -> Process:
        """Return a new process that is attached to a machine's host."""
        machine.guests.append(Process(self.world, f"{machine.address}.guest{len(machine.guests)}"))
        machine.set_clocks(machine.guests[-1])
        return machine.guests[-1]

    def let_pass(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    def silence(self, machine: Machine) -> None:
        """Drop all packets to and from a machine."""
        for other in self.machines:
            self.network.block(machine.address, other.address)
            self.network.block(other.address, machine.address)


@contextmanager
def scripted(seed: int = 0, *, nodes: int = 3, **settings: Any) -> Iterator[Scripted]:
    """Yield an idle cluster whose tables have been created."""
    scenario = Scenario(seed, nodes, 0.0, (0.0005, 0.003), (), clients=0, guests=0, keys=1, **settings)
    with scratch_folder() as folder, prepared(folder, lambda place: Scripted(scenario, place)) as made:
        made.found()
        made.let_pass(4.0)
        made.first, *followers = sorted(made.there, key=lambda machine: machine is not made.leader())
        if followers:
            made.second, made.third = followers
        yield made
