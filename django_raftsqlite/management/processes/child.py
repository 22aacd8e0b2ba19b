"""One child process, which has a process group of its own and does not outlive its parent."""

from __future__ import annotations

import math
import os
import select
import signal
import socket
import subprocess
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from importlib.resources import files
from pathlib import Path
from typing import IO

from ...core.common.clock import monotonic
from ...core.common.processes import start_command, start_python
from . import process_group

GUARD = Path(str(files("django_raftsqlite.management") / "guard.py"))

WATCHDOG = 'read -r _; kill -s TERM "$1"; sleep 5; kill -s KILL -- "-$1"'
"""Ends the process ``$1`` and its group when standard input closes, as it does when the parent is killed."""
OOM_SCORE = 500
"""In thousandths of the memory. Linux adds it to a service's share when it chooses a process to kill (proc(5))."""
LAST_LINES = 20
PIPE_BYTES = 65536
SETTLE_SECONDS = 0.3
"""The seconds that SIGTERM is delayed after a server's queue of connections was last seen with an entry.

In that time handshakes finish, and the server begins to read the requests that it has just accepted.
"""
QUEUE_SECONDS = 15.0
"""The longest time for which SIGTERM is delayed because a server has not accepted its queued connections."""


@dataclass(frozen=True, slots=True)
class Program:
    """A Python program: ``name`` prefixes its output, ``arguments`` follow ``python``, ``environment`` is added."""

    name: str
    arguments: tuple[str, ...]
    environment: Mapping[str, str] = field(default_factory=dict)

    def start(self) -> Child:
        """Start the program. Raises OSError."""
        return Child(self)


@dataclass(frozen=True, slots=True)
class Service(Program):
    """Any program: ``arguments`` begin with its name, and ``environment`` is the whole of its environment."""

    def start(self) -> ServiceChild:
        return ServiceChild(self)


class Child:
    """A program while it runs, in a process group of its own; it ends with this process, even after kill -9.

    Owned by one thread. ``output`` is the non-blocking end of its standard output and error.
    """

    STOP = signal.SIGINT
    """As from Ctrl-C: runserver and a node then stop cleanly."""

    def __init__(self, program: Program) -> None:
        self.program = program
        self.started = monotonic()
        self.stopping = False
        self._unfinished = b""
        self._process = self._spawn()
        output = self._process.stdout or self._process.stderr
        assert output is not None
        self.output: IO[bytes] = output
        os.set_blocking(self.output.fileno(), False)

    def _spawn(self) -> subprocess.Popen[bytes]:
        return start_python(
            [str(GUARD), *self.program.arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            env={**os.environ, "PYTHONUNBUFFERED": "1", **self.program.environment},
        )

    @property
    def pid(self) -> int:
        """The process id, which is also that of its group."""
        return self._process.pid

    def ended(self) -> int | None:
        """Return the exit status, which is negative for a signal, or None while the child runs."""
        return self._process.poll()

    def read_lines(self) -> tuple[list[str], bool]:
        """Return the complete lines that have arrived, and whether the output has ended. Never blocks."""
        at_end = False
        with suppress(BlockingIOError):
            while piece := os.read(self.output.fileno(), PIPE_BYTES):
                self._unfinished += piece
            at_end = True
        *lines, self._unfinished = self._unfinished.split(b"\n")
        if at_end and self._unfinished:
            lines.append(self._unfinished)
            self._unfinished = b""
        return [line.decode(errors="replace").rstrip("\r") for line in lines], at_end

    def interrupt(self) -> None:
        """Ask the child to end, but only once, since many servers take a second signal as an order to hurry."""
        if not self.stopping and self.ended() is None:
            self._process.send_signal(self.STOP)
        self.stopping = True

    def kill(self) -> None:
        """Kill the child's process group."""
        self.stopping = True
        if self.ended() is None:
            _send(-self.pid, signal.SIGKILL)

    def close(self) -> None:
        """Close the pipes of a child that has ended."""
        self._process.wait()
        for pipe in (self.output, self._process.stdin):
            if pipe is not None:
                pipe.close()


class ServiceChild(Child):
    """A :class:`Service` while it runs. Its standard output is this process's own.

    ``output`` is its standard error, which :meth:`read_lines` copies unchanged to that of this process.
    """

    STOP = signal.SIGTERM

    def __init__(self, program: Program) -> None:
        super().__init__(program)
        self._tail = b""
        self._terminated: set[int] = set()
        self._listeners: list[socket.socket] = []
        self._refusing_since = self._last_queued = 0.0
        self.signalled = math.inf  # when the child got SIGTERM, by the monotonic clock

    def _spawn(self) -> subprocess.Popen[bytes]:
        process = start_command(
            self.program.arguments,
            stdin=subprocess.DEVNULL,
            stderr=subprocess.PIPE,
            env=self.program.environment,
        )
        # When memory runs out, Linux should kill a child rather than the nodes.
        with suppress(OSError):
            score = int(Path("/proc/self/oom_score_adj").read_text()) + OOM_SCORE
            Path(f"/proc/{process.pid}/oom_score_adj").write_text(str(min(score, 1000)))
        try:
            self._watchdog = start_command(
                ["/bin/sh", "-c", WATCHDOG, "watchdog", str(process.pid)],
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )
        except OSError:
            with process:
                process.kill()
            raise
        return process

    @property
    def last_lines(self) -> list[str]:
        """The last lines of its standard error."""
        return self._tail.decode(errors="replace").splitlines()[-LAST_LINES:]

    def read_lines(self) -> tuple[list[str], bool]:
        """Copy the standard error that is there now. Return no lines, and whether the output has ended."""
        try:
            piece = os.read(self.output.fileno(), PIPE_BYTES)
        except BlockingIOError:
            return [], False
        self._tail = (self._tail + piece)[-4096:]
        with suppress(OSError), open(2, "wb", closefd=False) as errors:  # trouble with the log ends no child
            errors.write(piece)
        return [], not piece

    def interrupt(self) -> None:
        """Refuse new connections. The child gets SIGTERM once it has accepted those that are queued."""
        if not self.stopping and self.ended() is None:
            self._listeners = process_group.refuse_connections(self.pid)
            self._refusing_since = self._last_queued = monotonic()
            self._signal_if_drained()
        self.stopping = True

    def _signal_if_drained(self) -> None:
        queues = select.poll()
        now = monotonic()
        for listener in self._listeners:
            queues.register(listener, select.POLLIN)
        if queues.poll(0) and now < self._refusing_since + QUEUE_SECONDS:
            self._last_queued = now
        elif not self._listeners or now > self._last_queued + SETTLE_SECONDS:
            self._close_listeners()
            self._process.send_signal(self.STOP)
            self.signalled = now

    def _close_listeners(self) -> None:
        while self._listeners:
            self._listeners.pop().close()

    def ended(self) -> int | None:
        """Return the exit status, or None while the child runs.

        A child that was asked to stop lasts until the processes that it left behind have ended, such as a web server
        behind a start script. This method sends each of those SIGTERM once.
        """
        if self._listeners:
            self._signal_if_drained()
        status = super().ended()
        if status is None or not self.stopping:
            return status
        if process_group.can_list():
            # A server ends its own workers, and a request may still need its subprocess.
            left = process_group.topmost(process_group.members(self.pid))
        else:
            left = {-self.pid} if _send(-self.pid, 0) else set()
        for pid in left - self._terminated:
            _send(pid, signal.SIGTERM)
        self._terminated |= left
        return None if left else status

    def signal_gunicorn(self, number: int) -> None:
        """Send a signal to gunicorn's master process, if this child is one or has started one."""
        group = process_group.members(self.pid).items()
        found = {pid: parent for pid, parent in group if process_group.is_gunicorn(process_group.command_line(pid))}
        if not group and process_group.is_gunicorn(list(self.program.arguments)):
            self._process.send_signal(number)
        for pid in process_group.topmost(found):
            _send(pid, number)

    def close(self) -> None:
        """Kill the child's remaining processes, such as a web server's workers, which would keep the port."""
        _send(-self.pid, signal.SIGKILL)
        self._close_listeners()
        self._watchdog.kill()
        self._watchdog.communicate()
        super().close()


def _send(pid: int, number: int) -> bool:
    """Signal a process, or the group ``-pid``. Return whether there was one."""
    try:
        os.kill(pid, number)
    except (PermissionError, ProcessLookupError):  # macOS raises the first if only zombies are left
        return False
    return True


def describe_exit(status: int) -> str:
    if status >= 0:
        return f"ended with exit status {status}"
    try:
        return f"was ended by {signal.Signals(-status).name}"
    except ValueError:
        return f"was ended by signal {-status}"
