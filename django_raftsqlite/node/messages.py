"""The type of messages between members, and the interfaces through which a node's parts call Raft and the node."""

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
    """The methods that a node's parts need from the consensus layer, which is the driver or a simulation."""

    @property
    def view(self) -> RaftView: ...

    @property
    def has_quorum_contact(self) -> bool:
        """Whether this member leads, and heard from a quorum so recently that no other leader can be elected yet."""

    def receiving(self, peer: str) -> float:
        """Return the seconds since bytes of an incomplete message arrived from a peer; infinite if none did."""

    def propose(self, payload: bytes) -> tuple[int, int] | None: ...

    def awaited_by(self, peer: str) -> None:
        """Send a peer the current entries and their commit without delay, because a caller on that peer waits."""

    def expect_protocol(self, protocol: int) -> None:
        """Admit no new member for now, because an entry that raises the protocol to this version will be proposed."""

    def send(self, peer: str, message: Message) -> bool: ...

    def read_index(self, done: Callable[[int | None], None]) -> None: ...


class Host(Protocol):
    """The methods that a node's parts call on the :class:`~.host.HostedNode`. No method waits for another thread."""

    # Any thread

    view: RaftView
    """The latest announced view of this member's Raft state. The role is "failed" once the node has failed."""
    failed: str | None
    """The reason why the node stopped itself, or None."""

    @property
    def term(self) -> int:
        """The newest term that this member has seen, even before ``view`` shows that term."""

    @property
    def protocol_used(self) -> int:
        """The cluster's protocol version, as of the applied state."""

    def alone(self) -> bool:
        """Return whether there is no other member."""

    def oldest_snapshot(self) -> Snapshot | None:
        """Return the oldest snapshot that a reader of this process holds, if any."""

    def fail(self, reason: str) -> None:
        """Stop this hosted node permanently, because its disk has lost data or cannot be written."""

    def distrust(self, reason: str, index: int | None = None) -> None:
        """Make the node suspect; ``index`` is the log entry at which a comparison found the difference."""

    def stop_applying(self) -> None:
        """Apply nothing after the current entry."""

    def on_suspect(self, reason: str) -> None:
        """Handle the node having become suspect, which is already recorded on disk."""

    # The write lease; any thread. Claims reach the loop in order with COMMITs.

    def claim_lease(self, claim: bytes, who: str, nowait: bool) -> None:
        """Request the write lease from the leader."""

    def release_lease(self, claim: bytes) -> None:
        """Release the write lease, after the COMMITs that were made under the lease."""

    def defer_lease(self, claim: bytes, index: int) -> None:
        """Let others use the lease until ``index`` is applied here."""

    def interrupt(self, turn: Turn) -> None:
        """Stop the statement of a transaction that has lost its turn."""

    # The loop thread

    def progress(self) -> Message:
        """Return this node's report to the other members."""

    def may_propose(self) -> bool:
        """Return False while applying lags far behind, or while leadership is about to be handed over."""

    def order_verification(self) -> None:
        """Have all members compare their contents."""

    def on_installed(self, resync: bool) -> None:
        """Handle the installation of another node's copy. ``resync`` means that the replaced file was suspect."""

    # The apply thread

    def settle(self, outcomes: Outcomes) -> None:
        """Pass the outcomes of an applied entry to the waiting requests. Also called on the loop thread."""

    def on_stuck_changed(self, stuck: Stuck | None) -> None:
        """Handle a failed attempt to apply an entry, or, with None, the end of the failures."""

    def on_aborted(self, abort: Abort) -> None:
        """Handle an entry that was applied without one of its requests, which the cluster had aborted."""

    def on_wrong_file(self, error: Distrust) -> None:
        """Handle a file that cannot be trusted. Nothing more is applied until a copy is installed over the file."""

    def on_adopted(self, reason: str, index: int) -> None:
        """Handle the adoption of changes that another program made to the file of a single-node cluster."""

    def on_verify(self, verification: bytes, index: int) -> None:
        """Start the verification that the entry ``index`` orders."""

    def on_protocol(self, version: int) -> None:
        """Handle the cluster's switch to this protocol version."""
