"""The interfaces between a hosted node and its parts."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ..raft.config import RaftView
from ..sqlite.determinism.connections import Snapshot
from ..sqlite.entry import Outcome, RequestId
from ..sqlite.errors import Distrust
from ..sqlite.file.checksums import Expected
from ..sqlite.replay.aborts import Abort
from .messages.members import MemberReport

if TYPE_CHECKING:
    from .apply.stuck import Stuck
    from .cluster.lease import WriteLockRequest

Outcomes = list[tuple[RequestId, Outcome]]


class Tick(NamedTuple):
    """The state at the start of a tick: this member's view of the cluster, and the other members' recent reports."""

    view: RaftView
    reports: Mapping[str, MemberReport]


class NodePart:
    """A component of a hosted node, which the loop thread calls. It gets the messages that begin with ``prefix``."""

    prefix: str | None = None

    def tick(self, tick: Tick, /) -> None:
        """Do the periodic work."""

    def on_message(self, peer: str, message: Any) -> None:
        """Handle a member's message. Raise KeyError, TypeError or ValueError if it is malformed."""


class Host(Protocol):
    """The interface through which components call their :class:`~.host.HostedNode`. No method waits for a thread."""

    # Any thread

    view: RaftView
    """The Raft state that the driver last passed to the node. The role is "failed" once the node has failed."""
    failed: str | None
    """The reason why the node stopped itself, or None."""

    @property
    def term(self) -> int:
        """The newest term that this member has seen, which may be newer than the term in ``view``."""

    @property
    def protocol_used(self) -> int:
        """The cluster's protocol version, as of the applied state."""

    @property
    def lineage(self) -> bytes:
        """The lineage of the applied state."""

    def alone(self) -> bool:
        """Return whether there is no other member."""

    def oldest_snapshot(self) -> Snapshot | None:
        """Return the longest-running read transaction among this process's connections, if any."""

    def fail(self, reason: str, *, reopens: bool = False) -> None:
        """Stop this hosted node. With ``reopens``, the cause is a shortage, and the node is opened anew."""

    def distrust(self, reason: str, index: int | None = None) -> None:
        """Mark the node's database file as untrustworthy ("suspect"), which stops the node's reads and writes.

        If a comparison with other members showed that the file differs, ``index`` is the log index of that
        comparison.
        """

    def stop_applying(self) -> None:
        """Stop applying the log once the current entry is finished."""

    def on_suspect(self, reason: str) -> None:
        """Refuse requests and hand leadership over, because the database file has been marked as untrustworthy."""

    # The write lease; any thread. These calls and COMMITs reach the loop thread in the order in which they were made.

    def claim_lease(self, claim: bytes, who: str, nowait: bool) -> None:
        """Request the write lease from the leader, under the id ``claim``. ``who`` describes the transaction."""

    def release_lease(self, claim: bytes) -> None:
        """Release the write lease, after first sending any COMMITs that are still queued under it."""

    def defer_lease(self, claim: bytes, index: int) -> None:
        """Let other nodes use the write lease until this node has caught up to log index ``index``."""

    def interrupt(self, write_lock: WriteLockRequest) -> None:
        """Stop the statement of a transaction that has lost the write lock."""

    # The loop thread

    def progress(self) -> MemberReport:
        """Return the report that this node regularly sends to the other members."""

    def may_propose(self) -> bool:
        """Return whether to propose new entries: not while applying lags far behind, or during a transfer."""

    def order_verification(self) -> None:
        """Submit a log entry that makes all members hash their databases and compare the results."""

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
        """Handle the discovery that the database file cannot be trusted.

        Nothing more is applied until the file is replaced by another member's copy.
        """

    def expect_file(self, expected: Expected | None) -> bool:
        """Record for the next start which pages the file lacks, if any. Return False if the node's folder is gone."""

    def on_renewed(self) -> None:
        """Reopen all readers, and a node that had stopped, because the files were written anew."""

    def on_touched(self, reason: str) -> None:
        """Have the members compare their content, because this node cannot tell whether its own has changed."""

    def on_adopted(self, reason: str, index: int) -> None:
        """Handle another program's changes to the database file, which this single-node cluster has accepted."""

    def on_verify(self, verification: bytes, index: int) -> None:
        """Start hashing the database for a comparison between members, as log entry ``index`` orders."""

    def on_protocol(self, version: int) -> None:
        """Handle the cluster's switch to this protocol version."""
