"""Interrupt a job once for each seed, in both setups, in a hosting and in an attached process."""

from __future__ import annotations

import argparse
import gc
import logging
import os
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from functools import cache
from random import Random

import django
from django.conf import settings

from tests.support.deadlines import scaled
from tests.support.setups import RECOMMENDED

from .points import GeventTimeout, Points


class SoftTimeLimit(Exception):
    pass


CLASSES = (SoftTimeLimit, KeyboardInterrupt, TimeoutError, RuntimeError)
DJANGOS_WINDOWS = ("DatabaseWrapper.set_autocommit:", "ErrorWrapper.__exit__:")
"""If one of these is interrupted at its start, Django may leave autocommit off, or its cursor open."""


def main(folder: str) -> int:
    dropped: list[BaseException | None] = []
    sys.unraisablehook = lambda unraisable: dropped.append(unraisable.exc_value)
    logging.disable()
    settings.configure(INSTALLED_APPS=[__package__], DEFAULT_AUTO_FIELD="django.db.models.AutoField")
    django.setup()
    from django.db import connections

    from .sites import PHASES, InterruptedDatabase

    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=100)
    parser.add_argument("--start", type=int, default=0)
    parser.add_argument("--phases", nargs="+", choices=PHASES, default=PHASES)
    parser.add_argument("--within", default="", help="only points in files whose path has this text")
    parser.add_argument("--gevent", action="store_true", help="raise gevent's Timeout in a wait instead")
    options, outcomes, stack = parser.parse_args(), Counter[str](), ExitStack()
    sites: dict[tuple[str, bool], InterruptedDatabase] = {}

    def new_site(setup: str, hosts: bool) -> InterruptedDatabase:
        alias = f"site{len(connections.settings)}"
        connections.settings[alias] = connections.settings["default"] | {
            "ENGINE": "django_raftsqlite",
            "NAME": f"{folder}/{alias}.sqlite3",
            "OPTIONS": {**RECOMMENDED[setup], "host": hosts, "timeout": scaled(3)},
        }
        return InterruptedDatabase(alias, stack)

    @cache
    def rehearsal(kind: tuple[str, bool], phase: str) -> list:
        for _ in range(2):  # the first run fills the caches
            if error := sites[kind].run(phase, points := Points(), visited=True):
                raise error
            sites[kind].check(phase, failed=False)
        return [each for each in points.passed.items() if options.within in each[0][0].co_filename]

    gc.disable()  # an idle worker may never collect
    for seed in range(options.start, options.start + options.seeds):
        random = Random(seed)
        kind = random.choice(["postgresql", "postgresql", "sqlite"]), random.random() < 0.7 and not options.gevent
        site = sites[kind] = sites.get(kind) or new_site(*kind)
        phase = random.choice(options.phases)
        if options.gevent:
            thrown = random.choice([None, TimeoutError(), SoftTimeLimit(), OSError()])
            points: Points = GeventTimeout(0.02 * random.random() ** 2, thrown)
        elif passed := rehearsal(kind, phase):
            target, count = random.choice(passed)
            points = Points(target, random.randint(1, count), random.choice(CLASSES)())
        else:
            continue
        error = site.run(phase, points, visited=random.random() < 0.7)  # keeps the traceback alive
        outcome = "dropped by a finalizer" if points.error in dropped else "raised" if points.stack else "not reached"
        try:
            assert error is (points.error if outcome == "raised" else None), f"the job got {error!r}"
            if error is not None and points.stack[0].startswith(DJANGOS_WINDOWS):
                outcome = "raised where Django does not clean up"
                site.connection.close()
                site.connection.connect()
            site.check(phase, failed=error is not None)
        except Exception as failure:
            outcome = "FAILED"
            print(f"seed {seed}: {kind}, {phase}, {points.error!r}: {failure!r:.200}", flush=True)
            print("    at", " < ".join(points.stack[:7]), flush=True)
            del sites[kind]
        outcomes[outcome] += 1
        gc.collect(1)
    print(", ".join(f"{count} {outcome}" for outcome, count in outcomes.most_common()), flush=True)
    if not outcomes["FAILED"]:
        stack.close()
    return int(bool(outcomes["FAILED"] or not outcomes["raised"]))


if __name__ == "__main__":
    with tempfile.TemporaryDirectory(prefix="interruptions-", ignore_cleanup_errors=True) as temporary:
        status = main(temporary)
    os._exit(status)  # a harmed node may never close
