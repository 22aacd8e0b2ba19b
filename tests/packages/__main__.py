"""``python -m tests.packages [PACKAGE ...]``: installs the tried releases, and runs their trials."""

from __future__ import annotations

import argparse
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from benchmarks.common.redis import redis
from django_raftsqlite.ops.packages.table import PACKAGES
from tests.django_suite.environment import Environment, Missing, find_interpreter, own_dependencies
from tests.support.postgresql import installed_programs, running_postgresql

from .project import Bench
from .trials import all_trials
from .verdict import faults

HELPERS = """
    Django==5.2.* psycopg[binary] django-tasks whitenoise opentelemetry-api==1.46.2 opentelemetry-sdk==1.46.2
    opentelemetry-instrumentation==0.67b2 opentelemetry-instrumentation-dbapi==0.67b2
    opentelemetry-semantic-conventions==0.67b2
"""


def main() -> int:
    rows = {each.name: each for each in PACKAGES}
    parser = argparse.ArgumentParser("python -m tests.packages", description=__doc__)
    parser.add_argument("packages", nargs="*", default=list(rows), metavar="package", help=", ".join(rows))
    parser.add_argument("--verbose", action="store_true", help="print PostgreSQL's answers")
    options = parser.parse_args()
    if unknown := set(options.packages) - set(rows):
        parser.error(f"unknown: {', '.join(unknown)}; choose from {', '.join(rows)}")
    if installed_programs() is None:
        sys.exit("PostgreSQL is not installed")
    try:
        environment = install()
    except Missing as error:
        sys.exit(str(error))
    failed = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="raftsqlite-packages-")))
        bench = Bench(environment, folder, stack.enter_context(running_postgresql()))
        if any("REDIS_PORT" in all_trials()[name].settings for name in options.packages):
            bench.variables["REDIS_PORT"] = str(stack.enter_context(redis(folder)))
        for package in (rows[name] for name in options.packages):
            found = faults(package, bench, print if options.verbose else lambda _: None)
            print(f"{package.name} {package.version}: {'FAIL' if found else package.result}", *found, sep="\n  ")
            sys.stdout.flush()
            failed += [package.name] if found else []
    print(f"FAIL: {' '.join(failed)}" if failed else "PASS")
    return 1 if failed else 0


def install() -> Environment:
    """Install all releases into one environment. Those that conflict with others get a folder each."""
    trials = all_trials()
    pins = {each.name: f"{each.name}=={each.version}" for each in PACKAGES}
    environment = Environment(find_interpreter(None, "5.2"), "packages")
    environment.make()
    together = [pin for name, pin in pins.items() if not trials[name].apart]
    environment.install([*own_dependencies(), *HELPERS.split(), *together])
    for package in (each for each in PACKAGES if trials[each.name].apart):
        if not (folder := Bench.folder_of(package, environment)).exists():
            wanted = [pins[package.name], *trials[package.name].beside]
            environment.pip("install", "--no-deps", "--target", folder, *wanted)
    return environment


if __name__ == "__main__":
    sys.exit(main())
