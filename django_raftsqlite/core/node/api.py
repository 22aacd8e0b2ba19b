"""The interface that a node offers to the database driver, whether this process hosts the node or is attached."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from io import BufferedIOBase
from math import inf
from pathlib import Path
from typing import IO, TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, runtime_checkable

from ..common.encryption import NO_KEY, KeyFile
from ..common.protocols import NEWEST, OLDEST
from ..exceptions import OperationalError
from ..sqlite.determinism.connections import PAGE_SIZE
from ..sqlite.determinism.functions import Registrar
from ..sqlite.dry_run.commands import Command
from ..sqlite.dry_run.views import ViewPool
from ..sqlite.entry import Answer, Base, Fence, Outcome, Preconditions, Result, Statement
from ..sqlite.errors import StatementError
from ..sqlite.file.readers import ReaderPool
from ..sqlite.replay.locks import LockRequest
from .admission import AdmissionControl
from .events import Observer
from .messages.locks import ANY_TABLE, Access, LockAnswer, LockCall, Owner, Renewed
from .requests import Request
from .status_types import BackupStatus, NodeStatus
from .watcher import WriteLockWatcher

if TYPE_CHECKING:
    from .rows.renewals import Renewals

Availability = Literal["leader", "election", "down"]
"""Whether a node can write: it has a leader, it is about to get one, or neither."""


@dataclass(frozen=True, slots=True)
class TLSFiles:
    """The paths of PEM files: this node's certificate and key, and the authorities that may sign its peers."""

    certificate: Path
    key: Path
    authority: tuple[Path, ...]


class ArchiveStore(Protocol):
    """A store of named files outside the node, which holds the archive.

    Every method may block for a long time, and may raise any exception. Only one thread uses a store at a time.
    """

    def names(self, folder: str = "", behind: str = "") -> list[str]:
        """Return the names of a folder's files that sort after ``behind``; an empty list if the folder is missing."""

    def folders(self, folder: str = "") -> list[str]:
        """Return the names of a folder's subfolders; an empty list if the folder is missing."""

    def siblings(self) -> Sequence[ArchiveStore]:
        """Return the stores of the other databases in the same storage."""

    def open(self, name: str) -> BufferedIOBase:
        """Open a file for reading."""

    def write(self, name: str, source: IO[bytes], on_progress: Callable[[int], object]) -> None:
        """Store the content of ``source`` under ``name``, and call ``on_progress`` with the size of each block."""

    def delete(self, name: str) -> None:
        """Remove a file, if it exists."""

    def __str__(self) -> str:
        """Return a description of the store for messages."""


class Survey(NamedTuple):
    """What a storage holds for a database. ``unopened`` describes the files whose key is missing, by their names.

    The other fields are as in :class:`~.status_types.ArchiveStatus`.
    """

    restorable: list[tuple[int, int]]
    faults: list[str]
    unopened: dict[str, str]


@dataclass(frozen=True, slots=True)
class ArchiveConfig:
    """The settings of the archive, a copy of the Raft log that is kept outside the cluster.

    - ``open()`` returns the store.
    - ``interval`` is the seconds between two uploads of committed entries.
    - ``hold`` is the bytes of the log that the node keeps beyond the usual limit while uploads fail.
    - ``survey(config, backup, edits)`` finds out what can be restored from the store. ``backup`` is the members' last
      backup, and ``edits`` has the log index after each change that another program may have made.
    - ``back_up(config, index)`` takes the backup that is due when the cluster has switched to another SQLite at that
      log index.
    - ``require_mounted(config, store)`` raises if the store's disk or directory is missing.
    """

    open: Callable[[], ArchiveStore]
    interval: float
    hold: int
    survey: Callable[[NodeConfig, BackupStatus | None, Sequence[int]], Survey] = field(
        default=lambda *_: Survey([], [], {}), compare=False
    )
    back_up: Callable[[NodeConfig, int], object] | None = field(default=None, compare=False)
    require_mounted: Callable[[NodeConfig, ArchiveStore], None] = field(default=lambda *_: None, compare=False)


class Named(NamedTuple):
    """The result of looking up the members' addresses.

    ``found`` says whether the nodes at these ``addresses`` may found (create) a new cluster. If they may not,
    ``search`` may hold the reason, for the status.
    """

    addresses: frozenset[str]
    found: bool
    search: str | None


class Discovery(Protocol):
    """A source in which a node looks up the addresses of members."""

    @property
    def expect(self) -> int | None:
        """The number of nodes that together create the cluster, or None if this node only joins one."""

    def look(self) -> frozenset[str] | Named:
        """Look up the members' current addresses. May block for seconds, and may raise any exception."""

    def __str__(self) -> str:
        """Return a description of the source for messages."""


@runtime_checkable
class FollowedCluster(Protocol):
    """The interface through which a following cluster, such as the cache's, finds the leader of the main cluster."""

    def leader(self) -> str | None:
        """Return the address of this cluster's node on the machine where the other cluster has its leader.

        This method may block, and may raise any exception.
        """


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The validated and complete settings of one node. Times are in seconds, and sizes in bytes.

    ``name``, ``mode``
        The path of the SQLite file; the mode of all files and the socket.
    ``address``, ``peers``
        The node's identity, as "host:port"; all initial voters, including this node. A single-node cluster has
        ``peers == (address,)``.
    ``join``, ``learner``, ``readmit``
        A node that joins later has no peers, and requests admission from an address in ``join``, as a learner or a
        future voter. With ``readmit``, a member that lost its folder requests admission again. These settings matter
        only until the log contains the members.
    ``discovery``
        The source in which members are looked up, in place of ``peers`` and ``join``.
    ``group``
        An optional name of the cluster, which all members share.
    ``secret``, ``second_secret``
        The secrets that authenticate members. Either is accepted, so that a secret can be rotated.
    ``election_timeout``, ``fixed_election_timeout``
        The shortest election timeout. Unless fixed, the timeout grows when members are far apart.
    ``lease_timeout``
        How long an idle transaction keeps the write lease while others wait. None, for tests, means no limit.
    ``durable``
        Whether files are fsynced. False is for test databases.
    ``fixed_lease_timeout``
        Whether the user set ``lease_timeout``. If so, it also applies after ``select_for_update()`` and the like.
    ``apply_timeout``
        The longest time by which deadlines are extended while one long statement is being applied.
    ``max_transaction_bytes``, ``wal_limit``
        The largest encoded transaction; the size of the -wal file above which the node looks for slow readers.
    ``page_size``
        The page size of a database file that does not exist yet.
    ``log_entries``, ``log_bytes``, ``snapshot_rate``
        How much of the Raft log is kept for lagging members; the bytes per second at which a copy of the database is
        sent to members that lag further.
    ``registrars``
        Callables that register SQL functions and collations on every connection.
    ``on_divergence``, ``observers``
        The node's reaction if its content differs from the majority's; the callables that are notified of a
        divergence and of other :mod:`~.events`, in a separate thread.
    ``reluctant``
        Whether this process will soon end, so its node leaves leadership to others.
    ``priority``, ``zone``
        The healthy voter with the highest priority leads. The zone names a set of nodes that may fail together.
    ``archive``, ``backup_key``
        The settings of the log's archive, if there is one; the keys that encrypt the archive and all backups.
    ``protocols``
        The oldest and the newest protocol version that the node supports.
    ``holds_cache``
        Whether the database holds a cache. Other machines may read a cache entry right after the write, so entries
        are applied without delay, and a write waits until the nearby members have applied it.
    ``founding_delay``
        How long a sole initial member with an empty log listens for an existing cluster before creating a new one.
    """

    name: Path
    address: str
    peers: tuple[str, ...]
    secret: str | None = field(default=None, repr=False)
    tls: TLSFiles | None = None
    timeout: float = 5.0
    election_timeout: float = 0.4
    fixed_election_timeout: bool = False
    apply_timeout: float = 60.0
    max_transaction_bytes: int = 256 * 1024 * 1024
    wal_limit: int = 64 * 1024 * 1024
    log_entries: int = 10_000
    log_bytes: int = 128 * 1024 * 1024
    snapshot_rate: int = 32 * 1024 * 1024
    lease_timeout: float | None = 1.0
    mode: int = 0o600
    host: bool = True
    durable: bool = True
    registrars: tuple[Registrar, ...] = ()
    on_divergence: Literal["resync", "stop"] = "resync"
    observers: tuple[Observer, ...] = ()
    reluctant: bool = False
    archive: ArchiveConfig | None = None
    join: tuple[str, ...] = ()
    learner: bool = False
    discovery: Discovery | None = None
    readmit: bool = True
    group: str = ""
    second_secret: str | None = field(default=None, repr=False)
    protocols: tuple[int, int] = field(default_factory=lambda: (OLDEST, NEWEST))
    founding_delay: float = 0.0
    priority: int = 1
    zone: str = ""
    page_size: int = PAGE_SIZE
    fixed_lease_timeout: bool = False
    holds_cache: bool = field(default=False, compare=False)
    backup_key: KeyFile = NO_KEY

    @property
    def closed(self) -> bool:
        """Whether no other node can join. Such a node opens no port, because no peer could authenticate."""
        return len(self.peers) == 1 and not self.join and not (":" in self.address and (self.secret or self.tls))

    @property
    def folder(self) -> Path:
        """The folder beside the database file that holds the node's log, lock and socket."""
        return self.name.with_name(self.name.name + ".raft")


class Yields(IntEnum):
    """When a transaction gives up the write lock to waiting writers, if it can continue afterwards."""

    NEVER = 0
    LATE = 1
    """Yield after one pause of ``lease_timeout`` seconds, or when shorter pauses add up to that while others wait."""
    BUSY = 3  # the number is sent to the host, which may run another release
    """Yield after a pause of milliseconds, and also for requests about cluster-wide locks.

    Short pauses do not add up, since the transaction also yields between statements.
    """


class LockTimeouts(NamedTuple):
    """The policy and the time limits, in seconds, of a transaction that holds the write lock.

    - ``wanted`` is the longest time that a statement may run while other writers wait. This applies to an
      ``autocommit`` write, and in a transaction only to statements that could run forever, such as a SELECT.
    - ``at_most`` is the longest time that a statement may run even if no writer waits. Neither limit applies once the
      transaction has changed the schema.
    - ``idle`` is the longest time between two statements while other writers wait. The node's ``lease_timeout``
      applies instead if that is longer.
    - ``yields`` is the transaction's policy, and ``pause`` the idle time after which it next yields.
    - ``patience`` is the time for which other writers wait beyond their timeout. If it is not 0, a statement that
      exceeds ``wanted`` goes on until the oldest waiting writer has waited for nearly ``patience`` seconds.
    """

    wanted: float = inf
    at_most: float = inf
    idle: float = 0.0
    yields: Yields = Yields.NEVER
    pause: float = inf
    patience: float = 0.0
    autocommit: bool = False

    def staying(self) -> LockTimeouts:
        """Return the same limits for a transaction that no longer yields."""
        return self._replace(yields=Yields.NEVER, pause=inf)


UNLIMITED = LockTimeouts()

MAX_PAUSE_SECONDS = 0.05
"""The seconds up to which :attr:`LockTimeouts.pause` doubles at each yield, under the policy ``Yields.BUSY``."""


class Urgency(IntEnum):
    """How urgently the host wants a transaction to yield.

    - NONE: the host has not asked.
    - IF_SAFE: the transaction may keep the write lock if it could not continue after a yield.
    - NOW: the transaction must give up the write lock, even if that leads to a conflict.
    """

    NONE = 0
    IF_SAFE = 1
    NOW = 2


class Author(NamedTuple):
    """A description of the transaction, process and thread that opened a write session.

    - ``transaction`` is the transaction's id. Each new attempt opens a new session, and all of them share this id.
    - ``age`` is the seconds since the transaction began.
    - ``watcher`` is the id of the process's watcher, which the host notifies when other writers wait.
    - ``takes_locks`` means that the transaction uses row locks, so its statements get access sets.
    - ``needs_committed`` means that its statements must not see the changes of COMMITs that are still under way.
    - ``waited`` is the seconds for which its earlier requests have already waited for the write lock. The new request
      is queued as if it had arrived that much earlier.
    """

    transaction: str = ""
    process: int = 0
    thread: str = ""
    age: float = 0.0
    watcher: str = ""
    takes_locks: bool = False
    needs_committed: bool = False
    waited: float = 0.0


NOBODY = Author()


class Moved(Exception):
    """The node has rolled back the speculative connection, to free SQLite's writer for log entries.

    The transaction's base already included the entries to be applied, and the transaction still holds the write
    lease. The caller must call :meth:`~WriteSession.resume` and run the statements again.
    """


class NeedsDryRun(Exception):
    """A write was not executed, because it could have met a row lock. The caller must take its locks first."""


class LeaseLost(Exception):
    """A transaction lost the write lease, or the state that it was based on is outdated. The message says why.

    Nothing was committed. The caller must begin a new session and run the statements again.
    """


class Conflict(LeaseLost):
    """The nodes refused a COMMIT when they applied it, and its row locks are released. The message says why."""


class Ended(OperationalError):
    """An operator, named in the message, has ended the transaction. It must not be retried automatically."""


class _Session(Protocol):
    """The methods that :class:`WriteSession` and :class:`BackendSession` share."""

    @property
    def base(self) -> Base:
        """The identity of the database state that the transaction's statements run against."""

    @property
    def claim(self) -> bytes:
        """The 16-byte id under which this node requested the write lease that the session uses."""

    @property
    def meets_locks(self) -> bool:
        """Whether other transactions may have row locks. If so, this session's statements get access sets."""

    def repeat(self, commands: Sequence[Command]) -> list[Result | StatementError]:
        """Run a transaction's earlier statements again, and return the result or error of each.

        Raises Moved, LeaseLost or HostLost.
        """

    def resume(self) -> None:
        """Start an empty transaction on the newest state under the same write lease, and update ``base``.

        This is needed after Moved, which means that the node rolled the speculative connection back. Raises LeaseLost
        or HostLost.
        """

    def allow(self, timeouts: LockTimeouts) -> None:
        """Replace the session's time limits for running statements and for idling. Raises LeaseLost or HostLost."""

    def yield_lock(self) -> Urgency:
        """Record that the transaction is yielding, so the coming rollback ends only this session.

        Return how urgently the host wants the yield. If the transaction then decides to keep the write lock, it must
        call :meth:`allow`. Raises LeaseLost or HostLost.
        """

    @property
    def in_transaction(self) -> bool:
        """Whether the transaction is open. SQLite itself may end it, with OR ROLLBACK or RAISE(ROLLBACK)."""

    def rollback(self) -> None:
        """Roll the speculative connection back and release the lease. Never raises, and may be called again."""


class WriteSession(_Session, Protocol):
    """An interactive transaction that holds the write lease and runs on the speculative connection.

    Only one thread uses a session at a time. Nothing of the transaction is committed before :meth:`commit` returns.
    The session is over after :meth:`commit` or :meth:`rollback`, or after any method raised LeaseLost, HostLost or
    Unavailable. Any method may also raise Ended, which ends the transaction permanently.

    After Moved, the speculative connection holds nothing of the transaction, and :meth:`resume` begins again under
    the same lease.
    """

    def execute(self, command: Command) -> Result:
        """Run a read, a write or a SAVEPOINT command on the speculative connection.

        Raises StatementError (the statement failed, and the transaction continues), Moved, LeaseLost, or
        HostLost (the hosting process ended, and another session may be begun at once).
        """

    def commit(
        self,
        statements: Sequence[Statement],
        *,
        timeout: float,
        fences: Sequence[Fence] = (),
        access: Access = ANY_TABLE,
        preconditions: Preconditions | None = None,
    ) -> None:
        """Replicate the transaction's writes, and return when this node has applied them.

        ``statements`` are the writes that were not rolled back to a savepoint. The cluster applies them only if the
        database is still in the state ``base``, and the locks in ``fences`` are still held. A lost lock raises
        LockLost.

        A violated deferred foreign key raises StatementError (SQLITE_CONSTRAINT_FOREIGNKEY). That error
        and Moved leave the session open, and every other result ends the session.

        LeaseLost (``base`` is outdated), Unavailable and LeaseTimeout mean that nothing was committed. After
        CommitOutcomeUnknown, the writes may have been committed. HostLost is never raised, because a host that ends
        meanwhile is replaced.
        """


class Node(Protocol):
    """One node, shared by all connections of this process. Thread-safe."""

    @property
    def config(self) -> NodeConfig:
        """The configuration with which the node was opened."""

    before_close: list[Callable[[], object]]
    """The callbacks that :meth:`close` runs first."""

    @property
    def readers(self) -> ReaderPool:
        """Read-only connections to the node's file."""

    @property
    def watcher(self) -> WriteLockWatcher:
        """The watcher of this process's transactions."""

    @property
    def views(self) -> ViewPool:
        """Private views of the node's file."""

    @property
    def admission(self) -> AdmissionControl:
        """The queue of this process's new read committed transactions."""

    @property
    def renewals(self) -> Renewals:
        """The renewer of this process's row locks."""

    def submit(
        self,
        statement: Statement,
        pragmas: Mapping[str, int],
        *,
        solo: bool,
        timeout: float,
        definitions: int | None = None,
        fences: Sequence[Fence] = (),
        access: Access = ANY_TABLE,
    ) -> Result:
        """Replicate one autocommit statement, and return its result once it is applied on this node.

        A ``solo`` statement gets a log entry of its own. ``definitions`` is the version number of the schema under
        which the caller checked the statement. ``fences`` lists the locks that must still be held when the write is
        applied.

        The request is resent under the same id when the leader or the host changes. Raises StatementError,
        Unavailable or LeaseTimeout (certainly not executed), or CommitOutcomeUnknown (the timeout expired). Raises
        LeaseLost (certainly not executed) if the schema has changed, and LockLost if one of the locks was lost.
        Raises NeedsDryRun if a table in ``access`` has row locks.
        """

    def submit_groups(
        self,
        statements: Sequence[Statement],
        groups: Sequence[int],
        *,
        timeout: float,
        definitions: int | None,
        fences: Sequence[Fence] = (),
        access: Access = ANY_TABLE,
    ) -> list[list[Answer]]:
        """Replicate several groups of writes in one request, and return a list of results for each group.

        ``groups`` has the number of statements in each group. Each group is atomic, and its results end at its first
        error. All statements must be direct writes, and ``definitions`` is the version number of the schema under
        which the caller checked that. Raises the same errors as :meth:`submit`; StatementError means that one
        statement rolled back all the others.
        """

    def ordered(self) -> Node:
        """Return a handle on the same node for one thread, whose writes take effect in the order of the calls.

        A write that ended in CommitOutcomeUnknown is never executed after a later write of any kind.
        """

    def request_lock(self, request: LockRequest, *, timeout: float, claim: bytes | None = None) -> tuple[int, str]:
        """Send a request about a cluster-wide lock. Return the fencing token, and a description of the lock's holder.

        The token is 0 if the caller did not get the lock. The request does not wait for the lock, but does wait for
        the transaction that holds the write lease. If the caller is that transaction, it must pass its session's
        ``claim`` to avoid waiting for itself, and its statements are then run again. Raises the same errors as
        :meth:`submit`.
        """

    def begin(
        self,
        pragmas: Mapping[str, int],
        *,
        reason: str,
        timeout: float,
        nowait: bool = False,
        allowance: LockTimeouts = UNLIMITED,
        author: Author = NOBODY,
    ) -> WriteSession:
        """Wait for the write lease, and return a session that runs a transaction on the newest state.

        ``reason`` is the first statement's text, for messages and the status. With ``nowait``, the call fails instead
        of waiting for another transaction. Raises LeaseTimeout, Unavailable, HostLost (no host answers), or Ended.
        """

    def read_barrier(self, *, timeout: float) -> None:
        """Wait until this node has applied everything that was committed anywhere before the call.

        This is ReadIndex (Raft thesis 6.4). Raises Unavailable, HostLost.
        """

    def await_current(self, *, timeout: float, may_lag: bool = False) -> bool:
        """Wait until this node has every write that anybody can have seen. Raises like :meth:`read_barrier`.

        Pass ``may_lag`` for a statement that takes row locks, and will wait for their floors anyway. The call then
        returns at once if the read lease proves that no newer leader has committed anything, even if this node has
        not applied all entries yet. Return True if the node may lag for that reason.
        """

    def limit_staleness(self, limit: float, *, timeout: float) -> None:
        """Wait until this node has applied every entry that was committed more than ``limit`` seconds ago.

        Only this node's clock is used. If the node is known to be recent enough, no other member is consulted.
        Otherwise the call waits and raises like :meth:`read_barrier`.
        """

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool:
        """Wait until this node has caught up with a state that the caller has seen on some node, and return True.

        The state is number ``version`` within ``lineage``. Return False if this node has applied all committed
        entries without reaching that state, which then came from another cluster or from before a restore. Raises
        Unavailable or HostLost.
        """

    def wait_for_entry(self, index: int, *, timeout: float) -> int:
        """Wait until an entry after ``index`` is applied or the timeout expires. Return the newest applied index."""

    def lock_rows(self, call: LockCall, patience: float, *, timeout: float) -> LockAnswer:
        """Send a request to the lock manager. A grant is returned only once this node has applied up to its floor.

        If the request is still queued after ``patience`` seconds, return the lock manager's notice of why it waits.
        The request keeps its place in the queue if the caller sends it again. Raises Unavailable or HostLost if no
        answer comes within ``timeout`` seconds.
        """

    def commit_write_set(
        self,
        statements: Sequence[Statement],
        pragmas: Mapping[str, int],
        *,
        timeout: float,
        fences: Sequence[Fence],
        access: Access,
        preconditions: Preconditions,
    ) -> None:
        """Replicate a write set without the write lease. Raises like :meth:`submit`, and Conflict or Ended."""

    def kept_waiting(self, transaction: str, *, sent: bool) -> float:
        """Return the most seconds for which a transaction has kept other writers waiting without a break.

        With ``sent``, add the seconds for which writers waited while this thread's latest request was applied. Raises
        OperationalError.
        """

    def log_time(self, *, writes: bool = False) -> int:
        """Return about what `raftsqlite_time()` would return now. Pass ``writes`` if a write will use the value."""

    def status(self) -> NodeStatus:
        """Return the status that `manage.py raft status` shows, in built-in types only."""

    def figures(self) -> dict[str, Any]:
        """Return the node's metrics, which cover all of its processes, in built-in types only.

        ``counters`` holds counts by name, and ``writes`` counts the writes by result. ``histograms`` holds the
        bounds, counts and sum of each histogram. ``recent`` is a time series of the last minutes.
        """

    def note(self, what: str, count: int = 1) -> None:
        """Add ``count`` to this process's counter ``what``, such as "cache_hits". Never waits or raises.

        :data:`~.metrics.NOTES` lists the counters.
        """

    def close(self) -> None:
        """Stop hosting the node, or detach from the host. Idempotent."""


class BackendSession(_Session, Protocol):
    """An interactive transaction as a :class:`Backend` offers it. The statements run in the host.

    Unlike in WriteSession, :meth:`commit` takes a request that the calling process has already numbered and encoded.
    That process can therefore resend the request through the next host if this host ends.
    """

    def seal(self) -> None:
        """End the transaction's statements and free SQLite's writer, but keep the write lease until it ends.

        A transaction calls this if its COMMIT is sent in several parts, or requires cluster-wide locks (fences). The
        next transaction then waits for the outcome of that COMMIT. Raises like :meth:`commit` if a deferred foreign
        key is violated, or if the lease is lost.
        """

    def commit(self, request: Request, *, timeout: float) -> Outcome:
        """Send the session's encoded COMMIT to the cluster, and return the outcome as :meth:`Backend.execute` does.

        ``request.lease`` must be this session's ``claim``. A violated deferred foreign key raises StatementError
        (SQLITE_CONSTRAINT_FOREIGNKEY) before anything is sent. That error and Moved leave the session
        open, and every other result ends the session.
        """


class Backend(Protocol):
    """A process's access to a node: the hosted node itself, or a connection to the hosting process. Thread-safe.

    Every method raises :class:`~django_raftsqlite.core.exceptions.HostLost` when the host ends or does not answer.
    ``lost`` is then true, and the caller must open another backend. Methods without a docstring behave like those of
    :class:`Node`.
    """

    @property
    def lost(self) -> bool:
        """Whether the host is gone, which makes this object unusable."""

    def open_origin(self, origin: bytes, *, timeout: float) -> None:
        """Register an origin with the cluster, and return when this node has applied the registration.

        The cluster then uses a protocol that this release speaks. The call may be repeated. Raises Unavailable and
        LeaseTimeout.
        """

    def close_origin(self, origin: bytes) -> None:
        """Unregister an origin, so that the cluster may discard its requests' outcomes. Never waits or raises.

        The origin must have no unfinished request.
        """

    def execute(self, request: Request, *, timeout: float) -> Outcome:
        """Replicate a write request, which is applied only once even if it is resent, also through another host.

        Return the outcome as soon as this node knows it. Unavailable, LeaseTimeout, LeaseLost, DataError and
        OriginClosed are raised only if the request was certainly not executed. CommitOutcomeUnknown is raised when
        the timeout expires. After HostLost, ``request.sent`` says whether the request may have been executed.
        """

    def begin(
        self,
        pragmas: Mapping[str, int],
        *,
        reason: str,
        timeout: float,
        nowait: bool = False,
        timeouts: LockTimeouts = UNLIMITED,
        author: Author = NOBODY,
    ) -> BackendSession: ...

    def renew_row_locks(self, owners: Sequence[Owner], term: int, *, timeout: float) -> Renewed:
        """Renew the row locks of ``owners``. Return after the timeout, or when locks are lost or ``term`` has ended.

        The result has the leader's term, and names the owners that have lost their locks.
        """

    def lock_rows(self, call: LockCall, patience: float, *, timeout: float) -> Sequence[Any]: ...

    def next_to_yield(self, watcher: str, *, timeout: float) -> str:
        """Wait until one of a watcher's transactions should give up the write lock, and return its id.

        A transaction should do so when idle while other writers wait. ``watcher`` is the id of a process's
        watcher. Return an empty string when the timeout expires.
        """

    def kept_waiting(self, transaction: str, request: bytes) -> float: ...

    def permit_reads(self, *, timeout: float) -> None:
        """Wait until this node's file is up to date enough to be read, which may take a while after a start.

        :class:`~.serving.Serving` has the rules. A process needs to call this only once. Raises Unavailable.
        """

    def require_content(self, *, timeout: float) -> None:
        """Wait until a new node has caught up with its cluster for the first time, or raise Unavailable.

        Unlike :meth:`permit_reads`, this gives up early if no leader appears, as when other initial members have not
        started.
        """

    def availability(self) -> Availability:
        """Return "leader" if the node can write, "election" if a leader is expected soon, and otherwise "down"."""

    def read_barrier(self, *, timeout: float) -> None: ...

    def leasing_barrier(self, *, timeout: float) -> tuple[int, float]:
        """Wait as :meth:`Node.await_current` does, and ask for a read lease.

        The host publishes its read lease in a page of shared memory. Return that page's key (0 without a page), and
        the host's ``boottime()`` when the call began.
        """

    def staleness(self, limit: float, *, timeout: float) -> float:
        """Wait until this node is at most ``limit`` seconds behind the cluster. Return an upper bound of that lag.

        The leader is consulted only if the lag may exceed ``limit``. Raises Unavailable or HostLost.
        """

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool: ...

    def wait_for_entry(self, index: int, *, timeout: float) -> int: ...

    def verify(self, *, timeout: float) -> str:
        """Have all members hash their content at one log index, and return once this node has begun.

        The result is the verification's id, which the status shows as ``members[...]["verified"]["id"]``. Raises
        Unavailable and LeaseTimeout.
        """

    def claim_backup(self, name: bytes, *, timeout: float) -> None:
        """Record in the database that the backup with the 16-byte id ``name`` was made from it. Idempotent.

        Return when this node has applied the record. The node then also has every write committed before the call.
        Raises Unavailable and LeaseTimeout.
        """

    def snapshot(self, *, timeout: float) -> str:
        """Flush this node's file to disk, truncate the log up to that state, and return a description of the result.

        The file itself is the snapshot that replaces the truncated entries (Raft paper section 7), so nothing is
        copied. Entries that reachable members or the archive still need are kept. Raises Unavailable; if the disk was
        only too slow, the log is truncated later.
        """

    def retry(self, *, timeout: float) -> str:
        """Have a node that failed to apply a log entry try again at once, and return a description of the result.

        Raises Unavailable if the entry fails again, or is not applied in time.
        """

    def abort(self, index: int, position: int, by: str, *, timeout: float) -> str:
        """Have the cluster abort a request that no reachable voter has applied. Return a description of the result.

        The request is number ``position`` in log entry ``index``, as the status shows under "undecided". ``by`` names
        who orders the abort. Raises OperationalError if the request was applied meanwhile, and Unavailable if nothing
        is decided in time.
        """

    def end_transaction(self, name: str, by: str, *, timeout: float) -> str:
        """End a transaction on any node, by its name in the status, and return a description of the result.

        ``by`` names the requester. The transaction's running or next statement raises Ended. Raises OperationalError
        with the reason if the transaction cannot be ended, for example because it is already committed.
        """

    def change_members(self, verb: str, address: str, *, learner: bool, timeout: float) -> str:
        """Have the leader "add" or "remove" a member, or "transfer" leadership. Return a description of the result.

        A transfer with an empty ``address`` chooses the most suitable member. An added member is a learner when this
        method returns, and stays a learner if ``learner`` is true. Raises OperationalError with the reason if the
        change is refused, and Unavailable if no answer came; the change may then still take effect.
        """

    def status(self) -> NodeStatus: ...

    def figures(self) -> dict[str, Any]: ...

    def note(self, counts: Mapping[str, int]) -> None:
        """Add a process's counts, such as cache hits, to the node's metrics. Unknown counters are ignored."""

    def close(self) -> None:
        """Stop hosting, or detach. Idempotent."""
