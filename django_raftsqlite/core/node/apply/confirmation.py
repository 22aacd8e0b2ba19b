"""The rule that a member with another SQLite than the cluster's reference commits only confirmed results."""

from __future__ import annotations

import logging
from math import inf

from ...common.clock import monotonic
from ...sqlite.errors import NodeFault
from ...sqlite.replay.aborts import requests_in
from ...sqlite.replay.draft import Draft
from ...sqlite.replay.machine import StateMachine
from .stuck import Stuck

logger = logging.getLogger("django_raftsqlite.node")

PATIENCE_SECONDS = 4.0
"""How long an entry waits for a digest that no member is about to compute, before the node counts as stuck."""
REPEATED_SECONDS = 60.0
"""If two entries get another result here than on the other members within this time, the node is not ready.

It stays so for the same time again, so that a rollout of the new SQLite stops.
"""


class Unconfirmed(NodeFault):
    """No other member confirms this node's result of an entry. A copy of the database takes the node past it."""


class OtherResult(Unconfirmed):
    """This node's SQLite has computed another result than the member that committed the entry."""


class Confirmation:
    """The check of each entry against the digest of a member that has committed it, while this node's SQLite differs.

    ``build`` names this node's SQLite. Times are monotonic seconds. The loop thread sets these attributes:

    - ``known`` has the digests that other members have sent, by log index.
    - ``expected`` is the last time at which another member seemed about to compute the next digest.
    - ``decides`` means that no member can confirm results, so this node commits its own without confirmation.
    - ``announced`` is the reference that a peer has named in its handshake (:meth:`announce`).

    The thread that applies calls the other methods, and sets these:

    - ``difference`` describes the last entry for which this node has computed another result.
    - ``unready_until`` is the time until which the node is not ready, after repeated differences.
    """

    def __init__(self, build: str, machine: StateMachine) -> None:
        self.build = build
        self._machine = machine
        self._waiting = 0, -inf  # the index of the entry that last waited for a digest, and when that wait began
        self.known: dict[int, frozenset[bytes]] = {}
        self.expected = self.unready_until = -inf
        self.decides = False
        self.announced = ""
        self.difference: Stuck | None = None
        machine.confirm = self._confirm

    def announce(self) -> str:
        """Describe the reference for a handshake. The text is a build's name only if no other build came before."""
        build, _, since = self._machine.state.reference
        return f"{build} since log entry {since}" if since else build

    @property
    def reference(self) -> str:
        """The SQLite whose result of the next entry counts. The log's oldest entries precede all references."""
        return self._machine.state.reference.build or self.announced

    @property
    def needed(self) -> bool:
        """Whether the next entry needs a confirmation. Any thread."""
        return self.reference not in {"", self.build}

    def is_ready(self, index: int) -> bool:
        """Return whether an entry need not wait for a digest."""
        return not self.needed or self.decides or index in self.known

    def must_wait(self, index: int, payload: bytes) -> bool:
        """Return whether the entry must wait, because it has requests and no member has sent its digest yet.

        Raises Unconfirmed once no digest has been in prospect for PATIENCE_SECONDS.
        """
        if self.is_ready(index) or not payload or not requests_in(payload):
            return False
        if self._waiting[0] != index:
            self._waiting = index, monotonic()
        if monotonic() - max(self._waiting[1], self.expected) > PATIENCE_SECONDS:
            raise Unconfirmed(self._reason("no member tells its result, so it needs a copy. Start any that are down"))
        return True

    def on_difference(self, stuck: Stuck) -> None:
        """Record an entry that has raised OtherResult."""
        last, self.difference = self.difference, stuck
        if last is not None and last.index != stuck.index and stuck.since - last.since < REPEATED_SECONDS:
            self.unready_until = monotonic() + REPEATED_SECONDS

    def _confirm(self, draft: Draft) -> None:
        if not self.needed:
            return
        index = draft.state.applied_index
        known = self.known.get(index)
        if known and draft.state.digest not in known:
            advice = "Install the cluster's here. If the member that has the result is lost, restart this node"
            raise OtherResult(self._reason(f"it computes another result, and copies the database instead. {advice}"))
        if known and draft.partial and not self.decides:
            raise Unconfirmed(self._reason("the changes are too large to compare, so it copies the database"))
        if not known and draft.state.last != self._machine.state.last:
            logger.warning("%s", self._reason(f"no member could confirm its result of log entry {index}"))

    def _reason(self, what: str) -> str:
        return f"this node has SQLite {self.build}, the cluster {self.reference}, and {what}"
