"""A few random histories of the cache and the queued writes."""

from __future__ import annotations

import subprocess
import sys

from tests.support.seeds import choose_seed
from tests.support.sites import ROOT


def test_the_cache_is_a_dictionary_with_expiry_and_queued_writes_arrive_once_and_in_order() -> None:
    command = [sys.executable, "-m", __package__, "--seeds", "60", "--start", str(choose_seed())]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "60 seeds passed" in done.stdout
