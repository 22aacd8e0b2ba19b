"""A simulated machine of the cluster, with a disk, the process that hosts the node, and attached processes."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, TypeVar

import apsw

from django_raftsqlite.core.common.protocols import NEWEST, OLDEST
from django_raftsqlite.core.exceptions import HostLost
from django_raftsqlite.core.node.api import ArchiveConfig, NodeConfig
from django_raftsqlite.core.node.host import STOP_TIMEOUT_SECONDS, HostedNode
from django_raftsqlite.core.node.threads import Stopped
from django_raftsqlite.core.raft.members import Members
from django_raftsqlite.core.sqlite.entry import RequestId
from django_raftsqlite.core.sqlite.errors import Distrust, NodeFault, NotBatchable
from django_raftsqlite.core.sqlite.replay.aborts import Work
from django_raftsqlite.core.sqlite.replay.machine import StateMachine
from django_raftsqlite.core.sqlite.replay.replacing import Replacer
from tests.support.row_locks import held_locks, manager_of

from . import versions
from .disk import Disk
from .history import NOTHING, Counter
from .world import Process, Violation

if TYPE_CHECKING:
    from .checks import Applied
    from .installed import Log
    from .simulation import Simulation

T = TypeVar("T")

OLD, NEW = (OLDEST, OLDEST), (OLDEST, NEWEST)
"""The ranges of protocol versions that the old and the new release of the program support."""
SLOWEST, FASTEST = 0.9, 1.125
"""The extreme rates of the clocks that time read leases. Their ratio is the bound that docs/guarantees.md states."""


class _FolderLock:
    def release(self) -> None:
        pass


class Host(HostedNode):
    """The real host, extended to compare each committed entry with the entries that other nodes committed."""

    machine: Machine

    def __init__(self, config: NodeConfig) -> None:
        super().__init__(
            config, _FolderLock(), takes_over=False, oldest_snapshot=lambda: None, reopen_later=lambda: None
        )

    def on_commit(self, index: int, term: int, payload: bytes) -> None:
        self.machine.simulation.checks.committed(self.machine, index, term, payload)
        super().on_commit(index, term, payload)


class Applying(StateMachine):
    """The real state machine, extended with injected delays and faults, and with a check of each applied entry."""

    machine: Machine

    def __init__(self, *arguments: Any, **keywords: Any) -> None:
        self._executed: list[RequestId] = []
        self._uncommitted: list[Applied] = []
        self._after_commit = 0.0
        super().__init__(*arguments, **keywords)
        self.replacer = Replacing(self)

    def open(self) -> None:
        super().open()
        if self.machine.simulation.scenario.small_cache:  # With a tiny cache, SQLite spills every transaction.
            self._connection.pragma("cache_size", 2)
        begin, commit = self._runner.begin, self._runner.commit

        def begun(state: Any) -> None:
            self._executed.clear()
            begin(state)

        def committed() -> None:
            for request in self._executed:
                self.machine.simulation.poisons.check(self.machine, request, at_commit=True)
            commit()
            if self._after_commit:
                self.machine.world.sleep(self._after_commit)

        self._runner.begin, self._runner.commit = begun, committed  # type: ignore[method-assign, assignment]

    @property
    def work(self) -> Work | None:
        return self._work

    @work.setter
    def work(self, work: Work | None) -> None:
        self._work = work
        if work is not None and work.request is not None:
            self._executed.append(work.request)
            self.machine.simulation.poisons.check(self.machine, work.request, at_commit=False)

    @contextmanager
    def batch(self, *, brief: bool = False) -> Iterator[None]:
        """Record a batch's entries as applied only after the commit, because the batch may still be aborted."""
        self._uncommitted = []
        with super().batch(brief=brief):
            yield
        for applied in self._uncommitted:
            self.machine.simulation.checks.applied(self.machine, applied)

    def apply(self, index: int, term: int, data: bytes, **options: Any) -> Any:
        if self._batching and index in self.machine.long_entries:
            raise NotBatchable
        seconds, self._after_commit = self.machine.long_entries.get(index, (0.0, 0.0))
        seconds += 0 if self._brief else self.machine.apply_seconds()
        if seconds and not self._connection.in_transaction:  # No simulated program can wait for SQLite's lock.
            self.machine.world.sleep(seconds)
        before = self.applied_index
        if before < index:
            self.machine.check_able(index)
        outcomes = super().apply(index, term, data, **options)
        if before < index:
            checks = self.machine.simulation.checks
            applied = checks.after(self, index, outcomes)
            if self._batching:
                self._uncommitted.append(applied)
            else:
                checks.applied(self.machine, applied)
        return outcomes


class Replacing(Replacer):
    """The real replacer, extended to check each installed copy against the known state at the same index."""

    _machine: Applying

    def install(self, copy: Any, go_on: Any) -> None:
        super().install(copy, go_on)
        self._check()

    def replace(self, copy: Any, go_on: Any) -> None:
        super().replace(copy, go_on)
        self._check()

    def _check(self) -> None:
        machine = self._machine.machine
        machine.simulation.checks.installed(machine, self._machine)


class Machine:
    """A simulated machine that runs one node.

    ``process`` is the process that hosts the node, and ``host`` is the hosted node; both are None while the node is
    down. ``shown`` holds the highest counters that clients have read from the machine, or that the machine has
    acknowledged, since the disk was last wiped.
    """

    def __init__(self, simulation: Simulation, number: int, address: str) -> None:
        self.simulation = simulation
        self.world = simulation.world
        self.number = number
        self.address = address
        self.disk = Disk(self.world, simulation.folder / f"m{number}")
        self.process: Process | None = None
        self.host: Host | None = None
        self.log: Log | None = None
        self.guests: list[Process] = []
        self.boots = 0
        self.booted = 0.0
        self.could_always_apply = True  # Covers the time since the last boot.
        self.power_failures = 0
        self.reluctant = False
        self.old = simulation.scenario.upgrade
        self.sqlite = versions.OLD
        self.wall = 0.0
        # Most clocks are as slow or as fast as read leases allow.
        self.lease_rate = simulation.chance(f"clock {number}").choice([SLOWEST, SLOWEST, 1.0, FASTEST, FASTEST])
        self.slow_apply = 0.0
        self.long_entries: dict[int, tuple[float, float]] = {}  # By index, the seconds before and after the COMMIT.
        self.slow_sync = 0.0
        self.hindered = False
        self.dreads = False
        self.never: set[int] = set()
        self.excused = False
        self.touched: str | None = None  # "touched" after outside damage, "replaced" after a healthy copy arrives.
        self.commit_seen = 0
        self.applied_seen = 0
        self.shown: dict[int, Counter] = {}
        self.place: Any = None
        self.part = True
        self.joins = False
        self.learner = False
        self.disks = 0
        self._lost: list[tuple[int, dict[int, int], int]] = []
        self.member_id = b""
        self._members = Members.none()
        self._waiting: dict[_Answer, None] = {}
        self._before: tuple[int, dict[int, int], int] | None = None

    @property
    def config(self) -> NodeConfig:
        scenario = self.simulation.scenario
        return NodeConfig(
            name=self.disk.folder / "db.sqlite3",
            address=self.address,
            peers=() if self.joins else self.simulation.addresses,
            join=tuple(each.address for each in self.simulation.there if each is not self) if self.joins else (),
            learner=self.learner,
            secret="s" * 16,
            timeout=scenario.timeout,
            apply_timeout=scenario.apply_timeout,
            wal_limit=scenario.wal_limit,
            lease_timeout=scenario.lease_timeout,
            fixed_lease_timeout=scenario.fixed_lease_timeout,
            log_entries=scenario.log_entries,
            reluctant=self.reluctant,
            holds_cache=scenario.holds_cache,
            protocols=OLD if self.old else NEW,
            archive=ArchiveConfig(lambda: self.simulation.storage, 0.1, 10**6) if scenario.archive else None,
        )

    @property
    def up(self) -> bool:
        return self.process is not None

    @property
    def replica(self) -> Any:
        """The node's Raft replica, or None if the node is down or the Raft driver has failed."""
        driver = None if self.host is None else self.host._driver
        return None if driver is None or driver._failed is not None else driver._replica

    @property
    def members(self) -> Members:
        """The newest configuration in the machine's log, which is also available while the machine is down."""
        return self._members if self.log is None else self.log.members

    @property
    def row_locks(self) -> dict[str, Any]:
        """The row locks that the node has granted, if it leads."""
        return {} if self.replica is None else held_locks(manager_of(self.host))

    def sync_seconds(self) -> float:
        mean = max(self.slow_sync, self.simulation.scenario.sync if self.simulation.ready else 0.0)
        return self.world.random.expovariate(1 / mean) if mean else 0.0

    def apply_seconds(self) -> float:
        return self.world.random.expovariate(1 / self.slow_apply) if self.slow_apply else 0.0

    def check_able(self, index: int) -> None:
        """Raise NodeFault if an injected fault prevents the machine from applying the entry at ``index``.

        The fault is either temporary, or permanent for an entry that another voter can apply.
        """
        others = [machine for machine in self.simulation.there if machine is not self and not machine.learner]
        if self.dreads and others and not any(index in machine.never for machine in others):
            self.world.note(f"{self.address} will never apply {index}")
            self.dreads = False
            self.never.add(index)
        if self.hindered or index in self.never:
            self.simulation.checks.stuck += 1
            raise NodeFault("there is no room")

    # Lifecycle

    def boot(self) -> None:
        """Start a process that hosts the node, unless the machine is outside the cluster."""
        assert self.process is None
        if not self.part:
            return
        self.boots += 1
        self.booted, self.could_always_apply = self.world.now, True
        if self.old and self.boots > 1 and self.world.random.random() < 0.5:
            self.upgrade()
        # Each boot starts a new host process, which may be of a different kind.
        self.reluctant = self.simulation.scenario.reluctant and self.world.random.random() < 0.5
        self.process = process = Process(self.world, f"{self.address}.{self.boots}")
        self.set_clocks(process)
        process.on_death = lambda: self.kill(process)
        process.after = lambda: self.simulation.checks.look(self)
        self.world.note(f"{self.address} boots")
        self.world.spawn(process, lambda: self._main(process), "main")

    def set_clocks(self, process: Process) -> None:
        """Give a new process the clocks of this machine."""
        process.wall = self.wall
        if self.simulation.scenario.leases:
            process.lease_rate = self.lease_rate

    def _main(self, process: Process) -> None:
        host: Host | None = None
        failures = self.disk.failures
        try:
            host = type("BoundHost", (Host,), {"machine": self})(self.config)
            self.host = host
            host.start()
        except Violation:
            raise
        except Exception as error:
            self.host = None
            if not self.excused and self.disk.failures == failures:
                raise Violation(f"{self.address} cannot start: {error!r}") from error
            self.world.note(f"{self.address} cannot start: {type(error).__name__}")
            self.world.remark(repr(error))
            self.world.soon(lambda: self.kill(process))
            if not self.excused:  # The faults ended during this start, so no other restart is scheduled.
                self.world.after(0.01, self.boot)
            return
        self.world.note(f"{self.address} hosts")
        self.simulation.hosting(self, process, host)

    def upgrade(self) -> None:
        """Make the machine run the new release of the program from the next start."""
        self.old = False
        self.world.note(f"{self.address} is upgraded")

    def restart_upgraded(self) -> None:
        """Kill the host process, and start the new release of the program."""
        self.kill()
        self.upgrade()
        self.boot()

    def opened(self, log: Log) -> None:
        """Adopt a newly opened log, after checking that no durable entry or configuration was lost in the restart."""
        if self._before is not None:
            proven, terms, _ = self._before
            for index in range(1, proven + 1):
                if index in terms and log.terms.get(index) != terms[index] and index >= log.first_index:
                    raise Violation(
                        f"{self.address} had entry {index} of term {terms[index]} on its disk, and has "
                        f"{log.terms.get(index)} after a restart"
                    )
        ((newest,),) = log._execute("SELECT max(idx) FROM entry WHERE substr(command, 1, 1) = x'10'")
        if (newest or 0) > log.members.index:
            raise Violation(f"{self.address} has forgotten the members of its entry {newest}")
        self.log, self.member_id = log, log.member_id

    def kill(self, process: Process | None = None, *, power: bool = False) -> None:
        """Kill the host process. With ``power``, simulate a power failure, which also kills the guests."""
        if power:
            for guest in list(self.guests):
                self.kill_guest(guest)
        if self.process is not None and process in (None, self.process):
            self._end_process(self.process)
        if power:
            self.power_failures += 1
            self.disk.lose_power(self.world.random)

    def hand_over(self) -> None:
        """Make the node, if it leads, hand leadership over to a voter that is ready."""
        if self.replica is not None:
            driver = self.host._driver
            driver.call(driver._with_replica, lambda replica: replica.leadership_transfer.to_whoever_is_ready())

    def replace_host(self) -> None:
        """Let the host process exit in good order, as a recycled web worker does, and start another."""
        process, host = self.process, self.host

        def restart() -> None:
            if self.process is process:
                self.kill()
                self.boot()

        def leave() -> None:
            host.end_write_locks()
            host._driver.call(host._health.stop, "the process exits")
            self.world.sleep(0.001)
            deadline = self.world.now + STOP_TIMEOUT_SECONDS * (host.view.role == "leader")
            while self.world.now < deadline and host._driver._successor_is_missing:
                self.hand_over()
                self.world.sleep(0.02)
            if self.touched:  # Applier.close() checks the file one last time.
                with suppress(Distrust, Stopped, NodeFault, apsw.Error):
                    host._applier.guard.confirm(lambda: None, resyncs=0)
            self.world.soon(restart)

        if self.replica is not None and process.alive and all(task.name != "exit" for task in process.tasks):
            self.world.spawn(process, leave, "exit")

    def _end_process(self, process: Process) -> None:
        self.world.note(f"{self.address} dies")
        log, host = self.log, self.host
        self.process = self.host = self.log = None
        self.place = None
        self.commit_seen = self.applied_seen = 0
        if log is not None:
            self._before = log.proven_index, dict(log.terms), log.first_index
            self._members = log.members
        process.kill()
        transport = None if host is None else host._driver._transport
        if transport is not None:
            transport.died()
        _close_files(process)
        for answer in list(self._waiting):
            answer.end(HostLost("the host has ended"), failed=True)
        self._waiting.clear()
        self.simulation.ended(process)

    def show(self, counters: dict[int, Counter]) -> None:
        """Record counters that a client has read from this machine or has had acknowledged by this machine."""
        for key, value in counters.items():
            self.shown[key] = max(value, self.shown.get(key, NOTHING))

    def wipe(self) -> None:
        """Kill all processes of the machine and erase the disk."""
        self.world.note(f"{self.address} loses its disk")
        for guest in list(self.guests):
            self.kill_guest(guest)
        self.kill()
        self.disk.wipe()
        self.disks += 1
        if self._before is not None:
            self._lost.append(self._before)
        self._before, self.touched, self.shown = None, None, {}
        self.member_id = b""

    def kill_guest(self, guest: Process) -> None:
        """Kill an attached process and drop that process's sessions."""
        if not guest.alive:
            return
        self.world.note(f"{guest.name} dies")
        self.guests.remove(guest)
        guest.kill()
        _close_files(guest)
        for session in list(guest.sessions):
            session.drop()
        self.simulation.ended(guest)

    def holds(self, index: int, term: int) -> bool:
        """Return whether the entry is durable on this machine's disk, even across a crash or a power failure."""
        if self.log is not None:
            proven, terms, first = self.log.proven_index, self.log.terms, self.log.first_index
        elif self._before is not None:
            proven, terms, first = self._before
        else:
            return False
        # Entries that were truncated from the start of the log are in the database, which was synced first.
        return index < first or (index <= proven and terms.get(index) == term)

    def acknowledged(self, index: int, term: int) -> bool:
        """Return whether the entry is or was durable on this machine.

        A disk may be lost while the acknowledgement of the entry is still in transit.
        """
        lost = any(
            index < first or (index <= proven and terms.get(index) == term) for proven, terms, first in self._lost
        )
        return lost or self.holds(index, term)

    # Guests

    def serve(self, guest: Process, call: Callable[[], T], after: Callable[[], None] | None = None) -> T:
        """Run ``call`` in a thread of the host while the guest's task waits, and return the result.

        Raise HostLost if the host is down, or if the host or the link fails during the call.
        """
        process, world = self.process, self.world
        if process is None or self.host is None:
            raise HostLost("nobody hosts it")
        answer = _Answer(world)
        self._waiting[answer] = None

        def run() -> None:
            try:
                value, failed = call(), False
            except Exception as error:
                value, failed = error, True  # type: ignore[assignment]
            if after is not None:
                after()
            self._waiting.pop(answer, None)
            answer.end(value, failed=failed)

        world.spawn(process, run, "serve")
        if self.simulation.scenario.links_break and world.random.random() < 0.02:
            patience = guest.monotonic() + world.random.expovariate(1 / 0.01)
            if not answer.wait(max(patience - guest.monotonic(), 0.0)):
                world.note(f"{guest.name}: the link to its host breaks")
                raise HostLost("the link broke")
        else:
            answer.wait(None)
        if answer.failed:
            raise answer.value
        result: T = answer.value
        return result


class _Answer:
    def __init__(self, world: Any) -> None:
        self._world = world
        self._ticket: Any = None
        self.done = False
        self.failed = False
        self.value: Any = None

    def wait(self, seconds: float | None) -> bool:
        if not self.done:
            self._ticket = self._world.ticket()
            woken = self._world.wait(seconds)
            assert self.done or not woken, "woken by nobody"
            self._ticket = None
        return self.done

    def end(self, value: Any, *, failed: bool) -> None:
        self.done, self.value, self.failed = True, value, failed
        if self._ticket is not None:
            self._world.wake(*self._ticket)


def _close_files(process: Process) -> None:
    for connection in process.connections:
        with suppress(Exception):
            connection.close(True)
    process.connections.clear()
    for descriptor in process.descriptors:
        with suppress(OSError):
            os.close(descriptor)
    process.descriptors.clear()


def state_machines(simulation: Simulation) -> Callable[..., StateMachine]:
    """Return the factory with which a host creates state machines that are bound to the simulated machine."""

    def make(*arguments: Any, **keywords: Any) -> StateMachine:
        process = simulation.world.process
        assert process is not None
        bound = type("BoundApplying", (Applying,), {"machine": simulation.machine_of_process(process)})
        made: StateMachine = bound(*arguments, **keywords)
        return made

    return make
