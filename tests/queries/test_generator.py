"""A few hundred random queries give PostgreSQL's answers; `make queries` runs 50,000."""

from __future__ import annotations

from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from django.db import DataError, NotSupportedError, OperationalError

from django_raftsqlite.backend.features import DatabaseFeatures
from django_raftsqlite.backend.operations import DatabaseOperations
from django_raftsqlite.base import DatabaseWrapper
from tests.support.seeds import choose_seed

from .cases import EQUAL, FAILURE, REFUSED, Case, Runner
from .databases import Answer, Databases
from .differences import REFUSALS, RULES
from .grammar import BASE, Template, Tree
from .tables import SEEDS_PER_DATASET

MANUAL = (Path(__file__).parents[2] / "docs" / "postgresql.md").read_text()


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
    here = runner.databases.here
    plain = {"operators": DatabaseWrapper.operators, "pattern_ops": DatabaseWrapper.pattern_ops}
    with patch.multiple(here, ops=DatabaseOperations(here), features=DatabaseFeatures(here), **plain):
        assert sum(runner.run_seed(seed).kind == FAILURE for seed in range(SEEDS_PER_DATASET)) > 2


@pytest.mark.parametrize("name", RULES)
def test_the_manual_lists_each_accepted_difference(name: str) -> None:
    assert f"| {name}" in MANUAL.partition("## What differs")[2].replace("**", "")


@pytest.mark.parametrize("words", REFUSALS.values())
def test_the_manual_lists_each_accepted_refusal(words: str) -> None:
    assert words in MANUAL.partition("## What is refused")[2].partition("\n## ")[0]


REJECTED = "Item.objects.aggregate(Sum('name'))"
WEEKDAY = "Item.objects.order_by('id').values_list(2 * ExtractWeekDay('day'))"
WIDE_ID = "Item.objects.filter(parent__id__lt=3000000000).count()"
OVERFLOW = "Item.objects.aggregate(x=Avg(Cast('id', FloatField()) * 1e200))"
TERMS = "Case(When(id=1, then=-2.5), When(id=2, then=2.5), default=1e-5)"
CANCELLING = f"Item.objects.aggregate(x=Sum(Cast({TERMS}, FloatField()), distinct=True))"
TOO_LONG = "Item.objects.bulk_update([Item(id=1, code='abcdefg')], ['code'])"
POSITION = "Item.objects.order_by(Value(1).desc(), 'id').values_list('id')"
EMPTY_WINDOW = "Item.objects.values_list(Window(Sum('number', filter=Q(id__in=[]))))[:1]"
NO_ROW = "Item.objects.filter(id__in=[]).update(number=2**63)"


def _planted(outcome: Any) -> Answer:
    """Return the answer of a database that gave this value, or raised this exception."""
    return Answer(repr(outcome), **{"error" if isinstance(outcome, Exception) else "value": outcome})


def _kind(runner: Runner, code: str) -> str:
    symbol = "any.write" if "update(" in code else "any.query"
    return runner.run(Case(0, Tree(Template(BASE, symbol, code, 1, leaf=True)))).kind


@pytest.mark.parametrize(
    ("seed", "kind"), [(311124239, "Queries that PostgreSQL rejects"), (311124325, "an automatic id has 64 bits")]
)
def test_a_listed_difference_passes_where_django_knows_the_answer(runner: Runner, seed: int, kind: str) -> None:
    assert kind in runner.run_seed(seed).kind


@pytest.mark.parametrize("seed", [342669547, 342671219, 700006404, 810015293, 920005795])
def test_a_rare_case_of_a_listed_difference_passes(runner: Runner, seed: int) -> None:
    assert runner.run_seed(seed).kind in RULES


def test_either_mistake_of_a_query_with_two_may_be_named(runner: Runner) -> None:
    both = "SearchQuery('(', search_type='raw') | SearchQuery(F('title'))"
    assert _kind(runner, f"Article.objects.values_list({both})") in RULES


def test_a_listed_refusal_passes(runner: Runner) -> None:
    assert _kind(runner, "Item.objects.values_list(Extract('start', 'century'))") == REFUSED


@pytest.mark.parametrize(
    "code", [REJECTED, WEEKDAY, WIDE_ID, OVERFLOW, CANCELLING, TOO_LONG, POSITION, EMPTY_WINDOW, NO_ROW]
)
def test_a_listed_difference_passes(runner: Runner, code: str) -> None:
    assert _kind(runner, code) in RULES


@pytest.mark.parametrize(
    ("code", "planted"),
    [
        ("Item.objects.aggregate(Sum('price'))", NotSupportedError("Sum is not supported")),
        (REJECTED, KeyError("text")),
        (REJECTED, OperationalError("user-defined function raised exception")),
        (WEEKDAY, [[99]]),
        (WIDE_ID, 99),
        (POSITION, [[99]]),
        (EMPTY_WINDOW, [[99]]),
        (OVERFLOW, {"x": 1e200}),
        (CANCELLING, {"x": 1.000000000003e-5}),
        (TOO_LONG.replace("abcdefg", "abc"), DataError("value too long")),
    ],
)
def test_no_excuse_covers_another_refusal_a_crash_or_a_wrong_value(
    runner: Runner, monkeypatch: pytest.MonkeyPatch, code: str, planted: Any
) -> None:
    original = runner._answer
    wrong = _planted(planted)
    monkeypatch.setattr(runner, "_answer", lambda on, *rest: wrong if on.vendor == "sqlite" else original(on, *rest))
    assert _kind(runner, code) == FAILURE


@pytest.mark.parametrize(("error", "kind"), [(2**8, "The last digits of a float"), (2**20, FAILURE)])
def test_a_rounded_sum_of_floats_may_differ_only_in_its_last_digits(
    runner: Runner, monkeypatch: pytest.MonkeyPatch, error: int, kind: str
) -> None:
    theirs, ours = {"x": 2**60}, {"x": 2**60 + error}
    monkeypatch.setattr(runner, "_answer", lambda on, *_: _planted(ours if on.vendor == "sqlite" else theirs))
    assert _kind(runner, "Item.objects.aggregate(x=Ceil(Sum(Cast('id', FloatField()))))") == kind


@pytest.mark.parametrize("version", [150_000, 180_000])
def test_a_change_of_postgresql_excuses_nothing_on_version_15(
    runner: Runner, monkeypatch: pytest.MonkeyPatch, version: int
) -> None:
    theirs, ours = [[None]], DataError("cannot cast jsonb null to")
    monkeypatch.setattr(runner, "_answer", lambda on, *_: _planted(ours if on.vendor == "sqlite" else theirs))
    monkeypatch.setattr(runner.databases.postgresql, "pg_version", version)
    assert (_kind(runner, "Item.objects.values_list(Cast('data__a', FloatField()))") == FAILURE) == (
        version == 150_000
    )


@pytest.mark.parametrize(
    ("version", "spoiled", "passes"), [(150_000, "cats", False), (180_000, "cats", True), (180_000, "beside", False)]
)
def test_a_newer_postgresql_excuses_only_the_headline_itself(
    runner: Runner, monkeypatch: pytest.MonkeyPatch, version: int, spoiled: str, passes: bool
) -> None:
    original = runner._answer

    def answer(on: Any, case: Case, code: str, *rest: Any) -> Answer:
        return original(on, case, code.replace(f"'{spoiled}'", "'fat'") if on.vendor == "sqlite" else code, *rest)

    monkeypatch.setattr(runner, "_answer", answer)
    monkeypatch.setattr(runner.databases.postgresql, "pg_version", version)
    kind = _kind(runner, "Item.objects.values_list(SearchHeadline(Value('fat cats'), 'cats'), Value('beside'))")
    assert kind == ("Headlines are PostgreSQL 15's" if passes else FAILURE)
