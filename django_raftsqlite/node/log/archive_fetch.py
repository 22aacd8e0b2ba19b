"""Fetches entries that the archive and the leader's own log lack from members whose logs still have them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ..cluster.leader_client import LeaderClient
from ..messages import Message
from .archive_segments import LogEntry

PREFIX = "node.archive_"
"""What the types of its messages begin with."""

PIECE = 512 * 1024
"""Bytes of entries in one answer, about; small enough not to be in the way of heartbeats."""
ANSWER_TIMEOUT_SECONDS = 2.0
"""Seconds after which an answer is not waited for any more, and another member is asked, if there is one."""
FETCH_TIMEOUT_SECONDS = 30.0
"""Seconds without a single entry after which they are given up; a member that was restarted is back by then."""


class EntryFetcher:
    """Gets committed entries from other members, and answers their requests.

    A leader whose log begins with a copy that it took as a follower lacks entries that its predecessor had committed
    and not archived yet. The members that made up the majority have them, and keep them. Only committed entries are
    given away, so they are the same from any member. Only members that advertise the entries (:meth:`has`) are asked;
    versions too old to know these messages never advertise any. Loop thread.
    """

    def __init__(self, address: str, driver: RaftDriver, leader_client: LeaderClient) -> None:
        self._driver = driver
        self._leader_client = leader_client
        self._address = address
        self._wanted: tuple[int, int] | None = None
        self._since = 0.0
        self._source: str | None = None
        self._waits_until = 0.0
        self._found: Sequence[LogEntry] = ()

    @staticmethod
    def has(view: RaftView) -> list[int]:
        """The first and the last entry of this node's log, for the others. Of the first it may have but the place."""
        return [view.first_index + 1, view.last_index]

    def drop(self) -> None:
        """Nothing is wanted any more."""
        self._wanted, self._source, self._found, self._waits_until = None, None, (), 0.0

    def get(self, first: int, last: int, view: RaftView) -> Sequence[LogEntry] | None:
        """Entries from ``first`` up to ``last`` at most. Nothing while they may still come: ask again soon. None when
        nobody has them, or nobody gave them within PATIENCE."""
        now = monotonic()
        if self._wanted is None or self._wanted[0] != first:
            self.drop()
            self._since = now
        self._wanted = first, last
        if self._found or now < self._waits_until:
            return self._found
        told = self._leader_client.reports()
        holders = sorted(peer for peer, said in told.items() if _has(said, first))
        if now - self._since > FETCH_TIMEOUT_SECONDS or (not holders and self._all_heard(told, view)):
            return None
        if holders:
            # After who was asked last, so that one who does not answer is not in the way of another.
            peer = next((each for each in holders if each > (self._source or "")), holders[0])
            if self._driver.send(peer, {"type": f"{PREFIX}want", "first": first, "last": last}):
                self._waits_until = now + ANSWER_TIMEOUT_SECONDS
            self._source = peer
        return ()

    def _all_heard(self, told: Mapping[str, Message], view: RaftView) -> bool:
        """Return whether all others have reported since the question: an older report may predate the entries."""
        others = view.members.by_address.keys() - {self._address}
        return all(peer in told and told[peer]["heard"] > self._since for peer in others)

    def on_message(self, peer: str, message: Message, view: RaftView) -> None:
        """A message whose type begins with PREFIX. Raises KeyError, TypeError or ValueError for a malformed one."""
        match message["type"].removeprefix(PREFIX):
            case "want":
                first, last = int(message["first"]), min(int(message["last"]), view.commit_index)
                entries = self._driver.entries(first, last, PIECE) if first > view.first_index else []
                self._driver.send(peer, {"type": f"{PREFIX}part", "first": first, "entries": entries})
            case "part":
                self._on_part(peer, int(message["first"]), message["entries"])
            case kind:
                raise ValueError(f"no such message: {kind!r:.40}")

    def _on_part(self, peer: str, first: int, entries: Sequence[Sequence[object]]) -> None:
        if self._wanted is None or (peer, first) != (self._source, self._wanted[0]) or self._found:
            return
        found: list[LogEntry] = []
        for expected, (index, term, payload) in enumerate(entries, first):
            if index != expected or not isinstance(term, int) or not isinstance(payload, bytes):
                raise ValueError("these are no entries that follow each other")
            found.append((expected, term, payload))
        if found and found[-1][0] > self._wanted[1]:
            raise ValueError("there are entries that nobody asked for")
        self._found = found  # nothing, where it has yet to learn that they are committed: it is asked again


def _has(said: Message, index: int) -> bool:
    archive = said.get("archive")
    has = archive.get("has") if isinstance(archive, dict) else None
    if (
        said.get("failed") is not None
        or not isinstance(has, list | tuple)
        or [type(each) for each in has] != [int] * 2
    ):
        return False
    return bool(has[0] <= index <= has[1])
