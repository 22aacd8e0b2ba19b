"""Random SQL and random expressions of a site's own get PostgreSQL's answers; `make sql-model` runs 5,000."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any
from zoneinfo import ZoneInfo

import pytest
from django.db import DataError, OperationalError, ProgrammingError

from tests.support.seeds import choose_seed

from .sql_model.cases import draw
from .sql_model.differences import RULES, mismatches
from .sql_model.runner import DIFFERENT, EQUAL, EXCUSED, INVALID, REFUSED, Runner
from .sql_model.tables import filled_databases
from .sql_model.ways import Unordered

SEEDS = 500
NOON = datetime(2026, 7, 1, 12, tzinfo=UTC)


@pytest.fixture(params=[None, "en_US"])
def runner(request: pytest.FixtureRequest) -> Iterator[Runner]:
    with filled_databases(request.param) as databases:
        yield Runner(databases)


def test_random_sql_gives_the_answers_of_postgresql(runner: Runner) -> None:
    first = choose_seed()
    outcomes = {seed: runner.run(draw(seed)) for seed in range(first, first + SEEDS)}
    if failures := [(seed, each) for seed, each in outcomes.items() if each.verdict in {DIFFERENT, INVALID}]:
        shortest = sorted(failures, key=lambda each: len(each[1].case.code))[:5]
        shown = "\n".join(f"make sql-model SEED={seed}\n{runner.shrink(each)}" for seed, each in shortest)
        pytest.fail(f"{len(failures)} of {SEEDS} cases differ. The shortest:\n{shown}")
    counts = Counter(each.verdict for each in outcomes.values())
    refusals = Counter(each.reason for each in outcomes.values() if each.verdict == REFUSED)
    assert counts[REFUSED] <= 0.05 * SEEDS, refusals.most_common()
    assert counts[EXCUSED] <= 0.03 * SEEDS
    assert counts[EQUAL] >= 0.85 * SEEDS


def test_the_model_draws_all_that_the_reader_lists() -> None:
    from django_raftsqlite.backend.postgresql.reader.listing import LISTED, items_in

    statements = {each for seed in range(10_000) for each in draw(seed).statements}
    assert LISTED - {item for each in statements for item in items_in(*each)} == set()


def test_the_manual_lists_each_difference_that_is_excused() -> None:
    manual = (Path(__file__).parents[2] / "docs" / "postgresql.md").read_text()
    assert [name for name in RULES if name not in manual.partition("## What differs")[2]] == []


@pytest.mark.parametrize(
    ("expected", "seen"),
    [
        (True, 1),
        (Decimal("2.5"), 2.5),
        (Decimal("2.50"), Decimal("2.5")),
        (0.1, 0.1000001),
        (NOON, NOON.replace(tzinfo=None)),
        (NOON, NOON.astimezone(ZoneInfo("Europe/Berlin"))),
        ([[1]], [[1.0]]),
        ([1, 2], [2, 1]),
        (Unordered([1, 1, 2]), Unordered([1, 2, 2])),
        (ProgrammingError(), OperationalError()),
        (DataError(), None),
    ],
)
def test_answers_differ_by_type_places_zone_order_and_class_of_error(expected: Any, seen: Any) -> None:
    assert list(mismatches(expected, seen))
    assert not list(mismatches(expected, expected))
