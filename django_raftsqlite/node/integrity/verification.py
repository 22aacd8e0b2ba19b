"""The row-by-row check that all members have the same content at one log index."""

from __future__ import annotations

import logging
import os
import sys
import threading
from contextlib import suppress
from typing import Any

import apsw

from ...common.clock import monotonic
from ...raft.driver import RaftDriver
from ...sqlite.determinism.connections import SQLiteConnection
from ...sqlite.file.content import Content, hash_content
from ...sqlite.replay.machine import StateMachine
from ..interfaces import Host, NodePart, Tick
from ..messages.members import WrongContent
from ..threads import Stopped, Worker
from .divergence import majority

logger = logging.getLogger("django_raftsqlite.node")

NICENESS = 10


class Verification(NodePart):
    """The check that all members have the same rows: each member hashes its database, and the leader compares.

    A log entry starts the verification, so that all members hash the same state. :meth:`begin` is called on the apply
    thread between two entries and only opens a SQLite read snapshot; a low-priority thread does the hashing. The
    result (:attr:`latest`) becomes part of the member's report. If more than half of all voters have the same
    content, the members that differ become suspect.

    The continuous comparison in :mod:`.divergence` detects writes that had different results on different members. A
    verification also detects content that changed without a write, such as a damaged page.
    """

    prefix = "node.verified_"

    def __init__(self, address: str, host: Host, driver: RaftDriver, machine: StateMachine, *, name: str) -> None:
        self._host = host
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
        agreeing = " and ".join(sorted(votes.keys() - wrong))
        for member in sorted(wrong):
            reason = f"its content at log entry {mine['index']}, row by row, differs from that of {agreeing}"
            problem = results[member].get("problem")
            if problem:
                reason += f" ({problem})"
            if member == self._address:
                self._host.distrust(reason, mine["index"])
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
            self._host.distrust(str(message["reason"]), mine["index"])

    def forget(self) -> None:
        """Discard the latest result and cancel a running verification, because the database has been replaced."""
        self._newest, self.latest = b"", None

    def close(self) -> None:
        """Stop the worker thread, and close the connections that hold read snapshots for hashing."""
        self._worker.close()
        for connection in self._pinned:  # the connections of jobs that never started
            connection.close(True)

    def _check_cancelled(self, verification: bytes) -> None:
        if self._worker.stopping or verification != self._newest:
            raise Stopped
