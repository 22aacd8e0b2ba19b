"""Fills the shop on PostgreSQL, moves it here, and starts the processes that use it."""

from __future__ import annotations

import argparse
import json
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

from tests.support.archives import unpack
from tests.support.setups import POSTGRESQL

from ..common.postgresql import find_programs, make_locale, other_user

ROOT = Path(__file__).resolve().parents[2]
ANSWER_SECONDS = 900


@dataclass(frozen=True)
class Site:
    """The shop with one entry of ``DATABASES``, and the folder from which it imports the backend."""

    database: dict[str, Any]
    package: Path = ROOT
    has_locale: bool = False
    benchmark: str = "benchmarks.grown"  # the package that has the settings and the worker

    def changed(self, name: object, **options: Any) -> Site:
        """Return the site with another ``NAME``, and more ``OPTIONS``."""
        options = self.database.get("OPTIONS", {}) | options
        return replace(self, database=self.database | {"NAME": str(name), "OPTIONS": options})

    def environment(self, **others: Any) -> dict[str, str]:
        return os.environ | {
            "SHOP_DATABASES": json.dumps({"default": self.database, **others}),
            "DJANGO_SETTINGS_MODULE": f"{self.benchmark}.settings",
            "PYTHONPATH": f"{self.package}:{ROOT}",
            "PYTHONSAFEPATH": "1",
        }

    def manage(self, *words: str, **others: Any) -> None:
        """Run a management command. ``others`` are further entries of ``DATABASES``."""
        _run(sys.executable, "-m", "django", *words, environment=self.environment(**others))

    def start(self, stack: ExitStack, *words: str) -> subprocess.Popen[str]:
        """Run a Python module until the stack is closed."""
        process = subprocess.Popen(
            [sys.executable, "-m", *words],
            env=self.environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        stack.enter_context(process)
        stack.callback(process.kill)
        return process


class Worker:
    """A process of the shop, which runs the functions of :mod:`.worker`."""

    def __init__(self, stack: ExitStack, site: Site) -> None:
        self._process = site.start(stack, f"{site.benchmark}.worker")
        stack.callback(
            self._process.communicate, timeout=30
        )  # a node that was killed checks its file at the next start

    @property
    def pid(self) -> int:
        return self._process.pid

    def call(self, function: str, *arguments: Any) -> Any:
        print(json.dumps([function, *arguments]), file=self._process.stdin, flush=True)
        ready, _, _ = select.select([self._process.stdout], [], [], ANSWER_SECONDS)
        if not ready or not (line := ready[0].readline()):
            sys.exit(f"the worker did not answer {function}{arguments}")
        return json.loads(line)


def _run(*words: Any, environment: dict[str, str] | None = None) -> None:
    done = subprocess.run(words, env=environment, cwd="/", capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stdout + done.stderr)


def psql(site: Site, *words: Any) -> None:
    _run(find_programs() / "psql", "-X", "-h", site.database["HOST"], "-U", "postgres", "-vON_ERROR_STOP=1", *words)


def new_parser(description: str | None) -> argparse.ArgumentParser:
    """Return a parser with the options that both benchmarks have."""
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--customers", type=int, default=50_000, help="5000 or more; default: %(default)s")
    parser.add_argument("--keep", metavar="FOLDER", help="keep the databases here, or use those that it has")
    parser.add_argument("--only", default="", metavar="REGEX", help="only the names that match")
    parser.add_argument(
        "--locale",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="sort by en_US.UTF-8, as the README's setup does; each choice needs a --keep of its own",
    )
    return parser


@contextmanager
def data_folder(kept: str | None) -> Iterator[Path]:
    """Yield the folder of ``--keep``, or a temporary one. From now on, SIGTERM also stops the servers."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with tempfile.TemporaryDirectory(prefix="grown-") as temporary:
        Path(temporary).chmod(0o711)  # for PostgreSQL's user
        yield Path(kept or temporary).resolve()


@contextmanager
def postgresql(folder: Path, customers: int, *, locale: bool = False) -> Iterator[Site]:
    """Run PostgreSQL on a Unix socket, without parallel workers and JIT. Fill it if it is new."""
    programs, data = find_programs(), folder / "postgresql"
    database = {"ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "postgres", "HOST": str(data)}
    site = Site(database, has_locale=locale)
    is_new = not data.exists()
    data.mkdir(parents=True, exist_ok=True)
    as_user = []
    if os.geteuid() == 0:
        user = other_user()
        os.chown(data, user.pw_uid, user.pw_gid)
        as_user = ["setpriv", f"--reuid={user.pw_uid}", f"--regid={user.pw_gid}", "--clear-groups"]
    if locale:
        make_locale(folder)
        as_user += ["env", f"LOCPATH={folder}"]
    if is_new:
        name = "en_US.UTF-8" if locale else "C.UTF-8"
        _run(*as_user, programs / "initdb", "-D", data, "-U", "postgres", "--auth=trust", f"--locale={name}")
    control = [*as_user, programs / "pg_ctl", "-D", data, "-l", data / "log", "--timeout=600"]
    _run(*control, "start", "-o", f"-h '' -k '{data}' -c max_parallel_workers_per_gather=0 -c jit=off")
    try:
        if is_new:
            psql(site, "-c", "CREATE EXTENSION pg_trgm")
            site.manage("migrate", "--run-syncdb")
            site.manage("createsuperuser", "--noinput", "--username=admin", "--email=admin@example.org")
            psql(site, "-v", f"n={customers}", "-f", Path(__file__).with_name("fill.sql"))
        yield site
    finally:
        _run(*control, "stop", "-m", "fast")


def moved_in(folder: Path, source: Site, wheel: Path | None = None) -> Site:
    """Follow docs/moving.md with this checkout or a wheel, unless that was done before."""
    package = ROOT
    if wheel is not None:
        package = folder = folder / wheel.stem
        unpack(wheel, package)
    path = folder / "db.sqlite3"
    options = {"reads": "current", **POSTGRESQL}
    if not source.has_locale:
        del options["collation"]
    site = Site({"ENGINE": "django_raftsqlite", "NAME": str(path), "OPTIONS": options}, package)
    if not path.exists():
        began = time.monotonic()
        site.manage("migrate", "--run-syncdb")
        site.manage("raft", "copy", "--from=postgresql", "--to=default", "--yes", postgresql=source.database)
        print(f"moved in: {time.monotonic() - began:.0f} s, {path.stat().st_size >> 20} MiB", flush=True)
    return site
