"""``python -m tests.django_suite.postgres_tests``: Django's own tests of django.contrib.postgres, on this backend.

They run from a temporary copy without the guards that skip other vendors. Tests that need no database stay skipped.
"""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import tomllib
from fnmatch import fnmatchcase
from pathlib import Path

from .environment import ROOT, SERIES, Environment, Missing, find_interpreter, own_dependencies
from .suite import Way, run_tests
from .verdict import Report, tested_version

MODULES = ("array", "aggregates", "search", "trigram", "unaccent")
FEWEST_PASSES = 200

_NO_DATABASE = "PostgreSQL specific tests"
_GUARD = f'@unittest.skipUnless(connection.vendor == "postgresql", "{_NO_DATABASE}")\n'

REASONS: dict[str, tuple[str, ...]] = {
    "the statistical aggregates are refused": ("aggregates.TestStatisticsAggregate.*",),
    "ranges are refused": ("*.test_other_array_types", "*.test_jsonb_agg_key_index_transforms"),
    "the test writes PostgreSQL's own SQL": (
        "*.test_grouping_by_annotations_with_array_field_param",
        "*.test_index_transform_expression",
        "*.test_slice_transform_expression",
        "*.test_ordering_isnt_cleared_for_array_subquery",
        "*.test_unaccent_with_conforming_strings_off",
    ),
    "the test expects PostgreSQL's second index for LIKE": ("*.test_adding_arrayfield_with_index",),
    "passes alone, but the test of LIKE leaves its migration applied": ("*.test_adding_field_with_default",),
    "the test expects one order of equal rows": ("array.TestQuerying.test_order_by_index",),
}
"""For each reason, the patterns of the tests that cannot pass."""


def _without_guards(folder: Path) -> None:
    """Let the copy's models and tests use any vendor."""
    for path in folder.rglob("*.py"):
        text = path.read_text()
        text = text.replace('required_db_vendor = "postgresql"', "required_db_vendor = None")
        text = text.replace('"required_db_vendor": "postgresql"', '"required_db_vendor": None')
        text = text.replace(", db_default=(5, 10)", "")  # of a range
        text = text.replace("SHOW default_text_search_config", "SELECT 'pg_catalog.english'")
        blocks = text.split(_GUARD)
        kept = [_GUARD * ("SimpleTestCase):" in block.partition("\n    ")[0]) + block for block in blocks[1:]]
        path.write_text("".join([blocks[0], *kept]))


def run(django: str, labels: list[str]) -> Report:
    """Run the tests of one series of Django. Raise Missing if a prerequisite is unavailable."""
    environment = Environment(find_interpreter(None, django), f"postgres{django}")
    environment.make()
    version = tested_version(django)
    source = environment.sdist("Django", version) / "tests"
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    environment.install([f"Django=={version}", *own_dependencies(), "psycopg[binary]", *extras.get("search", ())])
    environment.install_package()
    with tempfile.TemporaryDirectory(prefix="postgres-tests-") as name:
        copy = Path(name)
        for file in ("runtests.py", "urls.py"):
            shutil.copy(source / file, copy)
        for folder in ("postgres_tests", "forms_tests"):
            shutil.copytree(source / folder, copy / folder)
        _without_guards(copy / "postgres_tests")
        # The system checks would refuse the models of ranges and hstore. The runner overwrites that setting.
        runner = copy / "runtests.py"
        silenced = "SILENCED_SYSTEM_CHECKS = ["
        runner.write_text(runner.read_text().replace(silenced, f'{silenced}"raftsqlite.E033",'))
        (copy / "settings.py").write_text("from raftsuite.settings import *\n")
        command = ["runtests.py", "--settings=settings", "--parallel=1", "--noinput", "-v0"]
        command += [f"postgres_tests.test_{label}" for label in labels]
        return run_tests(environment, command, copy, Way(setup="postgresql"))


def judge(report: Report, *, whole: bool) -> bool:
    """Print the number of passes and the reason for each other test, and return whether all is as it should be."""
    skipped = {name: reason for name, reason in report["skipped"].items() if reason != _NO_DATABASE}
    total = report["tests"] - (len(report["skipped"]) - len(skipped))
    others: dict[str, set[str]] = {}
    for name in (*report["failures"], *report["errors"]):
        test = name.partition(" ")[0].removeprefix("postgres_tests.test_")
        found = (reason for reason, patterns in REASONS.items() if any(fnmatchcase(test, each) for each in patterns))
        others.setdefault(next(found, "UNEXPLAINED"), set()).add(test)
    for name, reason in [
        *skipped.items(),
        *((name, "fails on PostgreSQL too") for name in report["expected_failures"]),
    ]:
        others.setdefault(reason, set()).add(name.removeprefix("postgres_tests.test_"))
    for reason, tests in sorted(others.items()):
        print(f"{len(tests)}: {reason}", *sorted(tests), sep="\n    ")
    passed = total - sum(map(len, others.values()))
    print(f"Django {report['django']}: {passed} of the {total} tests with a database pass")
    complete = report["ran"] >= total and not report["unexpected_successes"]
    return complete and "UNEXPLAINED" not in others and (passed >= FEWEST_PASSES or not whole)


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.django_suite.postgres_tests", description=__doc__)
    parser.add_argument("--django", default=SERIES[0], choices=SERIES, help="default: %(default)s")
    parser.add_argument("labels", nargs="*", help=f"such as array.TestQuerying; default: {' '.join(MODULES)}")
    options = parser.parse_args()
    try:
        report = run(options.django, options.labels or list(MODULES))
    except Missing as error:
        sys.exit(str(error))
    return 0 if judge(report, whole=not options.labels) else 1


if __name__ == "__main__":
    sys.exit(main())
