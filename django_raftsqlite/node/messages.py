"""The messages between members, the port through which they travel, and the host that a node's parts report to."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Protocol

from ..raft.config import RaftView
from ..sqlite.determinism.connections import Snapshot
from ..sqlite.entry import Outcome, RequestId
from ..sqlite.errors import Distrust
from ..sqlite.replay.aborts import Abort

if TYPE_CHECKING:
    from .apply.stuck import Stuck
    from .cluster.lease import Turn

Message = dict[str, Any]
Outcomes = list[tuple[RequestId, Outcome]]


class RaftPort(Protocol):
    """What the core needs of the consensus layer (the driver, or a simulation)."""

    @property
    def view(self) -> RaftView: ...

    @property
    def has_quorum_contact(self) -> bool:
        """Whether this member leads and has heard of a quorum so lately that no other can have been elected since."""

    def receiving(self, peer: str) -> float:
        """Return the seconds since bytes of a peer arrived that did not complete a message; infinite if none did."""

    def propose(self, payload: bytes) -> tuple[int, int] | None: ...

    def awaited_by(self, peer: str) -> None:
        """Somebody on this member waits for the log up to its present end."""

    def expect_protocol(self, protocol: int) -> None:
        """An entry that raises the protocol to this version is about to be proposed."""

    def send(self, peer: str, message: Message) -> bool: ...

    def read_index(self, done: Callable[[int | None], None]) -> None: ...


class Host(Protocol):
    """What the parts of a node need of the whole: :class:`~.host.HostedNode`. No method waits for another thread."""

    # Any thread

    view: RaftView
    """The member's place in the group as last announced; the role is "failed" once the node has failed."""
    failed: str | None
    """Why the node stopped itself."""

    @property
    def term(self) -> int:
        """The newest term that this member has heard of, even before ``view`` has it."""

    @property
    def protocol_used(self) -> int:
        """The group's version of the protocol, as of the applied state."""

    def alone(self) -> bool:
        """Return whether there is no other member."""

    def oldest_snapshot(self) -> Snapshot | None:
        """Return what this process has been reading for longest."""

    def fail(self, reason: str) -> None:
        """Stop the node for good: its disk has lost something."""

    def distrust(self, reason: str, index: int | None = None) -> None:
        """Make the node suspect; ``index`` is the log entry at which a comparison found the difference."""

    def stop_applying(self) -> None:
        """Apply nothing after the present entry."""

    def on_suspect(self, reason: str) -> None:
        """The node has become suspect, and that is written down."""

    # The write lease; any thread. Claims reach the loop in order with COMMITs.

    def claim_lease(self, claim: bytes, who: str, nowait: bool) -> None:
        """Ask the leader for the lease."""

    def release_lease(self, claim: bytes) -> None:
        """Give the lease back, behind what was committed under it."""

    def defer_lease(self, claim: bytes, index: int) -> None:
        """Let others use the lease until ``index`` is applied here."""

    def interrupt(self, turn: Turn) -> None:
        """Stop the statement of a transaction that has lost its turn."""

    # The loop thread

    def progress(self) -> Message:
        """Return what this node reports to the others."""

    def may_propose(self) -> bool:
        """Return False while apply lags far behind, or leadership is about to be handed over."""

    def order_verification(self) -> None:
        """Have all members compare their contents."""

    def on_installed(self, resync: bool) -> None:
        """The file holds another node's state; ``resync``: it was not to be relied on before."""

    # The apply thread

    def settle(self, outcomes: Outcomes) -> None:
        """An entry is applied, and this is what became of its requests. Also called on the loop."""

    def on_stuck_changed(self, stuck: Stuck | None) -> None:
        """Called after each failed try to apply an entry, and with None when that is over."""

    def on_aborted(self, abort: Abort) -> None:
        """An entry was applied without a request that the group has aborted."""

    def on_wrong_file(self, error: Distrust) -> None:
        """The file is not to be relied on. Nothing more is applied until a copy is installed over it."""

    def on_adopted(self, reason: str, index: int) -> None:
        """Another program wrote to the file of a node that is alone, and its changes were accepted."""

    def on_verify(self, verification: bytes, index: int) -> None:
        """The entry ``index`` orders a verification."""

    def on_protocol(self, version: int) -> None:
        """The group uses this version of the protocol from now on."""
