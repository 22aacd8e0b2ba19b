"""``python -m tests.oracle``: compare many schedules with PostgreSQL, and print the differences."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

from tests.support import setups

from .crowds import compare_crowd
from .databases import Postgresql, ThreeNodes
from .differences import Unexplained, compare
from .schedules import run_busy_schedule, run_schedule


def main() -> int:
    parser = argparse.ArgumentParser("python -m tests.oracle", description=__doc__)
    parser.add_argument("--seeds", type=int, default=2000, help="how many; default: %(default)s")
    parser.add_argument("--start", type=int, default=0, help="the first seed; default: %(default)s")
    parser.add_argument("--seed", type=int, nargs="+", help="only these seeds")
    parser.add_argument("--twice", action="store_true", help="test the test: compare PostgreSQL with itself")
    parser.add_argument("--compatibility", action="store_true", help="in the PostgreSQL setup")
    parser.add_argument("--busy", action="store_true", help="with loops that take and yield the write lease")
    parser.add_argument("--crowd", action="store_true", help="with 30 clients in each schedule")
    options = parser.parse_args()
    counts: Counter[str] = Counter(schedules=0, equal=0, unexplained=0)
    with ExitStack() as stack:
        stack.callback(lambda: print(", ".join(f"{name}: {count}" for name, count in counts.items())))
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="oracle-")))
        postgresql = Postgresql(stack, compatibility=options.compatibility, crowd=options.crowd)
        chosen = setups.POSTGRESQL if options.compatibility else {"isolation_level": "read committed"}
        tested = postgresql if options.twice else ThreeNodes(stack, folder, crowd=options.crowd, **chosen)
        tested.busy = postgresql.busy = options.busy
        for seed in options.seed or range(options.start, options.start + options.seeds):
            trace = (run_busy_schedule if options.busy and not options.twice else run_schedule)(tested, seed)
            try:
                differences = (compare_crowd if options.crowd else compare)(trace, postgresql, seed)
            except Unexplained as error:
                differences = ["unexplained"]
                print(error)
            if differences:
                print(f"seed {seed}: {', '.join(differences)}", flush=True)
            counts.update(["schedules", *(differences or ["equal"])])
            for step in trace.steps:
                counts["statements"] += 1
                counts["waits"] += step.client not in step.reports
                counts["deadlocks"] += len(step.victims)
    return int(bool(counts["unexplained"]))


if __name__ == "__main__":
    sys.exit(main())
