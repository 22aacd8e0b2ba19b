"""The process that renews a worker's lock."""

import signal
import subprocess
import sys

import pytest

pytestmark = pytest.mark.slow

HOLDER = """
import os, pickle, signal, sys
from types import SimpleNamespace
from django_raftsqlite.backend.gateway.keeper import Keeper

def die(*_):
    os.kill(os.getpid(), signal.SIGKILL)

if sys.argv[1] == "before it names the lock":
    pickle.dumps = die
config = SimpleNamespace(name=sys.argv[2], address=None, peers=(), timeout=1.0)
keeper = Keeper(config, SimpleNamespace(renewal=SimpleNamespace(lease=10_000), renewed=0.0))
die()
"""


@pytest.mark.parametrize("moment", ["before it names the lock", "after it names the lock"])
def test_a_keeper_whose_holder_is_killed_during_its_start_ends_without_a_traceback(moment, tmp_path) -> None:
    command = [sys.executable, "-c", HOLDER, moment, str(tmp_path / "db.sqlite3")]
    # The keeper inherits stderr, so this also waits for its end.
    ended = subprocess.run(command, stderr=subprocess.PIPE, text=True, timeout=60, check=False)
    assert (ended.returncode, ended.stderr) == (-signal.SIGKILL, "")
