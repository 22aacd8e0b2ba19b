"""The background thread that files pending rows, and builds worn indexes again.

If the thread never runs, searches are slow and still right.
"""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Callable, Mapping
from math import inf
from typing import Any, Final

from ....core.common.clock import monotonic
from ....core.common.interruptions import Event, raise_if_interruption
from ....core.common.priority import MAX_WAIT_SECONDS, PRIORITY
from ....core.common.shortages import start_thread
from ....core.exceptions import LockTimeout, TransactionConflict
from ...configuration import TEST
from ...gateway import Gateway, NodeConfig
from ...gateway.batches import OUTAGES
from ...gateway.connections import in_tests
from . import catalog
from .pending_list import Filer, has_dead_entries, next_step

logger = logging.getLogger("django_raftsqlite.postgresql")

LOCK: Final = "django_raftsqlite.indexes"
"""The lock that keeps processes from doing the same work. Safety does not depend on it."""
LEASE_SECONDS: Final = 5.0
DELAY_SECONDS: Final = 1.0
"""The seconds for which the thread sleeps before it checks whether it has been woken, and looks for work."""
COUNT_SECONDS: Final = 60.0
"""The least time between two counts of the tables' rows, and between two attempts after an unexpected error."""
BRIEF_SECONDS: Final = 0.5
"""The thread does not write while a transaction of this age, in seconds, runs or has the write lock."""
WORK_SECONDS: Final = 0.002
"""The time for which the thread computes before it rests for as long."""


class _Closed(Exception):
    """The node is closing."""


class Maintenance:
    """One process's maintenance of one database. Its thread runs only after :meth:`wake`, and while there is work.

    ``_mutex`` guards ``_thread`` and ``_woken``. The times belong to the thread.
    """

    def __init__(self, node: Gateway) -> None:
        self._node = node
        # A writer that waits for a whole timeout can get a long statement interrupted.
        self._filer = Filer(node, node.config.timeout / 2, self._pause, self._yield_to_writers)
        self._mutex = threading.Lock()
        self._closed = Event()
        self._thread: threading.Thread | None = None
        self._woken = False
        self._rested = self._counted = -inf

    def wake(self) -> None:
        """Look for work soon. This neither waits nor fails."""
        with self._mutex:
            self._woken = True
            if self._thread is None and not self._closed.is_set():
                thread = threading.Thread(target=self._run, name="raftsqlite-indexes", daemon=True)
                try:
                    start_thread(thread)
                    self._thread = thread
                except RuntimeError as error:  # without a thread, the next call tries again
                    raise_if_interruption(error)

    def close(self) -> None:
        """End the thread."""
        self._closed.set()
        _upkeeps.pop(self._node, None)
        if (thread := self._thread) is not None:
            thread.join(LEASE_SECONDS)

    def _run(self) -> None:
        while not self._closed.wait(DELAY_SECONDS):
            with self._mutex:
                if not self._woken or self._node.closed:
                    self._thread = None
                    return
                self._woken = False
            try:
                while self._work():
                    pass
            except (_Closed, LockTimeout, TransactionConflict, *OUTAGES):
                self.wake()
            except Exception as error:
                logger.warning("the GIN indexes of %s are not kept up: %r", self._node.config.name, error)
                self._closed.wait(COUNT_SECONDS)

    def _work(self) -> bool:
        """Take one step for each index that needs one, and return whether more may be left."""
        if counts := monotonic() - self._counted >= COUNT_SECONDS:
            self._counted = monotonic()
        with self._node.reading() as reader:
            look_up = catalog.looking_up(reader)
            intact = [index for index in catalog.stored(look_up) if index.is_intact(look_up)]
            due = [index.definition for index in intact if next_step(look_up, index, counts=counts)]
            if not due and not has_dead_entries(look_up):
                return False
        if any(lock["name"] == LOCK and lock["holder"] for lock in self._node.status()["locks"]):
            raise LockTimeout("another process is at work")  # asking for the lock would cost a log entry
        self._yield_to_writers()
        held = self._node.lock(LOCK, lease=LEASE_SECONDS, wait=0)
        try:
            while self._filer.sweep():
                pass
            for definition in due:
                self._filer.step(definition, counts=counts)
        finally:
            held.release()
        return True

    def _pause(self) -> None:
        """Leave the interpreter to the node's threads, and half of the time to the site's."""
        if (worked := monotonic() - self._rested) >= WORK_SECONDS:
            self._rest(min(worked, 10 * WORK_SECONDS))

    def _rest(self, seconds: float) -> None:
        if self._closed.wait(seconds):
            raise _Closed
        PRIORITY.hold_back(monotonic(), MAX_WAIT_SECONDS)
        self._rested = monotonic()

    def _yield_to_writers(self) -> None:
        """Wait while a long transaction is at work. A write could make it yield the write lock, and repeat its work.

        Raise TransactionConflict after COUNT_SECONDS.
        """
        self._rest(min(monotonic() - self._rested, BRIEF_SECONDS / 5))
        deadline = monotonic() + COUNT_SECONDS
        while any(
            each["seconds"] >= BRIEF_SECONDS and each["state"] in {"running", "idle, with the write lock"}
            for each in self._node.status()["transactions"]
        ):
            if monotonic() >= deadline:
                raise TransactionConflict("a long transaction is at work")
            self._rest(BRIEF_SECONDS)


_upkeeps: dict[Gateway, Maintenance] = {}
os.register_at_fork(after_in_child=_upkeeps.clear)


def wake(node: Gateway, settings: Mapping[str, Any]) -> None:
    """Wake the maintenance of a database, given its entry in DATABASES. A test's database is left alone."""
    if settings.get(TEST) or in_tests():
        return
    if (maintenance := _upkeeps.get(node)) is None:
        maintenance = _upkeeps.setdefault(node, Maintenance(node))
        node.on_close(maintenance.close)
    maintenance.wake()


def waking(committed: Callable[[], None], config: NodeConfig, settings: Mapping[str, Any]) -> Callable[[], None]:
    """Return a connection's callback for commits that also wakes the maintenance."""
    node = Gateway.open(config)

    def callback() -> None:
        committed()
        wake(node, settings)

    return callback
