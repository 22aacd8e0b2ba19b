"""The repair of a cluster in which every member is suspect, so that none has a healthy copy to offer."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass
from functools import partial
from math import inf

from ...common.clock import monotonic
from ...raft.config import RaftView
from ...raft.driver import RaftDriver
from ...sqlite.entry import Entry, encode_entry
from ...sqlite.errors import NodeFault
from ...sqlite.file.content import hash_content
from ...sqlite.file.copying import copy_database, need_space
from ...sqlite.replay.aborts import aborts_in
from ...sqlite.replay.machine import StateMachine
from ..api import NodeConfig
from ..apply.applier import Applier
from ..integrity.divergence import majority
from ..integrity.suspect import FileHealth
from ..messages.members import MemberReport
from ..threads import Stopped, Worker, call_and_wait
from .snapshot_target import CopyInstaller

logger = logging.getLogger("django_raftsqlite.node")

RETRY_SECONDS = 60.0
ENTRY_BYTES = 1024 * 1024


@dataclass(eq=False, repr=False)
class SuspectComparison:
    """Compares the suspect members' files, and trusts this member's content again if a majority has the same.

    The members have stopped at different entries, so their files cannot be compared as they are. Each member
    therefore:

    1. Copies its file, and applies its own log to the copy, up to an index that is the same for all.
    2. Reports that index and the hash of the copy's content (``result``).
    3. Installs its copy like a snapshot, if a majority of the voters reports the same result.

    A copy counts only if it is intact, and if at some point it has had the digest of this member's last trusted
    state. Loop thread, except for the work on the copy.
    """

    config: NodeConfig
    driver: RaftDriver
    applier: Applier
    file_health: FileHealth
    worker: Worker
    installer: CopyInstaller

    def __post_init__(self) -> None:
        self._copy = self.config.folder / "compared.sqlite3"
        self._next = 0.0
        self.result: tuple[int, bytes] | None = None
        self._discard()

    def tick(self, view: RaftView, heard: Mapping[str, MemberReport]) -> None:
        """Make, compare or discard the copy."""
        if monotonic() < self._next or not (self.result or self.file_health.suspect):
            return
        address = self.config.address
        members = view.members
        wants = {peer: report.get("wants") for peer, report in heard.items() if report.get("suspect")}
        wants[address] = self.installer.useful_from if self.file_health.wants_copy() and self.driver.halted else None
        index = max(self.driver.newest_payload, *(wants.get(each) or inf for each in {address, *members.by_address}))
        if self.result is None:
            if index <= view.commit_index:
                self._next = inf
                self.worker.run(partial(self._hash_at, int(index)), self._done)
        elif self.result[0] != index:
            self._done(None)
        elif self._majority_agrees(self.result, view, heard):
            self._install(self.result[0])

    def _majority_agrees(self, result: tuple[int, bytes], view: RaftView, heard: Mapping[str, MemberReport]) -> bool:
        index, digest = result
        results = {peer: report.get("compared") for peer, report in heard.items()} | {self.config.address: result}
        votes = {member: each[1] for member, each in results.items() if each and each[0] == index}
        return majority(votes, view.members.voters) == digest

    def _install(self, index: int) -> None:
        logger.warning("node %s: all members are suspect, and a majority has its content", self.config.address)
        driver = self.driver
        self._next = inf
        # The majority may agree only because the same edit was made on each member. So the content may not be what
        # the log would produce.
        driver.note_unlogged(index)
        members = driver.members_at(index) + driver.terms_at(index)
        self.installer.install(self._copy, index, driver.entries(index, index, 0)[0][1], members, self._done)

    def _done(self, result: tuple[int, bytes] | Exception | None) -> None:
        self.result = result if isinstance(result, tuple) else None
        self._next = 0.0
        if self.result is None:
            self.worker.run(self._discard, lambda _: None)
        if isinstance(result, Exception) and not isinstance(result, Stopped):
            self._next = monotonic() + RETRY_SECONDS
            logger.error("all members are suspect, and %s cannot be used: %s", self.config.name, result)

    def _discard(self) -> None:
        for path in self.config.folder.glob(f"{self._copy.name}*"):
            path.unlink()

    def _hash_at(self, index: int) -> tuple[int, bytes]:
        config = self.config
        raft = self.driver
        go_on = self._go_on
        trusted = self.file_health.mark.digest
        if call_and_wait(self.applier.call, self.applier.guard.is_overwritten, go_on):  # so ignore the WAL
            need_space(config.folder, config.name.stat().st_size)
            shutil.copy(config.name, self._copy)
        else:
            copy_database(config.name, self._copy, config.mode, go_on)
        with closing(StateMachine(self._copy, config.registrars, mode=config.mode, durable=False)) as machine:
            following = machine.applied_index + 1
            passed = trusted in (None, machine.digest.hex())
            while entries := call_and_wait(raft.call, partial(raft.entries, following, index, ENTRY_BYTES), go_on):
                for at, term, payload in entries:
                    verdict = self.applier.verdicts.get(at)
                    if at != following or (verdict and verdict.held):
                        raise NodeFault(f"the log cannot supply entry {following}")
                    aborts = aborts_in((each.index, each.payload) for each in verdict.carried) if verdict else None
                    machine.apply(at, term, payload or encode_entry(Entry(machine.state.time, ())), aborts=aborts)
                    following = at + 1
                    passed = passed or trusted == machine.digest.hex()
            content = hash_content(machine.file.connection, go_on)
            if content.problem or content.at != index or not passed or not machine.file.empty_wal(lambda: False):
                raise NodeFault(content.problem or "it is not a state of this cluster's log")
        return index, content.digest

    def _go_on(self) -> None:
        if self.worker.stopping or self.file_health.suspect is None:
            raise Stopped
