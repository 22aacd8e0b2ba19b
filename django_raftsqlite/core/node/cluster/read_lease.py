"""The requests with which a node gets, renews and returns its read lease. They travel with read barriers."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING

from ...raft.driver import RaftDriver
from ..messages.members import BarrierAnswer

if TYPE_CHECKING:
    from ..attach.lease_page import PageWriter

RENEW_SHARE = 0.4
"""The interval at which a lease that is in use is renewed, as a share of the lease's length."""


class ReadLeaseClient:
    """The part that lets a read barrier ask for a read lease, and renews the lease while processes read under it.

    ``wanted`` makes the next barrier ask, and ``renew`` must start such a barrier. Owned by the loop thread.
    """

    def __init__(self, driver: RaftDriver, page: PageWriter) -> None:
        self._driver = driver
        self._page = page
        self.renew: Callable[[], object] = lambda: None
        self.wanted = False
        self._asking = self._ever_asked = self._watching = False

    def begin_barrier(self, *, healthy: bool) -> None:
        """Decide whether the barrier that is about to be sent for the first time asks for a lease."""
        self._asking = self.wanted and healthy
        self.wanted = False
        if self._asking:
            self._ever_asked = True
            self._driver.read_lease.request()

    @property
    def asks(self) -> bool:
        """Whether the barrier in flight asks for a lease."""
        return self._asking and self._driver.read_lease.requested

    def on_answer(self, message: BarrierAnswer) -> None:
        """Take the lease that the leader may have granted with its answer to the barrier in flight."""
        if "lease" in message and self.asks:
            seconds, index = message["lease"]
            self._driver.read_lease.accept(seconds, index)
            self._watch(RENEW_SHARE * seconds)

    def end(self) -> bool:
        """End the lease, and return whether the leader should be told so."""
        if self._ever_asked:
            self._driver.read_lease.end()
        return self._ever_asked

    def _watch(self, interval: float) -> None:
        if not self._watching:
            self._watching = True
            self._driver.loop.call_later(interval, self._renew_if_used, interval)

    def _renew_if_used(self, interval: float) -> None:
        self._watching = False
        if self._page.valid:
            self._watch(interval)
            if self._page.was_used():
                self.renew()
