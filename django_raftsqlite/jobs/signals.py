"""The signals that stop a worker."""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
from types import FrameType

from ..core.common.shortages import outlives_shortages
from ..core.common.stop_signals import StopSignals

STOPPING = (signal.SIGTERM, signal.SIGINT, signal.SIGQUIT)
NUDGE = signal.SIGURG
"""A signal that does nothing by default."""
NUDGE_AFTER_SECONDS = 0.2


class WorkerSignals(StopSignals):
    """Handles signals as ``db_worker`` does: the first lets the task finish, the second fails it, the third kills.

    Only the main thread may use the object. A child that a task forks gets the earlier handlers back, so that
    ``terminate()`` ends it.

    Python runs handlers only in the main thread. If that thread is in a blocking call, it does not wake for a signal
    that reaches another thread or comes just before the call. So another thread counts the signals, and after the
    second one sends NUDGE to the main thread.
    """

    def __init__(self) -> None:
        self._earlier = {number: signal.getsignal(number) for number in (*STOPPING, NUDGE)}
        self._asked = False
        self._forking = threading.local()
        super().__init__(*STOPPING, NUDGE)
        received, self._wakeup = socket.socketpair()
        self._wakeup.setblocking(False)
        self._earlier_wakeup = signal.set_wakeup_fd(self._wakeup.fileno(), warn_on_full_buffer=False)
        threading.Thread(target=_nudge, args=(received,), name="raftsqlite-signals", daemon=True).start()
        os.register_at_fork(before=self._block, after_in_parent=self._unblock, after_in_child=self._in_child)

    def restore(self) -> None:
        """Put the earlier handlers back, except where a task has installed its own."""
        for number, handler in self._earlier.items():
            if signal.getsignal(number) == self._on_signal:
                signal.signal(number, signal.SIG_DFL if handler is None else handler)
        if self._wakeup.fileno() >= 0:
            signal.set_wakeup_fd(self._earlier_wakeup)
            self._wakeup.close()  # which ends the thread

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if number == NUDGE:
            return
        if self._asked:
            for each in STOPPING:
                signal.signal(each, signal.SIG_DFL)
            raise SystemExit(f"the worker was stopped by a second signal ({signal.Signals(number).name})")
        self._asked = True
        super()._on_signal(number, frame)

    def _block(self) -> None:
        """Hold signals back during a fork: one that reached the child before its handlers would be lost."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, STOPPING)

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._forking.mask)

    def _in_child(self) -> None:
        self.restore()
        self._unblock()


def _nudge(received: socket.socket) -> None:
    """Read the numbers of the signals that come, until the other end is closed."""
    main = threading.main_thread().ident or 0
    count = 0
    receive = outlives_shortages(received.recv)
    with received:
        while number := receive(1):
            count += number[0] in STOPPING
            if count == 2:
                time.sleep(NUDGE_AFTER_SECONDS)
                signal.pthread_kill(main, NUDGE)
                count += 1
