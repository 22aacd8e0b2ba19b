"""The pairs of APSW and Django releases to test, and a function that runs tests in a pair's environment."""

from __future__ import annotations

import os
import subprocess
import sys
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from packaging.requirements import Requirement
from packaging.version import Version

from tests.django_suite.environment import ROOT, Environment, find_interpreter, locked, own_dependencies, run
from tests.support import skips


@dataclass(frozen=True, slots=True)
class Pair:
    """A release of APSW and a release of Django. Without ``python``, the oldest suitable installed Python is used."""

    name: str
    apsw: str
    django: str
    python: str | None = None

    def __str__(self) -> str:
        return f"the {self.name}: APSW {self.apsw} and Django {self.django}"


def admitted(project: str) -> Requirement:
    """Return the requirement for ``project`` in ``pyproject.toml``."""
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    (found,) = (each for each in map(Requirement, dependencies) if each.name.lower() == project)
    return found


def oldest(project: str) -> str:
    """Return the lower bound that ``pyproject.toml`` sets for the version of ``project``."""
    (bound,) = (each.version for each in admitted(project).specifier if each.operator == ">=")
    return bound


def newest(project: str) -> str:
    """Return the newest release of ``project`` that ``constraints.txt`` pins for any version of Python."""
    pins = [str(line.specifier).removeprefix("==") for line in locked() if line.name == project]
    return max(pins, key=Version)


def declared_pythons() -> list[str]:
    """Return the versions of Python that the classifiers in ``pyproject.toml`` name, oldest first."""
    classifiers = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["classifiers"]
    return sorted((line.rpartition(" ")[2] for line in classifiers if "Python :: 3." in line), key=Version)


OLDEST = Pair("oldest", oldest("apsw"), oldest("django"))
NEWEST = Pair("newest", newest("apsw"), newest("django"))


def install_oldest_apsw(folder: Path) -> None:
    """Install the oldest admitted APSW into a folder. At the front of PYTHONPATH, it hides the environment's own."""
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-deps"]
    run(*pip, "--no-compile", "--target", folder, f"apsw=={OLDEST.apsw}")


def environment_of(pair: Pair) -> Environment:
    """Return an environment with the pair's releases and the quick tests' packages. Raise Missing."""
    environment = Environment(find_interpreter(pair.python, pair.django), f"{pair.name}-versions")
    environment.make()
    extras = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    others = [line for line in own_dependencies() if Requirement(line).name != "apsw"]
    others.append("daphne")  # for the slow unit tests of Channels' live server
    others += [each for each in extras["bench"] if each.startswith("psycopg")]  # some tests compare with PostgreSQL
    environment.install([f"apsw=={pair.apsw}", f"Django=={pair.django}", *others, *extras["test-quick"]])
    return environment


def run_tests(pair: Pair, arguments: Sequence[str], *, output: IO[str] | None = None) -> int:
    """Run pytest with the pair's releases, and return the exit status.

    ``output`` is a file that receives pytest's output instead of the terminal. Raise Missing if no suitable Python is
    installed.
    """
    # Do not pass on the variables of an enclosing pytest run.
    variables = {key: value for key, value in os.environ.items() if not key.startswith(("DJANGO_", "PYTEST_"))}
    variables.pop(skips.VARIABLE, None)  # this environment lacks the packages of most slow tests
    return subprocess.run(
        [environment_of(pair).python, "-m", "pytest", "-p", "no:cacheprovider", *arguments],
        cwd=ROOT,
        env=variables | {"PYTHONPATH": str(ROOT)},
        stdout=output,
        stderr=subprocess.STDOUT if output else None,
        check=False,
    ).returncode
