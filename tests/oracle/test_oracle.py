"""A few random schedules, compared with PostgreSQL; `make oracle` runs 2,000."""

from __future__ import annotations

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.seeds import choose_seed

from .client import Imitation
from .databases import Cluster, Postgresql
from .differences import Unexplained, compare
from .schedules import run_schedule


@pytest.mark.parametrize("options", [{"isolation_level": "read committed"}, {"compatibility": "postgresql"}], ids=str)
def test_read_committed_gives_the_answers_waits_and_rows_of_postgresql(
    tmp_path: Path, options: dict[str, str]
) -> None:
    first, waits = choose_seed(), 0
    with ExitStack() as stack:
        postgresql = Postgresql(stack, compatibility="compatibility" in options)
        cluster = Cluster(stack, tmp_path, **options)
        for seed in range(first, first + 12):
            trace = run_schedule(cluster, seed)
            compare(trace, postgresql, seed)
            waits += sum(step.client not in step.reports for step in trace.steps)
    assert waits


@pytest.mark.parametrize("imitation", Imitation)
def test_the_manual_lists_each_accepted_difference(imitation: Imitation) -> None:
    page = (Path(__file__).parents[2] / "docs" / "postgresql.md").read_text()
    assert imitation.value in page.partition("### Transactions")[2]


def test_the_comparison_rejects_serializable_transactions(tmp_path: Path) -> None:
    with ExitStack() as stack:
        postgresql = Postgresql(stack)
        cluster = Cluster(stack, tmp_path, transaction_mode="CONCURRENT", reads="leader")
        with pytest.raises(Unexplained, match=r"PostgreSQL: .* WAITS"):
            compare(run_schedule(cluster, 16), postgresql, 16)
