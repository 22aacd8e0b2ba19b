"""``python -m tests.queries.journeys``: copy and convert random rows, and print the values that are lost."""

from __future__ import annotations

import argparse
import sys

import django
from django.conf import settings
from django.db import connections

from django_raftsqlite.core.node.registry import close_nodes
from tests.support.postgresql import running_postgresql
from tests.support.scratch import scratch_folder


def _run(seeds: range) -> int:
    from . import site

    site.create_tables()
    journeys = sorted({seed // site.SEEDS_PER_JOURNEY for seed in seeds})
    faults = [fault for journey in journeys for fault in site.faults_of(journey)]
    print(*faults, f"{len(journeys) * site.SEEDS_PER_JOURNEY} seeds; {len(faults)} faults", sep="\n")
    return int(bool(faults))


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.queries.journeys", description=__doc__)
    parser.add_argument("--seeds", type=int, default=5000, help="how many; default: %(default)s")
    parser.add_argument("--start", type=int, default=0, help="the first seed; default: %(default)s")
    parser.add_argument("--seed", type=int, help="only this seed, and those that travel with it")
    options = parser.parse_args()
    start, count = (options.start, options.seeds) if options.seed is None else (options.seed, 1)
    with running_postgresql() as server, scratch_folder() as folder:
        settings.configure(
            USE_TZ=True,
            DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
            INSTALLED_APPS=["django_raftsqlite", "django.contrib.contenttypes", "tests.queries.journeys"],
            DATABASES={
                "default": {"ENGINE": "django_raftsqlite", "NAME": folder / "db.sqlite3"},
                "plain": {"ENGINE": "django.db.backends.sqlite3", "NAME": folder / "plain.sqlite3"},
                "pg": server.new_database(),
            },
        )
        django.setup()
        try:
            return _run(range(start, start + count))
        finally:
            connections.close_all()
            close_nodes()


if __name__ == "__main__":
    sys.exit(main())
