"""The interface of a node for the driver above it, whether the node is hosted in this process or attached to."""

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
    """Paths of PEM files: this node's certificate and key, and the authorities its peers may be signed by."""

    certificate: Path
    key: Path
    authority: tuple[Path, ...]


class ArchiveStore(Protocol):
    """Files by name, somewhere else. Every method may wait for long, and raise anything. One thread at a time."""

    def names(self, folder: str = "", behind: str = "") -> list[str]:
        """Return the names of a folder's files that sort behind ``behind``; none if the folder does not exist."""

    def folders(self, folder: str = "") -> list[str]:
        """Return the names of the folders in a folder; none if the folder does not exist."""

    def open(self, name: str) -> BufferedIOBase:
        """A file to be read."""

    def write(self, name: str, source: IO[bytes], told: Callable[[int], object]) -> None:
        """Keep what ``source`` holds under this name."""

    def delete(self, name: str) -> None:
        """Remove a file, if it exists."""

    def __str__(self) -> str:
        """For messages."""


@dataclass(frozen=True, slots=True)
class ArchiveConfig:
    """The archive of the log: ``open`` gives where it is, every ``interval`` seconds what was committed is shipped,
    and up to ``hold`` bytes more of the log than usual are kept while it cannot be."""

    open: Callable[[], ArchiveStore]
    interval: float
    hold: int


class Named(NamedTuple):
    """A look-up's answer that says whether its ``addresses`` may ``found`` a group, and why not: ``search``."""

    addresses: frozenset[str]
    found: bool
    search: str | None


class Discovery(Protocol):
    """Where members are looked up. ``expect``: how many found a group together; None where this node only joins."""

    @property
    def expect(self) -> int | None:
        """See above."""

    def look(self) -> frozenset[str] | Named:
        """The addresses that are there now, any number of them. May wait for seconds, and raise anything."""

    def __str__(self) -> str:
        """For messages."""


@dataclass(frozen=True, slots=True)
class NodeConfig:
    """One node of one group, checked and complete. Times are seconds, sizes bytes.

    ``name``, ``mode``
        The path of the SQLite file; the mode of all files and the socket.
    ``address``, ``peers``
        "host:port", the node's identity; all voters that its group begins with, itself included. A group of one has
        ``peers == (address,)``.
    ``join``, ``learner``, ``readmit``
        A node that joins later has no peers. It asks one of ``join`` to admit it, as a learner or a future voter. A
        member that lost its folder asks again. All of this matters only until the log knows the members.
    ``discovery``
        Looks up members, in place of ``peers`` and ``join``.
    ``group``
        A name that all members share, if it is set.
    ``secret``, ``second_secret``
        Either is accepted, so that one can replace the other.
    ``election_timeout``, ``fixed_election_timeout``
        The shortest one; it grows if members are far away, unless it is fixed.
    ``lease_timeout``, ``durable``
        None: an idle holder of the write lease keeps it. False: nothing is fsynced. Both are for test databases.
    ``fixed_lease_timeout``
        The settings name ``lease_timeout``, so it also applies to transactions that have asked for a lock.
    ``apply_timeout``
        How much later deadlines may pass while one long statement is being applied.
    ``max_transaction_bytes``, ``wal_limit``
        The largest transaction, encoded; the size of the -wal file above which the node looks for old readers.
    ``page_size``
        The page size of a database file that does not exist yet.
    ``log_entries``, ``log_bytes``, ``snapshot_rate``
        How much of the Raft log is kept for members that lag; bytes per second of copies for those that lag more.
    ``registrars``
        Register SQL functions and collations on every connection.
    ``on_divergence``, ``observers``
        What a node does if its content differs from the majority's; who is notified of that and of other
        :mod:`~.events`, in a separate thread.
    ``reluctant``
        This process will soon end, so its node leaves leadership to others.
    ``priority``, ``zone``
        The healthy voter with the highest priority leads; the name of what this node may fail together with.
    ``archive``
        Where the log is archived, if it is.
    ``protocols``
        The oldest and the newest version of the protocol that it speaks.
    ``holds_cache``
        Other machines read its writes a moment later, so nothing lingers, and authors wait for the nearby members.
    ``founding_delay``
        How long an empty group of one with an open port listens for former members before it begins.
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
        """No other node can belong to its group: it opens no port, since nobody could prove who they are."""
        return len(self.peers) == 1 and not self.join and not (":" in self.address and (self.secret or self.tls))

    @property
    def folder(self) -> Path:
        """The node's folder, beside the database file: log, lock and socket."""
        return self.name.with_name(self.name.name + ".raft")


class Allowance(NamedTuple):
    """For how many seconds a transaction may keep the write lease from others.

    ``wanted`` limits a statement while others wait, unless it is sure to end or the schema was changed before it.
    ``at_most`` limits a statement even if nobody waits. It is finite for an autocommit write on scratch.
    ``idle`` limits a pause between statements while others wait, if it is longer than ``lease_timeout``.
    ``step_aside`` is the pause after which a concurrent transaction is asked to give its turn up if others wait.
    """

    wanted: float = inf
    at_most: float = inf
    idle: float = 0.0
    step_aside: float = inf


UNLIMITED = Allowance()


class Author(NamedTuple):
    """The owner of a session.

    ``transaction`` is the same in all sessions of one transaction. ``age`` is the seconds since that began.
    ``watcher`` names the :class:`Watcher` of a concurrent transaction.
    """

    transaction: str = ""
    process: int = 0
    thread: str = ""
    age: float = 0.0
    watcher: str = ""


NOBODY = Author()


class Moved(Exception):
    """What lay below a transaction on scratch was applied: :meth:`~WriteSession.resume` it and run it again."""


class LeaseLost(Exception):
    """A transaction lost its place on scratch; the text says why. It is to begin a new session and be run again."""


class Ended(OperationalError):
    """Somebody has ended the transaction, which is not to be begun again; the text says who."""


class _Session(Protocol):
    """What :class:`WriteSession` and :class:`BackendSession` share: all of a transaction except its COMMIT."""

    @property
    def base(self) -> Base:
        """The state it works on top of."""

    @property
    def claim(self) -> bytes:
        """16 bytes that name its hold on the write lease."""

    def execute(self, statement: Statement) -> Result:
        """Run on scratch: reads, writes and SAVEPOINT commands alike.

        Raises StatementError (the statement's own; the transaction continues), Moved, LeaseLost, or HostLost (the
        process that had the scratch ended; another session may be begun at once).
        """

    def repeat(self, statements: Sequence[Statement]) -> list[Result | StatementError]:
        """Run statements again, and return the result or error of each. Raises Moved, LeaseLost, HostLost."""

    def resume(self) -> None:
        """Begin again on the newest state, as after Moved; ``base`` names it. Raises LeaseLost, HostLost."""

    def allow(self, allowance: Allowance) -> None:
        """Replace the allowance that the session began with. Raises LeaseLost, HostLost."""

    def step_aside(self) -> None:
        """Note that the transaction goes on after this session has ended. Raises LeaseLost, HostLost."""

    @property
    def in_transaction(self) -> bool:
        """False when SQLite itself ended the transaction (OR ROLLBACK, RAISE(ROLLBACK))."""

    def rollback(self) -> None:
        """Roll scratch back and give the lease up. Never raises, and may be called again."""


class WriteSession(_Session, Protocol):
    """An interactive transaction that has the write lease, working on scratch.

    Used by one thread at a time. Nothing of it is committed before :meth:`commit` returns. After :meth:`commit` or
    :meth:`rollback`, or after any of its methods raised LeaseLost, HostLost or Unavailable, the session is over.
    Any of them may raise Ended, too, which ends it for good.
    After Moved nothing of the transaction is on scratch, and :meth:`resume` begins it again under the same lease.
    """

    def commit(self, statements: Sequence[Statement], *, timeout: float, fences: Sequence[Fence] = ()) -> None:
        """Replicate the net writes with this session's base, and return when they are applied here.

        They are applied only if the locks that ``fences`` names are held; raises LockLost otherwise.
        An open deferred foreign key raises StatementError (SQLITE_CONSTRAINT_FOREIGNKEY) and leaves the
        session open; so does Moved. Otherwise the session is over; raises LeaseLost (its base is gone: surely not
        committed), Unavailable, LeaseTimeout (surely not committed) or CommitOutcomeUnknown. A host that ends
        meanwhile is replaced: never raises HostLost.
        """


class Watcher(Protocol):
    """Tells concurrent transactions when to step aside: see :class:`~.watcher.TurnWatcher`."""

    id: str

    def watch(self, transaction: str, step_aside: Callable[[], object]) -> None:
        """Call ``step_aside`` in another thread whenever the transaction holds others up."""

    def forget(self, transaction: str) -> None:
        """Stop watching a transaction, if it is watched."""


class Node(Protocol):
    """One node, shared by all connections of this process. Thread-safe."""

    @property
    def config(self) -> NodeConfig:
        """The configuration that it was opened with."""

    before_close: list[Callable[[], object]]
    """What :meth:`close` calls first."""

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
        """Replicate one autocommit statement; return when it is applied here.

        Sent again, under one id, when leaders or hosts change. Raises StatementError, Unavailable and LeaseTimeout
        (surely not executed), CommitOutcomeUnknown (the time is up), and LeaseLost (surely not executed) where the
        schema has another number than ``definitions`` by now. Raises LockLost if a lock in ``fences`` is lost.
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

        ``groups`` are the numbers of statements that belong together: all are kept, or none. All statements were
        found plain for the schema that has the number ``definitions``. Raises as :meth:`submit` does; StatementError
        where one of them undid them all.
        """

    def ordered(self) -> Node:
        """The same node for one thread, whose writes take effect in the order in which it makes them.

        What ended as CommitOutcomeUnknown is not executed after a later one, of whatever kind.
        """

    def request_lock(self, request: LockRequest, *, timeout: float, claim: bytes | None = None) -> tuple[int, str]:
        """Have the group decide a lock request. Return the token (0 if the caller lacks it) and whose turn it is.

        It waits for no other write, but for the transaction that has the write lease, unless ``claim`` is that one's:
        then it is run again. Raises as :meth:`submit` does, and NotSupportedError while a member does not speak the
        protocol for it.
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

        ``reason`` is the first statement's text, for messages and status; ``allowance`` is each statement's. Raises
        LeaseTimeout, Unavailable, HostLost (no host answers in time), Ended.
        """

    def read_barrier(self, *, timeout: float) -> None:
        """Return when this node has applied all that was committed anywhere before the call (ReadIndex,
        Raft thesis 6.4). Raises Unavailable, HostLost."""

    def limit_staleness(self, limit: float, *, timeout: float) -> None:
        """Return when this node has applied all that was committed anywhere ``limit`` seconds before the call.

        By this node's clock alone. Asks nobody while that is known, else as :meth:`read_barrier`, and raises as it
        does.
        """

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool:
        """Return when this node has applied a state that was seen somewhere in the group.

        False: this node has applied all that is committed anywhere, and that state is not part of it (the group is
        another one, or was restored). Raises Unavailable, HostLost.
        """

    def status(self) -> NodeStatus:
        """Return what `manage.py raft status` shows; plain types only."""

    def figures(self) -> dict[str, Any]:
        """Return what the node has counted and measured, for all of its processes; plain types only.

        ``counters`` and ``writes`` (by how they ended) are numbers, ``histograms`` what
        :meth:`~.figures.Histogram.plain` returns, ``recent`` the points of :class:`~.figures.Recent`.
        """

    def note(self, what: str, count: int = 1) -> None:
        """Count something that happened in this process, one of :data:`~.figures.NOTES`; never waits or raises."""

    def close(self) -> None:
        """Release this process's share: stop hosting, or detach. Idempotent."""


class BackendSession(_Session, Protocol):
    """An interactive transaction on the host's scratch.

    As WriteSession, but its COMMIT is a request that was numbered and encoded by its author's process, which sends
    it again elsewhere when the host ends meanwhile.
    """

    def seal(self) -> None:
        """No more statements: scratch is left, the lease is kept until :meth:`commit` or :meth:`rollback`.

        For a transaction that needs more than one request to be committed. Raises as commit does for an open
        deferred foreign key, and when the lease is lost.
        """

    def commit(self, request: Request, *, timeout: float) -> Outcome:
        """Have the request, whose ``lease`` is this session's claim, executed; as :meth:`Backend.execute`.

        An open deferred foreign key raises StatementError (SQLITE_CONSTRAINT_FOREIGNKEY) before anything is sent,
        and leaves the session open; so does Moved. Otherwise the session is over.
        """


class Backend(Protocol):
    """The way to a node: hosted in this process, or attached to the process that hosts it. Thread-safe.

    Everything raises :class:`~django_raftsqlite.exceptions.HostLost` when the host ends or does not answer; then
    ``lost`` is true and another backend must be had.
    """

    @property
    def lost(self) -> bool:
        """Whether the host is gone, and this object of no more use."""

    def open_origin(self, origin: bytes, *, timeout: float) -> None:
        """Make an origin known to the group; return when this node has applied that. May be repeated.

        Raises Unavailable and LeaseTimeout.
        """

    def close_origin(self, origin: bytes) -> None:
        """Let the group forget an origin and its outcomes. Nothing of it may be open. Does not wait, never raises."""

    def execute(self, request: Request, *, timeout: float) -> Outcome:
        """Have the request applied exactly once, however often and through however many hosts it is sent.

        Returns its outcome when this node knows it. Raises, all of them only when it was surely not executed:
        Unavailable, LeaseTimeout, LeaseLost, DataError, OriginClosed; CommitOutcomeUnknown when the time
        is up; HostLost, and then ``request.sent`` says whether it may have been executed.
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
    ) -> BackendSession:
        """See Node."""

    def next_to_step_aside(self, watcher: str, *, timeout: float) -> str:
        """Wait until a transaction with this watcher is idle in its turn while others wait, and return its id.

        Return "" when the time is up.
        """

    def permit_reads(self, *, timeout: float) -> None:
        """Return when this node's file may be read: see :class:`~.serving.Serving`.

        A process needs to ask only once. Raises Unavailable.
        """

    def require_content(self, *, timeout: float) -> None:
        """Raise Unavailable if the node has never caught up with its cluster, and does not do so soon.

        Unlike :meth:`permit_reads`, this does not wait for founders that are slow to start.
        """

    def availability(self) -> Availability:
        """Return whether a write can expect an answer."""

    def read_barrier(self, *, timeout: float) -> None:
        """See Node."""

    def staleness(self, limit: float, *, timeout: float) -> float:
        """Return by how many seconds this node may lag behind the group's commits, which is at most ``limit``.

        Waits and raises as :meth:`Node.limit_staleness`.
        """

    def reach(self, lineage: bytes, version: int, *, timeout: float) -> bool:
        """See Node."""

    def wait_for_entry(self, index: int, *, timeout: float) -> int:
        """Return the newest applied log index as soon as it is above ``index``, or when the time is up."""

    def verify(self, *, timeout: float) -> str:
        """Have all members hash their content at one log index; returns when this node has begun.

        What is returned names that in the status: ``members[...]["verified"]["id"]``. Raises Unavailable and
        LeaseTimeout.
        """

    def claim_backup(self, name: bytes, *, timeout: float) -> None:
        """Record in the database that the backup ``name`` (16 bytes) is its own. May be repeated.

        Returns when that is applied here, and with it all that was committed anywhere before the call. Raises
        Unavailable, LeaseTimeout, and NotSupportedError while a member does not speak the protocol for it.
        """

    def snapshot(self, *, timeout: float) -> str:
        """Flush this node's file to disk, and cut the log up to there. Returns what was done, in words.

        The file is the snapshot that replaces what is cut (Raft paper section 7): nothing is copied. Entries that
        members in reach, or the archive, still need are kept. Raises Unavailable; if the disk was only too slow, the
        log is cut later.
        """

    def retry(self, *, timeout: float) -> str:
        """Have a stuck node try its next entry again at once, and return the result in words.

        Raises Unavailable where it still cannot, or is not done in time.
        """

    def abort(self, index: int, position: int, by: str, *, timeout: float) -> str:
        """Abort the request that the status names as undecided, and return the result in words. ``by`` is who asks.

        Raises OperationalError if the request was applied meanwhile, and Unavailable if nothing is decided in time.
        """

    def end_transaction(self, name: str, by: str, *, timeout: float) -> str:
        """End any node's transaction by its name in the status, and return the result in words. ``by`` is who asks.

        Its author's next statement, or the one that runs, raises Ended. Raises OperationalError with the reason where
        it cannot be ended, as when it is committed.
        """

    def change_members(self, verb: str, address: str, *, learner: bool, timeout: float) -> str:
        """Have the leader "add" or "remove" a member, or "transfer" the leadership (to the most suitable one, if
        ``address`` is empty); what was done, in words. ``learner``: it is to stay one.

        An added member is a learner when this returns. Raises OperationalError with the reason where it is refused,
        and Unavailable where nobody answered: it may still come about then.
        """

    def status(self) -> NodeStatus:
        """See Node."""

    def figures(self) -> dict[str, Any]:
        """See Node."""

    def note(self, counts: Mapping[str, int]) -> None:
        """Add what a process of the node has counted since its last report; keys that are not among NOTES are
        ignored.
        """

    def close(self) -> None:
        """Stop hosting, or detach. Idempotent."""
