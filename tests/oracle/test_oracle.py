"""A few random schedules, compared with PostgreSQL; `make oracle` runs 2,000."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support import setups
from tests.support.marks import soak
from tests.support.seeds import choose_seed

from .databases import Postgresql, ThreeNodes
from .differences import Unexplained, compare
from .imitations import Imitation
from .schedules import run_busy_schedule, run_schedule


@pytest.mark.parametrize("options", [soak({"isolation_level": "read committed"}), setups.POSTGRESQL], ids=str)
def test_read_committed_gives_the_answers_waits_and_rows_of_postgresql(
    tmp_path: Path, options: dict[str, str]
) -> None:
    first, waits = choose_seed(), 0
    with ExitStack() as stack:
        postgresql = Postgresql(stack, compatibility="compatibility" in options)
        cluster = ThreeNodes(stack, tmp_path, **options)
        for seed in range(first, first + 12):
            trace = run_schedule(cluster, seed)
            compare(trace, postgresql, seed)
            waits += sum(step.client not in step.reports for step in trace.steps)
    assert waits


FAULTS_OF_0_9_0 = {
    "a large update drops the lock on a table": (374, True),
    "an UPDATE takes rows that arrived after its start": (74, False),
    "SKIP LOCKED scans again for each locked arrival": (87, False),
    "a COMMIT keeps one parent while it waits for another": (121, False),
    "a caseless primary key cannot be created again": (32, False),
}
"""A seed that fails with that release's package, and whether it is busy. Other topics or choices need other seeds."""

FOUND_BY = {
    "apply skips its check": 0,
    "a COMMIT forgets its parents": 60,
    "merged statements go by rowid": 9,
}
"""A seed that fails without each protection."""


@pytest.fixture
def busy(tmp_path: Path) -> Iterator[tuple[ThreeNodes, Postgresql]]:
    with ExitStack() as stack:
        postgresql = Postgresql(stack)
        cluster = ThreeNodes(stack, tmp_path, isolation_level="read committed")
        cluster.busy = postgresql.busy = True
        yield cluster, postgresql


def test_busy_transactions_and_the_seeds_of_old_faults_give_the_results_of_postgresql(busy) -> None:
    (cluster, postgresql), first = busy, choose_seed()
    seeds = [*FAULTS_OF_0_9_0.values(), *((seed, True) for seed in range(first, first + 5))]
    for seed, is_busy in sorted(seeds, key=lambda each: each[1]):  # the busy ones last, since their limits stay
        cluster.busy = postgresql.busy = is_busy
        compare((run_busy_schedule if is_busy else run_schedule)(cluster, seed), postgresql, seed)


@pytest.mark.soak  # each needs its own cluster; in CI, the last test shows that the comparison can fail
@pytest.mark.timeout(1800)
@pytest.mark.parametrize(("fault", "seed"), FOUND_BY.items())
def test_the_comparison_of_busy_transactions_notices_a_missing_protection(busy, fault: str, seed: int) -> None:
    cluster, postgresql = busy
    compare(run_busy_schedule(cluster, seed), postgresql, seed)
    with pytest.raises(AssertionError, match=f"seed {seed}:"):
        compare(run_busy_schedule(cluster, seed, fault), postgresql, seed)


@pytest.mark.parametrize("imitation", Imitation)
def test_the_manual_lists_each_accepted_difference(imitation: Imitation) -> None:
    page = (Path(__file__).parents[2] / "docs" / "postgresql.md").read_text()
    assert imitation.value in page.partition("### Transactions")[2]


def test_the_comparison_rejects_serializable_transactions(tmp_path: Path) -> None:
    """The seed begins with two UPDATEs of one row. A locking read would not do, since it waits in both modes."""
    with ExitStack() as stack:
        postgresql = Postgresql(stack)
        cluster = ThreeNodes(stack, tmp_path, reads="leader")
        with pytest.raises(Unexplained, match=r"PostgreSQL: .* WAITS"):
            compare(run_schedule(cluster, 22), postgresql, 22)
