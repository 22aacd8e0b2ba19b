"""A child process whose output lines a test can wait for."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import threading
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from .deadlines import scaled


class Printing:
    """A child process that runs ``command``, with ``environment`` added to this process's environment.

    ``deadline`` is the timeout of each wait, in seconds. ``lines`` holds the standard output and standard error so
    far. A thread appends to the list until every process has closed the output pipe. With ``own_session``, the child
    receives no signals from the terminal. The creator of the object must call :meth:`close`.
    """

    def __init__(
        self,
        command: Sequence[str],
        *,
        folder: Path,
        environment: Mapping[str, str],
        deadline: float,
        own_session: bool = False,
    ) -> None:
        self.lines: list[str] = []
        self._deadline = scaled(deadline)
        self._process = subprocess.Popen(
            command,
            cwd=folder,
            env={**os.environ, **environment},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            errors="replace",
            start_new_session=own_session,
        )
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    @property
    def running(self) -> bool:
        """Whether the process has not exited yet."""
        return self._process.poll() is None

    @property
    def output(self) -> str:
        """All lines so far."""
        return "\n".join(self.lines)

    def tail(self) -> str:
        """Return the command and its last lines, for the report of a failed test."""
        return "\n".join([f"--- {self._process.args}"[:200], *self.lines[-80:]])

    def _read(self) -> None:
        assert self._process.stdout is not None
        self.lines.extend(line.rstrip("\n") for line in self._process.stdout)

    def wait_for(self, pattern: str, *, since: int = 0) -> str:
        """Wait for and return the first line, from index ``since`` onward, that matches the regular expression."""
        end = time.monotonic() + self._deadline
        while True:
            ended = not self._reader.is_alive()
            for line in self.lines[since:]:
                if re.search(pattern, line):
                    return line
            if ended or time.monotonic() > end:
                raise AssertionError(f"no {pattern!r} in:\n{self.output}")
            time.sleep(0.01)

    def signal(self, number: int) -> None:
        """Send a signal, if the process still runs."""
        self._process.send_signal(number)

    def kill_group(self) -> None:
        """Kill a process with its own session, and its children."""
        with suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self.close()

    def finish(self, status: int = 0) -> str:
        """Wait for the process to exit, assert the exit status, and return the output."""
        assert (ended := self.wait()) == status, f"status {ended}\n{self.output}"
        return self.output

    def end(self, number: int) -> int:
        """Send a signal, wait for the process to exit, and return the exit status."""
        self.signal(number)
        return self.wait()

    def wait(self) -> int:
        """Wait until the process has exited and the output pipe is closed, and return the exit status.

        The status is negative if a signal ended the process.
        """
        status = self._process.wait(self._deadline)
        self._reader.join(self._deadline)
        assert not self._reader.is_alive(), "somebody still holds the output: an orphan"
        return status

    def close(self) -> None:
        """Kill the process if still running, and close the output pipe. Repeated calls are allowed."""
        self._process.kill()
        self.wait()
        assert self._process.stdout is not None
        self._process.stdout.close()
