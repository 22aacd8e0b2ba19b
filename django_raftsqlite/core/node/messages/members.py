"""All messages that members send each other, except for Raft's own, which ``core/raft/engine/filter.py`` lists.

Each is a MessagePack map. The names of types and keys are transmitted, and never change.
"""

from collections.abc import Sequence
from typing import Any, Literal, NotRequired, TypedDict, get_args

from ..status_types import ApplyingStatus, ReleaseStatus
from .locks import Access, LockAnswer, LockCall, Wait

WriteLockReport = tuple[float, int, str, str]
"""A node's share of the last minute with the write lock, its waiters, and its holder's id and first written table."""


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
    log_time_estimate: int  # by the wall clock, from a member that does not know the log time yet

    # Problems, each with its explanation
    failed: str | None
    suspect: str | None
    stuck: str | None
    touched: str | None  # another program had the file open
    abort: Sequence[Any] | None  # the fields of a BlockedEntry

    # Work in progress
    applying: ApplyingStatus | None
    turn: str | None  # the description of the transaction that has the write lock
    turns: WriteLockReport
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
    build: str  # SQLite's version, architecture and options
    difference: str | None  # the last entry for which that build has computed another result
    release: ReleaseStatus | None  # of the project

    # Added by the receiver: its monotonic time and its commit index when the report arrived
    heard: float
    commit: int


class Timestamps(TypedDict, total=False):
    ping: float
    time: float
    pong: list[float]  # the receiver's last ping, and its age


class ProgressReport(MemberReport, Timestamps):
    type: Literal["node.progress"]


class _InTerm(TypedDict, total=False):
    term: int  # of the leader to which the message is sent


# Writes and the write lease
class Submit(_InTerm):
    type: Literal["node.submit"]  # an item for the log
    id: bytes
    kind: int
    data: bytes
    budget: NotRequired[float]
    solo: NotRequired[bool]
    parts_left: NotRequired[int]
    lease: NotRequired[bytes | None]
    again: NotRequired[bool]
    access: NotRequired[Access]


class Resent(_InTerm):
    type: Literal["node.told"]  # the sender has repeated all its requests to a new leader
    owners: list[str]
    knows_all: bool


class Refused(TypedDict):
    type: Literal["node.refused"]
    subject: bytes  # the id of a request or of a lease
    reason: str
    text: str


class LeaseRequest(_InTerm):
    type: Literal["node.lease"]
    lease: bytes
    who: str
    nowait: bool
    held: int | None  # the log index of an earlier leader's grant


class LeaseGranted(TypedDict):
    type: Literal["node.granted"]
    lease: bytes
    index: int
    has_locks: NotRequired[bool]


class LeaseReleased(_InTerm):
    type: Literal["node.release", "node.defer"]
    lease: bytes


class LeaseHeartbeat(_InTerm):
    type: Literal["node.touch"]
    lease: bytes
    who: str
    busy: bool


class LeaseWanted(TypedDict):
    type: Literal["node.wanted"]
    lease: bytes
    run: float  # the seconds for which the holder may still begin transactions
    nowait: bool
    locks: NotRequired[bool]


class LeaseHeld(TypedDict):
    type: Literal["node.held"]
    who: str


# Row locks
class RowsCall(_InTerm):
    type: Literal["node.rows_call"]
    call: LockCall


class RowsAnswer(TypedDict):
    type: Literal["node.rows_answer"]
    owner: str
    answer: LockAnswer


class RowsRenewal(_InTerm):
    type: Literal["node.rows_renewal"]
    owners: list[str]
    ended: list[str]  # by an operator


class RowsHint(TypedDict):
    type: Literal["node.rows_hint"]  # the leader's older locks, which a follower keeps in case it is elected
    hint: bytes


# Reads
class Barrier(_InTerm):
    type: Literal["node.barrier"]  # ReadIndex
    number: int
    raft_term: int
    lease: NotRequired[bool]


class BarrierAnswer(TypedDict):
    type: Literal["node.barrier_ok"]
    number: int
    index: int | None
    lease: NotRequired[tuple[float, int]]


class ReadLeaseReturned(_InTerm):
    type: Literal["node.lease_returned"]


class VisibleRequest(TypedDict):
    type: Literal["node.visible_wanted"]
    number: int


class VisibleAnswer(TypedDict):
    type: Literal["node.visible_index"]
    number: int
    id: bytes
    members: int
    index: float


class Receipt(TypedDict):
    type: Literal["node.receipt_wanted", "node.receipt"]  # about an applied entry
    index: int


# Snapshots and the archive
class SnapshotOffer(TypedDict):
    type: Literal["node.snapshot_offer"]
    id: bytes
    index: int
    term: int
    size: int
    page_size: int
    encoding: str
    members: bytes
    terms: bytes


class SnapshotRequest(TypedDict):
    type: Literal["node.snapshot_want"]
    id: bytes
    offset: int
    length: int


class SnapshotChunk(TypedDict):
    type: Literal["node.snapshot_part"]
    id: bytes
    offset: int
    data: bytes


class SnapshotGone(TypedDict):
    type: Literal["node.snapshot_gone"]
    id: bytes


class EntriesRequest(TypedDict):
    type: Literal["node.archive_want"]
    first: int
    last: int


class EntriesAnswer(TypedDict):
    type: Literal["node.archive_part"]
    first: int
    entries: Sequence[Any]


# Comparisons of the data
class DigestVote(TypedDict):
    type: Literal["node.diverged_ask", "node.diverged_answer", "node.diverged_accuse", "node.diverged_undecided"]
    index: int
    digest: NotRequired[bytes]
    reason: NotRequired[str]


class DigestExchange(TypedDict):
    type: Literal["node.digests_wanted", "node.digests_known"]  # from the index on, or up to it
    index: int
    digests: NotRequired[Sequence[tuple[int, bytes]]]  # by log index, as far as they are kept


class WrongContent(TypedDict):
    type: Literal["node.verified_wrong"]
    id: bytes
    digest: bytes
    reason: str


# Operators' commands
class ChangeRequest(TypedDict):
    type: Literal["node.members_ask"]
    token: bytes
    verb: str
    address: str
    learner: bool
    again: bool


class ChangeAnswer(TypedDict):
    type: Literal["node.members_told"]
    token: bytes
    done: str
    refused: str
    again: bool


class EndCommand(TypedDict):
    type: Literal["node.transactions_end"]
    token: bytes
    name: str
    by: str


class EndAnswer(TypedDict):
    type: Literal["node.transactions_told"]
    token: bytes
    done: bool
    text: str


LeaseMessage = LeaseRequest | LeaseReleased | LeaseHeartbeat
ToLeader = Submit | Resent | LeaseMessage | RowsCall | RowsRenewal | Barrier | ReadLeaseReturned
FromLeader = Refused | LeaseGranted | LeaseWanted | LeaseHeld | RowsAnswer | RowsHint | BarrierAnswer
SnapshotMessage = SnapshotOffer | SnapshotRequest | SnapshotChunk | SnapshotGone
_AboutData = VisibleRequest | VisibleAnswer | Receipt | EntriesRequest | EntriesAnswer | DigestVote | WrongContent
_ForOperators = ChangeRequest | ChangeAnswer | EndCommand | EndAnswer
Message = ProgressReport | ToLeader | FromLeader | SnapshotMessage | _AboutData | DigestExchange | _ForOperators
TYPES: list[str] = [name for kind in get_args(Message) for name in get_args(kind.__annotations__["type"])]
