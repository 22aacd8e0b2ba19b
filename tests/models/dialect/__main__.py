"""Run the model of the dialect: ``python -m tests.models.dialect --seeds 5000``."""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections import deque
from pathlib import Path

from .history import Difference, run, three_nodes


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=200, help="the number of seeds")
    parser.add_argument("--start", type=int, default=0, help="the first seed")
    parser.add_argument("--seed", type=int, help="run only this seed")
    options = parser.parse_args()
    seeds = deque(range(options.start, options.start + options.seeds) if options.seed is None else [options.seed])
    passed = failed = refusals = 0
    while seeds:
        with tempfile.TemporaryDirectory() as folder, three_nodes(Path(folder)) as nodes:
            try:
                while seeds:
                    refusals += run(nodes, seeds.popleft()).refusals
                    passed += 1
            except Difference as difference:  # which may have damaged the cluster
                print(difference, flush=True)
                failed += 1
    print(f"{passed} seeds passed, with {refusals} refusals; {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
