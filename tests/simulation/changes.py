"""Membership changes and disk losses that happen concurrently with the workload and the other faults."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from typing import TYPE_CHECKING

from django_raftsqlite.core.exceptions import DatabaseError, HostLost
from django_raftsqlite.core.raft.members import Role

from .scenario import Fault

if TYPE_CHECKING:
    from .machine import Machine
    from .simulation import Simulation


TIMEOUT_SECONDS = 2.0
"""The longest wait, in seconds, for a moment at which a disk can be lost safely."""


class Changes:
    """The injector of joins, removals and disk losses.

    ``removed`` holds the addresses whose removal was requested. Such a node may stop and give the removal as the
    reason. ``lost`` counts the disks that were lost during an "election" and during a membership "change".
    """

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._random = simulation.chance("changes")
        self._asking = 0
        self._at_vote = False
        self._at_change: Machine | None = None
        self.lost: Counter[str] = Counter()
        self.removed: set[str] = set()

    def join(self, fault: Fault) -> None:
        """Make a machine that is outside the cluster, possibly a former member, join with an empty disk."""
        machine = next((each for each in self._simulation.machines if not each.part), None)
        if machine is None:
            return
        machine.wipe()
        machine.part = machine.joins = True
        machine.learner = fault.amount < 0.25
        self.removed.discard(machine.address)
        machine.boot()

    def remove(self, machine: Machine) -> None:
        """Request the removal of a member through the leader, provided that at least two voters remain."""
        simulation = self._simulation
        leader = simulation.leader()
        if leader is None or leader.process is None or leader.host is None or self._asking:
            return
        members = leader.replica.members
        if machine.address not in members or len(members.voters - self.removed - {machine.address}) < 2:
            return
        host = leader.host
        self.removed.add(machine.address)
        self._asking += 1

        def ask() -> None:
            try:
                host.change_members("remove", machine.address, learner=False, timeout=3.0)
            except (DatabaseError, HostLost):
                pass  # The removal may still take effect.
            finally:
                self._asking -= 1

        simulation.world.spawn(leader.process, ask, "remove")

    def wipe(self, fault: Fault, machine: Machine) -> None:
        """Wipe a machine's disk if a quorum remains without that disk. ``fault.amount`` selects the moment.

        The moment may be the next vote or the next membership change, which this method then provokes. In the worst
        case, another member has missed the latest commits, and the leader is isolated when the disk is lost.
        """
        simulation = self._simulation
        if fault.amount < 0.25:
            self._at_vote = True
            simulation.faults.happen(replace(fault, kind="isolate", who=-1, lasts=1.0))
        elif fault.amount < 0.5:
            self._at_change = machine
            simulation.faults.happen(replace(fault, kind=self._random.choice(["join", "join", "remove"])))
        else:
            self._wipe_soon(machine, simulation.world.now + TIMEOUT_SECONDS, worst=fault.amount > 0.7)

    def voted(self, voter: Machine) -> None:
        """Handle a vote in transit: if a disk loss awaits an election, wipe the voter or a random machine."""
        if self._at_vote:
            self._at_vote = False
            machine = self._random.choice([voter, self._random.choice(self._simulation.there)])
            self._lose_in_a_moment(machine, "election")

    def changing(self) -> None:
        """Handle a leader's uncommitted configuration by triggering the disk loss that awaits a change, if any."""
        machine, self._at_change = self._at_change, None
        if machine is not None:
            self._lose_in_a_moment(machine if machine.part else self._random.choice(self._simulation.there), "change")

    def _lose_in_a_moment(self, machine: Machine, during: str) -> None:
        def lose() -> None:
            if not self._over and self._may_lose(machine):
                self.lost[during] += 1
                self._lose(machine)

        self._simulation.world.after(self._random.uniform(0.0, 2 * self._simulation.network.delay[1]), lose)

    def _wipe_soon(self, machine: Machine, until: float, *, worst: bool) -> None:
        world = self._simulation.world
        if self._over or not self._may_lose(machine):
            if not self._over and world.now < until:
                world.after(0.05, lambda: self._wipe_soon(machine, until, worst=worst))
            return
        leader = self._simulation.leader()
        if worst and leader is not None:
            if leader is machine:
                machine = next(each for each in self._simulation.there if each is not leader)
            self._isolate_but(machine, leader)
            world.after(0.3, lambda: self._wipe_worst(machine, leader))
            return
        self._lose(machine)

    def _isolate_but(self, machine: Machine, leader: Machine) -> None:
        """Isolate other members so that only a bare majority, with ``machine`` and ``leader``, gets new entries."""
        network = self._simulation.network
        others = [each for each in self._simulation.there if each not in (machine, leader)]
        for other in others[: (len(others) + 1) // 2]:
            for each in self._simulation.there:
                if each is not other:
                    network.cut(each.address, other.address)

    def _wipe_worst(self, machine: Machine, leader: Machine) -> None:
        if self._over:
            return
        network = self._simulation.network
        network.heal()
        if self._may_lose(machine):
            self._lose(machine)
            for each in self._simulation.there:
                if each is not leader:
                    network.cut(each.address, leader.address)
            self._simulation.world.after(1.5, lambda: None if self._over else network.heal())

    def _lose(self, machine: Machine) -> None:
        machine.wipe()
        if self._simulation.scenario.nodes == 1:  # An isolated sole member would start an empty cluster (ADR 11).
            machine.joins = True
        self._simulation.world.after(0.01, lambda: machine.boot() if machine.process is None else None)

    @property
    def _over(self) -> bool:
        return self._simulation.winding_down or self._simulation.faults.over

    def _may_lose(self, machine: Machine) -> bool:
        """Return whether a majority would keep intact disks in the committed and every pending configuration."""
        there, committed = self._simulation.there, self._simulation.checks.members
        if not machine.part or any(each.touched for each in there):
            return False
        disks = {each.address: each.member_id for each in there if each is not machine}
        pending = [each.members for each in there if each.members.index > committed.index]
        for members in [committed, *pending]:
            counting = [member for member in members if member.role is not Role.LEARNER]
            intact = {member.address for member in counting if member.id and disks.get(member.address) == member.id}
            if len(members.voters & intact - self.removed) <= len(counting) - len(intact):
                return False
        return True

    def stopped(self, machine: Machine, reason: str) -> bool:
        """Return whether a node stopped because of a requested removal. If so, retire the machine."""
        if machine.address not in self.removed or not ("was removed" in reason or "no longer a member" in reason):
            return False
        if machine.part:
            machine.world.note(f"{machine.address} is no member any more")
            machine.part = False
            machine.world.soon(machine.kill)
            for guest in list(machine.guests):
                machine.world.soon(lambda guest=guest: machine.kill_guest(guest))  # type: ignore[misc]
        return True

    @property
    def complete(self) -> bool:
        """Whether the leader's configuration lists exactly the participating machines, with no promotion pending.

        A newcomer that a short-lived process hosts cannot advance further, and so does not count as pending.
        """
        leader = self._simulation.leader()
        if leader is None:
            return False
        members = leader.replica.members
        there = {machine.address for machine in self._simulation.there}
        lasting = {machine.address for machine in self._simulation.there if not machine.reluctant}
        on_their_way = lasting & {member.address for member in members if member.role is Role.NEWCOMER}
        return members.by_address.keys() == there and not on_their_way
