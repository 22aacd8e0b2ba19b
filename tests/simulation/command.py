"""``python -m tests.simulation``: runs seeds, and shrinks those that fail."""

from __future__ import annotations

import argparse
import gc
import multiprocessing
import os
import sys
import time
from collections.abc import Callable, Iterator
from functools import partial

from . import scenario as scenarios
from .scenario import Scenario
from .shrink import shrink
from .simulation import Report, run

Make = Callable[[int], Scenario]

SHOWN = 200
"""The number of lines that are printed from the end of a failing seed's trace without --trace."""
SEEDS_PER_PROCESS = 50
"""The number of seeds after which a process is replaced, because each run leaves some megabytes behind."""

_COUNTED = (
    "done",
    "failed",
    "unknown",
    "reads",
    "leased",
    "early",
    "entries",
    "elections",
    "snapshots",
    "changes",
    "lost_in_elections",
    "lost_in_changes",
    "healed",
    "stuck",
    "aborted",
    "restores",
    "archived",
    "moments",
    "read_committed",
    "deadlocks",
    "lost_races",
    "switches",
    "differences",
    "unconfirmed",
    "events",
)


def _run(make: Make, seed: int) -> tuple[Report, float]:
    began = time.process_time()
    gc.freeze()  # The garbage collection after each run can then skip the loaded modules.
    report = run(make(seed))
    report.trace, report.log = [], []
    return report, time.process_time() - began


def reports(make: Make, seeds: range, jobs: int) -> Iterator[tuple[Report, float]]:
    """Run the seeds, and yield each report in seed order with the CPU seconds that the run took."""
    if jobs == 1:
        yield from map(partial(_run, make), seeds)
        return
    with multiprocessing.get_context("spawn").Pool(jobs, maxtasksperchild=SEEDS_PER_PROCESS) as pool:
        yield from pool.imap(partial(_run, make), seeds)


def explain(scenario: Scenario, report: Report, *, lines: int = SHOWN, shrinking: bool = True) -> str:
    """Describe a failing seed by the smallest failing scenario found and the end of that scenario's trace."""
    parts = [f"seed {scenario.seed}: {report.violation}"]
    smallest = scenario
    if shrinking and report.violation is not None:
        smallest, tried = shrink(scenario)
        parts.append(f"shrunk in {tried} runs, from {len(scenario.faults)} faults to {len(smallest.faults)}:")
        parts.append(str(smallest).replace(", faults=", ",\n  faults="))
    again = run(smallest, keep_trace=True)
    parts.append(f"{again.violation}, trace {again.digest}; its end:")
    parts += again.trace[-lines:]
    flags = " --shop" * scenario.shop + " --leases" * scenario.leases
    flags = " --lock-manager" if scenario == scenarios.for_lock_manager(scenario.seed) else flags
    flags = " --sqlite-versions" if scenario.differing else flags
    parts.append(f"again: python -m tests.simulation --seed {scenario.seed}{flags} --trace")
    return "\n".join(parts)


def main() -> int:
    """Run the command and return the exit status."""
    if os.environ.get("PYTHONHASHSEED") != "0":
        # A run depends on the iteration order of sets of strings.
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, "-m", "tests.simulation", *sys.argv[1:]])
    parser = argparse.ArgumentParser(prog="python -m tests.simulation", description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="how many; 0: until it fails or is interrupted")
    parser.add_argument("--start", type=int, default=0, help="the first of them")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument("--seed", type=int, help="this one alone, twice, which must give the same trace")
    parser.add_argument("--trace", action="store_true", help="with --seed: print the whole trace")
    parser.add_argument("--no-shrink", action="store_true", help="do not look for a smaller schedule of faults")
    parser.add_argument("--shop", action="store_true", help="mix both isolation levels in every seed")
    parser.add_argument("--leases", action="store_true", help="read under read leases in every seed")
    parser.add_argument("--lock-manager", action="store_true", help="short runs that test the lock manager")
    parser.add_argument("--sqlite-versions", action="store_true", help="members move between versions of SQLite")
    options = parser.parse_args()
    make = partial(scenarios.make, shop=options.shop or None, leases=options.leases or None)
    make = scenarios.for_lock_manager if options.lock_manager else make
    make = scenarios.for_versions if options.sqlite_versions else make
    if options.seed is not None:
        return _one(make(options.seed), trace=options.trace, shrinking=not options.no_shrink)
    end = options.start + (options.seeds or 10**9)
    return _many(make, range(options.start, end), options.jobs, shrinking=not options.no_shrink)


def _one(scenario: Scenario, *, trace: bool, shrinking: bool) -> int:
    report = run(scenario, keep_trace=trace)
    again = run(scenario)
    if trace:
        print("\n".join(report.trace))
    print(_line(report))
    if report.digest != again.digest:
        print(f"NOT REPRODUCED: {report.digest} and {again.digest}")
        return 1
    print(f"trace {report.digest}, twice")
    if report.violation is None:
        return 0
    if shrinking:
        print(explain(scenario, report))
    return 1


def _many(make: Make, seeds: range, jobs: int, *, shrinking: bool) -> int:
    began = time.perf_counter()
    totals = dict.fromkeys(_COUNTED, 0)
    seconds, count = 0.0, 0
    failures: list[Report] = []
    try:
        for report, took in reports(make, seeds, jobs):
            count += 1
            seconds += took
            for name in totals:
                totals[name] += getattr(report, name)
            if report.violation is not None:
                failures.append(report)
                print(_line(report), flush=True)
                if len(seeds) > 10**8:
                    break
            elif count % 100 == 0:
                print(f"{count} seeds, {time.perf_counter() - began:.0f} s", flush=True)
    except KeyboardInterrupt:
        print()
    each = 1000 * seconds / max(count, 1)
    print(
        f"{count} seeds from {seeds.start} in {time.perf_counter() - began:.0f} s ({each:.0f} ms of CPU each): "
        + ", ".join(f"{value} {name}" for name, value in totals.items())
        + f"; {len(failures)} violations"
    )
    if failures:
        first = failures[0]
        print(explain(make(first.seed), first, shrinking=shrinking))
    return 1 if failures else 0


def _line(report: Report) -> str:
    found = report.violation or "no violation"
    return (
        f"seed {report.seed}: {found} ({report.done} done, {report.failed} failed, {report.unknown} unknown, "
        f"{report.reads} reads, {report.entries} entries, {report.elections} elections)"
    )
