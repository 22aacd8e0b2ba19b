"""The record of which peers are connected to this member, and which count as members. This module does no I/O."""

from __future__ import annotations

from collections.abc import Mapping

from ..members import Members


class Peers:
    """The state of one member's sessions. A session is one connection to a peer, from handshake to close.

    ``sessions``
        For each connected peer, the first request number of the session. Numbers only grow, so a reply to a lower
        number belongs to an earlier session.
    ``strangers``
        The connected peers that are not known to belong to this cluster.
    ``recognised``
        The connected members that still have the disk they were admitted with, as of the latest :meth:`review`. Only
        their replies count (Raft thesis section 4.1): a voter with an empty disk would elect a leader that lacks
        committed entries. Requests are accepted from unrecognised peers too, since a candidate or leader may not be
        in this member's configuration yet.
    ``answered``
        For each peer, the number of the last request that the peer answered in the current session.
    ``refusals``
        For each peer whose session was refused, the reason.
    ``dns_problem``
        What is wrong with the members' host names, or None.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        self.sessions: dict[str, int] = {}
        self.strangers: set[str] = set()
        self.recognised: frozenset[str] = frozenset()
        self.answered: dict[str, int] = {}
        self.refusals: dict[str, str] = {}
        self.dns_problem: str | None = None
        self._ids: dict[str, bytes] = {}

    def begin(self, peer: str, member_id: bytes, *, first_seq: int, same_cluster: bool) -> None:
        """Record a new session with a peer that has no other session. ``member_id`` is the id of the peer's log."""
        self.sessions[peer] = first_seq
        self.refusals.pop(peer, None)
        self._ids[peer] = member_id
        if not same_cluster:
            self.strangers.add(peer)

    def end(self, peer: str) -> bool:
        """Forget the session with ``peer``, and return whether there was one."""
        if self.sessions.pop(peer, None) is None:
            return False
        self._ids.pop(peer, None)
        self.answered.pop(peer, None)
        self.strangers.discard(peer)
        return True

    def clear(self) -> None:
        """Forget all sessions."""
        self.sessions.clear()
        self.recognised = frozenset()

    def review(self, members: Members, *, waiting: bool) -> tuple[frozenset[str], frozenset[str]]:
        """Recompute which connected peers are members that still have the disk they were admitted with.

        Return two sets: the peers that no longer qualify, and the peers that newly qualify. ``waiting`` means that
        this node is not a member yet, in which case no peer qualifies.
        """
        known = frozenset(
            peer
            for peer in self.sessions
            if peer not in self.strangers
            and not waiting
            and members.recognises(peer, self._ids[peer])
            and peer != self._address
        )
        before, self.recognised = self.recognised, known
        return before - known, known - before

    def id_of(self, peer: str) -> bytes:
        """Return the id of a connected peer's log. The id changes when the peer's disk is replaced."""
        return self._ids[peer]

    @property
    def bindable(self) -> Mapping[str, bytes]:
        """The ids of the connected peers' logs, keyed by address, without peers that may belong to another cluster.

        An id identifies a member's disk. The leader uses this mapping to fill in the ids that the configuration
        lacks. A peer is included even if the configuration has a different id for that peer.
        """
        return {peer: self._ids[peer] for peer in self.sessions if peer not in self.strangers}
