"""Fault injection, with one method for each kind of fault."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import apsw

from django_raftsqlite.core.node.reads.pacing import LONG_SECONDS

from . import versions
from .disk import VFS_NAME
from .scenario import GENTLE, Fault
from .world import Process

if TYPE_CHECKING:
    from .machine import Machine
    from .simulation import Simulation


DEADLY = {
    "kill",
    "power",
    "kill_in_call",
    "disk_error",
    "disk_full",
    "blink_all",
    "relapse",
    "cramp",
    "crowd",
    "exit",
    "move",
}
TRIES = 50


class Faults:
    """The injector that starts and ends the faults of a scenario.

    The run is ``calm`` as long as nothing has happened that may cost a transaction the write lock or its row locks.
    """

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._world = simulation.world
        self.over = False
        self.calm = not (simulation.scenario.links_break or simulation.scenario.upgrade)

    def happen(self, fault: Fault) -> None:
        """Inject a fault that is due. Do nothing if the fault needs a leader or a running node and there is none."""
        if self.over:
            return
        machine = self._machine(fault.who)
        if machine is None or not machine.part or (fault.kind in DEADLY and self._unnoticed(machine, fault.kind)):
            return
        self._world.note(f"-- {fault}")
        self.calm = self.calm and fault.kind in GENTLE
        getattr(self, f"_{fault.kind}")(fault, machine)

    def end(self) -> None:
        """End all reversible faults, and inject no further faults."""
        self.over = True
        simulation = self._simulation
        simulation.network.heal()
        simulation.network.delay = simulation.scenario.delay
        simulation.storage.down = False
        simulation.poisons.end()
        for machine in simulation.machines:
            machine.slow_apply = machine.slow_sync = 0.0
            machine.long_entries.clear()
            machine.hindered = machine.dreads = machine.disk.cramped = False
            machine.disk.broken, machine.disk.full, machine.disk.capacity = None, False, None
            if machine.process is not None:
                machine.process.calls_left = None
                machine.process.stalled_until = 0.0
                if machine.host is None or machine.host.failed is not None:
                    machine.kill()
            machine.excused = False

    def _unnoticed(self, machine: Machine, kind: str) -> bool:
        """Return whether the fault would kill a member that has not yet detected a write by another program.

        Such a write may then stay undetected (docs/design/replay.md), so random scenarios avoid the case.
        """
        members = self._simulation.machines if kind in {"blink_all", "relapse", "cramp", "crowd"} else [machine]
        return any(each.touched and (each.host is None or each.host.suspect is None) for each in members)

    def _machine(self, who: int) -> Machine | None:
        machines = self._simulation.machines
        if self._simulation.checks.spared is not None:
            leader = self._simulation.checks.spared[0].number
            minority = [(leader + step) % len(machines) for step in range(1, (len(machines) - 1) // 2 + 1)]
            return machines[minority[who % len(minority)]]
        if who >= 0:
            return machines[who % len(machines)]
        leading = [m for m in machines if m.replica is not None and m.replica.is_leader]
        return max(leading, key=lambda machine: machine.replica.term) if leading else None

    def _later(self, fault: Fault, end: object) -> None:
        self._world.after(fault.lasts, lambda: None if self.over else end())  # type: ignore[operator]

    def _boot_later(self, fault: Fault, machine: Machine) -> None:
        def boot() -> None:
            if machine.process is None:
                machine.boot()

        # Some machines restart before the other members notice the outage.
        self._world.after(0.005 if fault.amount < 0.2 else fault.lasts, lambda: None if self.over else boot())

    # Members

    def _join(self, fault: Fault, _machine: Machine) -> None:
        self._simulation.changes.join(fault)

    def _remove(self, _fault: Fault, machine: Machine) -> None:
        self._simulation.changes.remove(machine)

    def _wipe(self, fault: Fault, machine: Machine) -> None:
        self._simulation.changes.wipe(fault, machine)

    # Backups and the archive

    def _back_up(self, _fault: Fault, machine: Machine) -> None:
        self._simulation.restores.back_up(machine)

    def _restore(self, fault: Fault, machine: Machine) -> None:
        self._simulation.restores.restore(machine, fault.amount)

    def _storage_down(self, fault: Fault, _machine: Machine) -> None:
        self._simulation.storage.down = True
        self._later(fault, lambda: setattr(self._simulation.storage, "down", False))

    # Processes and machines

    def _kill(self, fault: Fault, machine: Machine) -> None:
        machine.kill()
        self._boot_later(fault, machine)

    def _move(self, fault: Fault, machine: Machine) -> None:
        """Restart a machine with the version of SQLite that ``other`` numbers."""
        self._simulation.versions.install(machine, (versions.OLD, versions.ODD, versions.THIRD)[fault.other])
        self._boot_later(fault, machine)

    def _power(self, fault: Fault, machine: Machine) -> None:
        had_guests = len(machine.guests)
        machine.kill(power=True)
        self._boot_later(fault, machine)
        for _ in range(had_guests):
            self._later(fault, lambda: self._simulation.begin_guest(machine))

    def _kill_in_call(self, fault: Fault, machine: Machine) -> None:
        if machine.process is not None:
            machine.process.calls_left = int(fault.amount * 60)
            self._world.after(fault.lasts + 0.05, lambda: None if self.over else self._revive(machine))

    def _revive(self, machine: Machine) -> None:
        if machine.process is None:
            machine.boot()
        else:
            machine.process.calls_left = None

    def _blink_all(self, fault: Fault, machine: Machine) -> None:
        """Cut the power of all machines in the cluster."""
        for each in self._simulation.machines:
            self._power(fault, each)

    def _restart(self, fault: Fault, machine: Machine) -> None:
        """Restart every node that has failed or is down."""
        for each in self._simulation.machines:
            if each.process is None:
                each.boot()
            elif each.host is not None and each.host.failed is not None:
                each.kill()
                each.disk.broken, each.disk.full = None, False
                each.boot()

    def _stall(self, fault: Fault, machine: Machine) -> None:
        """Pause the host process, as SIGSTOP or a busy hypervisor would."""
        if machine.process is not None:
            machine.process.stalled_until = self._world.now + 2 * fault.lasts

    def _exit(self, _fault: Fault, machine: Machine) -> None:
        machine.replace_host()

    def _freeze(self, fault: Fault, machine: Machine) -> None:
        """Pause an attached process, often until the write lock is revoked or its row locks have expired."""
        for guest in machine.guests[:1]:
            guest.stalled_until = self._world.now + 6 * fault.amount

    def _kill_guest(self, fault: Fault, machine: Machine) -> None:
        if machine.guests:
            machine.kill_guest(machine.guests[0])
            self._later(fault, lambda: self._simulation.begin_guest(machine))

    def _clock_jump(self, fault: Fault, machine: Machine) -> None:
        machine.wall = (fault.amount - 0.5) * 7200
        for process in [machine.process, *machine.guests]:
            if process is not None:
                process.wall = machine.wall

    def _slow_apply(self, fault: Fault, machine: Machine) -> None:
        machine.slow_apply = fault.amount * 0.1
        self._later(fault, lambda: setattr(machine, "slow_apply", 0.0))

    def _long_entries(self, fault: Fault, machine: Machine) -> None:
        """Make the next entries take long everywhere. One member shows them early, and may then lose power."""
        first, chance = self._simulation.checks.last_committed + 1, self._world.random
        if fault.amount > 0.85:  # so long that the faster members delay their COMMIT
            for each in self._simulation.machines:
                each.long_entries[first] = LONG_SECONDS + fault.lasts * chance.uniform(0.2, 1.0), 0.0
            return
        for index in (first, first + 1):
            for each in self._simulation.machines:
                each.long_entries[index] = fault.lasts * chance.uniform(0.6, 1.0), 0.0
            machine.long_entries[index] = fault.lasts * chance.uniform(0.1, 0.4), chance.choice([0.0, 0.1])
        if fault.amount < 0.25:
            self._world.after(fault.lasts / 2, lambda: self.happen(replace(fault, kind="power", lasts=0.005)))

    def _hinder(self, fault: Fault, machine: Machine) -> None:
        """Make one member, or all members, temporarily fail to apply entries as if disk space were lacking."""
        hindered = [machine] if fault.amount < 0.7 else self._simulation.machines
        for each in hindered:
            each.hindered = True
            # The members recover at different times, so that any member may be the first to apply the entry.
            lasts = fault.lasts * self._simulation.world.random.uniform(0.5, 1.0)
            self._world.after(lasts, lambda each=each: setattr(each, "hindered", False))

    def _dread(self, _fault: Fault, machine: Machine) -> None:
        """Make the member permanently unable to apply the next entry, which the other members can apply."""
        machine.dreads = True

    def _poison(self, fault: Fault, _machine: Machine) -> None:
        self._simulation.poisons.add(fault)

    def _relapse(self, fault: Fault, machine: Machine) -> None:
        """Cut the power of all machines, and make reapplying the last acknowledged write fail for a while."""
        self._simulation.poisons.add_applied(fault)
        self._blink_all(replace(fault, amount=0.0), machine)

    def _cramp(self, fault: Fault, machine: Machine) -> None:
        """Prevent the database's WAL from growing on one member or on all members. The Raft logs can still grow."""
        for each in [machine] if fault.amount < 0.4 else self._simulation.machines:
            each.disk.cramped = each.excused = True
            self._later(fault, lambda each=each: (setattr(each.disk, "cramped", False), self._mend(each)))

    def _transfer(self, fault: Fault, machine: Machine) -> None:
        machine.hand_over()

    def _desert(self, fault: Fault, machine: Machine) -> None:
        """Cut a follower off without notice, and change the leader while the follower's read lease still lasts."""
        leader = self._machine(-1)
        if leader is not None and leader is not machine:
            self._block_isolate(replace(fault, amount=0.5), machine)
            leader.hand_over()

    def _blink_host(self, fault: Fault, machine: Machine, tries: int = 200) -> None:
        """Kill a host just after its read lease was renewed, and start the next one at once."""
        if self.over or machine.replica is None or not tries:
            return
        fresh = machine.replica.read_lease.until - machine.process.boottime() > 0.14
        if fresh and machine.host._applied.index >= machine.replica.last_index:
            self.happen(replace(fault, kind="kill", amount=0.0))
        else:
            self._world.after(0.002, lambda: self._blink_host(fault, machine, tries - 1))

    def _delay_grant(self, fault: Fault, machine: Machine, tries: int = 200) -> None:
        """Pause a host while the grant of its read lease is on the way, and let nothing else reach the machine."""
        if self.over or machine.replica is None or not tries:
            return
        if not machine.replica.read_lease.requested:
            self._world.after(0.0005, lambda: self._delay_grant(fault, machine, tries - 1))
            return
        machine.process.stalled_until = self._world.now + 0.3 + fault.lasts
        isolation = replace(fault, amount=0.5, lasts=0.5 + fault.lasts)
        self._world.after(
            2 * self._simulation.scenario.delay[1], lambda: self.over or self._block_isolate(isolation, machine)
        )

    # Disks

    def _slow_sync(self, fault: Fault, machine: Machine) -> None:
        machine.slow_sync = fault.amount * 0.1
        self._later(fault, lambda: setattr(machine, "slow_sync", 0.0))

    def _disk_error(self, fault: Fault, machine: Machine) -> None:
        machine.excused = True
        machine.disk.broken = ["log.sqlite3", "db.sqlite3-wal", "sqlite3"][int(fault.amount * 3)]
        self._later(fault, lambda: self._mend(machine))

    def _disk_full(self, fault: Fault, machine: Machine) -> None:
        machine.excused = True
        machine.disk.full = True
        self._later(fault, lambda: self._mend(machine))

    def _crowd(self, fault: Fault, machine: Machine) -> None:
        """Limit one disk, or all disks, to at most 3 MB of free space, which ordinary writes then use up."""
        for each in [machine] if fault.other else self._simulation.machines:
            each.excused = each.disk.was_crowded = True
            divisor = 2 ** ((each.number - machine.number) % 3) if self._simulation.scenario.unequal_disks else 1
            each.disk.capacity = each.disk.used() + int(fault.amount * 3_000_000 / divisor)

    def _mend(self, machine: Machine) -> None:
        """Repair the disk, and restart the node if the node has stopped."""
        machine.disk.broken, machine.disk.full = None, False
        if machine.process is not None and (machine.host is None or machine.host.failed is not None):
            machine.kill()
        if machine.process is None:
            machine.boot()

    def _foreign(self, fault: Fault, machine: Machine) -> None:
        """Make another program write to the database file of a running node, unless a member is damaged already."""
        machines = self._simulation.machines
        ready = machine.host is not None and machine.host.suspect is None and not machine.disk.full
        calls_left = machine.process is not None and machine.process.calls_left is not None
        if not ready or machine.disk.broken or machine.excused or calls_left or any(m.touched for m in machines):
            return
        if not self._held_by_others(machine):
            return
        machine.touched = "touched"
        program = Process(self._world, f"another program on {machine.address}")

        def write() -> None:
            connection = apsw.Connection(str(machine.disk.folder / "db.sqlite3"), vfs=VFS_NAME)
            program.connections.append(connection)
            done = False
            for _ in range(TRIES):
                try:
                    connection.execute("UPDATE spare SET text = text || '!'")
                    done = True
                except apsw.BusyError:
                    self._world.sleep(0.003)
                    continue
                except apsw.SQLError:  # The node started from an old state, without the table.
                    pass
                break
            if not done:
                machine.touched = None
            connection.close()

        self._world.spawn(program, write, "another program")

    def _held_by_others(self, machine: Machine) -> bool:
        """Return whether the last committed entry is also on another machine's disk, or no other machine exists.

        After the loss of a disk, the entry may have no other copy.
        """
        checks, others = self._simulation.checks, [each for each in self._simulation.there if each is not machine]
        index = checks.last_committed
        return not others or any(each.holds(index, checks.entries_term(index)) for each in others)

    # The network

    def _cut(self, fault: Fault, machine: Machine) -> None:
        other = self._simulation.machines[fault.other % len(self._simulation.machines)]
        if other is not machine:
            self._simulation.network.cut(machine.address, other.address)
            self._later(fault, self._simulation.network.heal)

    def _isolate(self, fault: Fault, machine: Machine) -> None:
        for other in self._simulation.machines:
            if other is not machine:
                self._simulation.network.cut(machine.address, other.address)
        self._later(fault, self._simulation.network.heal)

    def _halves(self, fault: Fault, machine: Machine) -> None:
        """Partition the network into two sides, one of which may have a majority."""
        machines = self._simulation.machines
        first = {(machine.number + step) % len(machines) for step in range(1 + int(fault.amount * len(machines) / 2))}
        for a in machines:
            for b in machines:
                if a.number in first and b.number not in first:
                    self._simulation.network.cut(a.address, b.address)
        self._later(fault, self._simulation.network.heal)

    def _block(self, fault: Fault, machine: Machine) -> None:
        """Block the traffic between two members in one direction."""
        other = self._simulation.machines[fault.other % len(self._simulation.machines)]
        if other is not machine:
            self._simulation.network.block(machine.address, other.address)
            self._later(fault, self._simulation.network.heal)

    def _block_isolate(self, fault: Fault, machine: Machine) -> None:
        """Block a member's outgoing traffic, incoming traffic or both, without notifying either end."""
        for other in self._simulation.machines:
            if other is not machine:
                if fault.amount < 0.67:
                    self._simulation.network.block(machine.address, other.address)
                if fault.amount > 0.33:
                    self._simulation.network.block(other.address, machine.address)
        self._later(fault, self._simulation.network.heal)

    def _reset(self, fault: Fault, machine: Machine) -> None:
        other = self._simulation.machines[fault.other % len(self._simulation.machines)]
        if other is not machine:
            self._simulation.network.reset(machine.address, other.address)

    def _congest(self, fault: Fault, machine: Machine) -> None:
        """Limit either the incoming or the outgoing links of a member to 10 kB per second."""
        rates = self._simulation.network.rates
        for other in self._simulation.machines:
            link = (other.address, machine.address) if fault.amount < 0.5 else (machine.address, other.address)
            rates[link] = 10_000
            self._later(fault, lambda link=link: rates.pop(link, None))

    def _slow_network(self, fault: Fault, machine: Machine) -> None:
        network = self._simulation.network
        network.delay = (0.02, 0.02 + 0.3 * fault.amount)
        self._later(fault, lambda: setattr(network, "delay", self._simulation.scenario.delay))
