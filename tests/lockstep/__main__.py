"""``python -m tests.lockstep CHECKOUT [--seeds 20]``: this checkout's code against that of another one."""

from __future__ import annotations

import argparse
import os
import random
import sys
import tempfile
from pathlib import Path

from tests.simulation import scenario as scenarios
from tests.simulation.simulation import run
from tests.support.simulation import Simulation

from .applying import Difference, compare, machines
from .checkout import Checkout
from .members import in_lockstep, play


def main() -> int:
    if os.environ.get("PYTHONHASHSEED") != "0":  # a run depends on the iteration order of sets of strings
        os.environ["PYTHONHASHSEED"] = "0"
        os.execv(sys.executable, [sys.executable, "-m", "tests.lockstep", *sys.argv[1:]])
    parser = argparse.ArgumentParser(prog="python -m tests.lockstep", description=__doc__)
    parser.add_argument("checkout", type=Path, help="where the other version is")
    parser.add_argument("--seeds", type=int, default=20)
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    options = parser.parse_args()
    other, entries, committed = Checkout(options.checkout), 0, 0
    for seed in range(options.start, options.start + options.seeds):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            try:
                log = run(scenarios.make(seed)).log
                entries += compare(log, machines(Checkout()), machines(other), folder, random.Random(seed))
                with (
                    in_lockstep(other) as replica,
                    Simulation("abcde"[: 3 + seed % 3], folder / "group", seed=seed, replica=replica) as simulation,
                ):
                    committed += play(simulation, 5.0)
            except Difference as difference:
                print(f"seed {seed}: {difference}")
                return 1
    print(f"{options.seeds} seeds: the same after {entries} entries, and in groups that committed {committed}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
