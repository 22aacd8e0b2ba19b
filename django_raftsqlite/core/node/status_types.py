"""The keys of a node's status and metrics, for the type checker. At run time the values are ordinary dicts.

Durations are in seconds and sizes in bytes.
"""

# Without "from __future__ import annotations", which would hide NotRequired at run time.
from typing import NotRequired, TypedDict


class ProtocolStatus(TypedDict):
    """The cluster's protocol version, this node's range of versions, and the members that delay an upgrade."""

    used: int
    speaks: list[int]
    waits_for: list[str]


class ApplyingStatus(TypedDict):
    """A log entry that takes long to apply, and its current statement."""

    index: int
    seconds: float
    statement: str


class LaterWritesStatus(TypedDict):
    """A description of how aborting a request would affect the writes that follow the request in the log.

    ``dependent`` counts the later writes that are based on the request.
    """

    dependent: int
    text: str


class UndecidedStatus(TypedDict):
    """A request that no reachable voter has applied, and that the cluster cannot abort automatically.

    ``text`` gives the reason and the remedy. ``abortable`` means that ``raft abort`` can abort the request.
    ``later_writes`` is missing until the node has counted the later writes, which needs a leader.
    """

    index: int
    position: int
    abortable: bool
    text: str
    later_writes: NotRequired[LaterWritesStatus]


class AbortedStatus(TypedDict):
    """The latest request that was aborted while the current process hosted the node. ``time`` is Unix time."""

    index: int
    time: float
    text: str


class CatchingUpStatus(TypedDict):
    """The progress of a member that is catching up.

    ``entries`` is the number of log entries that the member lacks. ``bytes``, ``size`` and ``phase`` describe the
    copy of the database that the member is receiving, if any. ``seconds`` estimates the remaining time.
    """

    entries: int
    bytes: int | None
    size: int | None
    phase: str | None
    seconds: float | None


class VerificationStatus(TypedDict):
    """The latest hash of a member's database, computed for a comparison between members.

    ``digest`` and ``problem`` are both None until the computation ends.
    """

    id: str
    index: int
    digest: str | None
    problem: str | None
    seconds: NotRequired[float]
    bytes: NotRequired[int]


class SpaceStatus(TypedDict, total=False):
    """The sizes of a member's files, and the free space on their disk. Unknown sizes are missing.

    ``size`` is the size of the disk, ``reusable`` that of the database's free pages, and ``floor`` is kept free for
    cleanup. Two keys exist only if the member's report is recent: ``pending``, the bytes committed since the report,
    and ``room``, the bytes that can still be stored before writes are refused.
    """

    database: int
    wal: int
    free: int
    size: int
    reusable: int
    floor: int
    pending: int
    room: int


class ReleaseStatus(TypedDict):
    """A machine's release ``id``, and the ``number`` and id of the last deploy that ``finished`` on a majority."""

    id: str
    number: int
    finished: str


class MemberStatus(TypedDict):
    """A member's status as seen from this node. ``heard`` is the age of the member's latest report.

    ``promotion_waits`` is true for a new member that is not yet made a voter, because its node runs in a short-lived
    management command.
    """

    address: str
    role: str
    reachable: bool
    round_trip: float | None
    applied: int | None
    lag: int | None
    catching_up: CatchingUpStatus | None
    version: int | None
    digest: str | None
    failed: str | None
    suspect: str | None
    stuck: str | None
    verified: VerificationStatus | None
    reluctant: bool | None
    promotion_waits: bool
    priority: int | None
    zone: str | None
    applying: ApplyingStatus | None
    heard: float | None
    clock_offset: float | None
    space: SpaceStatus
    log_bytes: int | None
    package: str | None
    sqlite: str | None
    release: ReleaseStatus | None


class HostStatus(TypedDict):
    """The process that hosts the node, and the ids of the attached processes."""

    pid: int
    reluctant: bool
    attached: NotRequired[list[int]]


class TransactionStatus(TypedDict):
    """A transaction that holds or awaits the write lease or row locks."""

    node: str
    id: str
    process: int
    thread: str
    seconds: float
    state: str
    statement: str


class LockStatus(TypedDict):
    """A lock that is held or waited for. ``seconds`` is the remaining time of the lock's lease."""

    name: str
    token: int | None
    holder: str | None
    owner: str | None
    seconds: float | None
    waiting: list[str]


class ArchiveStatus(TypedDict):
    """The state of the log's archive.

    ``index`` is the newest archived entry, and ``behind`` counts the entries that are not yet archived. ``unshared``
    has the error of each member that cannot read the leader's archive, and ``unset`` lists the members that have no
    archive. A drill is a trial restore; ``drills`` has the Unix time of the last one that "passed", "failed" or was
    "skipped". ``keys`` has each member's public backup keys, of which the first encrypts, or the error of their file.
    ``unopened`` describes the kept files that a member's keys cannot open; for other members, only the first.
    ``restorable`` has the ranges of log indexes that the files in this machine's storage lead to, and ``faults`` says
    what is wrong there. ``edits`` has the index after each change that another program may have made.
    """

    name: str | None
    begun: int | None
    index: int | None
    behind: int | None
    gap: int | None
    left: str | None
    segments: int
    problem: str | None
    unshared: dict[str, str]
    unset: list[str]
    drills: dict[str, float]
    keys: dict[str, list[str] | str]
    unopened: dict[str, list[str]]
    restorable: list[tuple[int, int]]
    faults: list[str]
    edits: list[int]


class CertificateStatus(TypedDict):
    """The TLS certificate that the node uses.

    ``expires`` is Unix time. If the certificate files have changed but cannot be used, ``problem`` says why.
    """

    expires: float | None
    problem: str | None


class LogStatus(TypedDict):
    """This node's Raft log."""

    first_index: int
    entries: int
    bytes: int
    synced_index: int
    synced_ago: float | None


class SendingStatus(TypedDict):
    """A copy of the database that this node is sending."""

    to: str
    index: int
    bytes: int
    size: int


ReceivingStatus = TypedDict("ReceivingStatus", {"from": str, "index": int, "bytes": int, "size": int, "phase": str})
"""A copy of the database that this node is receiving."""


class SnapshotsStatus(TypedDict):
    """The copies of the database that this node sends and receives. ``behind`` lists the members that need one."""

    behind: list[str]
    sending: list[SendingStatus]
    receiving: ReceivingStatus | None
    sent_bytes: int
    received_bytes: int
    problem: str | None


class BackupStatus(TypedDict):
    """A backup. ``time`` is Unix time."""

    time: float
    index: int
    place: str
    file: str


class NodeMeasures(TypedDict):
    """The keys of a node's status for its readiness, last backup, software versions, and the leader's time in office.

    ``ready`` means that the node has caught up once since starting.
    """

    ready: bool
    last_backup: BackupStatus | None
    leader_since: float | None
    package: str
    sqlite: str


class AwaitedStatus(TypedDict):
    """The transaction and the table for which most writers are waiting, as far as they are known."""

    transaction: str | None
    table: str | None
    waiting: int


class RowWaitStatus(TypedDict):
    """A transaction that waits for another's lock. ``row`` is the row's id, if its primary key is an integer."""

    waiter: str
    holder: str
    table: str
    row: int | None


class WriteLockStatus(TypedDict):
    """The share of the last minute for which the write lock was ``held``, and the transactions that wait now."""

    held: float
    waiting: int
    most_awaited: AwaitedStatus | None


class SqliteMoveStatus(TypedDict):
    """The SQLite whose results count, each member's own, and the last entry for which a member's has differed."""

    reference: str | None
    builds: dict[str, str]
    differences: dict[str, str]
    keeps_differing: bool


class NodeStatus(NodeMeasures):
    """The status of a node and its cluster, as printed by ``manage.py raft status --format json``."""

    node: str
    name: str
    role: str
    reason: str | None
    removed: bool
    log_full: bool
    suspect: str | None
    stuck: str | None
    undecided: UndecidedStatus | None
    aborted: AbortedStatus | None
    differs: dict[str, str]
    unlike: dict[str, str]
    stemmer: str
    leader: str | None
    leader_reachable: bool
    leader_silent: bool
    slow_reads: NotRequired[bool]
    sqlite_move: NotRequired[SqliteMoveStatus]
    term: int
    election_timeout: float
    commit_index: int
    last_index: int
    applied_index: int
    version: int
    lineage: str
    digest: str
    protocol: ProtocolStatus
    applying: ApplyingStatus | None
    wal_bytes: int | None
    oldest_snapshot: float | None
    members: list[MemberStatus]
    critical_zones: list[str]
    priorities_paused: float | None
    waiting_to_join: bool
    problem: str | None
    host: HostStatus
    lease: str | None
    write_lock: NotRequired[WriteLockStatus]
    row_waits: NotRequired[list[RowWaitStatus]]
    waiting: int
    queue: list[str]
    transactions: list[TransactionStatus]
    transactions_unknown: list[str]
    locks: list[LockStatus]
    origins: int
    outcomes: int
    parted: int
    archive: ArchiveStatus | None
    certificate: CertificateStatus | None
    log: LogStatus
    snapshots: SnapshotsStatus
    log_time: NotRequired[int]
    log_time_known: NotRequired[bool]


class HistogramMetrics(TypedDict):
    """A histogram. ``counts`` has one count for each bound, and a last one for the values above all bounds."""

    bounds: list[float]
    counts: list[int]
    sum: float


class RecentPoint(TypedDict):
    """One point in the time series of recent writes, which covers ``seconds`` and ended ``ago`` seconds ago.

    ``writes`` counts the commits of the whole cluster, and ``commits`` those of this node. ``p50`` and ``p99`` are
    quantiles of the duration of this node's commits.
    """

    ago: float
    seconds: float
    writes: int
    commits: int
    p50: float | None
    p99: float | None


class Totals(TypedDict):
    """A node's counts since the current host started. ``writes`` counts the writes by result."""

    counters: dict[str, int]
    writes: dict[str, int]
    histograms: dict[str, HistogramMetrics]


class NodeFigures(Totals):
    """A node's metrics: the totals since the host started, and a time series of the last minutes, oldest first."""

    recent: list[RecentPoint]
