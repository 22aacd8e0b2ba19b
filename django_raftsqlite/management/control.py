"""The file by which ``raft serve --reload`` finds the running ``raft serve``, and learns how the reload ended."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import time
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError

from ..common.clock import monotonic
from ..node.api import NodeConfig

NAME = "serve.json"
POLL = 0.1


class ControlFile:
    """The file in an open node's folder, which this process keeps locked until :meth:`close`. One thread owns it.

    Raises CommandError if another process has it, or if it cannot be written.
    """

    def __init__(self, config: NodeConfig) -> None:
        path = config.folder / NAME
        try:
            self._descriptor = os.open(path, os.O_RDWR | os.O_CREAT, config.mode)
        except OSError as error:
            raise CommandError(f"raft serve cannot write to {config.folder}: {error.strerror}") from error
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            self.close()
            raise CommandError(
                f"raft serve is already running for {config.name}, as process {_read(path).get('pid', '?')}"
            ) from None
        self.note_reload(0.0, None)

    def note_reload(self, began: float, problem: str | None) -> None:
        """Record the outcome of the reload that began at that Unix time. A full disk does not stop the service."""
        data = json.dumps({"pid": os.getpid(), "began": began, "problem": problem}).encode()
        try:
            os.pwrite(self._descriptor, data, 0)
            os.ftruncate(self._descriptor, len(data))
        except OSError:
            return

    def close(self) -> None:
        """Release the lock."""
        os.close(self._descriptor)


def reload_running(config: NodeConfig, timeout: float) -> None:
    """Send SIGHUP to the running ``raft serve``, and wait for the outcome. Raises CommandError unless it reloads."""
    path, asked, deadline = config.folder / NAME, time.time(), monotonic() + timeout
    pid = _read(path).get("pid")
    if pid is None or not _is_locked(path):
        raise CommandError(f"raft serve is not running for {config.name}, or this user may not read {path}")
    try:
        os.kill(pid, signal.SIGHUP)
    except OSError as error:
        raise CommandError(f"raft serve (process {pid}) cannot be signalled: {error.strerror}") from error
    while (state := _read(path)).get("began", 0.0) < asked:
        if not _is_locked(path) or state.get("pid", pid) != pid:
            raise CommandError("raft serve has ended during the reload")
        if monotonic() > deadline:
            raise CommandError(f"raft serve has not finished the reload after {timeout:g} s")
        time.sleep(POLL)
    if state["problem"] is not None:
        raise CommandError(f"the old code keeps running, because {state['problem']}. The service's log has details.")


def _read(path: Path) -> dict[str, Any]:
    """Return the content, or nothing if the file is missing or is just being written."""
    try:
        return dict(json.loads(path.read_bytes()))
    except (OSError, ValueError):
        return {}


def _is_locked(path: Path) -> bool:
    with path.open("rb") as file:
        try:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
    return False
