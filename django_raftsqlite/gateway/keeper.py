"""A process that renews a lock while its holder lives but runs no threads, as during a long call into C code."""

from __future__ import annotations

import contextlib
import os
import pickle
import select
import signal
import subprocess
import sys
from pathlib import Path

from ..exceptions import Error
from ..node.api import NodeConfig
from ..node.registry import open_node
from ..sqlite.errors import StatementError
from .locks import RENEWALS, Held

LATE = 1.25 / RENEWALS
"""Part of a lease after which the keeper renews a lock in its holder's place."""
_MAIN = f"import sys; sys.path[:] = sys.argv[1:]; from {__name__} import main; main()"


class Keeper:
    """Starts that process, which ends with :meth:`close` or with this process. Raises OSError.

    The keeper never hosts the node, and does not even attach to it as long as the holder renews the lock itself.
    """

    def __init__(self, config: NodeConfig, held: Held) -> None:
        self._process = subprocess.Popen(  # noqa: S603 - this interpreter
            [sys.executable, "-c", _MAIN, *map(str, sys.path)],
            stdin=subprocess.PIPE,
            start_new_session=True,
            bufsize=0,
        )
        assert self._process.stdin is not None
        self._pipe = self._process.stdin
        guest = NodeConfig(config.name, config.address, config.peers, timeout=config.timeout, host=False)
        self._pipe.write(pickle.dumps((os.getpid(), guest, held.renewal)))
        os.set_blocking(self._pipe.fileno(), False)
        held.tell = self._renewed

    def close(self) -> None:
        """End the process."""
        self._process.kill()
        self._process.wait()
        self._pipe.close()

    def _renewed(self, _when: float) -> None:
        with contextlib.suppress(OSError, ValueError):  # the keeper has ended, or the pipe is closed
            self._pipe.write(b".")


def main() -> None:
    """Renew the lock whenever its holder is late, until the holder or the lock is gone."""
    signal.signal(signal.SIGTERM, signal.SIG_IGN)  # systemd may signal all processes, while the holder finishes
    holder, config, renewal = pickle.load(sys.stdin.buffer)  # noqa: S301 - from the parent process
    while True:
        if select.select([sys.stdin], [], [], renewal.lease / 1000 * LATE)[0]:
            if not os.read(sys.stdin.fileno(), 4096):
                return
        elif os.getppid() != holder:  # its forked children may keep the pipe open
            return
        elif not _is_stopped(holder):
            with contextlib.suppress(Error, StatementError):
                token, _ = open_node(config).ask_lock(renewal, timeout=config.timeout)
                if not token:
                    return


def _is_stopped(pid: int) -> bool:
    """Return whether a signal has stopped a process; False on a system without /proc."""
    try:
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()[0] == b"T"
    except OSError:
        return False
