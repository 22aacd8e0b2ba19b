"""A node calls its reads slow only if that lasts, and if other machines can take its visitors."""

import random

import pytest

from django_raftsqlite.core.node.reads import slow_reads
from django_raftsqlite.core.node.reads.slow_reads import SlowReads


@pytest.fixture
def verdicts(monkeypatch):
    """Return a function that takes each node's wait in each half second, and returns the slow nodes of each."""

    def run(steps):
        now, found = 0.0, []
        monkeypatch.setattr(slow_reads, "monotonic", lambda: now)
        nodes = dict(enumerate(SlowReads() for _ in steps[0]))
        reports = [{number: {"read_wait": 0.0} for number in nodes}] * 2
        for waits in steps:
            now += 0.5
            for number, node in nodes.items():
                for _ in range(0 if waits[number] is None else 10):
                    node.observe(waits[number])
                node.tick(nodes.keys() - {number}, reports[-2])  # as old as a report can be
            reports.append({number: {"read_wait": node.usual_wait()} for number, node in nodes.items()})
            found.append({number for number, node in nodes.items() if node.slow})
        return found

    return run


@pytest.mark.parametrize(
    ("waits", "slow"),
    [
        ((0.001, 0.001, 0.3), {2}),
        ((0.001, 0.001, 0.001, 0.3, 0.3), {3, 4}),
        ((0.001, 0.001, 0.03), set()),
        ((0.3, 0.3, 0.3), set()),
        ((None, None, 0.3), set()),
        ((0.3,), set()),
    ],
)
def test_only_a_minority_of_the_machines_that_serve_reads_is_slow(verdicts, waits, slow):
    assert set().union(*verdicts([waits] * 20)) == slow


def test_one_long_write_makes_no_machine_slow(verdicts):
    assert not any(verdicts([(0.001, 0.001, 30.0), *[(None, None, None)] * 20]))


@pytest.mark.parametrize("size", [2, 3, 5])
def test_the_machines_are_never_all_slow_however_their_waits_change(verdicts, size):
    chance, steps = random.Random(size), []
    for _ in range(200):
        steps += [chance.choices([0.001, 0.1, 1.0, 10.0], k=size)] * chance.randrange(1, 15)
    assert 0 < max(map(len, verdicts(steps))) < size
