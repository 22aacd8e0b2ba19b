"""The type of messages between members, and the interfaces through which a node's parts call Raft and the node."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Protocol, TypedDict

from ..raft.config import RaftView
from ..sqlite.determinism.connections import Snapshot
from ..sqlite.entry import Outcome, RequestId
from ..sqlite.errors import Distrust
from ..sqlite.file.checksums import Expected
from ..sqlite.replay.aborts import Abort
from .lock_messages import Wait
from .status_types import ApplyingStatus, ReleaseStatus

if TYPE_CHECKING:
    from .apply.stuck import Stuck
    from .cluster.lease import Turn

Message = dict[str, Any]
Outcomes = list[tuple[RequestId, Outcome]]


TurnsReport = tuple[float, int, str, str]
"""A node's share of the last minute with the turn, its waiters, and its holder's id and first written table."""


class MemberReport(TypedDict, total=False):
    """The state that a member sends to the other members twice a second.

    Every key is optional, because the previous release may send fewer keys. Unknown keys are ignored.
    """

    # The database
    applied: int
    version: int
    digest: str
    state: Sequence[Any]  # a log index, and the digest at that index
    verified: dict[str, Any] | None  # the result of the latest verification
    compared: Sequence[Any] | None  # a log index, and the hash of a suspect file that was brought to that index
    log_time: int

    # Problems, each with its explanation
    failed: str | None
    suspect: str | None
    stuck: str | None
    touched: str | None  # another program had the file open
    abort: Sequence[Any] | None  # the fields of a BlockedEntry

    # Work in progress
    applying: ApplyingStatus | None
    turn: str | None  # the description of the transaction that has the turn
    turns: TurnsReport
    transactions: list[tuple[Any, ...]]
    row_waits: list[Wait]  # from the leader
    prepared: int  # the last long entry that the member has executed up to its COMMIT
    read_wait: float | None  # the seconds that a current read usually waits if no lease answers it

    # Copies, backups and disks
    wants: int | None  # the lowest log index of a copy that the member requests
    receiving: dict[str, Any] | None
    lacking: list[str]  # from the leader: the members that need a copy before any entry can be committed
    archive: dict[str, Any] | None
    backup: Any
    log_bytes: int
    space: dict[str, int]

    # The choice of a leader
    reluctant: bool
    short_lived: bool
    priority: int
    zone: str
    paused: float | None  # the seconds for which priorities remain paused
    reaches: list[str]

    # Versions
    speaks: int  # the newest protocol version that the member supports
    package: str
    sqlite: str
    release: ReleaseStatus | None  # of the project

    # Added by the receiver: its monotonic time and its commit index when the report arrived
    heard: float
    commit: int


class RaftPort(Protocol):
    """The interface through which a node's components use Raft. The Raft driver implements it, as do simulations."""

    @property
    def view(self) -> RaftView: ...

    @property
    def has_quorum_contact(self) -> bool:
        """Whether this member leads, and heard from a quorum so recently that no other leader can be elected yet."""

    @property
    def payload_term(self) -> int:
        """The term of the newest entry that is not Raft's own, or a later term."""

    def receiving(self, peer: str) -> float:
        """Return the seconds since a peer last sent part of an incomplete message, or infinity if it never did.

        A small value shows that the peer is alive while a large message is in transit.
        """

    def propose(self, payload: bytes) -> tuple[int, int] | None: ...

    def awaited_by(self, peer: str) -> None:
        """Send the current entries and their commit index to a peer without delay, because a caller there waits."""

    def expect_protocol(self, protocol: int) -> None:
        """Stop admitting new members until the protocol is raised to this version, which they might not support."""

    def send(self, peer: str, message: Message) -> bool: ...

    def index_confirmed_by(self, peer: str, term: int) -> int | None: ...

    def read_index(self, done: Callable[[int | None], None]) -> None: ...

    def grant_read_lease(self, peer: str, term: int) -> tuple[float, int] | None: ...

    def release_read_lease(self, peer: str) -> None: ...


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

    def interrupt(self, turn: Turn) -> None:
        """Stop the statement of a transaction that has lost its turn."""

    # The loop thread

    def progress(self) -> MemberReport:
        """Return the report that this node regularly sends to the other members."""

    def may_propose(self) -> bool:
        """Return whether to propose new entries: not while applying lags far behind, or during a leader handover."""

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
