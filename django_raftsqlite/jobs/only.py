"""Runs a command under a cluster-wide lock, for ``manage.py raft only`` and ``raft once``."""

from __future__ import annotations

import os
import signal
import struct
import subprocess
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from types import FrameType

from django.core.management.base import CommandError

from django_raftsqlite.backend.gateway import Gateway
from django_raftsqlite.backend.gateway.locks import RENEWALS, Held
from django_raftsqlite.core.common.clock import boottime, monotonic
from django_raftsqlite.core.exceptions import Error, LockTimeout

from ..core.common.processes import start_python
from ..core.common.waiting import pause_before
from .leased import FORWARDED, POLL_SECONDS

GUARD = Path(__file__).with_name("leased.py")
PAUSE_SECONDS = 1.0
"""The pause before the lock is requested again, after it was lost or the cluster did not answer."""
FOR_EVER_SECONDS = 10 * 365 * 86400.0


class CommandRunner:
    """Waits for a lock, and runs commands under it. For the main thread, since it installs signal handlers.

    A signal is forwarded to the running command, or else ends the wait for the lock. ``stopped`` is true once a
    signal has asked this process to end, and ``stop_status`` is the exit status after an interrupted wait. ``tell``
    gets a line for each problem and, if ``verbose``, for each start and end of the command.
    """

    def __init__(
        self, node: Gateway, name: str, lease: float, tell: Callable[[str], object], *, verbose: bool = True
    ) -> None:
        self._node = node
        self._name = name
        self._lease = lease
        self._tell = tell
        self._verbose = verbose
        self.stopped = self._waiting = False
        self.stop_status = 0
        self._guard: subprocess.Popen[bytes] | None = None
        self._pipe: int | None = None
        self._mutex = threading.Lock()  # the pipe is not closed while somebody writes to it
        for number in FORWARDED:
            if signal.getsignal(number) is not signal.SIG_IGN:  # an ignored signal, as under nohup, stays ignored
                signal.signal(number, self._on_signal)

    def wait(self, seconds: float = FOR_EVER_SECONDS) -> Held | None:
        """Wait for the lock and return it, or return None if a signal comes first. Raises CommandError."""
        deadline = monotonic() + seconds
        trouble = ""
        self._waiting = True
        try:
            while not self.stopped:
                left = max(deadline - monotonic(), 0.0)
                try:
                    return self._node.lock(self._name, lease=self._lease, wait=left)
                except LockTimeout as error:
                    raise CommandError(str(error), returncode=1) from error
                except Error as error:
                    if not pause_before(deadline, PAUSE_SECONDS):
                        raise CommandError(f"{self._name}: gave up waiting for the cluster: {error}") from error
                    if str(error) != trouble:
                        trouble = str(error)
                        self._tell(f"{self._name}: waiting for the cluster to respond: {error}")
        except _Stopped:
            pass
        finally:
            self._waiting = False
        return None

    def run(self, held: Held, command: Sequence[str]) -> int | None:
        """Run a command, and return its exit status, or None if the lock was lost meanwhile.

        When this returns, the command and all that it has started have ended.
        """
        token = held.fence.token
        # A lease counts from the request for the lock, which may have waited for a long transaction. If a renewal is
        # due already, wait for it, so that the command does not start with a lease that is almost over.
        deadline = boottime() + held.lease
        while held.lost is None and held.renewed + held.lease / RENEWALS < boottime() < deadline and not self.stopped:
            time.sleep(POLL_SECONDS)
        held.tell = self._send_renewal
        read, write = os.pipe()
        try:
            with self._mutex:
                self._pipe = write
            arguments = [str(GUARD), str(read), str(self._lease), repr(held.renewed), *command]
            named = self._node.fenced_environment(held)
            if self._verbose:
                self._tell(f"{self._name}: starting here (token {token})")
            environment = {**os.environ, **named, "RAFT_TOKEN": str(token)}
            guard = self._guard = start_python(arguments, pass_fds=[read], env=environment)
            if self.stopped:
                guard.send_signal(signal.SIGTERM)
            while (status := guard.poll()) is None:
                time.sleep(POLL_SECONDS)  # wait() would run no handler for a signal that reaches another thread
        finally:
            with self._mutex:
                self._pipe = None
            for descriptor in (read, write):
                os.close(descriptor)
        self._guard = None
        overdue = status == -signal.SIGALRM
        if status < 0:  # somebody may have killed the guard
            with suppress(ProcessLookupError):
                os.killpg(guard.pid, signal.SIGKILL)
        lost = overdue or held.lost is not None
        how = "stopped because the lock was not renewed in time" if lost else f"ended with exit status {status}"
        if self._verbose or lost or status:
            self._tell(f"{self._name}: {how} (token {token})")
        return None if lost else 128 - status if status < 0 else status

    def _send_renewal(self, renewed: float) -> None:
        with self._mutex:
            if self._pipe is not None:
                with suppress(BrokenPipeError):
                    os.write(self._pipe, struct.pack("d", renewed))

    def _on_signal(self, number: int, _frame: FrameType | None) -> None:
        if self._guard is not None:
            self.stopped |= number in {signal.SIGTERM, signal.SIGINT, signal.SIGQUIT}
            self._guard.send_signal(number)
        elif number not in {signal.SIGUSR1, signal.SIGUSR2}:
            self.stopped = True
            self.stop_status = 0 if number in {signal.SIGTERM, signal.SIGINT} else 128 + number
            if self._waiting:
                raise _Stopped


class _Stopped(BaseException):
    """A signal has interrupted the wait for the lock. Like KeyboardInterrupt, this passes ``except Exception``."""
