"""Functions that run a test suite in a separate process, with a given engine and arrangement of nodes."""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from tests.support import setups

from .environment import Environment, Missing, django_environment
from .verdict import Report

OVERLAY = Path(__file__).resolve().parent / "overlay"


@dataclass(frozen=True, slots=True)
class Way:
    """The database setup of a run.

    ``engine`` is "ours", "sqlite3" or "postgresql". With "ours", the tests run on a single node, on a follower in a
    cluster of ``nodes`` members, or ``attached`` to a host process. ``setup`` is a key of ``setups.RECOMMENDED``.
    """

    engine: str = "ours"
    nodes: int = 1
    attached: bool = False
    isolation_level: str = ""
    setup: str = "sqlite"

    def __str__(self) -> str:
        if self.engine != "ours":
            return self.engine
        where = "one node" if self.nodes == 1 else f"on a follower of {self.nodes} nodes"
        where = "attached to a host process" if self.attached else where
        return ", ".join(filter(None, (where, self.isolation_level, f"{self.setup} setup")))

    def environment(self, folder: Path) -> dict[str, str]:
        """Return the environment variables that configure the overlay's modules."""
        real = self.engine == "ours" and (self.attached or self.nodes > 1)
        level = {"isolation_level": self.isolation_level} if self.isolation_level else {}
        return {
            "RAFTSUITE_ENGINE": "group" if real else self.engine,
            "RAFTSUITE_NODES": str(self.nodes),
            "RAFTSUITE_ATTACHED": "1" if self.attached else "0",
            "RAFTSUITE_OPTIONS": json.dumps(setups.RECOMMENDED[self.setup] | level),
            "RAFTSUITE_FOLDER": str(folder),
            "RAFTSUITE_REPORT": str(folder / "report.json"),
        }


ONE_NODE = Way()
FOLLOWER = Way(nodes=3)
ATTACHED = Way(attached=True)
SQLITE3 = Way("sqlite3")


def run_tests(
    environment: Environment,
    command: Sequence[str | Path],
    cwd: Path,
    way: Way,
    *,
    output: Path | None = None,
    path: Sequence[Path] = (),
    more: Mapping[str, str] | None = None,
) -> Report:
    """Run ``command`` with the environment's Python in ``cwd``, and return the report of the overlay's runner.

    ``output`` is a file that receives the command's output instead of the terminal. ``path`` lists more folders to
    import from, and ``more`` has more environment variables. Raise Missing if the command writes no report.
    """
    with tempfile.TemporaryDirectory(prefix="raftsuite-") as name:
        folder = Path(name)
        variables = {
            **{key: value for key, value in os.environ.items() if not key.startswith(("DJANGO_", "RAFTSQLITE_"))},
            "RAFTSQLITE_CHECK_TEMPLATES": os.environ["RAFTSQLITE_CHECK_TEMPLATES"],
            **way.environment(folder),
            **(more or {}),
            # Test databases are created here, so none is left behind, however the suite ends.
            "TMPDIR": str(folder),
            "PYTHONPATH": os.pathsep.join(map(str, (OVERLAY, *path))),
        }
        arguments = [environment.python, *command]
        if output is None:
            done = subprocess.run(arguments, cwd=cwd, env=variables, check=False)
        else:
            with output.open("w") as stream:
                done = subprocess.run(
                    arguments, cwd=cwd, env=variables, check=False, stdout=stream, stderr=subprocess.STDOUT
                )
        report = folder / "report.json"
        if not report.exists():
            told = f"; it printed:\n{output.read_text()[-3000:]}" if output else ""
            raise Missing(f"the tests ended with status {done.returncode} and no report{told}")
        found: Report = json.loads(report.read_text())
        return found


def run_django(
    django: str,
    way: Way,
    labels: Sequence[str] = (),
    *,
    python: str | None = None,
    parallel: int = 1,
    refresh: bool = False,
    output: Path | None = None,
) -> Report:
    """Run Django's suite, or the part that ``labels`` name. Raise Missing if a prerequisite is unavailable."""
    environment, source, _ = django_environment(django, python, refresh=refresh)
    command = ["runtests.py", "--settings=raftsuite.settings", f"--parallel={parallel}", "--noinput", "-v0", *labels]
    return run_tests(environment, command, source / "tests", way, output=output)
