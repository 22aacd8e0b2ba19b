"""The row-by-row check that all members have the same content at one log index."""

from __future__ import annotations

import logging
import os
import sys
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

import apsw

from ...common.clock import monotonic
from ...raft.driver import RaftDriver
from ...sqlite.determinism.connections import SQLiteConnection
from ...sqlite.file.content import Content, hash_content
from ...sqlite.replay.machine import StateMachine
from ..interfaces import NodePart, Tick
from ..messages.members import MemberReport, WrongContent
from ..threads import Stopped, Worker
from .divergence import majority
from .note import FileNote
from .suspect import FileHealth

logger = logging.getLogger("django_raftsqlite.node")

NICENESS = 10
ORDER_INTERVAL_SECONDS = 60.0
"""The time, in seconds, after which a verification that has not begun is requested again."""
RESULT_TIMEOUT_SECONDS = 5.0
"""The time to wait for the remaining voters' hashes when this node's hash differs and no majority agrees yet."""


class Verification(NodePart):
    """The check that all members have the same rows: each member hashes its database, and the leader compares.

    A log entry starts the verification, so that all members hash the same state. :meth:`begin` is called on the apply
    thread between two entries and only opens a SQLite read snapshot; a low-priority thread does the hashing. The
    result (:attr:`latest`) becomes part of the member's report. If more than half of all voters have the same
    content, the members that differ become suspect.

    The continuous comparison in :mod:`.divergence` detects writes that had different results on different members. A
    verification also detects content that changed without a write, such as a damaged page.

    ``distrust(reason, index)`` makes this node suspect.
    """

    prefix = "node.verified_"

    def __init__(
        self,
        address: str,
        driver: RaftDriver,
        machine: StateMachine,
        *,
        name: str,
        distrust: Callable[[str, int], None],
    ) -> None:
        self._distrust = distrust
        self._driver = driver
        self._machine = machine
        self._address = address
        self._worker = Worker(f"raftsqlite-verify {name}", driver)
        self._pinned: set[SQLiteConnection] = set()
        self._newest = b""
        self._reported: tuple[bytes, frozenset[str]] | None = None
        self.latest: dict[str, Any] | None = None

    def begin(self, verification: bytes, index: int) -> None:
        """Start hashing the database as of the log entry ``index``, in the background. Call this on the apply thread.

        ``verification`` is the 16-byte id of the check, which that entry contains.
        """
        if verification == self._newest or self._worker.stopping:
            return  # the request is a duplicate, or the worker is stopping
        self._newest = verification
        self.latest = {"id": verification, "index": index, "digest": None, "problem": None}
        try:
            self._worker.start()
            connection = self._machine.pin()
        except (apsw.Error, RuntimeError) as error:
            self.latest = {**self.latest, "problem": f"the content could not be read: {error}"}
            return
        self._pinned.add(connection)
        began = monotonic()

        def job() -> Content:
            try:
                if sys.platform == "linux":  # other systems would interpret the thread id as a process id
                    with suppress(OSError):
                        os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), NICENESS)
                return hash_content(connection, lambda: self._check_cancelled(verification))
            finally:
                self._pinned.discard(connection)
                connection.close(True)

        def done(content: Content | Exception) -> None:
            if verification != self._newest or isinstance(content, Stopped):
                return
            result = {"id": verification, "index": index, "seconds": round(monotonic() - began, 3)}
            if isinstance(content, Exception):
                logger.error("the content could not be verified: %s", content)
                self.latest = {**result, "digest": None, "problem": str(content)}
            else:
                self.latest = {**result, "digest": content.digest, "bytes": content.size, "problem": content.problem}

        self._worker.run(job, done)

    def tick(self, tick: Tick) -> None:
        """As the leader, compare the reported results, and mark the members that differ as suspect. Loop thread."""
        view, heard = tick
        mine = self.latest
        if view.role != "leader" or mine is None:
            return
        results = {self._address: mine} | {
            peer: result
            for peer, report in heard.items()
            if (result := report.get("verified")) is not None and report.get("suspect") is None
        }
        # The log may hold a request twice, and a member that got a copy in between has hashed at the second entry.
        votes = {
            member: bytes(report["digest"])
            for member, report in results.items()
            if (report["id"], report["index"]) == (mine["id"], mine["index"]) and report["digest"] is not None
        }
        right = majority(votes, view.members.voters)
        wrong = frozenset(member for member, digest in votes.items() if digest != right)
        if right is None or self._reported == (mine["id"], wrong):
            return
        self._reported = mine["id"], wrong
        self._mark_suspect(wrong, " and ".join(sorted(votes.keys() - wrong)), right, mine, results)

    def _mark_suspect(
        self, wrong: frozenset[str], agreeing: str, right: bytes, mine: Mapping[str, Any], results: Mapping[str, Any]
    ) -> None:
        """Tell the members ``wrong`` that their content lacks the digest ``right``, which ``agreeing`` have."""
        for member in sorted(wrong):
            reason = f"its content at log entry {mine['index']}, row by row, differs from that of {agreeing}"
            problem = results[member].get("problem")
            if problem:
                reason += f" ({problem})"
            if member == self._address:
                self._distrust(reason, mine["index"])
            else:
                logger.error("%s is suspect: %s", member, reason)
                self._driver.send(
                    member, WrongContent(type="node.verified_wrong", id=mine["id"], digest=right, reason=reason)
                )

    def on_message(self, peer: str, message: WrongContent) -> None:
        """Handle the leader's message that this node's content differs from the majority's."""
        mine = self.latest
        if peer != self._driver.view.leader or mine is None or mine["id"] != message["id"]:
            return
        if mine["digest"] is not None and mine["digest"] != message["digest"]:
            self._distrust(str(message["reason"]), mine["index"])

    def forget(self) -> None:
        """Discard the latest result and cancel a running verification, because the database has been replaced."""
        self._newest = b""
        self.latest = None

    def close(self) -> None:
        """Stop the worker thread, and close the connections that hold read snapshots for hashing."""
        self._worker.close()
        for connection in self._pinned:  # the connections of jobs that never started
            connection.close(True)

    def _check_cancelled(self, verification: bytes) -> None:
        if self._worker.stopping or verification != self._newest:
            raise Stopped


class StartupComparison(NodePart):
    """A check, by comparison with the other members, whether another program changed a killed node's database file.

    A missing -wal file shows that a program opened the file, but not whether the program wrote. Most such programs
    only read, so the node keeps serving, and requests a :class:`Verification` of all members' content. The node
    becomes suspect if its content differs from the majority's, or from that of a member whose file no program opened.
    If every member's file was opened and no majority agrees, the correct content is unknown, and the difference is
    only reported. Owned by the loop thread.
    """

    def __init__(
        self,
        address: str,
        note: FileNote,
        verification: Verification,
        *,
        file_health: FileHealth,
        order_verification: Callable[[], None],
        distrust: Callable[[str, int], None],
    ) -> None:
        self._order_verification = order_verification
        self._distrust = distrust
        self._file_health = file_health
        self._address = address
        self._note = note
        self._verification = verification
        self._reported = False
        self._warned = False
        self._next = 0.0
        self._differs: tuple[bytes, float] | None = None

    def begin(self, reason: str) -> None:
        """Run the same check while the node runs, for a file that is too large to be checked by its pages alone."""
        self._verification.forget()
        self._note.touched = reason
        self._warned = False

    def tick(self, tick: Tick) -> None:
        """If another program opened the database file, have the members compare their content.

        Request the comparison, and evaluate the results in the members' reports (``heard``).
        """
        view, heard = tick
        touched = self._note.touched
        mine = self._verification.latest
        if touched is None or view.members.voters <= {self._address}:
            return
        if not self._warned:
            self._warned = True
            logger.warning("node %s: %s; the members compare their contents", self._address, touched)
        results = {peer: result for peer, report in heard.items() if (result := report.get("verified")) is not None}
        if mine is None or _hashed_different_states(mine, results):
            if view.leader is not None and monotonic() >= self._next:
                self._next = monotonic() + ORDER_INTERVAL_SECONDS
                self._order_verification()
            return
        if mine["digest"] is not None:
            self._judge(touched, mine, results, tick)

    def _judge(self, touched: str, mine: Mapping[str, Any], results: Mapping[str, Any], tick: Tick) -> None:
        """Decide from the other members' ``results`` whether this node's content is right, wrong, or undecidable."""
        view, heard = tick
        digests = _digests_of(mine["id"], results)
        sure = {peer for peer in digests if _is_sure_of_its_file(heard[peer])}
        right = majority({**digests, self._address: mine["digest"]}, view.members.voters)
        if mine["digest"] == right or any(digests[peer] == mine["digest"] for peer in sure):
            self._note.compared()
        elif right is not None or sure:
            pending = not view.members.voters.isdisjoint(heard.keys() - digests.keys())
            if right is None and pending and self._awaits_results(mine["id"]):
                return  # the file of the member that answered first may be the damaged one
            than = ", ".join(sorted(sure or digests))
            self._distrust(f"{touched}, and its content differs from that of {than}", mine["index"])
        elif view.members.voters <= {*digests, self._address} and not self._reported:
            self._reported = True
            other = min(digests)
            reason = (
                f"{touched}; the same happened on {other}, their contents differ, and there is no majority to decide "
                "which copy is correct"
            )
            self._file_health.undecided(other, reason, mine["index"])

    def _awaits_results(self, verification: bytes) -> bool:
        now = monotonic()
        if self._differs is None or self._differs[0] != verification:
            self._differs = verification, now
        return now - self._differs[1] < RESULT_TIMEOUT_SECONDS


def _hashed_different_states(mine: Mapping[str, Any], results: Mapping[str, Any]) -> bool:
    """Return whether a member hashed at another entry, which can happen if the log holds the request twice."""
    return any(each["id"] == mine["id"] and each["index"] != mine["index"] for each in results.values())


def _digests_of(verification: bytes, results: Mapping[str, Any]) -> dict[str, bytes]:
    """Return the digests of the members that have finished a verification."""
    return {
        peer: bytes(each["digest"]) for peer, each in results.items() if each["id"] == verification and each["digest"]
    }


def _is_sure_of_its_file(report: MemberReport) -> bool:
    return not report.get("touched") and report.get("suspect") is None
