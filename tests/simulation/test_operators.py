"""What operators do to machines, disks, files and addresses never loses or mixes data; a slice of `make soak`."""

from __future__ import annotations

import os
import re
from dataclasses import replace

import pytest

from .operators import CLEANLY, at_work
from .running import simulate
from .writes import copy_of

SEEDS = int(os.environ.get("RAFTSQLITE_HISTORIES", "8"))


@pytest.mark.timeout(600)
def test_whatever_operators_do_acknowledged_rows_are_served_or_a_message_says_where_they_are() -> None:
    found = simulate("--seeds", str(SEEDS), "--jobs", "2", module="tests.simulation.histories")
    print(found.stdout, found.stderr)
    assert found.returncode == 0
    summary = re.search(r"(\d+) histories .* (\d+) steps: (\d+) acknowledged, (\d+) served", found.stdout)
    assert summary is not None
    histories, steps, acknowledged, served = map(int, summary.groups())
    assert histories == SEEDS
    assert steps >= 5 * SEEDS and acknowledged > 5 * SEEDS and served > acknowledged / 2, "they tested nothing"


def test_an_old_disk_image_erases_nothing_on_a_member_with_newer_data() -> None:
    part(log_entries=10_000, since=10)


def test_an_old_disk_image_erases_nothing_on_a_member_whose_log_starts_later() -> None:
    for since in (60, 80, 100):  # after a split vote, the terms alone tell the histories apart
        part(log_entries=10, since=since)


def test_an_old_disk_image_erases_nothing_after_an_early_meeting_with_a_newcomer() -> None:
    """Histories are compared when a session begins, and a newcomer has none yet."""
    part(log_entries=10, since=10, newcomer=True)


def part(*, log_entries: int, since: int, newcomer: bool = False) -> None:
    """One member has everything; of two others one has an old disk, and they went on without it.

    Both histories count to the same terms, so that Raft's own comparison does not tell them apart.
    """
    with at_work(1, initial_members=3) as people:
        people.scenario = replace(people.scenario, log_entries=log_entries)
        people.begin()
        if newcomer:
            people.let_pass(2.0)  # the initial members write down who they are, and let others in from then on
        keeper, old, away = people.there
        for machine in people.there:
            people.halt(machine, CLEANLY)
        image = copy_of(old.disk.folder)
        for pair, count in ([keeper, old], since), ([old, away], 20):
            for machine in pair:
                machine.boot()
            people.wait(lambda: people.leader() is not None, 20.0, "two of them have a leader")
            people.write(count, old)
            people.answered()
            people.let_pass(2.0)
            for machine in pair:
                people.halt(machine, CLEANLY)
            if keeper in pair:
                old.put_back(image)
        if newcomer:
            spare = people.machines[3]
            spare.part, spare.join = True, (keeper.address, old.address, away.address)
            for machines in ([keeper, spare], [old, away]):
                for machine in machines:
                    machine.boot()
                people.let_pass(1.0)
            people.wait(lambda: len(people.writes.rows(spare)) == 20, 20.0, "it has what the two have")
            people.let_pass(2.0)
            people.halt(old, CLEANLY)
            people.let_pass(5.0)
        people.end()
        own, theirs, same = (len(people.writes.rows(machine)) for machine in (keeper, old, away))
        assert own == since and theirs == same >= 20
        assert "they are two histories" in keeper.says
