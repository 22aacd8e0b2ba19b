"""Poisons: requests that some or all members cannot apply, and further faults during the decision on an abort."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass, replace
from math import inf
from typing import TYPE_CHECKING

import apsw

from django_raftsqlite.core.exceptions import OperationalError
from django_raftsqlite.core.raft.storage.abort_records import AbortPhase, AbortRecord
from django_raftsqlite.core.sqlite.entry import RequestId
from django_raftsqlite.core.sqlite.replay.aborts import requests_in

from .scenario import Fault

if TYPE_CHECKING:
    from .machine import Machine
    from .simulation import Simulation

MEANWHILE = ("kill", "power", "kill_in_call", "isolate", "halves", "stall", "transfer", "join", "wipe", "restore")
"""The kinds of fault that may immediately follow an abort record."""
OPERATOR_EVERY = 3.0
AT_COMMIT = 0.3
"""The share of poisons that strike at COMMIT."""
RESTART_SECONDS = 0.3
"""The longest delay before a process that a request has killed is restarted."""


@dataclass
class Poison:
    """The failure that one request causes when a machine applies the request.

    ``until`` maps each machine to the time from which the machine can apply the request. ``for_good``: no machine
    ever can. ``deadly``: the request kills the process instead of raising an error. ``spreads``: the other requests
    of the same entry get the same poison. ``place`` is the entry and the position at which the request was last
    executed.
    """

    until: dict[Machine, float]
    at_commit: bool = False
    for_good: bool = False
    deadly: bool = False
    spreads: bool = False
    place: tuple[int, int] = (0, 0)


class Poisons:
    """The poisons of a simulation. Each poison fault hits the next request that no member has executed yet.

    Some poisons kill the process. Before some others, one machine gets stuck at an earlier request.

    A permanent poison (``for_good``) outlasts all other faults. The run then ends only if the cluster aborts the
    request, or if an operator does when the status calls for a manual abort. A manual abort is always safe here,
    because no member has applied the request.
    """

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._world = simulation.world
        self._random = simulation.chance("poisons")
        self._kinds = simulation.chance("kinds of poisons")
        self._waiting: list[tuple[Fault, str]] = []
        self._seen: set[RequestId] = set()
        self._poisons: dict[RequestId, Poison] = {}
        self._abort_records: set[AbortRecord] = set()
        self.deaths = 0

    @property
    def aborts(self) -> int:
        """The number of different aborts that leaders have carried."""
        return len(
            {
                (abort_record.subject, abort_record.payload)
                for abort_record in self._abort_records
                if abort_record.step is AbortPhase.CARRIED
            }
        )

    def add(self, fault: Fault, kind: str | None = None) -> None:
        """Poison the next request. ``kind`` is one of the following, and is drawn at random by default:

        - "error": executing or committing the request raises an error.
        - "deadly": the request kills the process.
        - "twins": every request of the next entry with several requests kills the process.
        - "behind": the fault's machine is stuck at the next request for a while, and a later request is poisoned.
        """
        kind = kind or self._kinds.choices(["error", "deadly", "twins", "behind"], [3, 2, 2, 2])[0]
        self._waiting.append((fault, kind))

    def add_applied(self, fault: Fault) -> None:
        """Poison the request that was decided last, for a while."""
        for request in list(self._simulation.checks.decided)[-1:]:
            self._poisons.setdefault(request, self._until(lambda: self._world.now + 2.0 + fault.lasts))

    def end(self) -> None:
        """Remove all poisons except the permanent ones."""
        self._waiting.clear()
        self._poisons = {request: poison for request, poison in self._poisons.items() if poison.for_good}

    def check(self, machine: Machine, request: RequestId, *, at_commit: bool) -> None:
        """Raise an error, or kill the process, if a poison keeps the machine from executing or committing."""
        place = None if at_commit else _place(machine)
        if request not in self._seen and place is not None:
            self._seen.add(request)
            self._meet(request, place[0])
        poison = self._poisons.get(request)
        if poison is None:
            return
        poison.place = place or poison.place
        if poison.at_commit == at_commit and self._world.now < poison.until[machine]:
            self._simulation.checks.stuck += 1
            # A kill may hide what another program wrote to the file (docs/design/replay.md).
            if poison.deadly and not machine.touched:
                self._end_process(machine)
            raise MemoryError if machine.number % 2 else apsw.FullError("database or disk is full")

    def _meet(self, request: RequestId, entry: int) -> None:
        """Poison a request on first execution, if a poison spreads in the same entry or a fault is pending."""
        twin = next((each for each in self._poisons.values() if each.spreads and each.place[0] == entry), None)
        if twin is not None:
            self._keep(request, replace(twin))
            return
        for waiting in self._waiting:
            if waiting[1] != "twins" or len(requests_in(self._simulation.checks.payloads[entry])) > 1:
                self._waiting.remove(waiting)
                self._poison(request, *waiting)
                return

    def _end_process(self, machine: Machine) -> None:
        """Kill the current process, as the kernel would, and schedule a restart, as systemd would."""
        process = self._world.process
        assert process is not None

        def restart() -> None:
            if machine.process is None:
                machine.boot()

        self.deaths += 1
        self._world.after(self._kinds.uniform(0.01, RESTART_SECONDS), restart)
        process.calls_left = 0
        process.system_call()

    def _until(self, end) -> Poison:
        return Poison({machine: end() for machine in self._simulation.machines})

    def _poison(self, request: RequestId, fault: Fault, kind: str) -> None:
        if kind == "behind":
            poison = self._until(lambda: 0.0)
            poison.until[self._simulation.machines[fault.who]] = self._world.now + 2.0 + 2 * fault.lasts
            self._keep(request, poison)
            self.add(fault, self._kinds.choice(["error", "error", "error", "deadly"]))
            return
        if fault.amount < 0.5 and kind != "twins":
            poison = self._until(lambda: self._world.now + fault.lasts * self._random.uniform(0.5, 2.0))
        else:
            poison = self._until(lambda: inf)
            poison.for_good = fault.amount < 0.9
        if fault.amount >= 0.9:
            poison.until[self._simulation.machines[fault.who]] = 0.0
        poison.at_commit = self._random.random() < AT_COMMIT
        poison.deadly, poison.spreads = kind != "error", kind == "twins"
        self._keep(request, poison)

    def _keep(self, request: RequestId, poison: Poison) -> None:
        self._poisons[request] = poison
        how = " for good" * poison.for_good + ", and ends the process" * poison.deadly
        self._world.note(f"request {request.sequence} is poisoned{how}")
        if poison.for_good:
            self._world.after(OPERATOR_EVERY, lambda: self._operate(request))

    def moved(self, abort_record: AbortRecord) -> None:
        """Handle a new abort record in a leader's log: the worst moment to inject a fault or to free disk space."""
        if abort_record in self._abort_records:
            return
        self._abort_records.add(abort_record)
        simulation, chance = self._simulation, self._random
        self._world.note(f"motion {abort_record.index}: {abort_record.step.name} about {abort_record.subject}")
        if abort_record.step is AbortPhase.PROPOSED and chance.random() < 0.5:
            self._relieve(chance.choice(simulation.there))
        if chance.random() < 0.5 and simulation.checks.spared is None:
            who = chance.choice([-1, chance.randrange(len(simulation.machines))])
            fault = Fault(0.0, chance.choice(MEANWHILE), who, amount=chance.random(), lasts=chance.expovariate(2))
            if simulation.scenario.spares or fault.kind not in {"join", "wipe"}:
                self._world.after(chance.expovariate(1 / 0.01), lambda: simulation.faults.happen(fault))

    def _relieve(self, machine: Machine) -> None:
        """End the machine's temporary poisons, as if disk space had been freed, and run `raft retry` there."""
        for poison in self._poisons.values():
            if not poison.for_good:
                poison.until[machine] = 0.0
        host, process = machine.host, machine.process
        if host is not None and process is not None and process.alive:
            self._world.spawn(process, host._applier.try_again, "retry")

    def _operate(self, request: RequestId) -> None:
        """Act as an operator: read a random machine's status, and run `raft abort` if the status recommends that."""
        machine = self._random.choice(self._simulation.there)
        host, process = machine.host, machine.process
        stuck = [each.host._applier.stuck for each in self._simulation.there if each.host is not None]
        if request not in self._simulation.checks.decided or any(stuck):
            # A fixed interval could match that of the crashes, so that the operator never saw a running node.
            self._world.after(self._random.uniform(1.0, OPERATOR_EVERY), lambda: self._operate(request))
        if host is None or process is None or not process.alive:
            return

        def abort() -> None:
            with suppress(OperationalError):
                undecided, place = host.status()["undecided"], self._poisons[request].place
                blocks = undecided and undecided["index"] == place[0] and not host._aborts.is_aborted(*place)
                if blocks and undecided["abortable"]:
                    self._world.note(f"an operator on {machine.address} aborts a request of {place[0]}")
                    host.abort(undecided["index"], undecided["position"], "an operator", timeout=2.0)

        self._world.spawn(process, abort, "operator")


def _place(machine: Machine) -> tuple[int, int] | None:
    """Return the entry and the position of the request that a machine is executing."""
    working = None if machine.host is None else machine.host._applier.working()
    return None if working is None else (working[0], working[1].position)
