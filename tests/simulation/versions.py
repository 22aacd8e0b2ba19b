"""Members with different versions of SQLite, of which one computes another result for some writes."""

from __future__ import annotations

import zlib
from typing import TYPE_CHECKING, Any

from django_raftsqlite.core.node import host
from django_raftsqlite.core.node.apply.confirmation import Confirmation
from django_raftsqlite.core.sqlite.replay.machine import StateMachine
from django_raftsqlite.core.sqlite.replay.transactions import TransactionRunner

from .world import Violation

if TYPE_CHECKING:
    from .machine import Machine
    from .simulation import Simulation

OLD, ODD, THIRD = "1.0 (old)", "2.0 (odd)", "3.0 (as the old)"
TABLE = "CREATE TABLE computed AS SELECT 0 AS n"
REPORTS_LAST = 2.0
"""The seconds for which a leader may still count a member's former version."""


class Versions:
    """The planted difference: ODD also counts in the table ``computed``, for one of ``scenario.differing`` writes.

    The checks require that all members commit the same, which is more than any client can see. The design has one
    exception, in which a leader applies entries unconfirmed. That is checked to happen only if a majority has left
    the reference, or on a follower if all voters have its SQLite. The node then computes what the reference would,
    unless a test sets ``forks``.

    ``differences`` counts the results that were rolled back, ``unconfirmed`` those entries, and ``switches`` has the
    log indexes at which the reference changed.
    """

    def __init__(self, simulation: Simulation) -> None:
        self._simulation = simulation
        self._moved: dict[Machine, float] = {}
        self.forks = False
        self.differences = self.unconfirmed = 0
        self.switches: set[int] = set()

    def install(self, machine: Machine, version: str) -> None:
        """Kill a machine's host, and install another SQLite for its next start."""
        machine.kill()
        machine.sqlite, self._moved[machine] = version, self._simulation.world.now
        self._simulation.world.note(f"{machine.address} gets SQLite {version}")

    def patches(self) -> list[tuple[Any, str, Any]]:
        """Return the names of the product to replace."""
        simulation = self._simulation
        run, in_savepoint = TransactionRunner.run, TransactionRunner._run_in_savepoint
        on_difference, confirm = Confirmation.on_difference, Confirmation._confirm
        apply = StateMachine.apply

        def applying(machine: Any, *arguments: Any, **keywords: Any) -> Any:
            machine._runner.reference = machine.latest.reference.build  # a switch counts from the next entry on
            return apply(machine, *arguments, **keywords)

        def running(runner: Any, *arguments: Any, state: Any, **keywords: Any) -> Any:
            runner.version = self._version_of(runner, state)
            return run(runner, *arguments, state=state, **keywords)

        def planted(runner: Any, position: int, transaction: Any, suspected: bool) -> Any:
            chosen = zlib.crc32(transaction.request.to_bytes()) % simulation.scenario.differing == 0
            # A dry run knows nothing of the difference, and the shortcut for one row would not record it.
            if chosen and runner.version == ODD and transaction.base is None and runner._recorder.recording:
                runner._connection.execute("UPDATE computed SET n = n + 1")
            return in_savepoint(runner, position, transaction, suspected)

        def counted(confirmation: Confirmation, stuck: Any) -> None:
            self.differences += 1
            on_difference(confirmation, stuck)

        def watched(confirmation: Any, draft: Any) -> None:
            confirm(confirmation, draft)
            self.switches |= {draft.state.reference.since} - {0}
            state, is_known = confirmation._machine.state, draft.state.applied_index in confirmation.known
            if confirmation.needed and not is_known and draft.state.last != state.last:
                self._check_unconfirmed(confirmation._machine.machine, state.reference.build)

        return [
            (host, "sqlite_build", lambda _: simulation.machine_of_process(simulation.world.process).sqlite),
            (StateMachine, "apply", applying),
            (TransactionRunner, "run", running),
            (TransactionRunner, "_run_in_savepoint", planted),
            (Confirmation, "on_difference", counted),
            (Confirmation, "_confirm", watched),
        ]

    def _version_of(self, runner: Any, state: Any) -> str:
        """Return the version that runs a transaction. A replay of the archive has each entry's reference."""
        for machine in self._simulation.machines:
            if machine.host is not None and machine.host._applier._machine._runner is runner:
                confirmation = machine.host._applier.confirmation
                if self.forks or state.applied_index in confirmation.known:
                    return machine.sqlite
                if not confirmation.decides and confirmation.is_ready(state.applied_index):
                    return machine.sqlite if confirmation.reference else OLD
        return getattr(runner, "reference", state.reference.build)

    def _check_unconfirmed(self, machine: Machine, reference: str) -> None:
        self.unconfirmed += 1
        simulation = self._simulation
        recently = simulation.world.now - REPORTS_LAST
        moved = {each.address for each, moment in self._moved.items() if moment > recently}
        others = moved | {each.address for each in simulation.machines if each.sqlite != reference}
        alike = moved | {each.address for each in simulation.machines if each.sqlite == machine.sqlite}
        has_led = machine.address in simulation.checks.leaders.values()
        configurations = machine.log._configurations
        if not any(each.quorum(others) if has_led else each.voters <= alike for each in configurations):
            raise Violation(f"{machine.address} applies an entry unconfirmed, and only {others} lack {reference}")

    def finish(self, seconds: float) -> None:
        """Give the other machines the leader's version, one by one, and check that the move ends."""
        simulation = self._simulation
        simulation.checks.spared = None
        simulation.wait(simulation.settled, seconds, "all nodes have applied the same")
        version = simulation.leader().sqlite
        for machine in simulation.there:
            if machine.sqlite != version:
                self.install(machine, version)
                machine.boot()
                simulation.wait(simulation.settled, seconds, f"{machine.address} is back with {version}")

        def has_ended() -> bool:
            states = (each.host._applier.committed_state for each in simulation.there)
            return simulation.settled() and {state.reference[:2] for state in states} == {(version, False)}

        simulation.wait(has_ended, seconds, f"{version} is the reference, and the move has ended")
