"""A small shop on three hosts that all serve, measured by HTTP on this backend, on PostgreSQL and on dqlite.

``python -m benchmarks.site [--rounds 5] [--seconds 3] [--round-trips 0.5,2] [--mixes rush,...] [CONTENDER ...]``

With --real, the site is that of :mod:`benchmarks.real`.
The hosts are network namespaces, so this needs root, iproute2 and a C compiler.
The contenders take turns within each round, so that the machine's noise hits all alike. Everything shares this
machine, the visitors too. The exit status is 1 with --strict if a target was missed.
A run fails if the stock does not match the orders afterwards.
"""

from __future__ import annotations

import argparse
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

from rich.console import Console

from django_raftsqlite.core.node.host import SETTLE_SECONDS
from tests.process.cluster import ROOT
from tests.process.namespaces import NotAllowed
from tests.support.archives import unpack

from .. import real
from ..common.machine import describe
from ..common.network import Network
from ..common.results import Verdict
from . import dqlite
from . import results as site_results
from .chart import draw
from .deployments import DQLITE, LARGE, OPTIONS, POSTGRESQL, POSTGRESQL_SETUP, RELEASED, SQLITE_SETUP, Deployment
from .results import Case, Results
from .visitors import MIXES, REAL_MIXES

CONTENDERS = (POSTGRESQL, DQLITE, *OPTIONS)
MAIN = (POSTGRESQL, POSTGRESQL_SETUP, SQLITE_SETUP)
RACES = {
    ("browse", "shop", "rush", "alone"): (*MAIN, "local", "leader"),
    ("waiting", "locked"): (POSTGRESQL, POSTGRESQL_SETUP, "local", "read-committed"),
    ("cores-12", "cores-48"): (POSTGRESQL, POSTGRESQL_SETUP),
    tuple(REAL_MIXES): MAIN,
}
"""The contenders in each group of mixes, unless the command line names others."""
SITES = (tuple(mix for mix in MIXES if mix not in REAL_MIXES), tuple(REAL_MIXES))
"""The mixes of each site. Contenders from the command line start once for each."""
IDLE_LIMIT = 2.0
LEGEND = """\
"ratio" is the rate relative to PostgreSQL's in the same round. Times are in milliseconds. "processor" is the time of
all hosts for one request, and "node" that of the busiest host's database. A transaction that takes the write lease on
the leader's host holds it for "lease" ms. A cluster takes at most 1000 / node requests and 1000 / lease such
transactions a second, however many processors it has. "entries" are those that one request adds to the log."""


def main() -> int:
    """Measure, and print the tables and the targets."""
    options = arguments()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(128 + signal.SIGTERM))  # so that everything is ended
    console = Console(width=max(150, Console().width), highlight=False)
    folder = Path(tempfile.mkdtemp(prefix="site-", dir=options.dir))
    try:
        folder.chmod(0o755)  # PostgreSQL runs as another user
        console.print(describe(folder))
        if options.wheel:
            unpack(options.wheel, folder / "released")
        with closing(Network()) as network:
            results: Results = {}
            for mixes, names in (dict.fromkeys(SITES, ()) if options.contenders else RACES).items():
                cases = [Case(mix, trip) for mix in mixes if mix in options.mixes for trip in options.round_trips]
                peer = (DQLITE,) if options.dqlite and "rush" in mixes else ()
                measured = race(console, folder, network, options, cases, options.contenders or (*names, *peer))
                if cases and POSTGRESQL in measured[cases[0]]:
                    console.print(site_results.summary(measured), soft_wrap=True)
                results |= measured
            verdicts = site_results.judge(results)
            if options.idle:
                verdicts.append(idle(folder, network, options.idle))
    except NotAllowed as error:
        sys.exit(f"This benchmark needs root, iproute2 and a C compiler: {error}")
    finally:
        shutil.rmtree(folder, ignore_errors=True)
    for case in results:
        console.print(site_results.table(results, case))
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
    parser.add_argument("--mixes", help=f"what the visitors do, of: {','.join(MIXES)}")
    parser.add_argument("--real", action="store_true", help="the mixes of Oscar, Wagtail and the admin")
    parser.add_argument("--round-trips", type=numbers, default="0.5,2", help="between hosts, in ms (%(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="of each mix (5)")
    parser.add_argument("--seconds", type=float, default=3.0, help="of each contender in each round (3)")
    parser.add_argument("--idle", type=float, default=10.0, metavar="SECONDS", help="of an idle machine (10), or 0")
    parser.add_argument("--dqlite", action="store_true", help="add dqlite to the usual contenders")
    parser.add_argument("--large", action="store_true", help="each also with ten times the rows")
    parser.add_argument("--wheel", type=Path, help="each of ours also with this release, as in tests/fixtures")
    parser.add_argument("--chart", type=Path, metavar="FILE", help="draw the rates into this SVG file")
    parser.add_argument("--strict", action="store_true", help="exit with 1 if a target was missed")
    parser.add_argument("--dir", type=Path, default=ROOT / ".cache", help="where the databases are (.cache)")
    options = parser.parse_args()
    usual = [mix for mix in MIXES if (mix in REAL_MIXES) == options.real]
    options.mixes = options.mixes.split(",") if options.mixes else usual
    for given, known in ((options.contenders, CONTENDERS), (options.mixes, MIXES)):
        for name in set(given).difference(known):
            parser.error(f"{name!r} is not one of: {', '.join(known)}")
    if (options.dqlite or DQLITE in options.contenders) and (advice := dqlite.missing()):
        parser.error(advice)
    if REAL_MIXES.keys() & options.mixes:
        if options.large or DQLITE in options.contenders:
            parser.error("--large and dqlite are only for the mixes of the small shop")
        if advice := real.missing():
            parser.error(advice)
    options.dir = options.dir.resolve()
    options.dir.mkdir(parents=True, exist_ok=True)
    return options


def numbers(text: str) -> list[float]:
    """Parse numbers that are separated by commas."""
    return [float(each) for each in text.split(",")]


def race(
    console: Console,
    folder: Path,
    network: Network,
    options: argparse.Namespace,
    cases: list[Case],
    names: Sequence[str],
) -> Results:
    """Measure every contender in every round of every case, in turn."""
    endings = ["", *[LARGE] * options.large, *[RELEASED] * bool(options.wheel)]
    names = [name + ending for name in names for ending in endings if ending != RELEASED or name in OPTIONS]
    results: Results = {case: {name: [] for name in names} for case in cases}
    network.set_round_trip(0)
    with ExitStack() as stack:
        deployments = []
        for name in names if cases else ():
            with console.status(f"starting {name}"):
                deployment = Deployment(name, folder, network, is_real=cases[0].mix in REAL_MIXES)
                deployments.append(stack.enter_context(closing(deployment)))
                deployment.start()
                deployment.warm_up(options.seconds)
        for number in range(options.rounds):
            for case in cases:
                network.set_round_trip(case.round_trip)
                with console.status(f"round {number + 1} of {options.rounds}: {case}"):
                    first = number % len(deployments)  # whoever is first meets what the previous case has left
                    for deployment in deployments[first:] + deployments[:first]:
                        results[case][deployment.name].append(deployment.measure(case.mix, options.seconds))
        for deployment in deployments:
            deployment.audit()
            console.print(f"{deployment.name}: the stock matches the orders")
    return results


def idle(folder: Path, network: Network, seconds: float) -> Verdict:
    """Measure the process that hosts the leading nodes of the site, the cache and the files, without visitors."""
    with closing(Deployment(POSTGRESQL_SETUP, folder, network)) as deployment:
        deployment.start(followers=("cache", "files"))
        time.sleep(SETTLE_SECONDS)
        before = deployment.used()[0]
        time.sleep(seconds)
        share = 100 * (deployment.used()[0] - before) / seconds
    text = f"an idle machine that leads three clusters takes at most {IDLE_LIMIT:g} % of a processor"
    return Verdict(text, share, share <= IDLE_LIMIT)


if __name__ == "__main__":
    sys.exit(main())
