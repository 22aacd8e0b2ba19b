"""The outbox, which numbers outgoing Raft messages and delays acknowledgements and votes until a log sync."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ..storage.log import RaftLog
from .filter import ANSWERS, PROMISES, REQUESTS, Filter, Message
from .peers import Peers

if TYPE_CHECKING:
    from ..member.replica import Replica


class Outbox:
    """Sends all of a member's Raft messages, and holds back those that must wait for a sync of the log.

    Acknowledgements, votes and vote requests promise durability. They are held until :meth:`settle` has synced the
    log, and dropped if the connection closes. A leader's entries are sent at once, so that all disks
    write in parallel. Requests are numbered by ``seq``, and sent only to members that still have their original disk.

    While handling an incoming request, the caller sets ``answering`` to the request's number, and sets ``quiet`` if a
    reply is needed only when the logs differ. ``transfer_term`` is the term in which this member stands for election
    because the leader is handing over to it.
    """

    def __init__(
        self,
        log: RaftLog,
        peers: Peers,
        rules: Filter,
        state: Replica,
        transmit: Callable[[str, dict[str, Any]], bool],
    ) -> None:
        self._log = log
        self._peers = peers
        self._filter = rules
        self._state = state
        self._transmit = transmit
        self._held: list[tuple[str, int, Message]] = []
        self.seq = 0
        self.answering: int | None = None
        self.quiet = False
        self.transfer_term: int | None = None

    def send(self, peer: str, message: Message) -> bool:
        """Number and send a message. An acknowledgement, vote or vote request first waits for the log's sync.

        Return False if the message could be neither sent nor held for the peer.
        """
        kind = message["type"]
        if self.quiet and kind == "next_node_idx" and message["success"]:
            return True  # The reply would give the leader no new information.
        if kind in ("next_node_idx", "request_vote", "response_vote", "timeout_now"):
            transfer = self.transfer_term == message.get("term")
            message = self._filter.outgoing(message, self._state, transfer=transfer)
        if kind in REQUESTS:
            if peer not in self._peers.recognised:
                return False
            self.seq += 1
            message["seq"] = self.seq
        elif kind in ANSWERS:
            assert self.answering is not None, "an answer is sent while its question is handled"
            message["re"] = self.answering
        session = self._peers.sessions.get(peer)
        if session is None:
            return False
        if kind in PROMISES and (self._log.dirty or self._held):
            self._held.append((peer, session, message))
            return True
        return self._transmit(peer, message)

    def settle(self) -> None:
        """Sync the log if necessary, and then send the messages that were held for the sync."""
        if self._log.dirty:
            self._log.sync()
        if self._held:
            held, self._held = self._held, []
            sessions = self._peers.sessions
            for peer, session, message in held:
                if sessions.get(peer) == session:
                    self._transmit(peer, message)

    def disconnected(self, peer: str) -> None:
        """Drop the messages held for a peer whose session has ended."""
        self._held = [item for item in self._held if item[0] != peer]

    def clear(self) -> None:
        """Drop all held messages."""
        self._held.clear()
