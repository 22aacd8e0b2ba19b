"""``python -m tests.django_suite.orm_packages``: suites of packages that extend the ORM, beside PostgreSQL.

Each suite runs unedited on PostgreSQL, and on our engine with ``"compatibility": "postgresql"``. A test that fails
or is skipped only here must be explained below, and an explanation that fits no test is a failure too.
"""

from __future__ import annotations

import argparse
import json
import sys
from dataclasses import dataclass, field

from tests.support.postgresql import Postgresql, installed_programs, running_postgresql

from .environment import Environment, Missing, debian_source, find_interpreter, own_dependencies
from .suite import Way, run_tests
from .third_party import PYTEST
from .verdict import Baseline, Report, compare

UNITTEST = ("-m", "django", "test", "--noinput")
PLAIN_PYTEST = (*PYTEST, "--config-file=/dev/null", "--rootdir=.", "--confcutdir=.", "--tb=short")
REQUIREMENTS = """
    Django==5.2.* psycopg[binary] pytest pytest-django django-cte==4.0.0 dj-database-url django-crispy-forms
    django-js-asset django-stubs-ext djangorestframework model-bakery parameterized pillow pytz time-machine
"""


@dataclass(frozen=True, slots=True)
class Package:
    """A release, the file with its tests' settings, and the command that runs the tests.

    ``debian`` names Debian's source package, if the archive on PyPI lacks the tests. ``path`` has more folders to
    import from. ``explained`` maps a part of a test's name, or of its reason to skip, to why it differs here.
    """

    version: str
    settings: str
    command: tuple[str, ...]
    debian: str = ""
    path: tuple[str, ...] = ()
    explained: dict[str, str] = field(default_factory=dict)


PACKAGES = {
    # Debian has only these older tests. With Python's option -P, they import the release in REQUIREMENTS.
    "django-cte": Package(
        "1.3.3",
        "tests/settings.py",
        ("-P", *PLAIN_PYTEST, "-p", "raftsuite.django_cte_plugin", "tests"),
        "django-cte",
    ),
    "django-tree-queries": Package(
        "0.19", "tests/testapp/settings.py", (*UNITTEST, "testapp"), "python-django-tree-queries", path=("tests",)
    ),
    "django-filter": Package("26.2", "tests/settings.py", (*UNITTEST, "tests")),
    "django-model-utils": Package(
        "5.0.0",
        "tests/settings.py",
        (*PLAIN_PYTEST, "tests"),
        explained={"::JoinManagerTest::": "join() sends four raw statements at once, which SQLite refuses"},
    ),
    "django-modeltranslation": Package(
        "0.20.6",
        "modeltranslation/tests/settings.py",
        (*PLAIN_PYTEST, "-o", "python_files=test*.py", "modeltranslation/tests"),
    ),
    "django-ordered-model": Package(
        "3.7.4", "tests/settings.py", (*UNITTEST, "tests"), "python-django-ordered-model"
    ),
    "django-polymorphic": Package(
        "4.0.0",
        "polymorphic_test_settings.py",
        (*PLAIN_PYTEST, "polymorphic/tests"),
        "django-polymorphic",
        explained={
            "::test_non_polymorphic_parent": "we enforce the model's max_length, 22, but its migration has 255"
        },
    ),
    "django-safedelete": Package(
        "1.5.0", "safedelete/tests/settings.py", (*PLAIN_PYTEST, "--no-migrations", "safedelete")
    ),
    "django-taggit": Package("6.1.0", "tests/settings.py", (*UNITTEST, "tests"), "django-taggit"),
    # The test that is left out uses no database, and fails by its clock on a busy machine.
    "django-treebeard": Package(
        "7.0.3", "tests/settings.py", (*PLAIN_PYTEST, "-k", "not test_large_string", "tests")
    ),
}


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.django_suite.orm_packages", description=__doc__)
    parser.add_argument("packages", nargs="*", default=list(PACKAGES), metavar="package", help=", ".join(PACKAGES))
    names = parser.parse_args().packages
    if unknown := set(names) - set(PACKAGES):
        parser.error(f"unknown: {', '.join(unknown)}; choose from {', '.join(PACKAGES)}")
    if installed_programs() is None:
        sys.exit("PostgreSQL is not installed")
    try:
        environment = Environment(find_interpreter(None, "5.2"), "orm-packages")
        environment.make()
        environment.install([*own_dependencies(), *REQUIREMENTS.split()])
        environment.install_package()
        with running_postgresql() as server:
            passed = [judge(name, PACKAGES[name].explained, *_run(name, environment, server)) for name in names]
    except Missing as error:
        sys.exit(str(error))
    print("PASS" if all(passed) else f"FAIL: the suites' output is in {environment.folder}/*.log")
    return 0 if all(passed) else 1


def _run(name: str, environment: Environment, server: Postgresql) -> list[Report]:
    """Run a suite on PostgreSQL, and then on our engine."""
    package = PACKAGES[name]
    if package.debian:
        source = debian_source(package.debian, package.version)
    else:
        source = environment.sdist(name, package.version, name=name.replace("-", "_"))
    variables = {
        "DJANGO_SETTINGS_MODULE": "raftsuite.package_settings",
        "RAFTSUITE_SETTINGS": str(source / package.settings),
        "RAFTSUITE_POSTGRESQL": json.dumps(server.new_database("en_US.UTF-8")),
    }
    reports, path = [], [source / each for each in package.path]
    for way in (Way("postgresql"), Way(setup="postgresql")):
        log = environment.folder / f"{name}-{way.engine}.log"
        reports.append(run_tests(environment, package.command, source, way, output=log, path=path, more=variables))
    return reports


def judge(name: str, explained: dict[str, str], theirs: Report, ours: Report) -> bool:
    """Print the result of a suite, and return whether it really ran, and differs exactly as explained."""
    baseline = Baseline.of(theirs)
    differing = [f"{kind}: {test}" for kind, tests in compare(ours, baseline).differences.items() for test in tests]
    faults = [line for line in differing if not any(part in line for part in explained)]
    faults += [f"no longer differs: {part}" for part in explained if not any(part in line for line in differing)]
    if (theirs["engine"], ours["engine"]) != ("django.db.backends.postgresql", "django_raftsqlite"):
        faults.append(f"the suite chose its own engine, {ours['engine']}")
    if ours["ran"] != theirs["ran"] or 10 * len(baseline.failing) >= theirs["ran"]:
        faults.append(f"the suite is not set up properly: {ours['ran']} tests ran here")
    print(
        f"{name}: {theirs['ran']} tests; on PostgreSQL, {len(baseline.failing)} fail and {len(baseline.skipped)} are "
        f"skipped; {len(differing)} differ here",
        *(f"  {part}: {why}" for part, why in explained.items()),
        *(f"  UNEXPLAINED: {line}" for line in faults),
        sep="\n",
        flush=True,
    )
    return not faults


if __name__ == "__main__":
    sys.exit(main())
