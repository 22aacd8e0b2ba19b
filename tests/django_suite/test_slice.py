"""A choice of Django's own tests, three ways and in both setups; `make django-suite` runs all of them."""

from __future__ import annotations

from dataclasses import replace
from itertools import product
from pathlib import Path
from typing import Any

import pytest

from tests.support import setups
from tests.support.marks import soak

from .compatibility import excused
from .environment import NoInterpreter
from .suite import ATTACHED, FOLLOWER, ONE_NODE, Way, run_django
from .verdict import Baseline, Report, compare, describe

# What touches a database most, for its time: transactions, schema changes, introspection, fixtures, bulk writes. And
# our cache backend, by Django's tests of such: they need the models of its `cache`, which a label of it installs.
LABELS = """
backends basic bulk_create constraints custom_pk dbshell delete fixtures force_insert_update get_or_create inspectdb
introspection m2m_through_regress many_to_many multiple_database queries raw_query schema select_for_update
transaction_hooks transactions update update_only_fields test_utils.tests.AssertNumQueriesUponConnectionTests
cache.tests.CacheHandlerTest raftsuite.cache_tests.GroupCacheTests raftsuite.cache_tests.LastTests
"""
FEW_LABELS = "basic bulk_create custom_pk delete get_or_create raw_query transaction_hooks transactions update"
MORE_LABELS = "aggregation db_functions expressions lookup migrations model_fields queries"


def _case(way: Way, setup: str, django: str, labels: str, *, in_ci: bool = False) -> Any:
    way, part = replace(way, setup=setup), {LABELS: "", FEW_LABELS: "writes, ", MORE_LABELS: "queries, "}[labels]
    return (pytest.param if in_ci else soak)(way, django, labels, id=f"Django {django}, {part}{way}")


# Those in CI share one version of Django, because its environment takes a minute to install.
RUNS = [
    *(
        _case(way, setup, django, LABELS)
        for django, way, setup in product(("5.2", "6.1"), (ONE_NODE, FOLLOWER, ATTACHED), setups.RECOMMENDED)
    ),
    _case(ONE_NODE, "postgresql", "6.1", FEW_LABELS, in_ci=True),
    _case(FOLLOWER, "sqlite", "6.1", FEW_LABELS, in_ci=True),
    _case(ONE_NODE, "sqlite", "5.2", MORE_LABELS),
    _case(ONE_NODE, "postgresql", "5.2", MORE_LABELS),
]


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("way", "django", "labels"), RUNS)
def test_no_test_of_django_differs_from_the_built_in_backend(
    way: Way, django: str, labels: str, tmp_path: Path
) -> None:
    """What passes on django.db.backends.sqlite3 passes here, and what runs there runs here; on a follower every write
    goes through the network and the nodes' files are equal after each class of tests that commits."""
    report = _run_without_a_difference(way, django, labels, tmp_path)
    assert report["ran"] > (300 if labels == FEW_LABELS else 800)
    assert bool(report["compared"]) == (way.attached or way.nodes > 1)


@pytest.mark.timeout(600)
@pytest.mark.parametrize(("way", "django"), [(FOLLOWER, "6.1"), soak(ATTACHED, "5.2")], ids=str)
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
    if way.setup == "postgresql":
        verdict = excused(verdict)
    print(describe(report, baseline, verdict))
    assert verdict.passed, describe(report, baseline, verdict) + "\n" + output.read_text()[-5000:]
    return report
