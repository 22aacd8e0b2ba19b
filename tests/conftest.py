"""What all tests need of their own process."""

from __future__ import annotations

import gc
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.support import clocks, deadlines, fork_server, seeds, setups, skips

QUICK = [Path(__file__).parent / name for name in ("process/test_kill.py", "cluster", "unit")]
"""Where the tests of `make test` are. All others are slow, and so are those here that have the mark."""
LONGEST = {"test_kill", "test_pairs", "test_rolling_upgrade", "test_slice", "test_whole_stack"}
"""These files start first, so that none of them runs alone at the end."""
NEW_INTERPRETERS = {"test_first_steps", "test_fork", "test_other_systems", "test_start_up"}
"""The slow tests of how a process starts, which must not use the fork server."""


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


def _is_slow(path: Path) -> bool:
    return not any(path.is_relative_to(place) for place in QUICK)


def _is_random(item: pytest.Function) -> bool:
    imports_chance = not vars(item.module).keys().isdisjoint({"choose_seed", "given", "fuzz", "SEED"})
    return imports_chance or "rng" in item.fixturenames


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep `make test` from importing files of slow tests: what they import may not be installed."""
    only_quick = "not slow" in config.getoption("markexpr").split(" and ")
    return True if only_quick and collection_path.is_file() and _is_slow(collection_path) else None


@pytest.hookimpl(tryfirst=True)  # before tests are chosen by their marks
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Order the tests, mark the slow and the random ones, and scale the time that each may take."""
    items.sort(key=lambda item: item.path.stem not in LONGEST)
    usual = config.getoption("timeout")
    for item in items:
        if _is_slow(item.path):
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
    """Let slow tests and their fixtures use the fork server, except in a soak and under coverage."""
    may_fork = sys.platform == "linux" and not seeds.SOAK and "coverage" not in sys.modules
    with pytest.MonkeyPatch.context() as patch:
        if may_fork and item.get_closest_marker("slow") and item.path.stem not in NEW_INTERPRETERS:
            patch.setattr(subprocess, "Popen", fork_server.Popen)
        return (yield)


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """Repeat a test whose mark `setups` names several."""
    if (mark := metafunc.definition.get_closest_marker("setups")) and len(mark.args) > 1:
        metafunc.parametrize("setup_name", mark.args, indirect=True)


@pytest.fixture(autouse=True)
def setup_name(request: pytest.FixtureRequest) -> Iterator[str]:
    """The setup that the test project has in this test's processes. Fixtures of a wider scope do not get it."""
    mark = request.node.get_closest_marker("setups")
    name = getattr(request, "param", mark.args[0] if mark else "postgresql")
    with pytest.MonkeyPatch.context() as patch:
        if name != "postgresql":
            patch.setenv(setups.VARIABLE, json.dumps(setups.BY_NAME[name]))
        yield name


@pytest.fixture(autouse=True)
def _real_time_afterwards() -> Iterator[None]:
    yield
    clocks.patches.undo()
