"""An interruption reaches its caller as it was raised, leaves nothing held, and commits all or nothing."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.deadlines import scaled
from tests.support.seeds import choose_seed


@pytest.mark.parametrize("words", [["--seeds=150"], ["--seeds=40", "--gevent"]], ids=["signals", "gevent"])
def test_an_interruption_at_any_point_ends_only_its_own_job(words):
    command = [sys.executable, "-m", __package__, f"--start={choose_seed()}", *words]
    done = subprocess.run(
        command, cwd=Path(__file__).parents[2], timeout=scaled(110), stdout=subprocess.PIPE, text=True, check=False
    )
    assert done.returncode == 0, done.stdout


def test_no_handler_for_system_errors_drops_a_time_limit():
    command = [sys.executable, "-m", f"{__package__}.handlers"]
    done = subprocess.run(
        command, cwd=Path(__file__).parents[2], timeout=scaled(110), stdout=subprocess.PIPE, text=True, check=False
    )
    assert done.returncode == 0, done.stdout
