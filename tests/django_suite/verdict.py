"""The comparison of a test run on our engine with a run on the built-in SQLite backend."""

from __future__ import annotations

import json
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

FOLDER = Path(__file__).resolve().parent / "baseline"

Report = dict[str, Any]

# Django's own tests give these reasons for a skip. Each reflects this backend's design, not a missing feature.
OWN_SKIPS = frozenset(
    {
        # These tests expect an older SQLite's error. APSW bundles a newer SQLite than the standard library may have.
        "Database has feature(s) supports_aggregate_order_by_clause",
        # These tests cover the lock on a connection that threads share. Here each thread has a connection to a file.
        "Only connections to in-memory SQLite databases are passed to the server thread.",
    }
)


@dataclass(frozen=True, slots=True)
class Baseline:
    """The results of a complete run on ``django.db.backends.sqlite3``.

    The three sets name the tests that failed (errors included), were skipped, or were expected to fail. ``about``
    holds the versions, the number of tests and the duration.
    """

    about: dict[str, Any]
    failing: frozenset[str]
    skipped: frozenset[str]
    expected: frozenset[str]

    @classmethod
    def of(cls, report: Report) -> Baseline:
        about = {key: report[key] for key in ("django", "python", "sqlite", "tests", "seconds")}
        return cls(
            about,
            frozenset(report["failures"]) | frozenset(report["errors"]),
            frozenset(report["skipped"]),
            frozenset(report["expected_failures"]),
        )

    @classmethod
    def read(cls, name: str) -> Baseline:
        """Load the committed baseline called ``name``. Raise FileNotFoundError if there is none."""
        data = json.loads((FOLDER / f"{name}.json").read_text())
        return cls(data["about"], *(_flat(data[key]) for key in ("failing", "skipped", "expected")))

    def write(self, name: str) -> Path:
        path = FOLDER / f"{name}.json"
        data = {
            "about": self.about,
            "failing": _nested(self.failing),
            "skipped": _nested(self.skipped),
            "expected": _nested(self.expected),
        }
        FOLDER.mkdir(exist_ok=True)
        path.write_text(json.dumps(data, indent=0) + "\n")
        return path


def tested_version(django: str) -> str:
    """Return the patch release that a series' baseline was made with, or ``django`` if there is no such baseline."""
    try:
        return str(Baseline.read(django).about["django"])
    except FileNotFoundError:
        return django


def _nested(names: frozenset[str]) -> dict[str, str]:
    """Group test names by class, with one tab-separated string for each class, to keep the files small."""
    nested: dict[str, list[str]] = {}
    for name in sorted(names):
        plain, space, parameters = name.partition(" ")
        case, _, test = plain.rpartition(".")
        nested.setdefault(case, []).append(test + space + parameters)
    return {case: "\t".join(tests) for case, tests in nested.items()}


def _flat(nested: dict[str, str]) -> frozenset[str]:
    return frozenset(
        f"{case}.{test}" if case else test for case, tests in nested.items() for test in tests.split("\t")
    )


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of comparing a run with a baseline.

    ``differences`` names the tests that differ, by kind of difference. ``listed`` names the tests that were skipped
    for an accepted reason, by reason. The accepted reasons come from ``features.py`` and :data:`OWN_SKIPS`.
    """

    differences: dict[str, list[str]] = field(default_factory=dict)
    listed: dict[str, list[str]] = field(default_factory=dict)

    @property
    def passed(self) -> bool:
        return not any(self.differences.values())


def compare(report: Report, baseline: Baseline) -> Verdict:
    """Compare a complete or partial run with the baseline, and return the verdict."""
    skipped: dict[str, str] = report["skipped"]
    own = OWN_SKIPS | set(report["own_reasons"])
    listed: dict[str, list[str]] = {}
    for name, reason in skipped.items():
        if reason in own:
            listed.setdefault(reason, []).append(name)
    allowed = baseline.failing
    return Verdict(
        {
            "fails": [name for name in report["failures"] if name not in allowed],
            "ends with an error": [name for name in report["errors"] if name not in allowed],
            "is skipped": [
                f"{name} ({reason})"
                for name, reason in sorted(skipped.items())
                if name not in baseline.skipped and reason not in own
            ],
            "is expected to fail": [name for name in report["expected_failures"] if name not in baseline.expected],
            "passes, which is unexpected": list(report["unexpected_successes"]),
        },
        listed,
    )


def describe(report: Report, baseline: Baseline, verdict: Verdict) -> str:
    """Return a readable summary of the run and the verdict."""
    lines = [
        f"{report['engine']}: Django {report['django']}, Python {report['python']}, SQLite {report['sqlite']}: "
        f"{report['tests']} tests in {report['seconds']:g} s; {len(report['failures'])} failures, "
        f"{len(report['errors'])} errors, {len(report['skipped'])} skipped, "
        f"{len(report['expected_failures'])} expected failures",
        f"compared with django.db.backends.sqlite3 ({len(baseline.failing)} failing, {len(baseline.skipped)} skipped "
        f"of {baseline.about['tests']})",
    ]
    if report["compared"]:
        lines.append(f"the nodes' files were compared {report['compared']} times")
    lines += [f"  listed: {reason}: {', '.join(names)}" for reason, names in sorted(verdict.listed.items())]
    for kind, names in verdict.differences.items():
        lines += [f"  {kind} here only: {name}" for name in names]
    lines.append("PASS: no difference" if verdict.passed else "FAIL: the differences above")
    return "\n".join(lines)
