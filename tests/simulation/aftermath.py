"""The final checks of a run, which verify recovery from all faults and detect damage that went unnoticed."""

from __future__ import annotations

import os
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import apsw

from django_raftsqlite.core.driver.connection import Connection

from .clients import SPARE
from .machine import NEW, OLD, Machine
from .restores import ROWS
from .world import Violation

if TYPE_CHECKING:
    from .simulation import Simulation

VERIFIED = 20.0
HEALED = 40.0
QUIET, QUIET_WITHIN = 65.0, 600.0
"""The length of a silence that no periodic work would leave, and the time within which it must end."""
CLOCKS_MEET = 2.0
CLOCKS_APART = 250
"""The limit, in milliseconds, on the difference between the log times of two hosts.

A report takes time to arrive, and the clocks drift apart until the next report.
"""


class Aftermath:
    """The final phase of a run. Each step raises Violation if the cluster is not in the expected state."""

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation

    def run(self) -> None:
        """End all faults, then check that the cluster recovers in bounded time and that all members agree."""
        simulation = self._simulation
        world = simulation.world
        world.note("all faults end")
        simulation.faults.end()
        for machine in simulation.there:
            if machine.process is None:
                machine.boot()
        world.run(world.now + 1.0)
        world.after(HEALED / 2, self._operate)
        self._upgrade_refused()
        simulation.winding_down = True
        simulation.wait(lambda: not simulation.busy, HEALED, "every client has its answer")
        simulation.wait(lambda: not simulation.restores.in_progress, HEALED, "every restore has its answer")
        simulation.wait(self._healed, HEALED, "what another program wrote is found and healed")
        self._await_settled()
        if simulation.scenario.shop:
            self._close_shop()
        if simulation.scenario.services:
            simulation.wait(self._clocks_agree, CLOCKS_MEET, "all hosts have the same log time")
        if simulation.scenario.upgrade:
            self._upgrade()
        if simulation.scenario.differing:
            simulation.versions.finish(HEALED)
            self._verify()
        if simulation.scenario.damaged:
            self._damage()
        if simulation.scenario.damaged or simulation.checks.healed or simulation.scenario.upgrade:
            self._verify()
        if simulation.scenario.idle_snapshots:
            self.return_after_snapshots()
        found: list[Any] = []
        for machine in simulation.there:

            def read(connection: Connection) -> None:
                cursor = connection.cursor()
                rows = cursor.execute(ROWS).fetchall()
                spare = cursor.execute("SELECT text FROM spare").fetchall()
                found.append((rows, dict(cursor.execute("SELECT k, n FROM counter").fetchall()), spare))

            simulation.task(machine, read, "the tables are read", 5.0)
        for each in found[1:]:
            if each != found[0]:
                raise Violation("the tables differ between nodes")
        rows, counters, spare = found[0]
        if spare != [(SPARE,)]:
            raise Violation(f"what another program wrote spread to all nodes: {spare}")
        simulation.restores.check(rows)
        simulation.history.check(rows, counters, simulation.restores.erased)
        if simulation.scenario.archive:
            # The wait is long because the storage is slow and each segment holds only a few entries.
            simulation.wait(self._archived, 10 * HEALED, "all that was committed is archived")
            simulation.settling = True
            simulation.storage.check()
        if simulation.scenario.rests:
            self.come_to_rest()

    def come_to_rest(self) -> None:
        """Check that an idle cluster stops writing to its disks, and stops calling the storage."""
        simulation = self._simulation
        places = [simulation.storage, *(machine.disk for machine in simulation.there)]

        def is_quiet() -> bool:
            return simulation.world.now - max(place.used_at for place in places) > QUIET

        simulation.wait(is_quiet, QUIET_WITHIN, "all background work has ended")

    def return_after_snapshots(self) -> None:
        """Let a follower miss some writes and `raft snapshot` on all others. It must catch up without a new write."""
        simulation = self._simulation
        self._await_settled()
        leader = simulation.leader()
        if len(leader.replica.members.voters) < 3:
            return  # The others could not write.
        away = next(machine for machine in simulation.there if machine is not leader)
        away.kill()

        def write(connection: Connection) -> None:
            for _ in range(4):
                connection.execute("DELETE FROM spare WHERE 0")

        simulation.task(leader, write, "the others write", HEALED)
        simulation.world.run(simulation.world.now + 2.0)  # until their reports show that all is applied
        for machine in simulation.there:
            if machine is not away:
                simulation.task(
                    machine, lambda _, host=machine.host: host.snapshot(timeout=HEALED), "snapshot", HEALED
                )
        simulation.world.run(simulation.world.now + 1.0)
        away.boot()
        self._await_settled()
        if simulation.network.listening[away.address].renewed:
            raise Violation(f"{away.address} hung up on its peers, as if they had lost entries")

    def _close_shop(self) -> None:
        """Check that no row lock is left, and that the shop's tables agree with what its clients were told."""
        simulation = self._simulation
        simulation.wait(lambda: not any(each.row_locks for each in simulation.there), HEALED, "all rows are free")
        self._await_settled()
        check = partial(simulation.books.check, restored=simulation.restores.count > 0)
        simulation.task(simulation.leader(), check, "the shop's tables are read", 5.0)

    def _await_settled(self) -> None:
        """Wait until all members have applied the same.

        One entry may hold several requests that kill the process, and the cluster discovers and aborts them one by
        one. Each abort therefore restarts the time limit.
        """
        simulation, poisons = self._simulation, self._simulation.poisons
        while not simulation.settled():
            aborts = poisons.aborts
            simulation.wait(
                lambda: simulation.settled() or poisons.aborts > aborts,  # noqa: B023
                HEALED,
                "all nodes have applied the same",
            )

    def _operate(self) -> None:
        """Act as an operator who repairs a stuck member if only learners have applied the member's failing entry.

        Learners send no copies of the database. The case arises when the voters that could apply the entry are
        removed. It also arises with a newcomer that a short-lived process hosts, which stays a learner.
        And if only the stuck member has the reference SQLite, the others wait for its result.
        """
        simulation = self._simulation
        running = [machine for machine in simulation.there if machine.host is not None and machine.process.alive]
        for machine in running:
            stuck = machine.host._applier.stuck
            able = [each for each in running if stuck and each.host._applied.index >= stuck.index]
            awaited = stuck and not able and stuck.index in machine.never and simulation.scenario.differing
            if awaited or (able and all(map(_sends_no_copy, able))):
                simulation.world.note(f"an operator fixes the cause on {machine.address}")
                machine.never.clear()
                simulation.world.spawn(machine.process, machine.host._applier.try_again, "retry")

    def _healed(self) -> bool:
        return not any(machine.touched for machine in self._simulation.there)

    def _clocks_agree(self) -> bool:
        """Return whether the hosts' log times agree, so that a key expired on one member is not alive on another."""
        times = [
            machine.host._log_time._ahead + 1000 * machine.process.monotonic()
            for machine in self._simulation.there
            if machine.host is not None and machine.process is not None
        ]
        return max(times) - min(times) < CLOCKS_APART

    def _archived(self) -> bool:
        leader = self._simulation.leader()
        if leader is None or leader.host is None or leader.host._archiver is None:
            return False
        archived = leader.host._archiver.archived
        # The position is reliable only if this leader was the last to inspect the archive.
        return leader.host._archiver._sure and archived is not None and archived >= leader.replica.commit_index

    def _upgrade_refused(self) -> None:
        """Upgrade each old machine that waits for admission after the cluster has switched to the new protocol."""
        hosts = [machine.host for machine in self._simulation.there if machine.host is not None]
        if all(host._protocol.used <= OLD[1] for host in hosts):
            return
        for machine in self._simulation.there:
            if machine.old and machine.replica is not None and machine.replica.view.waiting:
                machine.restart_upgraded()

    def _upgrade(self) -> None:
        """Upgrade the remaining machines one by one, and check that the cluster switches protocol only afterwards."""
        simulation = self._simulation
        simulation.checks.spared = None  # The upgrade restarts leaders, too.
        for machine in simulation.there:
            if machine.old:
                found = {each.host._protocol.used for each in simulation.there if each.host is not None}
                if max(found) > OLD[1]:
                    raise Violation(f"the group uses protocol {found} while {machine.address} speaks {OLD}")
                machine.restart_upgraded()
                simulation.wait(simulation.settled, HEALED, f"{machine.address} is back with the new version")

        def used() -> bool:
            hosts = [machine.host for machine in simulation.there]
            return all(host is not None and host._protocol.used == NEW[1] for host in hosts)

        simulation.wait(used, HEALED, "the group uses the new protocol")
        simulation.wait(simulation.settled, HEALED, "all nodes have applied the same with the new protocol")

    def _damage(self) -> None:
        """Corrupt one byte of a table on a follower's disk, leaving the file's timestamps unchanged."""
        simulation = self._simulation
        leader = simulation.leader()
        if leader is None or len(leader.replica.members.voters) < 3:
            return  # With fewer than three voters, no majority can identify the damaged member.
        for machine in simulation.there:
            path = machine.disk.folder / "db.sqlite3"
            at = path.read_bytes().find(SPARE.encode())
            if at < 0 or machine is simulation.leader():
                continue
            _overwrite(path, at, b"W")
            with closing(apsw.Connection(str(path), flags=apsw.SQLITE_OPEN_READONLY)) as connection:
                if connection.execute("SELECT text FROM spare").get != SPARE:
                    machine.touched = "touched"
                    simulation.world.note(f"-- a byte of {machine.address}'s table changes")
                    return
            _overwrite(path, at, SPARE[:1].encode())  # Undo the change, which the WAL's copy of the page hides.

    def _verify(self) -> None:
        """Check that verification finds and heals every damaged member, leaving all members with equal content."""
        simulation = self._simulation
        damaged = [machine for machine in simulation.there if machine.touched]
        healed = simulation.checks.healed
        self._verified()
        wanted = healed + len(damaged)
        simulation.wait(lambda: simulation.checks.healed == wanted, HEALED, "what is damaged is found and healed")
        simulation.wait(simulation.settled, HEALED, "all nodes have applied the same again")
        if damaged:
            self._verified()
        hosts = [machine.host for machine in simulation.there if machine.host is not None]
        latest = {host.config.address: host._verification.latest for host in hosts}
        if len({told["digest"] for told in latest.values() if told is not None}) != 1 or None in latest.values():
            raise Violation(f"the content differs after it was healed: {latest}")

    def _verified(self) -> None:
        """Run the equivalent of `raft verify`, and wait until the members have hashed the content at that entry."""
        simulation = self._simulation
        simulation.wait(lambda: simulation.leader() is not None, HEALED, "a leadership transfer has ended")
        leader = simulation.leader()
        assert leader is not None and leader.process is not None and leader.host is not None
        host, told = leader.host, []

        def verify() -> None:
            told.append(bytes.fromhex(host.verify(timeout=VERIFIED)))

        simulation.world.spawn(leader.process, verify, "verify")

        def over() -> bool:
            if not told:
                return False
            for machine in simulation.there:
                if machine.host is None:
                    return False
                latest = machine.host._verification.latest
                done = latest is not None and latest["id"] == told[0] and (latest["digest"] or latest["problem"])
                if not done and machine.touched is None:
                    return False
            return True

        simulation.wait(over, HEALED, "all members have verified their content")


def _overwrite(path: Path, at: int, content: bytes) -> None:
    before = path.stat()
    with path.open("r+b") as file:
        file.seek(at)
        file.write(content)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


def _sends_no_copy(machine: Machine) -> bool:
    return machine.learner or (machine.reluctant and machine.address not in machine.members.voters)
