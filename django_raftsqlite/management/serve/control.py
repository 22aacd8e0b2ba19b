"""The file by which other commands find the running ``raft serve``, and learn of its reloads and its children."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import time
from collections.abc import Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError

from ...common.clock import monotonic
from ...node.api import NodeConfig
from .served import Outcome

NAME = "serve.json"
POLL_SECONDS = 0.1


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
        self._content: dict[str, Any] = {"pid": os.getpid(), "failing": {}}
        self.note_reload(Outcome(0.0))

    def note_reload(self, outcome: Outcome) -> None:
        """Record how a reload has ended."""
        self._write(asdict(outcome))

    def note_failing(self, failing: Mapping[str, str]) -> None:
        """Record the children that keep dying, and how each of them ended."""
        if failing != self._content["failing"]:
            self._write({"failing": failing})

    def _write(self, changes: Mapping[str, Any]) -> None:
        self._content |= changes
        data = json.dumps(self._content).encode()
        try:
            os.pwrite(self._descriptor, data, 0)
            os.ftruncate(self._descriptor, len(data))
        except OSError:  # a full disk does not stop the service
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
        time.sleep(POLL_SECONDS)
    if state["problem"] is not None:
        result = (
            "the old children were stopped, but" if state.get("replaced") else "the old code keeps running, because"
        )
        raise CommandError("\n    ".join([f"{result} {state['problem']}", *state.get("lines", ())]))


def failing_children(config: NodeConfig) -> dict[str, str]:
    """Return how each child of the running ``raft serve`` that keeps dying has ended, by the child's name."""
    path = config.folder / NAME
    failing = dict(_read(path).get("failing", {}))
    return failing if failing and _is_locked(path) else {}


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
