"""Who has a session with this member, and which of them count as members. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from ..members import Members


class Peers:
    """The sessions of one member.

    ``sessions``
        The number of the first question that may be asked in each. Numbers only grow, so an answer to a lower one
        belongs to an earlier session (audit T1).
    ``strangers``
        Those that are not known to be of this group.
    ``recognised``
        Members that still have the disk they were admitted with, as of the latest :meth:`review`. Only their answers
        count (Raft thesis section 4.1): a voter with an empty disk would elect a leader that lacks committed entries.
        Questions are accepted in any session, since an election or an entry may come from a member that this one has
        not heard of yet.
    ``answered``
        The number of the question that each answered last, in its present session.
    ``refusals``
        Why there is no session with others.
    """

    def __init__(self, address: str) -> None:
        self._address = address
        self.sessions: dict[str, int] = {}
        self.strangers: set[str] = set()
        self.recognised: frozenset[str] = frozenset()
        self.answered: dict[str, int] = {}
        self.refusals: dict[str, str] = {}
        self._ids: dict[str, bytes] = {}

    def begin(self, peer: str, member_id: bytes, *, first_seq: int, same_group: bool) -> None:
        """Begin a session with a peer that has no other; ``member_id`` is its log's id."""
        self.sessions[peer] = first_seq
        self.refusals.pop(peer, None)
        self._ids[peer] = member_id
        if not same_group:
            self.strangers.add(peer)

    def end(self, peer: str) -> bool:
        """Its session is over; whether there was one."""
        if self.sessions.pop(peer, None) is None:
            return False
        self._ids.pop(peer, None)
        self.answered.pop(peer, None)
        self.strangers.discard(peer)
        return True

    def clear(self) -> None:
        """All sessions are over."""
        self.sessions.clear()
        self.recognised = frozenset()

    def review(self, members: Members, *, waiting: bool) -> tuple[frozenset[str], frozenset[str]]:
        """Determine again which peers are recognised. ``waiting``: this node is not a member itself yet."""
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
        """The id that the log of a peer with a session was made with."""
        return self._ids[peer]

    @property
    def bindable(self) -> Mapping[str, bytes]:
        """The ids of those of this group, whether they are recognised or not."""
        return {peer: self._ids[peer] for peer in self.sessions if peer not in self.strangers}
