"""The runner for django-tasks-db's tests, whose worker processes may start slowly on a busy machine."""

from __future__ import annotations

import re
import signal
import subprocess
import time
from pathlib import Path
from typing import Any
from unittest import mock

from raftsuite.runner import Runner as RaftsuiteRunner

TIMEOUT_SECONDS = 10
"""The factor by which the tests' timeouts for waiting on a process are multiplied."""

Process = subprocess.Popen[Any]
wait = subprocess.Popen.wait


def wait_longer(process: Process, timeout: float | None = None) -> int:
    return wait(process, None if timeout is None else timeout * TIMEOUT_SECONDS)


def has_begun(process: Process) -> bool:
    """Return whether a worker handles SIGTERM. A worker installs the handler just before first polling for a task."""
    status = Path(f"/proc/{process.pid}/status").read_text()
    caught = re.search(r"^SigCgt:\s*(\w+)$", status, re.MULTILINE)
    return caught is not None and bool(int(caught[1], 16) >> (signal.SIGTERM - 1) & 1)


class Runner(RaftsuiteRunner):
    def run_suite(self, suite: Any, **kwargs: Any) -> Any:
        from tests.tests import DatabaseWorkerProcessTestCase  # type: ignore[import-untyped]  # it needs the models

        start = DatabaseWorkerProcessTestCase.start_worker

        def start_worker(*args: Any, **options: Any) -> Process:
            process: Process = start(*args, **options)
            while process.poll() is None and not has_begun(process):
                time.sleep(0.01)
            return process

        with (
            mock.patch.object(subprocess.Popen, "wait", wait_longer),
            mock.patch.object(DatabaseWorkerProcessTestCase, "start_worker", start_worker),
        ):
            return super().run_suite(suite, **kwargs)
