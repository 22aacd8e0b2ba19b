"""A pytest plugin that turns a skip into a failure, so that a missing program cannot hide tests from CI."""

from __future__ import annotations

from collections.abc import Generator
from typing import Any

import pytest

VARIABLE = "RAFTSQLITE_NO_SKIPS"
"""If it is set, tests/conftest.py loads this plugin."""


def _fail(report: pytest.TestReport | pytest.CollectReport) -> None:
    *_, reason = report.longrepr
    report.outcome = "failed"
    report.longrepr = (
        f"{reason}\n{VARIABLE} forbids skips. Install what the test needs in .ci/prepare. "
        "If that is impossible, mark the test `may_skip`."
    )


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, pytest.TestReport]:
    report = yield
    if report.skipped and not hasattr(report, "wasxfail") and not item.get_closest_marker("may_skip"):
        _fail(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, Any, pytest.CollectReport]:
    report = yield
    if report.skipped:
        _fail(report)
    return report
