"""Three hosts on this machine: network namespaces without a route out, and a delay between them."""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.process.namespaces import Namespaces, NotAllowed

ENDS_WITH_PARENT = ("setpriv", "--pdeathsig", "TERM")


class Loopback:
    """Three hosts without namespaces or a delay."""

    hosts = ("127.0.0.1", "127.0.0.2", "127.0.0.3")

    def on(self, _number: int) -> list[str]:
        """Return the words that run a command on a host."""
        return []


class Network(Namespaces):
    """Three namespaces whose packets pass through ``relay.c``. Raises NotAllowed without root or a C compiler."""

    def __init__(self) -> None:
        self._stack = ExitStack()
        super().__init__(3, "10.78.0")

    def _make(self) -> None:
        if shutil.which("cc") is None:
            raise NotAllowed("there is no C compiler")
        for host in self.hosts:
            self._create(host)
        namespaces = [f"/proc/{self._holders[host].pid}/ns/net" for host in self.hosts]
        with tempfile.TemporaryDirectory() as folder:
            subprocess.run(["cc", "-O2", "-o", f"{folder}/relay", Path(__file__).with_name("relay.c")], check=True)
            self._relay = self._start("nice", "-n", "-15", f"{folder}/relay", *namespaces)
            if not self._relay.stdout.readline():
                raise NotAllowed("the relay could not create its devices")
        for host in self.hosts:
            self._ip(host, "link set lo up", f"address add {host}/24 dev wire", "link set wire mtu 9000 up")
        # Keep the processors awake at idle priority: a halted virtual processor can take milliseconds to wake.
        for processor in os.sched_getaffinity(0):
            self._start("taskset", "-c", str(processor), "chrt", "--idle", "0", "sh", "-c", "while :; do :; done")

    def _start(self, *command: str) -> subprocess.Popen[bytes]:
        process = subprocess.Popen([*ENDS_WITH_PARENT, *command], 0, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def on(self, number: int) -> list[str]:
        """Return the words that run a command on a host."""
        return self._launcher(self.hosts[number]).split()

    def set_round_trip(self, milliseconds: float) -> None:
        """Set the round-trip time between any two hosts."""
        self._relay.stdin.write(b"%d\n" % (milliseconds * 500_000))

    def close(self) -> None:
        """End the relay, and release the namespaces."""
        self._stack.close()
        super().close()
