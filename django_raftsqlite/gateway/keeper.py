"""A process that renews a lock while its holder lives but runs no threads, as during a long call into C code."""

from __future__ import annotations

import contextlib
import os
import pickle
import select
import signal
import struct
import subprocess
import sys
from pathlib import Path

from ..common.clock import boottime
from ..exceptions import Error
from ..node.api import NodeConfig
from ..node.registry import open_node
from ..sqlite.errors import StatementError
from .locks import RENEWALS, Held, renewal_timeout

LATE = 1.25 / RENEWALS
"""Part of a lease after which the keeper renews a lock in its holder's place."""
STARTUP_SECONDS = 30.0
"""Seconds that the process may take to start."""
_RENEWED = struct.Struct("d")
_MAIN = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import main; main()"


class Keeper:
    """Starts that process, which ends with :meth:`close` or with this process. Raises OSError.

    The keeper never hosts the node, and does not even attach to it as long as the holder renews the lock itself.
    """

    def __init__(self, config: NodeConfig, held: Held) -> None:
        self._process = subprocess.Popen(  # noqa: S603 - this interpreter
            [sys.executable, "-c", _MAIN, *map(str, sys.path)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
            bufsize=0,
        )
        assert self._process.stdin is not None
        self._pipe = self._process.stdin
        guest = NodeConfig(config.name, config.address, config.peers, timeout=config.timeout, host=False)
        self._pipe.write(pickle.dumps((os.getpid(), guest, held.renewal, held.renewed)))
        os.set_blocking(self._pipe.fileno(), False)
        held.tell = self._renewed

    def wait_until_ready(self) -> None:
        """Wait until the process has imported what it needs, or has failed to. Later calls return at once."""
        assert self._process.stdout is not None
        select.select([self._process.stdout], [], [], STARTUP_SECONDS)  # nobody reads the byte, so it stays there

    def close(self) -> None:
        """End the process."""
        with self._process:  # closes the pipes, and waits
            self._process.kill()

    def _renewed(self, when: float) -> None:
        with contextlib.suppress(OSError, ValueError):  # the keeper has ended, or the pipe is closed
            self._pipe.write(_RENEWED.pack(when))


def main() -> None:
    """Renew the lock whenever its holder is late, until the holder or the lock is gone."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # systemd may signal all processes, while the holder finishes
    holder, config, renewal, renewed = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the parent process
    os.write(sys.stdout.fileno(), b".")
    while True:
        left = renewed + renewal.lease / 1000 * LATE - boottime()
        if select.select([sys.stdin], [], [], max(left, 0.0))[0]:
            if not (told := os.read(sys.stdin.fileno(), 512 * _RENEWED.size)):
                return
            renewed = max(renewed, *_RENEWED.unpack(told[-_RENEWED.size :]))
            continue
        if os.getppid() != holder:  # its forked children may keep the pipe open
            return
        renewed = boottime()
        if not _is_stopped(holder):
            with contextlib.suppress(Error, StatementError):
                timeout = renewal_timeout(renewal.lease / 1000, config.timeout)
                token, _ = open_node(config).request_lock(renewal, timeout=timeout)
                if not token:
                    return


def _is_stopped(pid: int) -> bool:
    """Return whether a signal has stopped a process; False on a system without /proc."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0] == b"T"
    except OSError:
        return False
