"""On skewed tables, a query with the shortcuts does at most three times the work of its plain SQL."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
from django.db import transaction

from django_raftsqlite.backend.postgresql import choosing
from django_raftsqlite.backend.postgresql.inverted import maintenance
from tests.support import setups
from tests.support.seeds import choose_seed

from . import costs
from .cases import EQUAL, FAILURE, Case
from .costs import SEEDS_PER_SHOP, CostRunner, Meter
from .databases import as_default, running_databases
from .grammar import BASE, Template, Tree
from .skewed import STATISTICS, Purchase

WITHOUT_STATISTICS = STATISTICS.index("missing") * SEEDS_PER_SHOP


@pytest.fixture(scope="module")
def runner() -> Iterator[CostRunner]:
    with (meter := Meter()).counting_calls(), running_databases(setups.POSTGRESQL["collation"]) as databases:
        yield CostRunner(databases, meter)


@pytest.fixture
def _one_trial(monkeypatch: pytest.MonkeyPatch) -> None:
    """Allow only the spare steps of a query with one shortcut."""
    monkeypatch.setattr(costs, "SPARE_STEPS", 15_000)


def case_of(code: str) -> Case:
    return Case(WITHOUT_STATISTICS, Tree(Template(BASE, "shop.query", code, 1, leaf=True)))


def test_the_shortcuts_of_random_queries_cost_little(runner: CostRunner) -> None:
    first = choose_seed() * SEEDS_PER_SHOP
    for seed in range(first, first + 60):
        if (outcome := runner.run_seed(seed)).kind == FAILURE:
            pytest.fail(f"make queries COSTS=1 SEED={seed}\n{runner.describe(outcome)}")


def test_the_manual_states_the_rule() -> None:
    assert (
        f"at most {costs.FACTOR} times as much as the plain SQL, plus {costs.SPARE_STEPS:,} of SQLite's steps. "
        f"A call of Python counts as {costs.STEPS_PER_CALL} steps. "
        f"Each search vector that only the plain SQL makes adds {costs.STEPS_PER_VECTOR:,} to its cost."
    ) in (Path(__file__).parents[2] / "docs" / "contributing.md").read_text()


def test_steps_and_calls_share_one_budget() -> None:
    plain = costs.Work(steps=100_000)
    assert costs.Work(steps=300_000).is_bounded_by(plain)
    assert costs.Work(calls=6000).is_bounded_by(plain)
    assert not costs.Work(steps=300_000, calls=6000).is_bounded_by(plain)


FIRST = "order_by('buyer_id', '-at', 'id').distinct('buyer_id').values_list('id')"
MISPLANNED = [
    "Buyer.objects.filter(city=3, purchases__paid=True).count()",
    "Purchase.objects.filter(sent=True).order_by('id').values_list('id')[:1]",
    f"Purchase.objects.filter(id__in=Purchase.objects.filter(total__lt=50)).{FIRST}[300:320]",
]


@pytest.mark.parametrize("code", [*MISPLANNED, "Buyer.objects.exclude(purchases__paid=True).update(city=1)"])
@pytest.mark.usefixtures("_one_trial")
def test_a_shortcut_that_would_spoil_the_plan_is_left_out(runner: CostRunner, code: str) -> None:
    assert (outcome := runner.run(case_of(code))).kind == EQUAL, runner.describe(outcome)


def test_a_few_steps_are_not_cheap_if_they_make_many_search_vectors(runner: CostRunner) -> None:
    code = "Purchase.objects.exclude(note__search=words('green')).filter(buyer_id=30, parcels__lost=True).count()"
    outcome = runner.run(replace(case_of(code), seed=8310))
    assert outcome.kind == EQUAL, runner.describe(outcome)


def test_a_trial_makes_no_search_vectors_for_its_candidates(runner: CostRunner) -> None:
    code = (
        "Parcel.objects.filter(purchase__note__search=words('red'))"
        ".filter(Q(purchase__state=2) | Q(purchase__at__date__gte=date(2025, 6, 3)))"
        ".order_by('purchase__at', 'id').values_list('id')[:20]"
    )
    outcome = runner.run(replace(case_of(code), seed=790058596))
    assert outcome.kind == EQUAL, runner.describe(outcome)


def test_the_first_rows_of_a_common_word_are_found_without_testing_all_candidates(runner: CostRunner) -> None:
    code = "Purchase.objects.filter(note__search=words('blue')).order_by('at', 'id').values_list('id')[:20]"
    outcome = runner.run(replace(case_of(code), seed=508213578))
    assert outcome.kind == EQUAL, runner.describe(outcome)


@pytest.mark.parametrize("code", MISPLANNED)
@pytest.mark.usefixtures("_one_trial")
def test_the_comparison_notices_a_spoiled_plan(
    runner: CostRunner, code: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(choosing._Judge, "accepts", lambda *_: True)
    assert runner.run(case_of(code)).kind == FAILURE


@pytest.mark.usefixtures("_one_trial")
def test_rows_that_are_not_committed_yet_spoil_no_plan(runner: CostRunner) -> None:
    runner.load(WITHOUT_STATISTICS // SEEDS_PER_SHOP)
    # The delete would wake the thread that maintains the inverted indexes, and the meter counts all threads' work.
    with as_default(runner.databases.here), patch.object(maintenance, "wake"):
        rows = list(Purchase.objects.all())
        Purchase.objects.all()._raw_delete("default")
        with transaction.atomic():
            Purchase.objects.bulk_create(rows)
            kinds = [runner.run(case_of(code)).kind for code in (MISPLANNED[0], MISPLANNED[2])]
    assert kinds == [EQUAL, EQUAL]


def test_the_comparison_counts_calls_of_python(runner: CostRunner) -> None:
    runner.run(case_of("Purchase.objects.filter(at__hour=3).count()"))
    assert [each.calls for each in runner.works] == [0, 4000]
