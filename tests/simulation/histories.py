"""``python -m tests.simulation.histories``: runs random histories of what operators do; see :mod:`.operators`."""

from __future__ import annotations

import argparse
import multiprocessing
import os
import sys
import time
from collections.abc import Iterator

from .operators import Report, run

_COUNTED = ("acknowledged", "served", "told", "destroyed")


def reports(seeds: range, jobs: int) -> Iterator[Report]:
    """Run the seeds and yield the reports in seed order."""
    if jobs == 1:
        yield from map(run, seeds)
        return
    with multiprocessing.get_context("spawn").Pool(jobs) as pool:
        yield from pool.imap(run, seeds)


def explain(report: Report) -> str:
    """Describe the operators' steps and the nodes' messages in a history, one per line."""
    lines = [f"seed {report.seed}: {report.violation or 'no violation'}", *report.verbs]
    return "\n  ".join([*lines, *(f"{address} says: {text}" for address, text in report.said.items() if text)])


def main() -> int:
    """Run the command and return the exit status."""
    if os.environ.get("PYTHONHASHSEED") != "0":
        # A run depends on the iteration order of sets of strings.
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, "-m", "tests.simulation.histories", *sys.argv[1:]])
    parser = argparse.ArgumentParser(prog="python -m tests.simulation.histories", description=__doc__)
    parser.add_argument("--seeds", type=int, default=100, help="how many")
    parser.add_argument("--start", type=int, default=0, help="the first of them")
    parser.add_argument("--jobs", type=int, default=1, help="processes")
    parser.add_argument("--seed", type=int, help="this one alone")
    parser.add_argument("--trace", action="store_true", help="with --seed: print the whole trace")
    options = parser.parse_args()
    if options.seed is not None:
        report = run(options.seed, keep_trace=options.trace)
        print("\n".join([*report.trace, explain(report)]))
        return int(report.violation is not None)
    return _many(range(options.start, options.start + options.seeds), options.jobs)


def _many(seeds: range, jobs: int) -> int:
    began = time.perf_counter()
    totals = dict.fromkeys(_COUNTED, 0)
    count = verbs = 0
    failures: list[Report] = []
    for report in reports(seeds, jobs):
        count, verbs = count + 1, verbs + len(report.verbs)
        for name in totals:
            totals[name] += getattr(report, name)
        if report.violation is not None:
            failures.append(report)
            print(explain(report), flush=True)
        elif count % 100 == 0:
            print(f"{count} histories, {time.perf_counter() - began:.0f} s", flush=True)
    took = time.perf_counter() - began
    print(
        f"{count} histories of operators from seed {seeds.start} in {took:.0f} s, {verbs} steps: "
        + ", ".join(f"{value} {name}" for name, value in totals.items())
        + f"; {len(failures)} violations"
    )
    if failures:
        print(f"again: python -m tests.simulation.histories --seed {failures[0].seed} --trace")
    return int(bool(failures))


if __name__ == "__main__":
    sys.exit(main())
