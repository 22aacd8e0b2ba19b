"""Requests that some or all members cannot apply, and what else goes wrong while the group decides about them."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from math import inf
from typing import TYPE_CHECKING

import apsw

from django_raftsqlite.exceptions import OperationalError
from django_raftsqlite.raft.motions import Motion, Step
from django_raftsqlite.sqlite.entry import RequestId

from .scenario import Fault

if TYPE_CHECKING:
    from .machine import Machine
    from .simulation import Simulation

MEANWHILE = ("kill", "power", "kill_in_call", "isolate", "halves", "stall", "transfer", "join", "wipe", "restore")
"""Faults that may follow a motion at once."""
OPERATOR_EVERY = 3.0


@dataclass
class Poison:
    """``until`` says by machine when it can apply the request. ``for_good``: no machine ever can."""

    until: dict[Machine, float]
    at_commit: bool = False
    for_good: bool = False


class Poisons:
    """Each fault of this kind hits the next request that nobody has executed yet.

    A poison that is for good outlasts all other faults. So the run ends only if the group aborts its request, or an
    operator does where the status asks for one. That operator is lucky: nobody has applied what is aborted.
    """

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._world = simulation.world
        self._random = simulation.chance("poisons")
        self._waiting: list[Fault] = []
        self._seen: set[RequestId] = set()
        self._poisons: dict[RequestId, Poison] = {}
        self._motions: set[Motion] = set()

    def add(self, fault: Fault) -> None:
        """Poison the next request."""
        self._waiting.append(fault)

    def add_applied(self, fault: Fault) -> None:
        """Poison the request that was decided last, for a while."""
        for request in list(self._simulation.checks.decided)[-1:]:
            self._poisons.setdefault(request, self._until(lambda: self._world.now + 2.0 + fault.lasts))

    def end(self) -> None:
        """End all poisons but those that are for good."""
        self._waiting.clear()
        self._poisons = {request: poison for request, poison in self._poisons.items() if poison.for_good}

    def check(self, machine: Machine, request: RequestId, *, at_commit: bool) -> None:
        """Raise if the machine cannot execute the request, or cannot commit it."""
        if request not in self._seen:
            self._seen.add(request)
            if self._waiting:
                self._poison(request, self._waiting.pop(0))
        poison = self._poisons.get(request)
        if poison is not None and poison.at_commit == at_commit and self._world.now < poison.until[machine]:
            self._simulation.checks.stuck += 1
            raise MemoryError if machine.number % 2 else apsw.FullError("database or disk is full")

    def _until(self, end) -> Poison:
        return Poison({machine: end() for machine in self._simulation.machines})

    def _poison(self, request: RequestId, fault: Fault) -> None:
        if fault.amount < 0.5:
            poison = self._until(lambda: self._world.now + fault.lasts * self._random.uniform(0.5, 2.0))
        else:
            poison = self._until(lambda: inf)
            poison.for_good = fault.amount < 0.9
        if fault.amount >= 0.9:
            poison.until[self._simulation.machines[fault.who]] = 0.0
        poison.at_commit = self._random.random() < 0.3
        self._poisons[request] = poison
        self._world.note(f"request {request.sequence} is poisoned{' for good' if poison.for_good else ''}")
        if poison.for_good:
            self._world.after(OPERATOR_EVERY, lambda: self._operate(request))

    def moved(self, motion: Motion) -> None:
        """A leader's log ends with this motion: the worst moment for a fault, or for a member to find room."""
        if motion in self._motions:
            return
        self._motions.add(motion)
        simulation, chance = self._simulation, self._random
        self._world.note(f"motion {motion.index}: {motion.step.name} about {motion.subject}")
        if motion.step is Step.PROPOSED and chance.random() < 0.5:
            self._relieve(chance.choice(simulation.there))
        if chance.random() < 0.5 and simulation.checks.spared is None:
            who = chance.choice([-1, chance.randrange(len(simulation.machines))])
            fault = Fault(0.0, chance.choice(MEANWHILE), who, amount=chance.random(), lasts=chance.expovariate(2))
            if simulation.scenario.spares or fault.kind not in {"join", "wipe"}:
                self._world.after(chance.expovariate(1 / 0.01), lambda: simulation.faults.happen(fault))

    def _relieve(self, machine: Machine) -> None:
        """The machine has room again, and somebody types `raft retry` there."""
        for poison in self._poisons.values():
            if not poison.for_good:
                poison.until[machine] = 0.0
        host, process = machine.host, machine.process
        if host is not None and process is not None and process.alive:
            self._world.spawn(process, host._applier.try_again, "retry")

    def _operate(self, request: RequestId) -> None:
        """Somebody reads the status of a machine, and types `raft abort` if it says so."""
        machine = self._random.choice(self._simulation.there)
        host, process = machine.host, machine.process
        stuck = [each.host._applier.stuck for each in self._simulation.there if each.host is not None]
        if request not in self._simulation.checks.decided or any(stuck):
            self._world.after(OPERATOR_EVERY, lambda: self._operate(request))
        if host is None or process is None or not process.alive:
            return

        def abort() -> None:
            with suppress(OperationalError):
                told, stuck = host.status()["undecided"], host._applier.stuck
                if told and told["abortable"] and stuck and stuck.work and stuck.work.request == request:
                    self._world.note(f"an operator on {machine.address} aborts a request of {told['index']}")
                    host.abort(told["index"], told["position"], "an operator", timeout=2.0)

        self._world.spawn(process, abort, "operator")
