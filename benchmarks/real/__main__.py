"""The costs of real applications' requests on one node, beside Django's sqlite3 backend.

``python -m benchmarks.real [--views order,seen] [--wheel FILE] [--keep FOLDER] [CONTENDER ...]``

One worker is attached to `raft node`, and runs one request after another. The contenders take turns in each round.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.table import Table

from tests.process.cluster import ROOT
from tests.support.archives import unpack

from ..common.contenders import processor_seconds
from ..common.machine import describe
from ..common.network import ENDS_WITH_PARENT
from ..common.results import Verdict
from ..site.deployments import FILL_REAL, OPTIONS, POSTGRESQL_SETUP, RELEASED, SQLITE_SETUP, end, python_path
from . import VIEWS, missing

SQLITE3 = "sqlite3"
CONTENDERS = (SQLITE3, POSTGRESQL_SETUP, SQLITE_SETUP)
ORDER_TO_SQLITE3 = 1.6
COLUMNS = {"statements": 1, "calls": 1, "entries": 1, "turn": 1000, "worker": 1000, "host": 1000}
LEGEND = """\
All figures are for one request. "calls" go to the node's host, and "entries" into the log. "turn" is the time in ms
with the cluster's write lock. "worker" and "host" are processor times in ms, and "ratio" is their sum relative to
sqlite3's in the same round. "functions" counts the worker's function calls, which a busy machine does not change."""

Rounds = list[dict[str, float]]


class Site:
    """The processes of one contender, on a copy of a filled database. They end when ``stack`` closes."""

    def __init__(self, name: str, parent: Path, kept: Path, stack: ExitStack) -> None:
        self.name, self._parent, self._stack = name, parent, stack
        self._setup = name.removesuffix(RELEASED)
        folder = Path(tempfile.mkdtemp(dir=parent))
        filled = kept / name  # a release cannot open what a later one has written
        if filled.exists():
            shutil.copytree(filled, folder, dirs_exist_ok=True)
        elif self._start(folder, "django", "shell", "-c", FILL_REAL).wait():
            sys.exit(f"{name}: the database could not be filled")
        else:
            shutil.copytree(folder, filled)
        self._host = None if name == SQLITE3 else self._start(folder, "django", "raft", "node")
        self._worker = self._start(folder, f"{__package__}.worker", host=False)

    def _start(self, folder: Path, *words: str, **options: Any) -> subprocess.Popen[str]:
        database = {"ENGINE": "django.db.backends.sqlite3", "OPTIONS": {"init_command": "PRAGMA journal_mode=WAL"}}
        if self.name != SQLITE3:
            database = {"ENGINE": "django_raftsqlite", "OPTIONS": {**OPTIONS[self._setup], "timeout": 30, **options}}
        environment = {
            **os.environ,
            "PYTHONPATH": python_path(self.name, self._parent),
            "DJANGO_SETTINGS_MODULE": f"{__package__}.settings",
            "SHOP_DATABASES": json.dumps({"default": {**database, "NAME": f"{folder}/db.sqlite3"}}),
        }
        command, pipe = [*ENDS_WITH_PARENT, sys.executable, "-m", *words], subprocess.PIPE
        process = subprocess.Popen(command, env=environment, cwd=folder, stdin=pipe, stdout=pipe, text=True)
        self._stack.callback(end, self._stack.enter_context(process))
        return process

    def call(self, method: str, *arguments: Any) -> Any:
        """Call a method of the worker."""
        print(json.dumps([method, *arguments]), file=self._worker.stdin, flush=True)
        return json.loads(self._worker.stdout.readline() or sys.exit(f"{self.name}: the worker has failed"))

    def measure(self, view: str, times: int) -> dict[str, float]:
        """Return the mean costs of a view, in the worker and the host."""
        if self._host is None:
            return self.call("measure", view, times)
        before = processor_seconds(self._host.pid)
        return self.call("measure", view, times) | {"host": (processor_seconds(self._host.pid) - before) / times}


def ratio(ours: Rounds, theirs: Rounds) -> float:
    """Return the median of the ratios of the processor times, round by round."""
    pairs = zip(ours, theirs, strict=True)
    return statistics.median((one["worker"] + one.get("host", 0)) / other["worker"] for one, other in pairs)


def compare(console: Console, sites: list[Site], view: str, options: argparse.Namespace) -> None:
    """Measure one view on all sites, and print its table."""
    results: dict[str, Rounds] = {site.name: [] for site in sites}
    for site in sites:
        site.measure(view, 5)  # imports and caches
    for site in sites * options.rounds:
        results[site.name].append(site.measure(view, options.requests))
    table = Table(f"/{view}")
    for header in (*COLUMNS, "ratio", "functions"):
        table.add_column(header, justify="right")
    for site in sites:
        rounds = results[site.name]
        medians = (statistics.median(each.get(key, 0) for each in rounds) * unit for key, unit in COLUMNS.items())
        functions = site.call("profile", view, 5, f"{options.keep}/{site.name}-{view}.prof")
        relative = f"{ratio(rounds, results[SQLITE3]):.2f}" if SQLITE3 in results else ""
        table.add_row(site.name, *(f"{each:.1f}" for each in medians), relative, f"{functions:,.0f}")
    console.print(table)
    if view == "order" and {SQLITE3, POSTGRESQL_SETUP} <= set(results):
        found = ratio(results[POSTGRESQL_SETUP], results[SQLITE3])
        text = f"an order ({POSTGRESQL_SETUP}) takes at most {ORDER_TO_SQLITE3} of sqlite3's processor time"
        console.print(str(Verdict(text, found, found <= ORDER_TO_SQLITE3)))


def arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.real", description=__doc__.partition("\n")[0])
    parser.add_argument("contenders", nargs="*", metavar="CONTENDER", help=f"of: {', '.join(CONTENDERS)}")
    parser.add_argument("--views", default=",".join(VIEWS), help="the requests (%(default)s)")
    parser.add_argument("--rounds", type=int, default=5, help="of each view (5)")
    parser.add_argument("--requests", type=int, default=20, help="of each contender in each round (20)")
    parser.add_argument("--wheel", type=Path, help="each of ours also with this release, as in tests/fixtures")
    parser.add_argument("--keep", type=Path, help="a folder that keeps the filled databases, and cProfile's files")
    options = parser.parse_args()
    options.views = options.views.split(",")
    for given, known in ((options.contenders, CONTENDERS), (options.views, VIEWS)):
        for name in set(given).difference(known):
            parser.error(f"{name!r} is not one of: {', '.join(known)}")
    if advice := missing():
        parser.error(advice)
    return options


def main() -> None:
    """Measure, and print the tables."""
    options, console = arguments(), Console(width=max(130, Console().width), highlight=False)
    names = options.contenders or list(CONTENDERS)
    (ROOT / ".cache").mkdir(exist_ok=True)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="real-", dir=ROOT / ".cache")))
        options.keep = (options.keep or folder).resolve()
        console.print(describe(folder))
        if options.wheel:
            unpack(options.wheel, folder / "released")
            names += [name + RELEASED for name in names if name != SQLITE3]
        sites = [Site(name, folder, options.keep, stack) for name in names]
        for view in options.views:
            compare(console, sites, view, options)
    console.print(LEGEND)


if __name__ == "__main__":
    main()
