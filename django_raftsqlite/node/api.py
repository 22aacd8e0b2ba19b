"""The interface that a node offers to the database driver, whether this process hosts the node or is attached."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from io import BufferedIOBase
from math import inf
from pathlib import Path
from typing import IO, Any, Literal, NamedTuple, Protocol

from ..exceptions import OperationalError
from ..sqlite.determinism.connections import PAGE_SIZE
from ..sqlite.determinism.functions import Registrar
from ..sqlite.entry import NEWEST, OLDEST, Answer, Base, Fence, Outcome, Result, Statement
from ..sqlite.errors import StatementError
from ..sqlite.file.readers import ReaderPool
from ..sqlite.replay.locks import LockRequest
from .events import Observer
from .requests import Request
from .status_types import NodeStatus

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

    def open(self, name: str) -> BufferedIOBase:
        """Open a file for reading."""

    def write(self, name: str, source: IO[bytes], told: Callable[[int], object]) -> None:
        """Store the content of ``source`` under ``name``, and call ``told`` with the size of each block."""

    def delete(self, name: str) -> None:
        """Remove a file, if it exists."""

    def __str__(self) -> str:
        """Return a description of the store for messages."""


@dataclass(frozen=True, slots=True)
class ArchiveConfig:
    """The settings of the log's archive.

    ``open`` returns the store. Committed entries are shipped every ``interval`` seconds. While shipping fails, the
    node keeps up to ``hold`` bytes of the log beyond the usual limit.
    """

    open: Callable[[], ArchiveStore]
    interval: float
    hold: int


class Named(NamedTuple):
    """The result of a member lookup. ``found`` is whether the ``addresses`` may found a cluster.

    If they may not, ``search`` can give the reason.
    """

    addresses: frozenset[str]
    found: bool
    search: str | None


class Discovery(Protocol):
    """A source in which a node looks up the addresses of members."""

    @property
    def expect(self) -> int | None:
        """The number of founders; None if this node only joins."""

    def look(self) -> frozenset[str] | Named:
        """Return the current addresses, however many. May block for seconds, and may raise any exception."""

    def __str__(self) -> str:
        """Return a description of the source for messages."""


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """The validated and complete settings of one node. Times are in seconds, and sizes in bytes.

    ``name``, ``mode``
        The path of the SQLite file; the mode of all files and the socket.
    ``address``, ``peers``
        The node's identity, as "host:port"; all founding voters, including this node. A single-node cluster has
        ``peers == (address,)``.
    ``join``, ``learner``, ``readmit``
        A node that joins later has no peers, and requests admission from an address in ``join``, as a learner or a
        future voter. A member that lost its folder requests admission again. These settings matter only until the log
        contains the members.
    ``discovery``
        The source in which members are looked up, in place of ``peers`` and ``join``.
    ``group``
        An optional name of the cluster, which all members share.
    ``secret``, ``second_secret``
        Either secret is accepted, so that one can replace the other.
    ``election_timeout``, ``fixed_election_timeout``
        The shortest election timeout. Unless fixed, the timeout grows when members are far apart.
    ``lease_timeout``, ``durable``
        With None, an idle holder keeps the write lease. With False, nothing is fsynced. Both are for test databases.
    ``fixed_lease_timeout``
        The settings name ``lease_timeout``, which then also applies to transactions that have requested a lock.
    ``apply_timeout``
        The longest time by which deadlines are extended while one long statement is being applied.
    ``max_transaction_bytes``, ``wal_limit``
        The largest encoded transaction; the size of the -wal file above which the node searches for old readers.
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
        This process will soon end, so its node leaves leadership to others.
    ``priority``, ``zone``
        The healthy voter with the highest priority leads. The zone names a set of nodes that may fail together.
    ``archive``
        The settings of the log's archive, if there is one.
    ``protocols``
        The oldest and the newest protocol version that the node supports.
    ``holds_cache``
        The database holds a cache, which other machines read a moment after a write. Entries are therefore applied
        without delay, and writers wait for the nearby members.
    ``founding_delay``
        How long an empty single-node cluster with an open port listens for former members before it starts.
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

    @property
    def closed(self) -> bool:
        """Whether no other node can join. Such a node opens no port, because no peer could authenticate."""
        return len(self.peers) == 1 and not self.join and not (":" in self.address and (self.secret or self.tls))

    @property
    def folder(self) -> Path:
        """The folder beside the database file that holds the node's log, lock and socket."""
        return self.name.with_name(self.name.name + ".raft")


class Allowance(NamedTuple):
    """The limits, in seconds, on how long a transaction may keep the write lease from others.

    ``wanted`` limits a statement while others wait, unless the statement is sure to end or follows a schema change.
    ``at_most`` limits a statement even if no other waits, and is finite for an autocommit write on scratch.
    ``idle`` limits a pause between statements while others wait, but only if longer than ``lease_timeout``.
    ``step_aside`` is the pause after which a concurrent transaction should give up its turn if others wait.
    """

    wanted: float = inf
    at_most: float = inf
    idle: float = 0.0
    step_aside: float = inf


UNLIMITED = Allowance()


class Author(NamedTuple):
    """The owner of a session.

    ``transaction`` is an id that all sessions of one transaction share. ``age`` is the seconds since the transaction
    began. ``watcher`` names the :class:`Watcher` of a concurrent transaction.
    """

    transaction: str = ""
    process: int = 0
    thread: str = ""
    age: float = 0.0
    watcher: str = ""


NOBODY = Author()


class Moved(Exception):
    """The entries on which a transaction on scratch was based have been applied.

    The caller must :meth:`~WriteSession.resume` the session and run the statements again.
    """


class LeaseLost(Exception):
    """A transaction lost its place on scratch, for the reason in the message.

    The caller must begin a new session and run the statements again.
    """


class Ended(OperationalError):
    """The transaction was ended from outside, and must not be begun again. The message says by whom."""


class _Session(Protocol):
    """The methods that :class:`WriteSession` and :class:`BackendSession` share, which is all but COMMIT."""

    @property
    def base(self) -> Base:
        """The state on which the transaction is based."""

    @property
    def claim(self) -> bytes:
        """The 16 bytes that identify the session's hold on the write lease."""

    def execute(self, statement: Statement) -> Result:
        """Run a read, a write or a SAVEPOINT command on scratch.

        Raises StatementError (the statement failed, and the transaction continues), Moved, LeaseLost, or HostLost
        (the hosting process ended, and another session may be begun at once).
        """

    def repeat(self, statements: Sequence[Statement]) -> list[Result | StatementError]:
        """Run statements again, and return the result or error of each. Raises Moved, LeaseLost, HostLost."""

    def resume(self) -> None:
        """Begin again on the newest state, as after Moved, and update ``base``. Raises LeaseLost, HostLost."""

    def allow(self, allowance: Allowance) -> None:
        """Replace the allowance that the session began with. Raises LeaseLost, HostLost."""

    def step_aside(self) -> None:
        """Record that the transaction will continue after this session has ended. Raises LeaseLost, HostLost."""

    @property
    def in_transaction(self) -> bool:
        """False when SQLite itself ended the transaction (OR ROLLBACK, RAISE(ROLLBACK))."""

    def rollback(self) -> None:
        """Roll scratch back and release the lease. Never raises, and may be called again."""


class WriteSession(_Session, Protocol):
    """An interactive transaction that holds the write lease and runs on scratch.

    Only one thread uses a session at a time. Nothing of the transaction is committed before :meth:`commit` returns.
    The session is over after :meth:`commit` or :meth:`rollback`, or after any method raised LeaseLost, HostLost or
    Unavailable. Any method may also raise Ended, which ends the transaction permanently.

    After Moved, scratch holds nothing of the transaction, and :meth:`resume` begins again under the same lease.
    """

    def commit(self, statements: Sequence[Statement], *, timeout: float, fences: Sequence[Fence] = ()) -> None:
        """Replicate the net writes with this session's base, and return when they are applied on this node.

        The writes are applied only if the locks in ``fences`` are held; otherwise LockLost is raised. A violated
        deferred foreign key raises StatementError (SQLITE_CONSTRAINT_FOREIGNKEY). That error and Moved leave the
        session open, and every other result ends the session.

        Also raises LeaseLost (the base is gone; certainly not committed), Unavailable, LeaseTimeout (certainly not
        committed) or CommitOutcomeUnknown. Never raises HostLost, because a host that ends meanwhile is replaced.
        """


class Watcher(Protocol):
    """A notifier of concurrent transactions that should give up their turn; see :class:`~.watcher.TurnWatcher`."""

    id: str

    def watch(self, transaction: str, step_aside: Callable[[], object]) -> None:
        """Call ``step_aside`` in another thread whenever the transaction blocks others."""

    def forget(self, transaction: str) -> None:
        """Stop watching a transaction, if it is watched."""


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
    def watcher(self) -> Watcher:
        """The watcher of this process's concurrent transactions."""

    def submit(
        self,
        statement: Statement,
        pragmas: Mapping[str, int],
        *,
        solo: bool,
        timeout: float,
        definitions: int | None = None,
        fences: Sequence[Fence] = (),
    ) -> Result:
        """Replicate one autocommit statement, and return its result once it is applied on this node.

        The request is resent under the same id when the leader or the host changes. Raises StatementError,
        Unavailable or LeaseTimeout (certainly not executed), or CommitOutcomeUnknown (the timeout expired). Raises
        LeaseLost (certainly not executed) if the schema's number is no longer ``definitions``, and LockLost if a lock
        in ``fences`` is lost.
        """

    def submit_groups(
        self,
        statements: Sequence[Statement],
        groups: Sequence[int],
        *,
        timeout: float,
        definitions: int | None,
        fences: Sequence[Fence] = (),
    ) -> list[list[Answer]]:
        """Replicate several writes in one request. Return their answers, up to the first error in each group.

        ``groups`` has the number of statements in each group, and a group is kept entirely or not at all. All
        statements must qualify as direct writes under the schema with the number ``definitions``. Raises the same
        errors as :meth:`submit`; StatementError means that one statement rolled back all the others.
        """

    def ordered(self) -> Node:
        """Return a handle on the same node for one thread, whose writes take effect in the order of the calls.

        A write that ended in CommitOutcomeUnknown is never executed after a later write of any kind.
        """

    def request_lock(self, request: LockRequest, *, timeout: float, claim: bytes | None = None) -> tuple[int, str]:
        """Have the cluster decide a lock request. Return the token and a description of whose turn it is.

        The token is 0 if the caller did not get the lock. The request waits for no other write, except for the
        transaction that holds the write lease. If ``claim`` is that transaction's claim, the request does not wait,
        and the transaction is run again. Raises the same errors as :meth:`submit`, and NotSupportedError while a
        member's protocol lacks locks.
        """

    def begin(
        self,
        pragmas: Mapping[str, int],
        *,
        reason: str,
        timeout: float,
        nowait: bool = False,
        allowance: Allowance = UNLIMITED,
        author: Author = NOBODY,
    ) -> WriteSession:
        """Take the write lease and open scratch at the newest state.

        ``reason`` is the first statement's text, for messages and the status. ``allowance`` applies to each
        statement. Raises LeaseTimeout, Unavailable, HostLost (no host answers in time), or Ended.
        """

    def read_barrier(self, *, timeout: float) -> None:
        """Wait until this node has applied everything that was committed anywhere before the call.

        This is ReadIndex (Raft thesis 6.4). Raises Unavailable, HostLost.
        """

    def limit_staleness(self, limit: float, *, timeout: float) -> None:
        """Wait until this node has applied everything that was committed up to ``limit`` seconds before the call.

        Only this node's clock is used. If the node is known to be recent enough, no other member is consulted.
        Otherwise the call waits and raises like :meth:`read_barrier`.
        """

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool:
        """Wait until this node has applied a state that was seen somewhere in the cluster, and return True.

        Return False if the node has applied everything that is committed and the state is not in that history,
        because the state came from another cluster or this one was restored. Raises Unavailable, HostLost.
        """

    def status(self) -> NodeStatus:
        """Return the status that `manage.py raft status` shows, in built-in types only."""

    def figures(self) -> dict[str, Any]:
        """Return the node's counts and measurements for all of its processes, in built-in types only.

        ``counters`` and ``writes`` (by result) hold numbers, ``histograms`` the results of
        :meth:`~.figures.Histogram.to_builtins`, and ``recent`` the points of :class:`~.figures.Recent`.
        """

    def note(self, what: str, count: int = 1) -> None:
        """Count an event of this process, one of :data:`~.figures.NOTES`. Never waits or raises."""

    def close(self) -> None:
        """Stop hosting the node, or detach from the host. Idempotent."""


class BackendSession(_Session, Protocol):
    """An interactive transaction on the host's scratch.

    Unlike in WriteSession, the COMMIT is a request that the author's process has already numbered and encoded. That
    process resends the request through the next host if this host ends.
    """

    def seal(self) -> None:
        """End the statements and leave scratch, but keep the lease until :meth:`commit` or :meth:`rollback`.

        This serves a transaction whose commit needs more than one request. Raises like :meth:`commit` for a violated
        deferred foreign key, and when the lease is lost.
        """

    def commit(self, request: Request, *, timeout: float) -> Outcome:
        """Execute the request like :meth:`Backend.execute`. The request's ``lease`` is this session's claim.

        A violated deferred foreign key raises StatementError (SQLITE_CONSTRAINT_FOREIGNKEY) before anything is sent.
        That error and Moved leave the session open, and every other result ends the session.
        """


class Backend(Protocol):
    """A process's access to a node: the hosted node itself, or a connection to the hosting process. Thread-safe.

    Every method raises :class:`~django_raftsqlite.exceptions.HostLost` when the host ends or does not answer.
    ``lost`` is then true, and the caller must open another backend. Methods without a docstring behave like those of
    :class:`Node`.
    """

    @property
    def lost(self) -> bool:
        """Whether the host is gone, which makes this object unusable."""

    def open_origin(self, origin: bytes, *, timeout: float) -> None:
        """Register an origin with the cluster, and return when this node has applied the registration.

        The call may be repeated. Raises Unavailable and LeaseTimeout.
        """

    def close_origin(self, origin: bytes) -> None:
        """Let the cluster forget an origin and its outcomes. Never waits or raises.

        The origin must have no open request.
        """

    def execute(self, request: Request, *, timeout: float) -> Outcome:
        """Have the request applied exactly once, however often and through however many hosts it is sent.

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
        allowance: Allowance = UNLIMITED,
        author: Author = NOBODY,
    ) -> BackendSession: ...

    def next_to_step_aside(self, watcher: str, *, timeout: float) -> str:
        """Wait until a transaction with this watcher is idle in its turn while others wait, and return its id.

        Return an empty string when the timeout expires.
        """

    def permit_reads(self, *, timeout: float) -> None:
        """Wait until this node's file may be read; see :class:`~.serving.Serving`.

        A process needs to call this only once. Raises Unavailable.
        """

    def require_content(self, *, timeout: float) -> None:
        """Raise Unavailable if the node has never caught up with its cluster, and does not do so soon.

        Unlike :meth:`permit_reads`, this does not wait for founders that are slow to start.
        """

    def availability(self) -> Availability:
        """Return whether a write can expect an answer."""

    def read_barrier(self, *, timeout: float) -> None: ...

    def staleness(self, limit: float, *, timeout: float) -> float:
        """Return by how many seconds this node may lag behind the cluster's commits, which is at most ``limit``.

        Waits and raises like :meth:`Node.limit_staleness`.
        """

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool: ...

    def wait_for_entry(self, index: int, *, timeout: float) -> int:
        """Return the newest applied log index as soon as it is above ``index``, or when the timeout expires."""

    def verify(self, *, timeout: float) -> str:
        """Have all members hash their content at one log index, and return once this node has begun.

        The result is the verification's id, which the status shows as ``members[...]["verified"]["id"]``. Raises
        Unavailable and LeaseTimeout.
        """

    def claim_backup(self, name: bytes, *, timeout: float) -> None:
        """Record in the database that the backup ``name`` (16 bytes) belongs to this database. May be repeated.

        Return when this node has applied the record, and so everything that was committed anywhere before the call.
        Raises Unavailable, LeaseTimeout, and NotSupportedError while a member's protocol lacks such records.
        """

    def snapshot(self, *, timeout: float) -> str:
        """Flush this node's file to disk, truncate the log up to that state, and return a description of the result.

        The file itself is the snapshot that replaces the truncated entries (Raft paper section 7), so nothing is
        copied. Entries that reachable members or the archive still need are kept. Raises Unavailable; if the disk was
        only too slow, the log is truncated later.
        """

    def retry(self, *, timeout: float) -> str:
        """Have a stuck node retry its next entry at once, and return a description of the result.

        Raises Unavailable if the entry fails again, or is not applied in time.
        """

    def abort(self, index: int, position: int, by: str, *, timeout: float) -> str:
        """Abort the request that the status lists as undecided, and return a description of the result.

        ``by`` names the requester. Raises OperationalError if the request was applied meanwhile, and Unavailable if
        nothing is decided in time.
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
        """Add the counts that a process has collected since its last call. Keys outside NOTES are ignored."""

    def close(self) -> None:
        """Stop hosting, or detach. Idempotent."""
