"""Loopback ports for the nodes of tests."""

from __future__ import annotations

import os
import random
import socket
from collections.abc import Sequence

FIRST, EACH, WORKERS = 10_000, 5_000, 4
"""The first port, the number of ports for each pytest-xdist worker, and the number of workers.

The ports lie below the system's range for outgoing connections (ip_local_port_range), and each worker has a separate
range. No other process therefore takes a test's port while the test is not listening on that port.
"""

_given: set[int] = set()
_system = random.SystemRandom()


def free_ports(count: int, offsets: Sequence[int] = ()) -> list[int]:
    """Return ports that are not in use, and that this process has not allocated before.

    The ports that are higher by each of the ``offsets`` are allocated too.
    """
    return [_allocate([0, *offsets]) for _ in range(count)]


def free_range(count: int) -> int:
    """Allocate ``count`` consecutive ports that are unused and not yet allocated, and return the first port."""
    return _allocate(range(count))


def _allocate(offsets: Sequence[int]) -> int:
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % WORKERS
    firsts = range(FIRST + worker * EACH, FIRST + (worker + 1) * EACH - max(offsets) - 1)
    for first in _system.sample(firsts, len(firsts)):
        ports = {first + offset for offset in offsets}
        if not ports & _given and all(map(_is_free, ports)):
            _given.update(ports)
            return first
    raise AssertionError("no ports are left")


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
