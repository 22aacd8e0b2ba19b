"""The simulation with priorities: under all faults nothing is lost, and in the end the best voter leads, and stays.

``python -m tests.simulation.priorities [--seeds 200] [--start 0]``
"""

from __future__ import annotations

import argparse
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path
from unittest import mock

from django_raftsqlite.core.node.api import NodeConfig
from django_raftsqlite.core.node.cluster import preference
from tests.support.scratch import scratch_folder

from . import simulation
from .machine import Machine
from .scenario import KINDS, Scenario, make
from .world import Violation

STEADY, LONGEST_WAIT = 0.5, 4.0
"""Shorter times than the product's, so that leadership transfers happen in the middle of the faults."""
SETTLED = 20.0


class RankedMachine(Machine):
    """A machine whose priority is assigned by the simulation."""

    @property
    def config(self) -> NodeConfig:
        return replace(super().config, priority=self.simulation.priorities[self.number])

    @property
    def rank(self) -> int:
        return 0 if self.reluctant else self.config.priority


class Ranked(simulation.Simulation):
    """A simulation whose machines have priorities.

    ``priorities`` has each machine's priority, and is drawn from the seed by default. ``handovers`` has the time and
    the successor of each leadership transfer.
    """

    def __init__(self, scenario: Scenario, folder: Path, priorities: Sequence[int] | None = None) -> None:
        with mock.patch.object(simulation, "Machine", RankedMachine):
            super().__init__(scenario, folder)
        chance = self.chance("priorities")
        self.priorities = priorities or [chance.choice([0, 1, 1, 2, 3]) for _ in self.machines]
        self.handovers: list[tuple[float, str]] = []

    def handed_over(self, leader: str, successor: str) -> None:
        """Check that the successor's priority is higher than the leader's rank, and record the transfer."""
        if self.machine_at(successor).config.priority <= self.machine_at(leader).rank:
            raise Violation(f"{leader} hands over to {successor}, whose priority is not higher")
        self.handovers.append((self.world.now, successor))

    def best_leads(self) -> bool:
        """Return whether no running voter has a higher rank than the leader."""
        leader = self.leader()
        if leader is None:
            return False
        voters = [self.machine_at(address) for address in leader.replica.members.voters]
        return all(voter.rank <= leader.rank for voter in voters if voter.host is not None)

    def settle(self) -> None:
        """Wait until a voter of the highest rank leads, and check that the leader then stays the same."""
        self.wait(self.best_leads, SETTLED, f"the best voter leads, of {self.priorities}")
        elections = self.checks.elections
        self.world.run(self.world.now + 2 * LONGEST_WAIT)
        if self.checks.elections != elections or not self.best_leads():
            raise Violation(f"the leadership moves without a fault, among {self.priorities}\n{self.describe()}")


@contextmanager
def ranked(scenario: Scenario, priorities: Sequence[int] | None = None) -> Iterator[Ranked]:
    """Yield a simulation that has not begun."""
    hand_over: Callable[..., None] = preference.Preference._hand_over

    def watched(own: preference.Preference, successor: str, term: int) -> None:
        made.handed_over(own._config.address, successor)
        hand_over(own, successor, term)

    with (
        mock.patch.multiple(
            preference, STEADY_SECONDS=STEADY, MAX_WAIT_SECONDS=LONGEST_WAIT, TRANSFER_TIMEOUT_SECONDS=0.5
        ),
        mock.patch.object(preference.Preference, "_hand_over", watched),
        scratch_folder() as folder,
        simulation.prepared(folder, lambda place: Ranked(scenario, place, priorities)) as made,
    ):
        yield made


def run(seed: int) -> int:
    """Run a seed with more crashes than usual, and return the number of leadership transfers. Raises Violation."""
    scenario = make(seed, kinds={**KINDS, "kill": 20, "power": 10})
    with ranked(replace(scenario, spared=False)) as made:  # a spared leader would have to lead to the end
        made.run()
        made.settle()
        return len(made.handovers)


def main() -> int:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--seeds", type=int, default=200)
    parser.add_argument("--start", type=int, default=0)
    options = parser.parse_args()
    violations = 0
    for seed in range(options.start, options.start + options.seeds):
        try:
            print(f"seed {seed}: {run(seed)} handovers", flush=True)
        except Violation as violation:
            violations += 1
            print(f"seed {seed}: VIOLATION {violation}", flush=True)
    return int(violations > 0)


if __name__ == "__main__":
    sys.exit(main())
