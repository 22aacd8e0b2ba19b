"""Runs seeds of the model of backups: ``python -m tests.models.backups --seeds 5000``."""

from __future__ import annotations

import argparse
import atexit
import logging
import shutil
import sys
import tempfile
from collections import Counter

import django
from django.conf import settings


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="how many seeds")
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--seed", type=int, help="only this seed and those that it builds on, with their steps")
    parser.add_argument("--keep-going", action="store_true", help="count the failures by their rule")
    parser.add_argument("--without", nargs="+", default=[], metavar="STEP", help="leave these steps out")
    parser.add_argument("--only", nargs="+", metavar="STEP", help="take only these steps")
    options = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="raftsqlite-model-")
    atexit.register(shutil.rmtree, folder, ignore_errors=True)  # before the nodes, so that it runs after they close
    settings.configure(
        SECRET_KEY="invented",
        USE_TZ=True,
        INSTALLED_APPS=["django_raftsqlite"],
        DATABASES={"default": {"ENGINE": "django_raftsqlite", "NAME": f"{folder}/db.sqlite3"}},
        STORAGES={"backups": {"BACKEND": "tests.models.backups.bucket.Bucket"}},
    )
    django.setup()
    logging.disable(logging.CRITICAL)
    from .histories import STEPS, run  # needs the settings

    if unknown := {*options.without, *(options.only or ())} - STEPS.keys():
        parser.error(f"there is no step {', '.join(sorted(unknown))}; these exist: {', '.join(STEPS)}")
    for step in {*options.without, *(STEPS.keys() - set(options.only or STEPS))}:
        del STEPS[step]

    first, count = (options.start, options.seeds) if options.seed is None else (options.seed, 1)
    done: Counter[str] = Counter()
    broken: Counter[str] = Counter()
    for seed, failure in run(range(first, first + count), done, verbose=options.seed is not None):
        print(f"seed {seed}: {failure}", flush=True)
        broken[failure.rule] += 1
        if not options.keep_going:
            break
    print(f"{count} seeds; done: {dict(sorted(done.items()))}; broken rules: {dict(broken)}")
    return 1 if broken else 0


if __name__ == "__main__":
    sys.exit(main())
