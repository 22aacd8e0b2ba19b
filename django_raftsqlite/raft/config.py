"""The settings of the consensus layer, and the view of the group that it gives."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path

from .members import Members

LINGER_SECONDS = 0.008


@dataclass(frozen=True, slots=True)
class RaftConfig:
    """The settings of one member.

    ``address``
        Where the member is found ("host:port").
    ``peers``, ``join``, ``learner``
        The voters that the group begins with, itself included. A node that joins later has none, and asks one of
        ``join`` to admit it, as a permanent ``learner`` or as a future voter. They matter only until the log knows
        the members.
    ``readmit``
        A member whose disk was replaced asks to be admitted again.
    ``log``, ``mode``, ``durable``
        The path of the log's SQLite file, and the mode of its files. Without ``durable`` it is never fsynced (test
        databases).
    ``election_timeout``, ``fixed_timeout``
        The shortest time (seconds) without a leader before an election; the longest is twice that. It grows with the
        round trip to the nearest majority (:class:`~.member.roundtrips.RoundTrips`) unless it is fixed.
    ``secret``, ``second_secret``
        Either is accepted, so that one can replace the other.
    ``certificate``, ``key``, ``authority``
        PEM paths, all or none. There may be several authorities; any of them may have signed a peer's certificate.
    ``reluctant``
        Leaves leadership to other members if possible; see :class:`~.member.handover.Reluctance`.
    ``unlogged``
        The log index up to which the state machine contains changes that are not in the log.
    ``seeks``
        The settings name no members. They are looked up while the node runs (:meth:`~.driver.RaftDriver.meet`), and a
        group that begins so elects its first leader when all founders are there.
    ``founding_delay``
        Seconds for which a sole founder with an empty log listens for an existing group before it begins a new one.
    ``linger``
        Seconds for which what nobody waits for may collect in a burst of writes; see :class:`~.engine.progress.Pace`.
    ``protocols``
        The oldest protocol version that it speaks, which :meth:`~.driver.RaftDriver.require_protocol` raises, and the newest.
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
        """Those that are named besides this one."""
        return tuple(peer for peer in (*self.peers, *self.join) if peer != self.address)

    @property
    def listens(self) -> bool:
        """Others may come: this node has a port, and can tell who they are."""
        return bool(self.others) or (":" in self.address and bool(self.secret or self.certificate))

    @property
    def heartbeat(self) -> float:
        """Seconds between two heartbeats of a leader."""
        return min(0.05, self.election_timeout / 4)


@dataclass(frozen=True, slots=True)
class RaftView:
    """A snapshot of the member's place in the group.

    ``role`` is "leader", "follower", "candidate" or "failed"; ``leader`` an address or None; ``commit_index`` and
    ``last_index`` are log indexes. ``connected`` are the peers with a live session. ``match`` (leader only) maps a
    peer to the last log index known to be on its disk. ``established``: leader whose term's no-op is committed.
    ``first_index``: where the log begins. ``behind`` (leader only): peers that lack entries which it no longer holds.
    ``members`` is the log's newest configuration, committed or not. ``waiting``: the group has not admitted this node
    yet; ``problem`` says what is in the way of that. ``election_timeout`` is the least one now, ``round_trips`` are
    the seconds to each peer, where they are known.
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

    @property
    def awaits_copies(self) -> frozenset[str]:
        """Return the voters without which this leader has no majority, and which first need a copy of the database.

        Nothing can be committed before they have it.
        """
        if self.role != "leader":
            return frozenset()
        voters = self.members.voters
        reachable = voters & {*self.connected, *([] if self.leader is None else [self.leader])}
        lacking = reachable & self.behind
        needed = self.members.quorum(reachable) and not self.members.quorum(reachable - lacking)
        return lacking if needed else frozenset()
