"""Background writes that survive the exit of either the process that made them or the host process.

The host queues each batch, and the writing process keeps a copy until the batch is *settled* (applied or dropped). If
the host exits first, the copy is sent to the next host. A batch may therefore run twice, and must be written so that
the second run fails with IntegrityError.
"""

from __future__ import annotations

import logging
import threading
import time
from collections import deque
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from ...core.common.clock import monotonic
from ...core.common.interruptions import Future
from ...core.common.shortages import outlives_shortages
from ...core.common.waiting import pause_before
from ...core.exceptions import Error, HostLost, IntegrityError, Unavailable
from ...core.node.api import Backend, NodeConfig
from ...core.node.attach.client import AttachedNode
from ...core.node.attach.server import SERVICE_VERBS
from ...core.node.backends import RETRY_SECONDS
from ...core.node.process import ProcessNode
from ...core.node.registry import find_node
from .batches import OUTAGES, Answer, Asked, count_dropped, sender

logger = logging.getLogger("django_raftsqlite.batches")


class Relayed(NamedTuple):
    """A batch that the host queued at ``since`` (monotonic). ``settled`` resolves when it is applied or dropped."""

    statements: Sequence[Asked]
    since: float
    settled: Future[None]


class Relay:
    """A sender of batches to the host process, which applies them in the order sent.

    :meth:`send` must run in the single thread of the executor ``sending``. A second thread waits for the host to
    finish the batches. Both threads end when the relay is garbage collected. ``_mutex`` guards ``_unsettled``, the
    unfinished batches, and ``_host``, the host that has received all of them.
    """

    def __init__(self, node: ProcessNode) -> None:
        self.sending = ThreadPoolExecutor(1, "raftsqlite-relay")
        self._watching = ThreadPoolExecutor(1, "raftsqlite-relay-watch")
        self._node = node
        self._timeout = node.config.timeout
        self._mutex = threading.Lock()
        self._unsettled: deque[Relayed] = deque()
        self._host: Backend | None = None
        self._refused_by: Backend | None = None

    @property
    def is_local(self) -> bool:
        """Whether the batches are queued in this process, because it is the host or the host does not accept them."""
        return not isinstance(self._host, AttachedNode) or self._host is self._refused_by

    def unsettled(self) -> list[Relayed]:
        """Return the batches that are not yet known to be applied or dropped, oldest first."""
        with self._mutex:
            return list(self._unsettled)

    def send(self, statements: Sequence[Asked]) -> Relayed:
        """Queue an atomic batch in the host process. Raise Unavailable if the queue is full or there is no host."""
        if self._host is None:
            self._watching.submit(lambda: None)  # If the thread cannot start, fail before anything is sent.
        self._hand_over([statements])
        batch = Relayed(statements, monotonic(), Future())
        with self._mutex:
            self._unsettled.append(batch)
            if len(self._unsettled) == 1:
                self._watching.submit(self._watch)
        return batch

    def _hand_over(self, new: list[Sequence[Asked]]) -> None:
        """Send the ``new`` batches to the host. If the host has changed, first resend the unsettled batches."""
        deadline = monotonic() + self._timeout
        while True:
            try:
                host = self._node.backend(deadline)
                again = [] if host is self._host else [batch.statements for batch in self.unsettled()]
                self._call(host, [*again, *new], wait=False)
            except HostLost as error:
                if not pause_before(deadline, RETRY_SECONDS):
                    raise Unavailable(f"the write was not sent: {error}", "too slow") from error
            else:
                with self._mutex:
                    self._host = host
                return

    def _call(self, host: Backend, batches: list[Sequence[Asked]], *, wait: bool) -> bool:
        if isinstance(host, AttachedNode) and host is not self._refused_by:
            try:
                return bool(host.call_service("relay", batches, wait, timeout=self._timeout))
            except (HostLost, Unavailable):
                raise
            except Error:  # The host has not imported this module.
                self._refused_by = host
        return _receive(self._node.config, batches, wait, timeout=self._timeout)

    @outlives_shortages
    def _watch(self) -> None:
        """Wait for the host to finish the unsettled batches, and resolve their futures, until none is left."""
        while True:
            with self._mutex:
                host = self._host
                count = len(self._unsettled)
            assert host is not None
            lost = None
            try:
                if not self._call(host, [], wait=True):
                    continue
            except Error:
                try:
                    time.sleep(RETRY_SECONDS)
                    self.sending.submit(self._hand_over, []).result()
                    continue
                except (Error, RuntimeError) as error:  # RuntimeError means that the interpreter is exiting.
                    lost = error
            with self._mutex:
                settled = [self._unsettled.popleft() for _ in range(count)]
                finished = not self._unsettled
            for batch in settled:
                if lost is not None:
                    count_dropped(self._node, lost)
                batch.settled.set_result(None)
            if finished:
                return


def _receive(config: NodeConfig, batches: list[Sequence[Asked]], wait: bool, *, timeout: float) -> bool:
    """Queue relayed batches in this process. With ``wait``, return whether all queued batches finish in time."""
    node = find_node(config)
    if node is None:
        raise HostLost("the process that hosts the node is about to end")
    queue = sender(node, config.timeout)
    for statements in batches:
        try:
            answers = queue.send([(sql, tuple(values)) for sql, values in statements], timeout=timeout)
        except Unavailable as error:
            if queue.closed:
                raise HostLost("the process that hosts the node is about to end") from error
            raise
        answers.add_done_callback(partial(_report, node))
    return wait and queue.flush(timeout)


def _report(node: ProcessNode, answers: Future[list[Answer]]) -> None:
    error = answers.exception() or answers.result()[-1]
    if isinstance(error, OUTAGES):
        count_dropped(node, error)
    elif isinstance(error, Exception) and not isinstance(error, IntegrityError):
        logger.error("a message of the channel layer was not written: %s", error)


SERVICE_VERBS["relay"] = _receive
