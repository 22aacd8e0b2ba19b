"""Random histories in which operators change machines, disks, files and addresses while applications write.

``python -m tests.simulation.histories`` runs the histories. These invariants must hold at the end of each one:

- An acknowledged write is served as long as some disk has a copy, or else a message names the machine with the copy.
- Each database has one history: on every machine, a write follows the predecessor that was reported to the writer.
- The members of a cluster hold the same rows, or else report a problem.
"""

from __future__ import annotations

import random
import traceback
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from unittest import mock

from django_raftsqlite.core.common.timing import BOOTSTRAP_DELAY_SECONDS
from django_raftsqlite.core.driver.connection import Connection
from django_raftsqlite.core.exceptions import DatabaseError, HostLost, OperationalError
from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.start import recovery
from django_raftsqlite.core.raft.net.handshake import Handshake, HandshakeError, Unfit
from django_raftsqlite.core.raft.net.history import FACT, committed
from tests.support.scratch import scratch_folder
from tests.support.written import members

from .clients import leave_to_the_dead
from .guests import Share
from .machine import Host, Machine
from .network import Network, Transport
from .scenario import Scenario
from .simulation import Simulation, prepared
from .world import Process, Violation, World
from .writes import Writes, copy_of

MACHINES = 5
"""The number of machines at each site."""
SITES = "ns"
"""The first letters of the addresses at the two sites. The second site begins as a copy of the first."""
CLEANLY, BY_POWER = "cleanly", "by its power"
TIMEOUT_SECONDS = 3.0
"""The timeout, in seconds, for operators' commands and applications' writes."""
SETTLED = 40.0
QUIET = 3.0


@dataclass
class Report:
    """The outcome of a history: the operators' actions, the nodes' final messages, and the violation, if any.

    Of the ``acknowledged`` writes, ``served`` counts the writes that are served in the end, ``told`` the writes whose
    location a message names, and ``destroyed`` the writes of which operators destroyed every copy.
    """

    seed: int
    verbs: list[str] = field(default_factory=list)
    violation: str | None = None
    acknowledged: int = 0
    served: int = 0
    told: int = 0
    destroyed: int = 0
    said: dict[str, str] = field(default_factory=dict)
    trace: list[str] = field(default_factory=list)


class Handshakes(Network):
    """A network whose sessions begin with the product's real handshake."""

    def agree(self, dialler: Transport, listener: Transport) -> bool:
        """Run the handshake between two transports, and return whether both sides accept the session."""
        dials, accepts = Handshake(dialler.identity, dial=listener.address), Handshake(listener.identity)
        side, message, turns = accepts, dials.start(), {accepts: dials, dials: accepts}
        try:
            while not (dials.done and accepts.done):
                answer = side.receive(message)
                assert answer is not None or dials.done
                message, side = answer or {}, turns[side]
        except HandshakeError as error:
            # Like the real transport, report an unfit member to the listener, and any refusal to the dialler.
            if side is accepts:
                if isinstance(error, Unfit):
                    listener.loop.call_soon(listener.receiver.on_refused, dialler.address, str(error))
                    listener.missing[dialler.address] = self.world.now  # the peer is known to dial
                why = f"it refused this node: {str(error)!r}" if error.answer else None
            else:
                why = str(error)
            dialler.loop.call_soon(dialler.receiver.on_refused, listener.address, why)
            return False
        return True


class Server(Machine):
    """A machine whose settings operators edit.

    ``trouble`` is the reason why the node did not start. ``replaced`` is true if the database file was replaced, so
    that the -wal beside the file may belong to the previous file.
    """

    simulation: Operators

    def __init__(self, simulation: Operators, number: int, address: str) -> None:
        super().__init__(simulation, number, address)
        self.site = address[0]
        self.peers: tuple[str, ...] = ()
        self.join: tuple[str, ...] = ()
        self.trouble: str | None = None
        self.replaced = False

    @property
    def config(self) -> NodeConfig:
        """The node's configuration, with the current ``peers`` and ``join`` settings."""
        return NodeConfig(
            name=self.database,
            address=self.address,
            peers=self.peers,
            join=self.join,
            secret="s" * 16,
            timeout=TIMEOUT_SECONDS,
            founding_delay=BOOTSTRAP_DELAY_SECONDS,
            log_entries=self.simulation.scenario.log_entries,
        )

    def _main(self, process: Process) -> None:
        self.trouble = None
        try:
            host = type("BoundHost", (Host,), {"machine": self})(self.config)
            self.host = host
            host.start()
            self.replaced = False
        except (OperationalError, OSError) as error:
            self.host, self.trouble = None, str(error)
            self.world.note(f"{self.address} does not start: {type(error).__name__}")
            self.world.remark(str(error))
            self.world.soon(lambda: self.kill(process))

    @property
    def has_node(self) -> bool:
        """Whether the node's folder contains a Raft log."""
        return (self.config.folder / "log.sqlite3").exists()

    @property
    def database(self) -> Path:
        """The path of the database file."""
        return self.disk.folder / "db.sqlite3"

    @property
    def says(self) -> str:
        """The problems that an operator can read in the node's startup error or status; empty for a healthy node."""
        host, replica = self.host, self.replica
        if host is None:
            return self.trouble or ""
        found = [host.failed, host.suspect, host._divergence.differs]
        if replica is not None:
            found += [replica.view.reason, replica.view.problem]
        return "; ".join(str(each) for each in found if each)

    @property
    def serves(self) -> bool:
        """Whether the node serves reads from the database file."""
        return self.host is not None and self.host.suspect is None and self.host.failed is None

    def put_back(self, image: Mapping[str, bytes]) -> None:
        """Replace the disk's content with ``image``, and forget which entries the previous disk had synced."""
        self.disk.wipe()
        self.disk.fill(image)
        self._before, self.trouble, self.replaced = None, None, False


class Watch:
    """A stand-in for :class:`~.checks.Checks` that checks nothing, because operators break Raft's assumptions."""

    stuck = 0
    spared = None

    def __init__(self, simulation: Operators) -> None:
        self._simulation = simulation

    def look(self, *_: object) -> None:
        """Ignore an event on a machine."""

    committed = after = applied = installed = dropped = look


class Operators(Simulation):
    """A simulation of machines and of the operators who maintain the machines."""

    machines: list[Server]  # type: ignore[assignment]

    def __init__(self, seed: int, folder: Path, *, keep_trace: bool = False, initial_members: int = 0) -> None:
        chance = random.Random(f"operators {seed}")
        scenario = Scenario(
            seed=seed,
            nodes=0,
            seconds=0.0,
            delay=(0.0005, 0.003),
            faults=(),
            clients=0,
            guests=0,
            keys=0,
            log_entries=chance.choice([10, 10_000, 10_000]),
        )
        super().__init__(scenario, folder, keep_trace=keep_trace)
        self.chance_of_people = chance
        self.world = World(seed, keep_trace=keep_trace)
        self.network = Handshakes(self.world)
        self.checks = Watch(self)  # type: ignore[assignment]
        self.machines = [
            Server(self, number, f"{site}{number % MACHINES}:1")
            for site in SITES
            for number in range(SITES.index(site) * MACHINES, (SITES.index(site) + 1) * MACHINES)
        ]
        first = self.machines[: initial_members or chance.choice([1, 3, 3, 3, 3])]
        for machine in self.machines:
            machine.part = machine in first
            machine.peers = tuple(each.address for each in first) if machine.part else ()
        self.writes = Writes(self)
        self.images: dict[Server, list[dict[str, bytes]]] = {machine: [] for machine in self.machines}
        self.files: list[bytes] = []
        self.verbs: list[str] = []
        self.writing = 0
        self.walls = False
        """Whether the two sites are unreachable from each other."""

    # The history

    def begin(self) -> None:
        """Boot the initial members and create the table."""
        for machine in self.there:
            machine.boot()
        self.wait(lambda: self.leader() is not None, 20.0, "a leader is elected")
        self.task(self.leader(), self.writes.make_table, "the table is made", 20.0)

    def run(self) -> None:
        """Found a cluster, perform random operator actions, and check the final state. Raises Violation."""
        chance = self.chance_of_people
        self.begin()
        verbs: list[tuple[int, Callable[[], str]]] = [
            (3, self._stop),
            (4, self._start),
            (2, self._wipe),
            (3, self._take_image),
            (3, self._put_back),
            (2, self._put_back_in_a_hurry),
            (2, self._copy_out),
            (2, self._copy_in),
            (1, self._copy_folder),
            (1, self._copy_site),
            (1, self._readdress),
            (1, self._join),
            (1, self._remove),
            (1, self._recover),
            (1, self._unplug),
        ]
        for _ in range(chance.randint(5, 15)):
            self.write(chance.randint(0, 5))
            self.let_pass(chance.choice([0.05, 0.5, 1.5]))
            done = ""
            while not done:
                (verb,) = chance.choices([verb for _, verb in verbs], [weight for weight, _ in verbs])
                self.writes.look(f"before {verb.__name__}")
                done = verb()
            self.verbs.append(done)
            self.world.note(f"-- {done}")
            self.writes.excuse()
        self.end()

    def let_pass(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    def end(self) -> None:
        """Heal the network, boot every machine in use, wait until the state is stable, and check the writes."""
        self.network.heal()
        for machine in self.there:
            if machine.process is None:
                machine.boot()
        self.write(3)
        self.answered()
        before: Any = None
        since = self.world.now
        end = since + SETTLED
        while self.world.now < end and self.world.now - since < QUIET:
            self.let_pass(0.25)
            now = [self._place(machine) for machine in self.machines]
            if now != before:
                before, since = now, self.world.now
        self.writes.check()

    def answered(self) -> None:
        """Wait until every write in progress has an outcome."""
        self.wait(lambda: not self.writing, 10 * TIMEOUT_SECONDS, "every write has its answer")

    def _place(self, machine: Server) -> Any:
        host = machine.host
        if host is None or machine.replica is None:
            return machine.trouble if host is None else host.failed
        view = machine.replica.view
        return view.role, view.term, view.leader, view.commit_index, view.problem, host._applied.index, host.suspect

    def write(self, count: int, machine: Server | None = None) -> None:
        """Start a task that writes up to ``count`` rows on ``machine``, by default on a random running machine."""
        running = [machine for machine in self.machines if machine.host is not None and machine.process is not None]
        if not running or not count:
            return
        machine = machine or self.chance_of_people.choice(running)
        process = machine.process
        assert process is not None
        self.writing += 1
        by_statement = self.chance_of_people.random() < 0.5

        def write() -> None:
            connection = Connection(Share(machine, process), timeout=TIMEOUT_SECONDS)
            try:
                for _ in range(count):
                    if not self.writes.write(machine, connection, by_statement=by_statement):
                        break
                    self.world.sleep(0.01)
                connection.close()
            except DatabaseError:
                pass
            finally:
                leave_to_the_dead(connection)
                self.writing -= 1

        self.world.spawn(process, write, "write")

    # Operator actions. Each returns a description, or an empty string if the action is not possible now.

    def _some(self, machines: Collection[Server] | None = None) -> Server:
        return self.chance_of_people.choice(list(self.there if machines is None else machines))  # type: ignore[arg-type]

    def _beside(self, machine: Server) -> list[Server]:
        """Return the other machines in use at the site of ``machine``."""
        return [each for each in self.machines if each.part and each.site == machine.site and each is not machine]

    def _members(self) -> tuple[str, list[Server]]:
        """Return a random site in use and the members of that site's cluster; no members if there is no leader."""
        site = self._some().site
        for machine in self.machines:
            if machine.site == site and machine.replica is not None and machine.replica.view.established:
                members = machine.replica.members
                return site, [each for each in self.machines if each.address in members]
        return site, []

    def halt(self, machine: Server, how: str = "") -> str:
        """Stop a machine cleanly, by a kill or by a power failure, and return a description of the method."""
        how = how or self.chance_of_people.choice([CLEANLY, CLEANLY, "with kill -9", BY_POWER])
        process, host = machine.process, machine.host
        if process is None:
            return "which was down"
        if how == BY_POWER:  # the log's stored commit index lags by up to a second
            self.answered()
            self.let_pass(1.2)
        if how == CLEANLY and host is not None:
            over: list[bool] = []

            def close() -> None:
                host.close(hand_over=False)
                over.append(True)

            self.world.spawn(process, close, "close")
            self.wait(lambda: bool(over) or not process.alive, 20.0, f"{machine.address} stops")
        machine.kill(power=how == BY_POWER)
        return how

    def _stop(self) -> str:
        machine = self._some()
        return f"stop {machine.address} {self.halt(machine)}"

    def _start(self) -> str:
        down = [machine for machine in self.there if machine.process is None]
        self.chance_of_people.shuffle(down)
        for machine in down:
            machine.boot()
            self.let_pass(self.chance_of_people.choice([0.0, 0.5, 2.0]))
        return f"start {' '.join(machine.address for machine in down)}" if down else ""

    def _wipe(self) -> str:
        machine = self._some()
        how = self.halt(machine)
        machine.put_back({})
        return f"wipe {machine.address}, stopped {how}"

    def _take_image(self) -> str:
        machine = self._some()
        how = self.halt(machine) if self.chance_of_people.random() < 0.5 else "as it runs"
        self.images[machine].append(copy_of(machine.disk.folder))
        if machine.process is None:
            machine.boot()
        return f"take an image of {machine.address}, {how}"

    def _put_back(self) -> str:
        ready = [machine for machine in self.there if self.images[machine]]
        if not ready:
            return ""
        machine = self._some(ready)
        how = self.halt(machine)
        number = self.chance_of_people.randrange(len(self.images[machine]))
        machine.put_back(self.images[machine][number])
        return f"put {machine.address} back to its image {number}, stopped {how}"

    def _put_back_in_a_hurry(self) -> str:
        """Restore a machine's disk image, and let the cluster write while a member that may have more is down."""
        done = self._put_back()
        keeper = self._some()
        if not done or not any(machine.process is None for machine in self._beside(keeper)):
            return done
        how = self.halt(keeper)
        for machine in self._beside(keeper):
            if machine.process is None:
                machine.boot()
        self.let_pass(self.chance_of_people.choice([0.5, 1.5]))
        self.write(self.chance_of_people.randint(1, 15))
        self.let_pass(self.chance_of_people.choice([0.5, 1.5]))
        return f"{done}, while {keeper.address} is down, stopped {how}"

    def _copy_out(self) -> str:
        machine = self._some()
        how = self.halt(machine)
        if machine.database.exists():
            self.files.append(machine.database.read_bytes())
        machine.boot()
        return f"copy {machine.address}'s file out as {len(self.files) - 1}, stopped {how}"

    def _copy_in(self) -> str:
        if not self.files:
            return ""
        machine = self._some()
        how = self.halt(machine)
        number = self.chance_of_people.randrange(len(self.files))
        anew = self.chance_of_people.random() < 0.5
        if anew:
            machine.database.unlink(missing_ok=True)
        machine.disk.fill({"db.sqlite3": self.files[number]})
        machine.replaced = True
        self.writes.put_on(machine)
        return f"copy file {number} {'in the place of' if anew else 'over'} {machine.address}'s, stopped {how}"

    def _copy_folder(self) -> str:
        """Replace a machine's folder with a copy of a random machine's folder, as an operator might by mistake."""
        machine, other = self._some(), self._some()
        how = self.halt(machine)
        copy = copy_of(other.disk.folder)
        machine.put_back(copy)
        self.writes.put_on(machine)
        return f"copy {other.address}'s folder to {machine.address}, stopped {how}"

    def _copy_site(self) -> str:
        """Copy all members at the same moment, and start the copies as a separate site."""
        site, members = self._members()
        new = [machine for machine in self.machines if machine.site != site]
        if not members or any(machine.part for machine in new):
            return ""
        moved = {}
        for old, machine in zip(members, new, strict=False):
            machine.put_back(copy_of(old.disk.folder))
            moved[old.address] = machine.address
        copies = new[: len(members)]
        for machine in copies:
            machine.peers, machine.join, machine.part = tuple(moved.values()), (), True
        self.writes.copied(site)
        self.walls = self.chance_of_people.random() < 0.7
        told = [self._command(machine, lambda m=machine: recovery.readdress(m.config, moved)) for machine in copies]
        self.walls = False
        for machine in copies:
            machine.boot()
        return f"copy {site} to another site: {'; '.join(told)}"

    def _readdress(self) -> str:
        """Give all members new addresses. If one member refuses, all members keep the old addresses."""
        site, machines = self._members()
        if not machines:
            return ""
        moved = {machine.address: _next(machine.address) for machine in machines}
        for machine in machines:
            self.halt(machine)
        told = self._move(machines, moved)
        if any("refused" in answer for answer in told):
            self._move(machines, {new: old for old, new in moved.items()})
        for machine in machines:
            machine.boot()
        return f"readdress {site}: {'; '.join(told)}"

    def _move(self, machines: Collection[Server], moved: Mapping[str, str]) -> list[str]:
        """Update the addresses in all settings, run ``readdress`` on each moved node, and return the outputs."""
        for machine in machines:
            machine.address = moved[machine.address]
        for machine in self.machines:
            machine.peers = tuple(moved.get(address, address) for address in machine.peers)
            machine.join = tuple(moved.get(address, address) for address in machine.join)
        there = [machine for machine in machines if machine.has_node]
        return [self._command(machine, lambda m=machine: recovery.readdress(m.config, moved)) for machine in there]

    def _join(self) -> str:
        beside = self._some()
        spare = next((each for each in self.machines if not each.part and each.site == beside.site), None)
        if spare is None:
            return ""
        spare.part = True
        spare.peers, spare.join = (), tuple(machine.address for machine in self._beside(spare))
        spare.boot()
        return f"join {spare.address}"

    def _remove(self) -> str:
        asked = self._some()
        machine = self._some([asked, *self._beside(asked)])
        host, process = asked.host, asked.process
        if host is None or process is None:
            return ""
        told: list[str] = []

        def ask() -> None:
            try:
                told.append(host.change_members("remove", machine.address, learner=False, timeout=TIMEOUT_SECONDS))
            except (DatabaseError, HostLost) as error:
                told.append(str(error))

        self.world.spawn(process, ask, "remove")
        self.world.run(self.world.now + 3 * TIMEOUT_SECONDS, lambda: bool(told))
        return f"remove {machine.address}: {told}"

    def _recover(self) -> str:
        """Recover a cluster from one machine. Usually the other machines then rejoin empty, as the runbook says."""
        machine = self._some()
        others = self._beside(machine)
        self.halt(machine)
        if self.chance_of_people.random() < 0.5:
            for each in others:
                self.halt(each)
        named = [each.address for each in (machine, *others)]
        majority = self._majority_runs(machine)
        told = self._command(machine, lambda: recovery.plan_recovery(machine.config, named).carry_out() or "done")
        if told == "done" and majority:
            raise Violation(f"{machine.address} begins a new group, and the majority of its own one runs")
        machine.boot()
        follows = told == "done" and self.chance_of_people.random() < 0.7
        if follows:
            for each in others:
                self.halt(each)
                each.put_back({})
                each.peers, each.join = (), (machine.address,)
                each.boot()
        return f"recover {machine.address}{', and the others begin anew' if follows else ''}: {told}"

    def _majority_runs(self, machine: Server) -> bool:
        """Return whether a majority of the voters of a stopped machine's cluster is running and reachable."""
        voters = members(machine.database).voters
        reached = [
            each
            for each in self._beside(machine)
            if each.serves and frozenset((each.address, machine.address)) not in self.network.down
        ]
        return 2 * len(voters & {each.address for each in reached}) > len(voters)

    def _unplug(self) -> str:
        machine = self._some()
        for other in self.machines:
            if other is not machine:
                self.network.cut(machine.address, other.address)
        return f"unplug {machine.address}"

    def _command(self, machine: Server, act: Callable[[], Any]) -> str:
        """Run a management command on a machine whose node is stopped, and return the command's output."""
        process = Process(self.world, f"{machine.address}.command")
        told: list[str] = []

        def run() -> None:
            try:
                told.append(str(act()))
            except OperationalError as error:
                told.append(f"refused: {error}")

        machine.process = process  # the process that owns the files that the command opens
        try:
            self.world.spawn(process, run, "command")
            self.wait(lambda: bool(told), TIMEOUT_SECONDS, "a command ends")
        finally:
            machine.process = None
            machine.log = None
            process.kill()
        return told[0]

    def who_answers(self, config: Any, addresses: Collection[str]) -> dict[str, int | None]:
        """Stand in for :func:`~django_raftsqlite.core.raft.net.inquiry.who_answers` on the simulated network."""
        found = {}
        for address in addresses:
            transport = self.network.listening.get(address)
            walled = self.walls and address[0] != config.address[0]
            if transport is not None and not walled and frozenset((address, config.address)) not in self.network.down:
                found[address] = committed(transport.identity.hello(config.address).facts.get(FACT, ""))[0] or None
        return found


def _next(address: str) -> str:
    host, _, port = address.partition(":")
    return f"{host}:{int(port) + 1}"


@contextmanager
def at_work(
    seed: int, *, keep_trace: bool = False, switched_off: Callable[[], Any] | None = None, initial_members: int = 0
) -> Iterator[Operators]:
    """Yield a simulation whose machines have not been booted. The machines are removed when the block ends."""

    def make(folder: Path) -> Operators:
        return Operators(seed, folder, keep_trace=keep_trace, initial_members=initial_members)

    with (
        scratch_folder() as folder,
        prepared(folder, make, switched_off) as operators,
        mock.patch.object(recovery, "who_answers", operators.who_answers),
    ):
        yield operators


def run(seed: int, *, keep_trace: bool = False, switched_off: Callable[[], Any] | None = None) -> Report:
    """Run the history of a seed and return a report. Violations are recorded in the report, never raised."""
    report = Report(seed)
    with at_work(seed, keep_trace=keep_trace, switched_off=switched_off) as operators:
        try:
            operators.run()
        except Exception as error:
            report.violation = f"{type(error).__name__}: {error}"
            operators.world.remark("".join(traceback.format_exception(error)))
        report.verbs = operators.verbs
        report.said = {machine.address: machine.says for machine in operators.there}
        report.trace = operators.world.trace or []
        for name, value in operators.writes.counts.items():
            setattr(report, name, value)
    return report
