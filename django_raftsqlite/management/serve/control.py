"""The file by which other commands find the running ``raft serve``, and learn of its reloads and its children."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import asdict, fields
from pathlib import Path
from typing import Any

from django.core.management.base import CommandError

from ...core.common.clock import monotonic
from ...core.common.waiting import pause_before
from ...core.node.api import NodeConfig
from .served import Outcome

NAME = "serve.json"
PAUSE_REQUEST = "serve.pause"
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
        self._content: dict[str, Any] = {"pid": os.getpid(), "failing": {}, "paused": False}
        self._pause_request = config.folder / PAUSE_REQUEST
        self.take_pause_request()  # it was meant for an earlier process
        self.note_reload(Outcome(0.0))

    def note_reload(self, outcome: Outcome) -> None:
        """Record how a reload has ended."""
        self._write(asdict(outcome))

    def note_children(self, failing: Mapping[str, str], *, paused: bool) -> None:
        """Record how each child that keeps dying has ended, and whether the children are paused."""
        if (failing, paused) != (self._content["failing"], self._content["paused"]):
            self._write({"failing": failing, "paused": paused})

    def take_pause_request(self) -> bool:
        """Return whether :func:`pause_running` was called since the last call."""
        try:
            self._pause_request.unlink()
        except OSError:
            return False
        return True

    def _write(self, changes: Mapping[str, Any]) -> None:
        self._content |= changes
        data = json.dumps(self._content).encode()
        with suppress(OSError):  # a full disk does not stop the service
            os.pwrite(self._descriptor, data, 0)
            os.ftruncate(self._descriptor, len(data))

    def close(self) -> None:
        """Release the lock."""
        os.close(self._descriptor)


def reload_running(config: NodeConfig, timeout: float) -> Outcome:
    """Send SIGHUP to the running ``raft serve``, and return the outcome. Raises CommandError if there is none."""
    asked = time.time()
    pid = _require_running(config)["pid"]
    try:
        os.kill(pid, signal.SIGHUP)
    except OSError as error:
        raise CommandError(f"raft serve (process {pid}) cannot be signalled: {error.strerror}") from error
    state = _wait(config, pid, "reload", timeout, lambda state: state.get("began", 0.0) >= asked)
    return Outcome(**{each.name: state[each.name] for each in fields(Outcome) if each.name in state})


def pause_running(config: NodeConfig, timeout: float) -> None:
    """Make the running ``raft serve`` stop its children, and wait until they have ended. Raises CommandError."""
    state = _require_running(config)
    request = config.folder / PAUSE_REQUEST
    if "paused" not in state:
        raise CommandError("the running raft serve is too old to pause: stop the service instead")
    try:
        request.touch()
    except OSError as error:
        raise CommandError(f"{request} cannot be written: {error.strerror}") from error
    _wait(config, state["pid"], "pause", timeout, lambda state: state.get("paused") and not request.exists())


def running_state(config: NodeConfig) -> dict[str, Any]:
    """Return the content of the file, or nothing if no ``raft serve`` is running."""
    state = _read(config.folder / NAME)
    return state if state and _is_locked(config.folder / NAME) else {}


def _require_running(config: NodeConfig) -> dict[str, Any]:
    if state := running_state(config):
        return state
    raise CommandError(
        f"raft serve is not running for {config.name}, or this user may not read {config.folder / NAME}"
    )


def _wait(config: NodeConfig, pid: int, what: str, timeout: float, done: Callable[[Any], object]) -> dict[str, Any]:
    path = config.folder / NAME
    deadline = monotonic() + timeout
    while not done(state := _read(path)):
        if not _is_locked(path) or state.get("pid", pid) != pid:
            raise CommandError(f"raft serve has ended during the {what}")
        if not pause_before(deadline, POLL_SECONDS):
            raise CommandError(f"raft serve has not finished the {what} after {timeout:g} s")
    return state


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
