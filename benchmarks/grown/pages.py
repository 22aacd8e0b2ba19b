"""The grown shop's pages, searches and reports on one node, beside PostgreSQL.

A time is the best of up to seven ORM calls in a warm process. A case is slow if it takes more than three times
PostgreSQL's time plus 2 ms. The exit status is 1 if a case is slow, or answers differently.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

from .databases import Worker, data_folder, moved_in, new_parser, postgresql


class Result(NamedTuple):
    """The milliseconds of a case on PostgreSQL and here, and whether the answers differ."""

    theirs: float
    ours: float
    differs: bool

    @property
    def is_slow(self) -> bool:
        return self.ours > 3 * self.theirs + 2


def measure(folder: Path, customers: int, options: argparse.Namespace) -> dict[str, Result]:
    """Print and return the results at one size."""
    results = {}
    with postgresql(folder, customers, locale=options.locale) as source, ExitStack() as stack:
        there, here = Worker(stack, source), Worker(stack, moved_in(folder, source))
        print(f"{'ms':50}{'PostgreSQL':>10}{'here':>10}{'ratio':>8}")
        for name in here.call("names", "cases", options.only):
            theirs, expected = there.call("time_case", name, options.beside)
            ours, seen = here.call("time_case", name, options.beside)
            result = results[name] = Result(theirs, ours, seen != expected)
            remarks = " SLOW" * result.is_slow + " DIFFERENT" * result.differs
            print(f"{name:50}{theirs:10.1f}{ours:10.1f}{ours / theirs:8.1f}{remarks}", flush=True)
            if options.plans:
                print("\n".join(f"    {line}" for line in here.call("plan", name)))
    if not results:
        sys.exit(f"no case matches {options.only!r}")
    ratios = [each.ours / each.theirs for each in results.values()]
    print(
        f"{len(results)} cases: {sum(each.is_slow for each in results.values())} slow, "
        f"{sum(ratio > 10 for ratio in ratios)} above ten times, "
        f"{sum(each.differs for each in results.values())} different; "
        f"geometric mean {statistics.geometric_mean(ratios):.2f}, worst {max(ratios):.1f}"
    )
    return results


def main() -> int:
    parser = new_parser(__doc__)
    parser.add_argument("--plans", action="store_true", help="print each case's slowest statement, and its plan")
    parser.add_argument("--beside", action="store_true", help="render templates in another thread meanwhile")
    parser.add_argument("--times", type=int, help="repeat at this many times the size, and print how the times grow")
    options = parser.parse_args()
    large = {}
    with data_folder(options.keep) as folder:
        small = measure(folder, options.customers, options)
        if options.times:
            large = measure(folder / f"times{options.times}", options.customers * options.times, options)
            print(f"{'growth':50}{'PostgreSQL':>10}{'here':>10}")
    for name, result in large.items():
        print(f"{name:50}{result.theirs / small[name].theirs:10.1f}{result.ours / small[name].ours:10.1f}")
    return int(any(each.is_slow or each.differs for each in (*small.values(), *large.values())))


if __name__ == "__main__":
    sys.exit(main())
