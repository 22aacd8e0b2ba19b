"""The fetching of entries that both the archive and the leader's log lack, from the logs of other members."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ..cluster.member_reports import MemberReports
from ..interfaces import NodePart
from ..messages.members import EntriesAnswer, EntriesRequest, MemberReport
from .archive_segments import LogEntry

PIECE = 512 * 1024
"""The approximate maximum size in bytes of the entries in one response, small enough not to delay heartbeats."""
ANSWER_TIMEOUT_SECONDS = 2.0
"""The time after which an unanswered request is repeated, to another member if possible. A late answer counts too."""
FETCH_TIMEOUT_SECONDS = 30.0
"""The time without any received entry after which a fetch is abandoned. This allows for a member's restart."""


class EntryFetcher(NodePart):
    """The part of a node that fetches committed entries from other members, and answers such requests.

    A leader that installed a snapshot as a follower may lack entries that the previous leader had committed but not
    archived. The members that formed the majority keep such entries. Only committed entries are sent, so every member
    sends the same data. Requests go only to members that advertise the entries (:meth:`has`); versions that predate
    the fetch messages never advertise any. Loop thread.
    """

    prefix = "node.archive_"

    def __init__(self, address: str, driver: RaftDriver, member_reports: MemberReports) -> None:
        self._driver = driver
        self._member_reports = member_reports
        self._address = address
        self._wanted: tuple[int, int] | None = None
        self._since = 0.0
        self._source: str | None = None
        self._requested: set[str] = set()
        self._waits_until = 0.0
        self._found: Sequence[LogEntry] = ()

    @staticmethod
    def has(view: RaftView) -> list[int]:
        """Return the first and last index of the entries that other members can fetch from this node.

        The log's very first entry is excluded, because after a truncation that entry may have no payload.
        """
        return [view.first_index + 1, view.last_index]

    def drop(self) -> None:
        """Cancel the current fetch, and discard the received entries."""
        self._wanted = None
        self._source = None
        self._found = ()
        self._waits_until = 0.0
        self._requested.clear()

    def get(self, first: int, last: int, view: RaftView) -> Sequence[LogEntry] | None:
        """Return consecutive entries from ``first`` up to at most ``last``, requesting the entries if necessary.

        An empty result means that entries may still arrive, so call again soon. None means that no member has the
        entries, or that no member sent any within FETCH_TIMEOUT_SECONDS.
        """
        now = monotonic()
        if self._wanted is None or self._wanted[0] != first:
            self.drop()
            self._since = now
        self._wanted = first, last
        if self._found or now < self._waits_until:
            return self._found
        reports = self._member_reports.recent()
        holders = sorted(peer for peer, report in reports.items() if _has(report, first))
        if now - self._since > FETCH_TIMEOUT_SECONDS or (not holders and self._all_heard(reports, view)):
            return None
        if holders:
            # Rotate through the members, so that an unresponsive member does not block the fetch.
            peer = next((each for each in holders if each > (self._source or "")), holders[0])
            if self._driver.send(peer, EntriesRequest(type="node.archive_want", first=first, last=last)):
                self._waits_until = now + ANSWER_TIMEOUT_SECONDS
            self._source = peer
            self._requested.add(peer)
        return ()

    def _all_heard(self, reports: Mapping[str, MemberReport], view: RaftView) -> bool:
        """Return whether every other member has sent a report since the fetch began.

        Only then can the fetch conclude that no member has the entries, since an older report may be out of date.
        """
        others = view.members.by_address.keys() - {self._address}
        return all(peer in reports and reports[peer]["heard"] > self._since for peer in others)

    def on_message(self, peer: str, message: EntriesRequest | EntriesAnswer) -> None:
        view = self._driver.view
        match message["type"]:
            case "node.archive_want":
                first = int(message["first"])
                last = min(int(message["last"]), view.commit_index)
                entries = self._driver.entries(first, last, PIECE) if first > view.first_index else []
                self._driver.send(peer, EntriesAnswer(type="node.archive_part", first=first, entries=entries))
            case "node.archive_part":
                self._on_part(peer, int(message["first"]), message["entries"])

    def _on_part(self, peer: str, first: int, entries: Sequence[Sequence[object]]) -> None:
        if self._wanted is None or peer not in self._requested or first != self._wanted[0] or self._found:
            return
        found: list[LogEntry] = []
        for expected, (index, term, payload) in enumerate(entries, first):
            if index != expected or not isinstance(term, int) or not isinstance(payload, bytes):
                raise ValueError("the received entries are not consecutive")
            found.append((expected, term, payload))
        if found and found[-1][0] > self._wanted[1]:
            raise ValueError("the received entries were not requested")
        self._found = found  # empty if the peer does not yet know that the entries are committed; get() retries


def _has(report: MemberReport, index: int) -> bool:
    archive = report.get("archive")
    has = archive.get("has") if isinstance(archive, dict) else None
    if (
        report.get("failed") is not None
        or not isinstance(has, list | tuple)
        or [type(each) for each in has] != [int] * 2
    ):
        return False
    return bool(has[0] <= index <= has[1])
