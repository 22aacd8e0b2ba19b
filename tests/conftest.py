"""What all tests need of their own process."""

from __future__ import annotations

import gc
import json
import os
import re
import signal
import subprocess
import sys
import zlib
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.support import clocks, deadlines, fork_server, seeds, setups, skips

UNIT = Path(__file__).parent / "unit"
"""Tests here are quick unless they have the mark `slow`. All others are slow unless they have the mark `quick`."""
LONGEST = {"test_kill", "test_pairs", "test_rolling_upgrade", "test_slice", "test_whole_stack"}
"""These files start first, so that none of them runs alone at the end."""
NEW_INTERPRETERS = {"test_first_steps", "test_fork", "test_other_systems", "test_service_tables", "test_start_up"}
"""The tests of how a process starts and what it imports, which must not use the fork server."""


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shard", default="1/1", help="2/4 divides the files into four parts, and runs the second")


def pytest_configure(config: pytest.Config) -> None:
    """A shell starts background jobs with SIGINT ignored, and all their children: here it interrupts all the same.

    How long an example takes is no property of what is tested: a busy machine stands still now and then.
    """
    signal.signal(signal.SIGINT, signal.default_int_handler)
    settings.register_profile(
        "busy", deadline=None, suppress_health_check=[HealthCheck.too_slow], derandomize=seeds.FIXED
    )
    settings.load_profile("busy")
    if os.environ.get(skips.VARIABLE):
        config.pluginmanager.register(skips)


@cache
def _is_unit(path: Path) -> bool:
    return path.is_relative_to(UNIT)


def _has_only_slow_tests(path: Path) -> bool:
    if _is_unit(path):
        return bool(re.search(r"^pytestmark = \[?pytest\.mark\.slow", path.read_text(), re.MULTILINE))
    return "pytest.mark.quick" not in path.read_text()


def _is_random(item: pytest.Function) -> bool:
    imports_chance = not vars(item.module).keys().isdisjoint({"choose_seed", "given", "fuzz", "SEED"})
    return imports_chance or "rng" in item.fixturenames


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Leave out other shards' files. `make test` imports no file of slow tests, whose packages may be missing."""
    if not collection_path.match("test_*.py"):
        return None
    shard, shards = map(int, config.getoption("shard").split("/"))
    if zlib.crc32(collection_path.name.encode()) % shards != shard - 1:
        return True
    only_quick = "not slow" in config.getoption("markexpr").split(" and ")
    return True if only_quick and _has_only_slow_tests(collection_path) else None


@pytest.hookimpl(tryfirst=True)  # before tests are chosen by their marks
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Order the tests, mark the slow and the random ones, and scale the time that each may take."""
    items.sort(key=lambda item: item.path.stem not in LONGEST)
    usual = config.getoption("timeout")
    for item in items:
        if not _is_unit(item.path) and not item.get_closest_marker("quick"):
            item.add_marker(pytest.mark.slow)
        if _is_random(item):
            item.add_marker(pytest.mark.random)
        if deadlines.FACTOR != 1:
            own = item.get_closest_marker("timeout")
            seconds = own.args[0] if own else float(config.getini("timeout") if usual is None else usual)
            item.add_marker(pytest.mark.timeout(deadlines.scaled(seconds)), append=False)


def pytest_collectstart() -> None:
    """Collect no garbage while the tests are imported, which creates little of it."""
    gc.disable()


def pytest_collection_finish() -> None:
    """Let later garbage collections skip the modules and tests. Each run of the simulation ends with one."""
    gc.collect()
    gc.freeze()
    gc.enable()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Iterator[None]:
    """Let tests and their fixtures use the fork server, except in a soak and under coverage."""
    may_fork = sys.platform == "linux" and not seeds.SOAK and "coverage" not in sys.modules
    with pytest.MonkeyPatch.context() as patch:
        if may_fork and item.path.stem not in NEW_INTERPRETERS:
            patch.setattr(subprocess, "Popen", fork_server.Popen)
        return (yield)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Repeat a test whose mark `setups` names several. `make test` runs only the first."""
    if (mark := metafunc.definition.get_closest_marker("setups")) and len(mark.args) > 1:
        others = [pytest.param(name, marks=pytest.mark.slow) for name in mark.args[1:]]
        metafunc.parametrize("setup_name", [mark.args[0], *others], indirect=True)


@pytest.fixture(autouse=True)
def setup_name(request: pytest.FixtureRequest) -> Iterator[str]:
    """The setup that the test project has in this test's processes. Fixtures of a wider scope do not get it."""
    mark = request.node.get_closest_marker("setups")
    name = getattr(request, "param", mark.args[0] if mark else "postgresql")
    with pytest.MonkeyPatch.context() as patch:
        if name != "postgresql":
            patch.setenv(setups.VARIABLE, json.dumps(setups.RECOMMENDED[name]))
        yield name


@pytest.fixture(autouse=True)
def _new_templates_afterwards() -> Iterator[None]:
    """A test may plant a fault in a translation, whose SQL no later test may get."""
    yield
    if templates := sys.modules.get("django_raftsqlite.backend.prepared.templates"):
        templates.entries.clear()


@pytest.fixture(autouse=True)
def _real_time_afterwards() -> Iterator[None]:
    yield
    clocks.patches.undo()
