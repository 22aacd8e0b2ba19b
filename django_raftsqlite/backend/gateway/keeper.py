"""A helper process that renews a lock while the holder's threads cannot run, as during a long call into C code."""

from __future__ import annotations

import contextlib
import os
import pickle
import select
import signal
import struct
import subprocess
import sys

from ...core.common.clock import boottime
from ...core.common.processes import arguments_to_call, is_suspended, start_python
from ...core.exceptions import Error
from ...core.node.api import NodeConfig
from ...core.node.registry import open_node
from ...core.sqlite.errors import StatementError
from .locks import RENEWALS, Held, renewal_timeout

LATE = 1.25 / RENEWALS
"""The fraction of a lock's lease that may pass without a renewal before the keeper process renews the lock."""
STARTUP_SECONDS = 30.0
"""The maximum number of seconds to wait for the keeper process to start."""
_RENEWED = struct.Struct("d")


class Keeper:
    """A handle on a child process that renews the lock ``held`` whenever this process fails to do so in time.

    The constructor starts the child, or raises OSError. The child ends with :meth:`close` or with this process. The
    child never hosts the node, and attaches to the node only when it has to renew the lock.
    """

    def __init__(self, config: NodeConfig, held: Held) -> None:
        self._process = start_python(
            arguments_to_call(main), stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0
        )
        assert self._process.stdin is not None
        self._pipe = self._process.stdin
        guest = NodeConfig(config.name, config.address, config.peers, timeout=config.timeout, host=False)
        self._pipe.write(pickle.dumps((os.getpid(), guest, held.renewal, held.renewed)))
        os.set_blocking(self._pipe.fileno(), False)
        held.tell = self._renewed

    def wait_until_ready(self) -> None:
        """Wait until the keeper process has started, or has failed to start. Later calls return at once."""
        assert self._process.stdout is not None
        select.select([self._process.stdout], [], [], STARTUP_SECONDS)  # The pipe is never read, and stays ready.

    def close(self) -> None:
        with self._process:  # closes the pipes, and waits
            self._process.kill()

    def _renewed(self, when: float) -> None:
        with contextlib.suppress(OSError, ValueError):  # the keeper has ended, or the pipe is closed
            self._pipe.write(_RENEWED.pack(when))


def main() -> None:
    """Run the keeper process: renew the lock whenever the holder is late, until the holder or the lock is gone."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # systemd may signal all processes, while the holder finishes
    try:
        holder, config, renewal, renewed = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the parent process
        os.write(sys.stdout.fileno(), b".")
    except (EOFError, BrokenPipeError):  # the holder has died already
        return
    while True:
        left = renewed + renewal.lease / 1000 * LATE - boottime()
        if select.select([sys.stdin], [], [], max(left, 0.0))[0]:
            if not (told := os.read(sys.stdin.fileno(), 512 * _RENEWED.size)):
                return
            renewed = max(renewed, *_RENEWED.unpack(told[-_RENEWED.size :]))
            continue
        if os.getppid() != holder:  # The holder's forked children may keep the pipe open after its exit.
            return
        renewed = boottime()
        if not is_suspended(holder):
            with contextlib.suppress(Error, StatementError):
                timeout = renewal_timeout(renewal.lease / 1000, config.timeout)
                token, _ = open_node(config).request_lock(renewal, timeout=timeout)
                if not token:
                    return
