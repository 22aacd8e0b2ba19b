"""The rate of orders while the members have different versions of SQLite, beside the usual rate.

``python -m benchmarks.sqlite_move [--rounds 3] [--seconds 5] [--visitors 1 4]``

Three processes run on loopback, and each has that many visitors who place one small order after another. One member
is restarted with the oldest APSW that the package admits, which pip installs into a temporary folder.
"""

from __future__ import annotations

import argparse
import contextlib
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from tests.process.cluster import ROOT, TESTPROJECT, Cluster, wait_until
from tests.support import setups
from tests.versions.pairs import install_oldest_apsw

USUAL = "one version"
CASES = {USUAL: (False, False), "a follower differs": (True, False), "the leader differs": (True, True)}
"""Whether the first member has the other version, and whether it leads."""


def main() -> None:
    parser = argparse.ArgumentParser("python -m benchmarks.sqlite_move", description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=5.0, help="of each measurement; default: %(default)s")
    parser.add_argument("--visitors", type=int, nargs="+", default=[1, 4], help="on each member; default: 1 4")
    options = parser.parse_args()
    rates: defaultdict[tuple[int, str], list[float]] = defaultdict(list)
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="bench-sqlite-move-")))
        install_oldest_apsw(folder / "old")
        setup = setups.BACK_TO_BARE | setups.RECOMMENDED["postgresql"]
        cluster = Cluster(folder, module="benchmarks.crowds.worker", **setup)
        stack.callback(cluster.destroy)
        cluster.start(migrate=False)
        cluster[0].call("fill", wait=300)
        for _ in range(options.rounds):
            for case, (differs, leads) in CASES.items():
                arrange(cluster, folder / "old" if differs else None, leads=leads)
                for visitors in options.visitors:
                    rates[visitors, case].append(orders_per_second(cluster, visitors, options.seconds))
    print(f"{'Visitors':8}  {'versions':20} orders/s  relative")
    for (visitors, case), each in sorted(rates.items(), key=lambda item: item[0][0]):
        rate, usual = statistics.median(each), statistics.median(rates[visitors, USUAL])
        print(f"{3 * visitors:8}  {case:20} {rate:8.0f}  {rate / usual:8.2f}")


def arrange(cluster: Cluster, old: Path | None, *, leads: bool) -> None:
    """Restart the first member, with the APSW in ``old`` if that is given, choose the leader, and warm up."""
    first = cluster[0]
    first.stop()
    first.environment = {"PYTHONPATH": f"{old}:{ROOT}:{TESTPROJECT}"} if old else {}
    first.start()

    def has_versions() -> bool:
        builds = (first.status() or {}).get("sqlite_move", {}).get("builds", {})
        return len(builds) == 3 and len(set(builds.values())) == (2 if old else 1)

    wait_until("the members have the expected versions, of which the installed one must be newer", has_versions)
    cluster.make_leader(first if leads else cluster[1])
    orders_per_second(cluster, 1, 1.0)


def orders_per_second(cluster: Cluster, visitors: int, seconds: float) -> float:
    """Place orders on all members, none of which may fail."""
    end = time.monotonic() + seconds
    calls = [n.worker.send("keep_ordering", hot=False, threads=visitors, end=end) for n in cluster if n.worker]
    outcomes = [outcome for call in calls for outcome in call.result(seconds + 60)]
    if failures := {failure for _, _, failure in outcomes if failure}:
        sys.exit(f"Orders have failed: {failures}")
    return sum(ended <= end for _, ended, _ in outcomes) / seconds


if __name__ == "__main__":
    main()
