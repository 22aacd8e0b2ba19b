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
        """Send the current entries and their commit index to a peer without delay, because a caller there waits."""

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
        """Mark the node's database file as untrustworthy ("suspect"), which stops the node's reads and writes.

        If a comparison with other members showed that the file differs, ``index`` is the log index of that
        comparison.
        """

    def stop_applying(self) -> None:
        """Apply nothing after the current entry."""

    def on_suspect(self, reason: str) -> None:
        """Refuse requests and hand leadership over, because the database file has been marked as untrustworthy."""

    # The write lease; any thread. Claims reach the loop in order with COMMITs.

    def claim_lease(self, claim: bytes, who: str, nowait: bool) -> None:
        """Request the write lease from the leader."""

    def release_lease(self, claim: bytes) -> None:
        """Release the write lease, after the COMMITs that were made under the lease."""

    def defer_lease(self, claim: bytes, index: int) -> None:
        """Let other nodes use the write lease until this node has caught up to log index ``index``."""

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
        """Resume work after a copy from another node has replaced the database file.

        ``resync`` means that the old file was replaced because it could not be trusted.
        """

    # The apply thread

    def settle(self, outcomes: Outcomes) -> None:
        """Pass the outcomes of an applied entry to the waiting requests. Also called on the loop thread."""

    def on_stuck_changed(self, stuck: Stuck | None) -> None:
        """Handle a failed attempt to apply a log entry. ``stuck`` is None when the node can apply entries again."""

    def on_aborted(self, abort: Abort) -> None:
        """Handle an entry that was applied without one of its requests, which the cluster had aborted."""

    def on_wrong_file(self, error: Distrust) -> None:
        """Handle a file that cannot be trusted. Nothing more is applied until a copy is installed over the file."""

    def on_adopted(self, reason: str, index: int) -> None:
        """Handle the news that a single-node cluster has accepted changes that another program made to its file."""

    def on_verify(self, verification: bytes, index: int) -> None:
        """Start hashing the database for a comparison between members, as log entry ``index`` orders."""

    def on_protocol(self, version: int) -> None:
        """Handle the cluster's switch to this protocol version."""
