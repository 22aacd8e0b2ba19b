"""One run of a scenario: the cluster boots, clients work, faults happen and end, and the final state is checked."""

from __future__ import annotations

import random
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar
from unittest import mock

import apsw

from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.node import disk_space
from django_raftsqlite.core.node import exactly_once as settling
from django_raftsqlite.core.node.apply import applier, attempts, reserve, stuck
from django_raftsqlite.core.node.log import archive, compaction, snapshot_source
from django_raftsqlite.core.node.start import startup
from django_raftsqlite.core.node.status import report
from django_raftsqlite.core.raft.engine import consensus, progress
from django_raftsqlite.core.raft.storage import log
from django_raftsqlite.core.sqlite.file import wal
from django_raftsqlite.core.sqlite.replay import parts, restoring
from tests.support.scratch import scratch_folder

from .aftermath import Aftermath
from .changes import Changes
from .checks import Checks
from .clients import SPARE, Client, CurrentReader, leave_to_the_dead, set_up
from .disk import Disk
from .faults import Faults
from .guests import Share
from .history import DONE, FAILED, UNKNOWN, History
from .installed import installed
from .machine import Machine, state_machines
from .network import Network
from .poisons import Poisons
from .restores import Restores
from .scenario import Scenario
from .shop import READ_COMMITTED, Books
from .storage import Storage
from .versions import TABLE, Versions
from .world import Process, Violation, World

S = TypeVar("S", bound="Simulation")
ELECTED = 20.0
HEALED = 40.0


@dataclass
class Report:
    """The result of a run. ``log`` has the index, term and payload of each committed entry."""

    seed: int
    digest: str
    violation: str | None
    trace: list[str]
    log: list[tuple[int, int, bytes]]
    done: int = 0
    failed: int = 0
    unknown: int = 0
    reads: int = 0
    leased: int = 0
    early: int = 0
    entries: int = 0
    elections: int = 0
    snapshots: int = 0
    changes: int = 0
    lost_in_elections: int = 0
    lost_in_changes: int = 0
    healed: int = 0
    stuck: int = 0
    aborted: int = 0
    restores: int = 0
    archived: int = 0
    moments: int = 0
    read_committed: int = 0
    deadlocks: int = 0
    lost_races: int = 0
    switches: int = 0
    differences: int = 0
    unconfirmed: int = 0
    events: int = 0


class Simulation:
    """A cluster with a network, clients and faults. The scenario determines every event."""

    def __init__(self, scenario: Scenario, folder: Path, *, keep_trace: bool = False) -> None:
        self.scenario = scenario
        self.folder = folder
        self.world = World(scenario.seed, keep_trace=keep_trace)
        self.network = Network(self.world)
        self.network.delay = scenario.delay
        self.addresses = tuple(f"n{number}:1" for number in range(scenario.nodes))
        self.machines: list[Machine] = []
        for number in range(scenario.nodes + scenario.spares):
            self.machines.append(Machine(self, number, f"n{number}:1"))
            self.machines[-1].part = number < scenario.nodes
        self.changes = Changes(self)
        self.made = 0
        self.checks = Checks(self)
        self.network.voted = self.checks.voted
        self.history = History(lambda: self.world.now)
        self.books = Books()
        self.faults = Faults(self)
        self.poisons = Poisons(self)
        self.versions = Versions(self)
        self.desk = Disk(self.world, folder / "desk")
        self.restores = Restores(self, self.chance("lineages"))
        self.storage = Storage(self)
        self.archived = self.moments = 0
        self.winding_down = self.settling = False
        self.ready = False
        self.busy: dict[Client, float] = {}
        self._shares: dict[Process, Share] = {}
        self._names = 0

    def chance(self, name: str) -> random.Random:
        """Return a separate random generator for the purpose ``name``, seeded from the scenario."""
        return random.Random(f"{self.scenario.seed} {name}")

    # Lookups and callbacks for machines

    @property
    def there(self) -> list[Machine]:
        """The machines that take part."""
        return [machine for machine in self.machines if machine.part]

    def machine_at(self, address: str) -> Machine:
        """Return the machine that has ``address``."""
        return next(machine for machine in self.machines if machine.address == address)

    def machine_of(self, path: Path) -> Machine:
        """Return the machine whose disk contains ``path``."""
        return next(machine for machine in self.machines if machine.disk.folder in path.parents)

    def machine_of_process(self, process: Process) -> Machine:
        """Return the machine whose node is hosted by ``process``."""
        return next(machine for machine in self.machines if machine.process is process)

    def share_of(self, process: Process) -> Share:
        """Return the handle on the node that the clients of a process share."""
        return self._shares[process]

    def hosting(self, machine: Machine, process: Process, host: object) -> None:
        """Start the clients of a new host process, if the cluster is ready. Runs on the machine's task."""
        if self.ready:
            self._begin_when_there(machine, process)

    def _begin_when_there(self, machine: Machine, process: Process) -> None:
        """Start the clients of a process. If the machine's disk was ever wiped, first wait for the tables."""
        if not process.alive:
            return
        if machine.disks and (machine.host is None or machine.host._applied.index < self.made):
            self.world.after(0.05, lambda: self._begin_when_there(machine, process))
        else:
            self.begin_clients(machine, process)

    def ended(self, process: Process) -> None:
        """Forget the operations in progress of a process that died. The outcomes of such operations are unknown."""
        for client in [client for client in self.busy if client.process is process]:
            del self.busy[client]
        self.restores.in_progress.discard(process)

    @staticmethod
    def spoiled(connection: apsw.Connection) -> bool:
        """Return whether another program has changed the content that the cluster wrote."""
        return connection.execute("SELECT text FROM spare").get != SPARE

    # Clients

    def begin_clients(self, machine: Machine, process: Process) -> None:
        """Start the clients of a process."""
        share = self._shares[process] = Share(machine, process)
        for number in range(self.scenario.clients):
            client = Client(self, machine, process, share, number)
            self.world.spawn(process, client.run, f"client {number}")
        if self.scenario.leases:
            reader = CurrentReader(self, machine, process, share, self.scenario.clients)
            self.world.spawn(process, reader.run, "reader")

    def begin_guest(self, machine: Machine) -> None:
        """Start a process that attaches to the machine's host."""
        self._names += 1
        guest = Process(self.world, f"{machine.address}.guest{self._names}")
        machine.set_clocks(guest)
        machine.guests.append(guest)
        self._begin_when_there(machine, guest)

    def began(self, client: Client) -> None:
        self.busy[client] = self.world.now

    def finished(self, client: Client) -> None:
        self.busy.pop(client, None)

    # The run

    def run(self) -> None:
        """Run the whole scenario. Raises Violation, or any unexpected exception from the product."""
        world = self.world
        self.found()
        self.ready = True
        if self.scenario.spared:
            leader = self.leader()
            assert leader is not None
            self.checks.spared = leader, leader.replica.term
        for machine in self.there:
            if machine.process is not None:
                self.begin_clients(machine, machine.process)
            for _ in range(self.scenario.guests):
                self.begin_guest(machine)
        start = world.now
        for fault in self.scenario.faults:
            world.at(start + fault.at, lambda fault=fault: self.faults.happen(fault))
        world.run(start + self.scenario.seconds)
        Aftermath(self).run()

    def found(self) -> None:
        """Boot the machines, and make the tables."""
        for machine in self.there:
            machine.boot()
        self.wait(lambda: self.leader() is not None, ELECTED, "a leader is elected")
        self._set_up()

    def leader(self) -> Machine | None:
        """Return the leader that has committed an entry of the current term, or None."""
        for machine in self.there:
            if machine.replica is not None and machine.replica.view.established:
                return machine
        return None

    def wait(self, condition: Callable[[], bool], seconds: float, what: str, every: float = 0.02) -> None:
        """Advance time until ``condition`` holds. Raises Violation if that takes longer than ``seconds``."""
        step = self.world.now
        end = step + seconds
        while not condition():
            step = self.world.now + every
            if step > end:
                raise Violation(f"not within {seconds:g} s: {what}\n{self.describe()}")
            self.world.run(step)

    def task(self, machine: Machine, act: Callable[[Connection], None], what: str, seconds: float) -> None:
        """Run ``act`` with a connection in the process that hosts a machine's node, and wait for the end."""
        process = machine.process
        assert process is not None
        over: list[bool] = []

        def run() -> None:
            connection = Connection(Share(machine, process), timeout=seconds)
            try:
                act(connection)
                connection.close()
            finally:
                leave_to_the_dead(connection)
            over.append(True)

        self.world.spawn(process, run, what)
        self.wait(lambda: bool(over), seconds + 5, what)

    def _set_up(self) -> None:
        def act(connection: Connection) -> None:
            set_up(connection, self.scenario)
            if self.scenario.differing:
                connection.execute(TABLE)
            if self.scenario.bulky:
                connection.execute("CREATE TABLE bulk (id INTEGER PRIMARY KEY, data)")

        leader = self.leader()
        assert leader is not None
        self.task(leader, act, "the tables are made", ELECTED)
        self.wait(self.settled, HEALED, "all nodes have the tables")
        self.made = leader.replica.commit_index

    def settled(self) -> bool:
        """Return whether all members have applied the leader's whole log."""
        leader = self.leader()
        if leader is None or (self.ready and not self.changes.complete):
            return False
        top = leader.replica.last_index
        return all(
            machine.host is not None
            and machine.replica is not None
            and machine.replica.commit_index == top
            and machine.host._applied.index == top
            for machine in self.there
        )

    def describe(self) -> str:
        """Describe the state of each machine and of each waiting client."""
        lines = []
        for machine in self.there:
            host, replica = machine.host, machine.replica
            if host is None or replica is None:
                lines.append(f"{machine.address}: {'no host' if host is None else host.failed}")
            else:
                lines.append(
                    f"{machine.address}: {replica.view} applied={host._applied.index} suspect={host.suspect}"
                )
        lines += [f"{client.name} waits since {self.world.now - since:.1f} s" for client, since in self.busy.items()]
        return "\n".join(lines)


@contextmanager
def prepared(folder: Path, make: Callable[[Path], S], switched_off: Callable[[], Any] | None = None) -> Iterator[S]:
    """Yield the simulation that ``make`` builds in ``folder``, with the product patched to run in the simulated
    world.

    All simulated processes are killed when the block ends.
    """
    simulation = make(folder)
    with ExitStack() as stack:
        vfs = stack.enter_context(installed(simulation.world, simulation.network, simulation))
        vfs.disks.extend([simulation.desk, *(machine.disk for machine in simulation.machines)])
        for owner, name, value in _settings(simulation):
            stack.enter_context(mock.patch.object(owner, name, value))
        if switched_off is not None:
            stack.enter_context(switched_off())
        try:
            yield simulation
        finally:
            for machine in simulation.machines:
                machine.kill(power=False)
                for guest in list(machine.guests):
                    machine.kill_guest(guest)


def run(scenario: Scenario, *, keep_trace: bool = False, switched_off: Callable[[], Any] | None = None) -> Report:
    """Run a scenario and return a report. Violations are recorded in the report, never raised."""

    def make(folder: Path) -> Simulation:
        return Simulation(scenario, folder, keep_trace=keep_trace)

    violation: str | None = None
    with scratch_folder() as folder, prepared(folder, make, switched_off) as simulation:
        try:
            simulation.run()
        except Exception as error:
            violation = f"{type(error).__name__}: {error}"
            simulation.world.remark(violation)
            if keep_trace and not isinstance(error, Violation):
                simulation.world.remark("".join(traceback.format_exception(error)))
    history, world = simulation.history, simulation.world
    return Report(
        seed=scenario.seed,
        digest=world.digest,
        violation=violation,
        trace=world.trace or [],
        log=simulation.checks.log(),
        done=history.count(DONE),
        failed=history.count(FAILED),
        unknown=history.count(UNKNOWN) + history.count("open"),
        reads=history.reads + history.demanding_reads,
        leased=history.leased_reads,
        early=history.early_reads,
        entries=simulation.checks.last_committed,
        elections=simulation.checks.elections,
        snapshots=simulation.checks.snapshots,
        changes=simulation.checks.changes,
        lost_in_elections=simulation.changes.lost["election"],
        lost_in_changes=simulation.changes.lost["change"],
        healed=simulation.checks.healed,
        stuck=simulation.checks.stuck,
        aborted=len(simulation.checks.aborted),
        restores=simulation.restores.count,
        archived=simulation.archived,
        moments=simulation.moments,
        read_committed=simulation.books.outcomes[READ_COMMITTED],
        deadlocks=simulation.books.outcomes["deadlock"],
        lost_races=simulation.books.outcomes["lost race"],
        switches=len(simulation.versions.switches),
        differences=simulation.versions.differences,
        unconfirmed=simulation.versions.unconfirmed,
        events=world.events,
    )


def _settings(simulation: Simulation) -> list[tuple[Any, str, Any]]:
    scenario = simulation.scenario
    settings: list[tuple[Any, str, Any]] = [
        (applier, "BRIEF_PAUSE_ENTRIES", 0),  # else the mixed workload would leave the loop hardly anything to apply
        (applier, "explain", lambda error, _machine: str(error)),  # the free disk space would vary the text
        (attempts, "FIRST_PAUSE_SECONDS", 0.5),
        (attempts, "MAX_PAUSE_SECONDS", 8.0 if scenario.differing else 2.0),  # above the wait for a digest
        (reserve, "SIZE", 64),
        (log, "HEADROOM", 0),  # else the log would outlast every full disk
        (stuck, "MAX_PAUSE_SECONDS", 2.0),
        (report, "COPY_AFTER_SECONDS", 1.5),
        (startup, "StateMachine", state_machines(simulation)),
        (wal, "CHECKPOINT_PAGES", scenario.checkpoint_pages),
        (consensus, "APPLY_PER_TICK", scenario.apply_per_tick),
    ]
    if scenario.log_entries < 1000:
        settings += [(compaction, "CHECK_INTERVAL_SECONDS", 0.1), (snapshot_source, "OFFER_DELAY_SECONDS", 0.1)]
    if scenario.bulky:  # the disks are some hundred times smaller than real ones
        settings += [(disk_space, "MIN_FLOOR_BYTES", 256 * 1024), (disk_space, "MIN_LIMIT_BYTES", 128 * 1024)]
    if scenario.bulky and scenario.small_parts:
        settings.append((disk_space, "PART_BYTES", 700))
    if scenario.differing:
        settings += simulation.versions.patches()
    if scenario.restores:
        settings.append((restoring, "PART_BYTES", 20_000))
    if scenario.archive:
        settings += [(archive, "SEGMENT_BYTES", 3000), (archive, "MAX_RETRY_SECONDS", 1.0)]
    if scenario.small_batches:
        settings += [(consensus, "BATCH_BYTES", 2000), (progress, "WINDOW_BYTES", 5000)]
    if scenario.small_parts:

        def small(*arguments: Any, **keywords: Any) -> Any:
            return parts.encode_pieces(*arguments, **{**keywords, "part_bytes": 700})

        settings.append((settling, "encode_pieces", small))
    return settings
