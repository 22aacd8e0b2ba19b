"""A choice of Django's own tests, each of the three ways; `make django-suite` runs all of them."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from .environment import NoInterpreter
from .suite import ATTACHED, FOLLOWER, ONE_NODE, Way, run_django
from .verdict import Baseline, Report, compare, describe

# What touches a database most, for its time: transactions, schema changes, introspection, fixtures, bulk writes. And
# our cache backend, by Django's tests of such: they need the models of its `cache`, which a label of it installs.
LABELS = """
backends basic bulk_create constraints custom_pk dbshell delete fixtures force_insert_update get_or_create inspectdb
introspection m2m_through_regress many_to_many multiple_database raw_query schema select_for_update transaction_hooks
transactions update update_only_fields test_utils.tests.AssertNumQueriesUponConnectionTests
cache.tests.CacheHandlerTest raftsuite.cache_tests.GroupCacheTests raftsuite.cache_tests.LastTests
"""
FEW_LABELS = "basic bulk_create custom_pk delete get_or_create raw_query transaction_hooks transactions update"
MORE_LABELS = "aggregation db_functions expressions lookup migrations model_fields queries"


RUNS = [
    pytest.param(way, django, LABELS, id=f"Django {django}, {way}", marks=() if quick else pytest.mark.slice)
    for django in ("5.2", "6.1")
    for way in (ONE_NODE, FOLLOWER, ATTACHED)
    for quick in [(way, django) == (ONE_NODE, "6.1")]
]
# Those without the mark share one version of Django, because its environment takes a minute to install.
RUNS += [pytest.param(way, "6.1", FEW_LABELS, id=f"Django 6.1, writes, {way}") for way in (FOLLOWER, ATTACHED)]
RUNS.append(pytest.param(ONE_NODE, "5.2", MORE_LABELS, id="Django 5.2, queries", marks=pytest.mark.slice))


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("way", "django", "labels"), RUNS)
def test_no_test_of_django_differs_from_the_built_in_backend(
    way: Way, django: str, labels: str, tmp_path: Path
) -> None:
    """What passes on django.db.backends.sqlite3 passes here, and what runs there runs here; on a follower every write
    goes through the network and the nodes' files are equal after each class of tests that commits."""
    report = _run_without_a_difference(way, django, labels, tmp_path)
    assert report["ran"] > (300 if labels == FEW_LABELS else 800)
    assert bool(report["compared"]) == (way != ONE_NODE)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    ("way", "django"), [(FOLLOWER, "6.1"), pytest.param(ATTACHED, "5.2", marks=pytest.mark.slice)], ids=str
)
def test_djangos_tests_of_row_locks_pass_at_read_committed(way: Way, django: str, tmp_path: Path) -> None:
    labels = "select_for_update get_or_create transactions delete_regress.tests.DeleteLockingTest"
    report = _run_without_a_difference(replace(way, isolation_level="read committed"), django, labels, tmp_path)
    assert report["ran"] > 150
    skipped = [name for name, reason in report["skipped"].items() if reason in report["own_reasons"]]
    assert skipped == ["select_for_update.tests.SelectForUpdateTests.test_for_update_after_from"]


def _run_without_a_difference(way: Way, django: str, labels: str, tmp_path: Path) -> Report:
    try:
        baseline = Baseline.read(django)
    except FileNotFoundError:
        pytest.skip(f"there is no baseline for Django {django}: make django-baseline DJANGO={django}")
    output = tmp_path / "output"
    try:
        report = run_django(baseline.about["django"], way, ["--exclude-tag=sleeps", *labels.split()], output=output)
    except NoInterpreter as missing:
        pytest.skip(str(missing))
    verdict = compare(report, baseline)
    print(describe(report, baseline, verdict))
    assert verdict.passed, describe(report, baseline, verdict) + "\n" + output.read_text()[-5000:]
    return report
