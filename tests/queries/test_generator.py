"""A few hundred random queries give PostgreSQL's answers; `make queries` runs 50,000."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.seeds import choose_seed

from .cases import EQUAL, FAILURE, Runner
from .databases import Databases
from .differences import RULES
from .tables import SEEDS_PER_DATASET


@pytest.fixture(scope="module")
def runner(databases: Databases) -> Runner:
    return Runner(databases)


@pytest.mark.filterwarnings("ignore:DateTimeField .* received a naive datetime")
def test_random_queries_give_the_answers_of_postgresql(runner: Runner) -> None:
    first = choose_seed()
    outcomes = [runner.run_seed(seed) for seed in range(first, first + 400)]
    for each in outcomes:
        if each.kind == FAILURE:
            pytest.fail(f"make queries SEED={each.case.seed}\n{runner.describe(runner.shrink(each))}")
    assert sum(each.kind == EQUAL for each in outcomes) > 280


@pytest.mark.filterwarnings("ignore")
def test_the_comparison_rejects_the_answers_of_sqlite(runner: Runner) -> None:
    runner.run_seed(0)  # loads the rows
    with runner.databases.here._answering_as_sqlite():
        assert sum(runner.run_seed(seed).kind == FAILURE for seed in range(SEEDS_PER_DATASET)) > 2


@pytest.mark.parametrize("name", RULES)
def test_the_manual_lists_each_accepted_difference(name: str) -> None:
    page = (Path(__file__).parents[2] / "docs" / "postgresql.md").read_text()
    assert f"| {name}" in page.partition("## What differs")[2].replace("**", "")
