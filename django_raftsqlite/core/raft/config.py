"""The settings of the consensus layer, and a member's view of the cluster."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from .members import Members

LINGER_SECONDS = 0.008
"""In a burst of writes, the members that no commit needs get their entries at this interval."""


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """The settings of one member.

    ``address``
        The member's address ("host:port").
    ``peers``, ``join``, ``learner``
        ``peers`` are the cluster's initial voters, including this member. A node that joins later has no ``peers``,
        and requests admission from an address in ``join``, as a permanent ``learner`` or as a future voter. All three
        settings matter only until the log contains the members.
    ``readmit``
        Whether a member whose disk was replaced requests admission again.
    ``log``, ``mode``, ``durable``
        The path of the log's SQLite file, and the permissions of the log's files. Without ``durable`` the log is
        never fsynced (for test databases).
    ``election_timeout``, ``fixed_timeout``
        The shortest time (seconds) without a leader before an election; the longest is twice that. Unless fixed, the
        timeout grows with the round trip to the nearest majority (:class:`~.member.roundtrips.RoundTrips`).
    ``secret``, ``second_secret``
        The shared secrets. Either is accepted, so that one can replace the other.
    ``certificate``, ``key``, ``authority``
        PEM paths, all or none. Any of several authorities may have signed a peer's certificate.
    ``reluctant``
        Whether the member leaves leadership to others if possible; see
        :class:`~.member.leadership_transfer.Reluctance`.
    ``unlogged``
        The latest index at which the database received content from outside the log, as in a restore; 0 if never.
    ``seeks``
        Whether the members are discovered while the node runs (:meth:`~.driver.RaftDriver.meet`) instead of named in
        the settings. Such a cluster elects the first leader when all initial members are present.
    ``founding_delay``
        Seconds for which a sole initial member with an empty log waits to be contacted by an existing cluster, in
        case it has lost its disk, before bootstrapping a new cluster.
    ``linger``
        Seconds by which a leader may delay non-urgent messages in a burst of writes; see
        :class:`~.engine.progress.Pace`.
    ``protocols``
        The oldest and the newest protocol version that the member supports.
        :meth:`~.driver.RaftDriver.require_protocol` raises the oldest.
    """

    address: str
    peers: tuple[str, ...]
    log: Path
    secret: str | None = field(default=None, repr=False)
    certificate: Path | None = None
    key: Path | None = None
    authority: tuple[Path, ...] = ()
    election_timeout: float = 0.4
    fixed_timeout: bool = False
    durable: bool = True
    mode: int = 0o600
    reluctant: bool = False
    protocols: tuple[int, int] = (1, 1)
    unlogged: int = 0
    join: tuple[str, ...] = ()
    learner: bool = False
    readmit: bool = True
    seeks: bool = False
    second_secret: str | None = field(default=None, repr=False)
    founding_delay: float = 0.0
    linger: float = LINGER_SECONDS

    @property
    def others(self) -> tuple[str, ...]:
        """The addresses in ``peers`` and ``join``, except this member's own."""
        return tuple(peer for peer in (*self.peers, *self.join) if peer != self.address)

    @property
    def listens(self) -> bool:
        """Whether this node opens a port for other members.

        A port is opened if the settings name other members. A sole node opens one too, so that others can join, if
        the address has a port and a secret or a certificate is set.
        """
        return bool(self.others) or (":" in self.address and bool(self.secret or self.certificate))

    @property
    def heartbeat(self) -> float:
        """Seconds between two heartbeats of a leader."""
        return min(0.05, self.election_timeout / 4)


@dataclass(frozen=True, slots=True)
class RaftView:
    """A member's state in the cluster at one moment.

    ``role`` is "leader", "follower", "candidate" or "failed". ``leader`` is an address or None. ``commit_index``,
    ``first_index`` and ``last_index`` are log indexes. ``connected`` are the peers with a live session. ``members``
    is the log's newest configuration, committed or not. ``waiting`` means that the cluster has not admitted this node
    yet, and ``problem`` says why not. ``election_timeout`` is the lower bound of the current election timeout,
    and ``round_trips`` has the measured round-trip time to each peer, both in seconds.

    Only on a leader: ``match`` maps a peer to the last index known to be on the peer's disk, ``established`` means
    that the no-op of the leader's term is committed, and ``behind`` are the peers that lack entries which the
    leader's log no longer holds.
    """

    role: str
    term: int
    leader: str | None
    commit_index: int
    last_index: int
    connected: frozenset[str]
    match: dict[str, int]
    established: bool = False
    reason: str | None = None
    first_index: int = 1
    behind: frozenset[str] = frozenset()
    members: Members = field(default_factory=Members.none)
    waiting: bool = False
    problem: str | None = None
    election_timeout: float = 0.0
    round_trips: Mapping[str, float] = field(default_factory=dict)
    log_full: bool = False  # The member has failed only because its log lacks space, and may be started again.

    @property
    def awaits_copies(self) -> frozenset[str]:
        """The voters that must receive a snapshot before the leader can commit again; empty except on a leader.

        These voters need entries that the leader has truncated from its log. Without these voters, the reachable
        voters are not a majority.
        """
        if self.role != "leader":
            return frozenset()
        voters = self.members.voters
        reachable = voters & {*self.connected, *([] if self.leader is None else [self.leader])}
        lacking = reachable & self.behind
        needed = self.members.quorum(reachable) and not self.members.quorum(reachable - lacking)
        return lacking if needed else frozenset()
