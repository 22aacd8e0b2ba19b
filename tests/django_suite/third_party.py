"""``python -m tests.django_suite.third_party``: suites of packages that use the ORM, on our engine and on sqlite3.

Each is run from its source distribution through the overlay: the engine of ``DATABASES`` is the only difference, and
the results of the two runs are compared. Tests that only make sense on our engine run once, and must all pass.
"""

from __future__ import annotations

import argparse
import sys
from dataclasses import dataclass
from pathlib import Path

from .environment import Environment, Missing, find_interpreter, own_dependencies
from .suite import ONE_NODE, SQLITE3, run_tests
from .verdict import Baseline, compare, describe

HERE = Path(__file__).resolve().parent
PYTEST = ("-m", "pytest", "-q", "-p", "raftsuite.pytest_plugin", "-p", "no:cacheprovider")


@dataclass(frozen=True, slots=True)
class Package:
    """A release of a third-party package, with the requirements of its tests and the command that runs the tests.

    ``lacking`` is a folder with modules that the tests import but the source distribution omits. ``django`` is the
    oldest series that both the package and this backend support. If ``compared`` is false, the tests run only on our
    engine.
    """

    project: str
    archive: str
    version: str
    requirements: tuple[str, ...]
    command: tuple[str, ...]
    lacking: Path | None = None
    django: str = "5.2"
    compared: bool = True


PACKAGES = {
    "djangorestframework": Package(
        "djangorestframework",
        "djangorestframework",
        "3.18.3",
        (
            "pytest",
            "pytest-django",
            "dj-database-url",
            "markdown",
            "inflection",
            "pyyaml",
            "uritemplate",
            "requests",
            "django-guardian<3.6",
        ),
        (*PYTEST, "tests"),
    ),
    "django-filter": Package(
        "django-filter",
        "django_filter",
        "26.2",
        ("djangorestframework==3.18.3", "django-crispy-forms", "pytz"),
        ("-m", "django", "test", "--settings=raftsuite.django_filter_settings", "--noinput", "-v0", "tests"),
    ),
    "django-tasks-db": Package(
        "django-tasks-db",
        "django_tasks_db",
        "0.13.0",
        ("django-tasks>=0.12", "django-stubs-ext", "typing_extensions"),
        ("-m", "django", "test", "--settings=tests.settings", "--noinput", "-v0", "tests.tests"),
        HERE / "django_tasks_db",
    ),
    "django-database-task": Package(
        "django-database-task",
        "django_database_task",
        "0.6.0",
        ("pytest", "pytest-django"),
        (*PYTEST, "-q", "--import-mode=importlib", "tests"),
        HERE / "django_database_task",
        django="6.0",
    ),
    "django-q2": Package(
        "django-q2",
        "django_q2",
        "1.11.1",
        ("pytest", "pytest-django", "pytest-timeout", "django-q2==1.11.1", "blessed", "croniter", "psutil"),
        (
            *PYTEST,
            "-p",
            "raftsuite.django_q2_plugin",
            "--ds=raftsuite.django_q2_settings",
            "--timeout=120",
            "--config-file=pyproject.toml",  # This file has no section for pytest, which would find ours.
            "django_q",
        ),
    ),
    "django-celery-beat": Package(
        "django-celery-beat",
        "django_celery_beat",
        "2.9.0",
        ("pytest==8.*", "pytest-django", "pytest-timeout", "django-celery-beat==2.9.0", "ephem"),
        (*PYTEST, "-p", "raftsuite.django_celery_beat_plugin", "--ds=raftsuite.django_celery_beat_settings"),
    ),
    "channels-redis": Package(
        "channels-redis",
        "channels_redis",
        "4.3.0",
        ("pytest", "pytest-asyncio", "pytest-timeout", "async-timeout", "channels", "redis"),
        (*PYTEST, "-p", "raftsuite.channels_redis_plugin", "--config-file=setup.cfg", "tests/test_core.py"),
        compared=False,
    ),
    # The source distribution of django-ox has no tests, so our own test runs instead.
    "django-ox": Package(
        "django-ox",
        "django_ox",
        "1.9.1",
        (
            "pytest",
            "pytest-timeout",
            "hypothesis",
            "psutil",
            "networkx",
            "channels",
            "django-tasks-db",
            "django-ox==1.9.1",
        ),
        (*PYTEST, str(HERE / "ox_outage.py")),
        django="6.1",
        compared=False,
    ),
}


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.django_suite.third_party", description=__doc__)
    parser.add_argument("packages", nargs="*", default=list(PACKAGES), metavar="package", help=", ".join(PACKAGES))
    parser.add_argument("--django", help="default: the oldest series that the package supports")
    parser.add_argument("--python", help="default: the oldest that fits and that is there")
    options = parser.parse_args()
    try:
        passed = [_run(PACKAGES[name], options.django, options.python) for name in options.packages]
        return 0 if all(passed) else 1
    except Missing as error:
        sys.exit(str(error))


def _run(package: Package, django: str | None, python: str | None) -> bool:
    django = django or package.django
    environment = Environment(find_interpreter(python, django), f"{package.project}-django{django}")
    environment.make()
    source = environment.sdist(package.project, package.version, name=package.archive)
    environment.install([f"Django=={django}.*", *own_dependencies(), *package.requirements, "tblib"])
    environment.install_package()
    print(f"{package.project} {package.version}", flush=True)
    # The tests import the package from the source distribution, not from an installed copy.
    path = [source, *([package.lacking] if package.lacking else [])]
    if not package.compared:
        report = run_tests(environment, package.command, source, ONE_NODE, path=path)
        passed = report["tests"] > len(report["skipped"]) and not report["failures"] and not report["errors"]
        print("PASS" if passed else "FAIL: the tests above", flush=True)
        return passed
    theirs = run_tests(environment, package.command, source, SQLITE3, path=path)
    ours = run_tests(environment, package.command, source, ONE_NODE, path=path)
    baseline = Baseline.of(theirs)
    verdict = compare(ours, baseline)
    print(describe(ours, baseline, verdict), flush=True)
    return verdict.passed


if __name__ == "__main__":
    sys.exit(main())
