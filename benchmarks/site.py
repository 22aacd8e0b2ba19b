"""A small shop under gunicorn, measured by HTTP on sqlite3, on PostgreSQL with two standbys, and on three nodes.

``python -m benchmarks.site [--rounds 5] [--seconds 2] [--mixes rush ...] [--large] [--chart FILE] [CONTENDER ...]``

The contenders take turns within each round, so that the machine's noise hits all alike. Everything shares this
machine, the visitors too. The exit status is 1 with --strict if a target was missed.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack, closing
from pathlib import Path

from rich.console import Console

from django_raftsqlite.node.host import SETTLE_SECONDS
from tests.process.cluster import ROOT

from . import site_results
from .chart import draw
from .deployments import LARGE, LAYOUTS, POSTGRESQL, SQLITE3, Deployment
from .machine import describe
from .results import Verdict
from .site_results import Results
from .visitors import MIXES, THREADED

CONTENDERS = (SQLITE3, POSTGRESQL, *LAYOUTS)
IDLE_LIMIT = 2.0
THREADS = 4
LEGEND = """\
"worker": one of gunicorn's workers hosts the node. "serve": `raft serve` hosts it. "leader" and "follower": the role
of that node. Processor time is that of the machine that gets the requests, then that of the two others. An order
holds the write lease for "lease" ms, so a cluster takes at most 1000 / lease orders a second, however many processors
it has."""


def main() -> int:
    """Measure, and print the tables and the targets."""
    options = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that everything is ended
    console = Console(width=max(118, Console().width), highlight=False)
    folder = Path(tempfile.mkdtemp(prefix="site-", dir=options.dir))
    try:
        folder.chmod(0o755)  # PostgreSQL runs as another user
        console.print(describe(folder))
        results = race(console, folder, options, [mix for mix in options.mixes if mix not in THREADED], threads=1)
        results |= race(console, folder, options, [mix for mix in options.mixes if mix in THREADED], THREADS)
        verdicts = site_results.judge(results)
        if options.idle:
            verdicts.append(idle(folder, options.idle))
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    for mix in results:
        console.print(site_results.table(results, mix))
    console.print(LEGEND)
    for verdict in verdicts:
        console.print(str(verdict))
    if options.chart:
        options.chart.write_text(draw(results))
    return int(options.strict and not all(verdict.met for verdict in verdicts))


def arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.site", description=__doc__.partition("\n")[0])
    parser.add_argument("contenders", nargs="*", metavar="CONTENDER", help=f"of: {'; '.join(CONTENDERS)}")
    parser.add_argument("--mixes", nargs="*", choices=MIXES, default=list(MIXES), help="what the visitors do")
    parser.add_argument("--rounds", type=int, default=5, help="of each mix (5)")
    parser.add_argument("--seconds", type=float, default=2.0, help="of each contender in each round (2)")
    parser.add_argument("--idle", type=float, default=10.0, metavar="SECONDS", help="of an idle machine (10), or 0")
    parser.add_argument("--large", action="store_true", help="each also with ten times the rows")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="draw the rates into this SVG file")
    parser.add_argument("--strict", action="store_true", help="exit with 1 if a target was missed")
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    options = parser.parse_args()
    for name in options.contenders:
        if name not in CONTENDERS:
            parser.error(f"{name!r} is not a contender; there are: {'; '.join(CONTENDERS)}")
    sizes = ("", LARGE) if options.large else ("",)
    options.contenders = [name + size for name in options.contenders or CONTENDERS for size in sizes]
    options.dir.mkdir(parents=True, exist_ok=True)
    return options


def race(console: Console, folder: Path, options: argparse.Namespace, mixes: list[str], threads: int) -> Results:
    """Measure every contender in every round of every mix, in turn."""
    results: Results = {mix: {name: [] for name in options.contenders} for mix in mixes}
    with ExitStack() as stack:
        deployments = []
        for name in options.contenders if mixes else ():
            with console.status(f"starting {name}"):
                deployments.append(stack.enter_context(closing(Deployment(name, folder, threads=threads))))
                deployments[-1].start()
                deployments[-1].measure("shop", options.seconds / 2)  # connections and caches
        for number in range(options.rounds):
            for mix in mixes:
                with console.status(f"round {number + 1} of {options.rounds}: {mix}"):
                    for deployment in deployments:
                        results[mix][deployment.name].append(deployment.measure(mix, options.seconds))
    return results


def idle(folder: Path, seconds: float) -> Verdict:
    """Measure a machine without visitors whose `raft serve` hosts the site's, the cache's and the files' nodes."""
    (folder / "idle").mkdir()
    with closing(Deployment("serve, leader", folder / "idle")) as deployment:
        deployment.start(followers=("cache", "files"))
        time.sleep(SETTLE_SECONDS)
        before = deployment.used()[0]
        time.sleep(seconds)
        share = 100 * (deployment.used()[0] - before) / seconds
    text = f"an idle machine that leads three clusters takes at most {IDLE_LIMIT:g} % of a processor"
    return Verdict(text, share, share <= IDLE_LIMIT)


if __name__ == "__main__":
    sys.exit(main())
