"""The lock names what the bounds admit, and our tests pass at both ends of them."""

from __future__ import annotations

import random
import sysconfig
import tomllib
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from importlib.metadata import version
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.django_suite.environment import ROOT, SERIES, NoInterpreter, locked
from tests.process.chaos import Chaos
from tests.process.cluster import Cluster, wait_until

from .pairs import NEWEST, OLDEST, Pair, admitted, declared_pythons, environment_of, run_tests

# What depends on their behaviour most, for its time.
DJANGO = (
    *(f"tests/unit/{folder}" for folder in ("admin", "backend", "http", "management", "ops", "services")),
    *(f"tests/unit/test_{name}.py" for name in ("errors", "health_check", "metrics", "pages", "probes", "signals")),
)
BEHAVIOUR = ("tests/unit/core/sqlite", "tests/unit/core/driver", *DJANGO)
# What depends on the interpreter most, for its time: threads, asyncio, forks, and a group whose processes are killed.
INTERPRETER = (
    "tests/process/test_kill.py::test_acknowledged_writes_are_there_exactly_once_on_every_node[postgresql]",
    "tests/unit/backend/test_async.py",
    "tests/unit/backend/test_base.py",
    "tests/unit/core/driver/test_conformance.py",
    "tests/unit/core/raft/test_thread.py",
    "tests/cluster/test_unix_users.py",
)
# The translations use Django's private API, and the other tests run on the oldest series.
TRANSLATIONS = ("tests/queries/test_generator.py::test_random_queries_give_the_answers_of_postgresql",)
# What Django 6.1 has added. Its UUID7() needs Python 3.14.
NEW_FEATURES = ("tests/unit/backend/test_newest_django.py", "tests/unit/backend/test_lossless.py")
QUERIES = tuple(f"tests/queries/test_{name}.py" for name in ("beside_sqlite", "guards", "long_decimals", "answers"))


def _passes(pair: Pair, tests: Sequence[str], output: Path) -> None:
    try:
        with output.open("w") as stream:
            status = run_tests(pair, ["--quiet", *tests], output=stream)
    except NoInterpreter as missing:
        pytest.skip(str(missing))
    assert status == 0, f"with {pair}\n{output.read_text()[-20000:]}"


def _series(version: str) -> tuple[int, int]:
    return Version(version).major, Version(version).minor


@pytest.mark.parametrize("project", ["apsw", "django"])
def test_the_upper_bound_is_next_to_what_is_tested(project: str) -> None:
    """A bound that was raised admits nothing before `make lock` has brought it into the tests."""
    major, minor = _series({"apsw": NEWEST.apsw, "django": NEWEST.django}[project])
    (bound,) = (each.version for each in admitted(project).specifier if each.operator == "<")
    assert _series(bound) == (major, minor + 1), "write: make lock"


def test_the_series_of_django_that_are_tested_are_those_that_are_admitted() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    named = [line.rpartition(" ")[2] for line in project["classifiers"] if line.startswith("Framework :: Django :: ")]
    assert tuple(named) == SERIES
    assert (SERIES[0], SERIES[-1]) == (OLDEST.django, ".".join(map(str, _series(NEWEST.django))))


def test_the_lock_has_every_requirement_at_a_release_that_is_admitted() -> None:
    contents = tomllib.loads((ROOT / "pyproject.toml").read_text())
    project = contents["project"]
    extras = [line for lines in project["optional-dependencies"].values() for line in lines]
    extras = [line for line in extras if Requirement(line).name != project["name"]]  # one that includes another
    pins: dict[str, list[str]] = {}
    for line in locked():
        pins.setdefault(canonicalize_name(line.name), []).append(str(line.specifier).removeprefix("=="))
    for line in [*project["dependencies"], *extras, *contents["dependency-groups"]["lock"]]:
        wanted = Requirement(line)
        releases = pins.get(canonicalize_name(wanted.name), [])
        assert releases, f"constraints.txt lacks {line}: make lock"
        assert all(release in wanted.specifier for release in releases), f"{line}, but {releases}: make lock"


def test_the_lock_is_about_no_machine() -> None:
    """Neither paths, addresses nor options of an index: any machine can install from it."""
    for line in locked():
        assert line.url is None
        assert [each.operator for each in line.specifier] == ["=="]
        assert Version(str(line.specifier).removeprefix("==")).local is None


@pytest.mark.soak
@pytest.mark.timeout(2400)
@pytest.mark.parametrize(
    ("pair", "tests"), [(OLDEST, BEHAVIOUR), (NEWEST, DJANGO + QUERIES)], ids=["oldest", "newest"]
)
@pytest.mark.may_skip
def test_our_tests_pass_at_both_ends_of_what_is_admitted(pair: Pair, tests: Sequence[str], tmp_path: Path) -> None:
    if (Version(version("apsw")), version("django")) == (Version(pair.apsw), pair.django):
        pytest.skip(f"all tests are run with {pair}")
    _passes(pair, tests, tmp_path / "output")


@pytest.mark.soak
@pytest.mark.timeout(600)
@pytest.mark.parametrize("python", declared_pythons()[-2:])
def test_our_tests_pass_on_the_newest_pythons_that_are_declared(python: str, tmp_path: Path) -> None:
    _passes(replace(NEWEST, python=python), INTERPRETER + TRANSLATIONS + NEW_FEATURES, tmp_path / "output")


@pytest.mark.timeout(600)
@pytest.mark.may_skip
def test_a_cluster_moves_to_the_newest_python_one_machine_at_a_time_under_writes(tmp_path: Path) -> None:
    """It stands in this file so that two processes never install into one environment."""
    old, new = sysconfig.get_python_version(), declared_pythons()[-1]
    if old == new:
        pytest.skip(f"the tests run on Python {new}")
    try:
        python = environment_of(replace(NEWEST, python=new)).python
    except NoInterpreter as missing:
        pytest.skip(str(missing))
    with ExitStack() as stack:
        cluster = Cluster(tmp_path)
        stack.callback(lambda: print(cluster.tails()))
        stack.callback(cluster.destroy)
        cluster.start()
        cluster[0].call("open_accounts", number=2)
        chaos = Chaos(cluster, random.Random(0), {"insert": (1, 1, 1), "bump": (1, 1, 1)})
        chaos.rest = 0.05
        chaos.start()
        for node in cluster:
            assert node.call("versions")["python"] == old
            node.call("stop_load")
            assert node.stop() == 0
            node.environment = {"TEST_PYTHON": str(python)}
            node.start()
            assert node.call("versions")["python"] == new
            node.call("raft", words=["status", "--wait", "30"])
            chaos.load(node)
            before = chaos.record().yes["insert"]

            def writers(before: set[str] = before) -> set[str]:
                return {text.partition("p")[0] for text in chaos.record().yes["insert"] - before}

            wait_until("each machine has acknowledged another write", lambda: len(writers()) == 3, every=0.2)
        chaos.stop()
        cluster.converge()
        record = chaos.record()
        assert (record.wrong, record.no, record.unknown) == ([], {}, [])
        for node in cluster:
            record.check_rows("insert", node.call("texts"))
            for name in "ab":
                record.check_counter(f"bump {name}", node.call("balances")[f"counter {name}"])
        cluster[0].call("raft", words=["verify"])
