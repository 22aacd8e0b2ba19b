"""``python leased.py PIPE LEASE RENEWED COMMAND...``: run a command that ends before its lease is over.

``manage.py raft only`` starts this program, and writes the time of each renewal of its lock to the pipe. Renewals
stop if that process is killed, frozen or cut off from the cluster. The command and its descendants then get SIGTERM,
and later SIGKILL. This process finally ends by SIGALRM, which no exit status can be mistaken for.

Run as a file, so that it costs no imports of this package.
"""

from __future__ import annotations

import ctypes
import os
import select
import signal
import struct
import subprocess
import sys
import time
from contextlib import suppress
from types import FrameType

STOP_AT = 0.6
KILL_AT = 0.9
"""The fractions of a lease after which the command gets SIGTERM and SIGKILL."""

FORWARDED = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)
POLL_SECONDS = 0.02
MAX_SLEEP_SECONDS = 0.2
"""The longest sleep between two checks of the lease.

It is short because the timeout of select() does not count the time for which the machine is suspended.
"""
_PR_SET_CHILD_SUBREAPER = 36
_RENEWED = struct.Struct("d")


def clock() -> float:
    """Return the seconds on a clock that all processes share, and that keeps running while the machine sleeps."""
    return time.clock_gettime(getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC))


class Command:
    """A command that must end before its lease does. This process forwards its signals to the command."""

    def __init__(self, pipe: int, lease: float, renewed: float) -> None:
        self._pipe = pipe
        self._lease = lease
        self._renewed = renewed
        self._process: subprocess.Popen[bytes] | None = None
        self._last_signal: int | None = None

    def run(self, command: list[str]) -> int | None:
        """Run the command. Return its exit status as a shell would, or None if the lock was not renewed in time."""
        if self._seconds_left() <= 0:
            return None
        wake, written = os.pipe()
        for descriptor in (wake, written):
            os.set_blocking(descriptor, False)
        signal.set_wakeup_fd(written, warn_on_full_buffer=False)
        for number in (*FORWARDED, signal.SIGCHLD):
            # An ignored signal, as under nohup, stays ignored for the command.
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, self._on_signal)
        try:
            process = self._process = subprocess.Popen(command)  # noqa: S603 - the user's own
        except OSError as error:
            sys.stderr.write(f"{command[0]} cannot be started: {error.strerror}\n")
            return 127 if isinstance(error, FileNotFoundError) else 126
        if self._last_signal is not None:
            process.send_signal(self._last_signal)
        while process.poll() is None:
            _reap(process)
            left = self._seconds_left()
            ready, _, _ = select.select([self._pipe, wake], [], [], min(max(left, 0.0), MAX_SLEEP_SECONDS))
            if wake in ready:
                os.read(wake, 4096)
            if (self._pipe in ready and not self._read()) or (not ready and left <= 0):
                break
        status = process.poll()
        self._end_all(process)
        return 128 - status if status is not None and status < 0 else status

    def _seconds_left(self) -> float:
        return self._renewed + STOP_AT * self._lease - clock()

    def _on_signal(self, number: int, _frame: FrameType | None) -> None:
        if number == signal.SIGCHLD:
            return
        self._last_signal = number
        if self._process is not None:
            self._process.send_signal(number)

    def _read(self) -> bool:
        """Read the time of the latest renewal. Return False if the renewing process has ended."""
        data = os.read(self._pipe, 512 * _RENEWED.size)
        if data:
            (self._renewed,) = _RENEWED.unpack(data[-_RENEWED.size :])
        return bool(data)

    def _end_all(self, process: subprocess.Popen[bytes]) -> None:
        """End the command and whatever it has started."""
        for number in FORWARDED:
            signal.signal(number, signal.SIG_IGN)
        asked: set[int] = set()
        while others := _descendants():
            over = clock() >= self._renewed + KILL_AT * self._lease
            for pid in others:
                if over:
                    _send(pid, signal.SIGKILL)
                elif pid not in asked:
                    asked.add(pid)
                    _send(pid, signal.SIGTERM)
                    _send(pid, signal.SIGCONT)  # a stopped process handles no signal
            time.sleep(POLL_SECONDS)
            _reap(process)


def _send(pid: int, number: int) -> None:
    with suppress(ProcessLookupError, PermissionError):  # another user's process must not keep the rest alive
        os.kill(pid, number)


def _reap(process: subprocess.Popen[bytes]) -> None:
    """Collect the children that have ended. The command's exit status is left to ``process``."""
    with suppress(ChildProcessError):
        while ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            if ended.si_pid == process.pid and process.returncode is None:
                process.poll()
            else:
                os.waitpid(ended.si_pid, 0)


def _descendants() -> list[int]:
    """Return the other processes of this session, and their descendants, even those that have left the session."""
    own = os.getpid()
    parents: dict[int, int] = {}
    family = {own}
    for name in os.listdir("/proc"):  # noqa: PTH208 - no pathlib here: it takes as long to import as all the rest
        if name.isdigit():
            try:
                with open(f"/proc/{name}/stat", "rb") as file:  # noqa: PTH123
                    state, parent, _, session = file.read().rpartition(b")")[2].split()[:4]
            except OSError:  # it has ended
                continue
            if state not in b"ZX":
                parents[int(name)] = int(parent)
                if int(session) == own:
                    family.add(int(name))
    while found := {pid for pid, parent in parents.items() if parent in family} - family:
        family |= found
    return sorted(family - {own})


def main(arguments: list[str]) -> int | None:
    """Run ``PIPE LEASE RENEWED COMMAND...``, and return the command's exit status."""
    pipe, lease, renewed, *command = arguments
    # Orphans become children of this process, so that it can find them.
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
    status = Command(int(pipe), float(lease), float(renewed)).run(command)
    if status is None:
        signal.signal(signal.SIGALRM, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGALRM])
        signal.raise_signal(signal.SIGALRM)
    return status


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
