"""A command that serves until it is stopped: the signals that stop it, and what it tells the service manager."""

from __future__ import annotations

import os
import queue
import signal
import socket
from contextlib import suppress
from types import FrameType


class StopSignals:
    """Notes that one of these signals came. For the main thread, since it installs signal handlers.

    Not an Event: its ``set()`` in a handler would wait indefinitely for the lock that the interrupted ``wait()`` of
    the same thread may hold. A SimpleQueue's ``put()`` may interrupt its ``get()``
    (https://docs.python.org/3/library/queue.html).
    """

    def __init__(self, *numbers: signal.Signals) -> None:
        self._came: queue.SimpleQueue[int] = queue.SimpleQueue()
        self._stopped = False
        for number in numbers:
            signal.signal(number, self._on_signal)

    def _on_signal(self, number: int, _frame: FrameType | None) -> None:
        self._came.put(number)

    def within(self, seconds: float) -> bool:
        """Whether one has come, or comes within ``seconds``."""
        if not self._stopped:
            with suppress(queue.Empty):
                self._came.get(timeout=seconds)
                self._stopped = True
        return self._stopped


def notify(state: str) -> None:
    """Send ``state``, such as ``"READY=1"``, to systemd if it asked for that (Type=notify, sd_notify(3)).

    Raises OSError when the socket that it named is not there.
    """
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    if address.startswith("@"):  # in the abstract namespace: unix(7)
        address = "\0" + address[1:]
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
        sender.connect(address)
        sender.send(state.encode())
