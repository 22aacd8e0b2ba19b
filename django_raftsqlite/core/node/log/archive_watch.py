"""What each member reports: whether it can read the archive, its keys, what can be restored, and how drills ended."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from pathlib import Path
from typing import Any, NamedTuple

from ...common.clock import monotonic
from ...common.encryption import KeyFile, UnusableKey
from ..api import Survey
from ..status_types import BackupStatus
from ..telemetry.measures import read_last_backup
from ..threads import Stopped, Worker
from .archive_keys import NOTE, note_encryption

CHECK_INTERVAL_SECONDS = 60.0
"""The interval at which a follower checks that the leader's newest segment is visible in the storage."""
RETRY_SECONDS = 2.0
"""The first delay before a failed check is repeated. A check may fail just because the segment was pruned."""
READ_INTERVAL_SECONDS = 5.0
"""The time for which the drills' outcomes are cached, and after which a read of the key's file counts as blocked."""
SURVEY_INTERVAL_SECONDS = 3600.0
"""The seconds up to which the pause between two surveys of the storage grows.

A *survey* finds out what can be restored from the storage. A new key, backup or gap starts one at once.
"""
FAULT_INTERVAL_SECONDS = 300.0
"""Replaces SURVEY_INTERVAL_SECONDS while the last survey has found a fault."""


class StorageCheck:
    """A follower's check that it sees the same archive storage as the leader, by reading the leader's newest segment.

    If a shared directory is not mounted, writes to it still succeed on the local disk, so only another machine can
    notice the mistake. ``problem`` is the last error after two or more failures in a row, otherwise None. All state
    belongs to the loop thread; ``read`` runs on the ``worker``.
    """

    def __init__(self, worker: Worker, read: Callable[[str], object]) -> None:
        self._worker = worker
        self._read = read
        self._busy = False
        self._due = 0.0
        self._failures = 0
        self._leader: str | None = None
        self._found: str | None = None
        self.problem: str | None = None

    def follow(self, leader: str | None, segment: object) -> None:
        """Start a check that this machine can read ``segment``, the leader's newest upload, if a check is due."""
        if self._busy or not isinstance(segment, str) or segment == self._found:
            return
        if leader != self._leader or monotonic() >= self._due:
            self._busy = True
            self._leader = leader
            self._worker.run(lambda: self._read(segment), lambda result: self._checked(segment, result))

    def lead(self) -> None:
        """Forget the results, since this node now leads and the other members check this node's segments."""
        self._leader = None
        self._found = None
        self._failures = 0
        self.problem = None

    def _checked(self, segment: str, result: object) -> None:
        self._busy = False
        if isinstance(result, Stopped) or self._leader is None:
            return
        if isinstance(result, Exception):
            self._failures += 1
            self._due = monotonic() + min(RETRY_SECONDS * self._failures, CHECK_INTERVAL_SECONDS)
            self.problem = str(result) if self._failures > 1 else None
        else:
            self._found = segment
            self._failures = 0
            self.problem = None
            self._due = monotonic() + CHECK_INTERVAL_SECONDS


class ArchiveFacts(NamedTuple):
    """What a survey depends on. ``inspections`` counts how often this node has searched for the archive's end."""

    name: str | None
    last_backup: BackupStatus | None
    edits: tuple[int, ...]
    gap: int | None
    inspections: int


class StorageWatch:
    """This machine's public keys, and its last survey of the storage. Only the ``worker`` reads files.

    ``encrypts`` says whether the site has ever encrypted. The members tell each other, so that a newcomer knows too.
    """

    def __init__(
        self,
        worker: Worker,
        key: KeyFile,
        survey: Callable[[BackupStatus | None, Sequence[int]], Survey],
        folder: Path,
    ) -> None:
        self.worker = worker
        self._key = key
        self._survey = survey
        self._folder = folder
        self._due = 0.0
        self._survey_due = 0.0
        self._pause = 0.0
        self._reading_since = -inf if key else inf
        self._surveyed: object = None
        self._keys: list[str] | str = []
        self._found: tuple[Survey, ArchiveFacts | None, int | None] = Survey([], [], {}), None, None
        self.encrypts = False

    def own(self) -> list[str] | str:
        """Return the keys, or the reason why their file cannot be used."""
        blocks = monotonic() - self._reading_since > READ_INTERVAL_SECONDS
        return f"it is still waiting to read the backup key {self._key.path}" if blocks else self._keys

    @property
    def survey(self) -> Survey:
        """The last survey."""
        return self._found[0]

    def restorable(self, facts: ArchiveFacts, archived: int | None) -> list[tuple[int, int]]:
        """Return the ranges of log indexes that can be restored, according to the last survey.

        If the last range reached the archive's end at that time, it is extended to the present end, ``archived``.
        Return no ranges if any of the ``facts`` but the last backup has changed since the survey.
        """
        survey, facts_then, archived_then = self._found
        spans = survey.restorable
        if not spans or facts_then is None or facts != facts_then._replace(last_backup=facts.last_backup):
            return []
        first, last = spans[-1]
        has_grown = archived_then is not None and last >= archived_then and last >= max(facts.edits, default=0)
        return [*spans[:-1], (first, max(last, archived or 0) if has_grown else last)]

    def tick(
        self,
        facts: Callable[[], ArchiveFacts],
        archived: int | None,
        others: Callable[[], Mapping[str, Mapping[str, Any]]],
    ) -> None:
        """Have the worker read the key's file about once a second, and survey the storage if that is due.

        ``others()`` returns the other members' reports. An error of the survey is ignored here, since the archiver
        reports a failing storage.
        """
        if monotonic() >= self._due:
            told = any(report.get("encrypts") for report in others().values())
            self._due = inf
            look = partial(self._look, facts(), archived, told=told)
            self.worker.run(look, lambda _: setattr(self, "_due", monotonic() + 1))

    def _look(self, facts: ArchiveFacts, archived: int | None, *, told: bool) -> None:
        self._reading_since = min(self._reading_since, began := monotonic())
        try:
            self._keys = self._key.public_keys()
        except UnusableKey as error:
            self._keys = str(error)
        self._reading_since = inf
        if told or (self._keys and isinstance(self._keys, list)):
            note_encryption(self._folder)
        self.encrypts = (self._folder / NOTE).exists()
        state = self._keys, facts, read_last_backup(self._folder)
        if state != self._surveyed:
            self._surveyed = state
            self._pause = 0.0
        elif began <= self._survey_due:
            return
        self._survey_due = began + CHECK_INTERVAL_SECONDS
        survey = self._survey(facts.last_backup, facts.edits)
        self._found = survey, facts, archived
        # Survey again soon after a change, since old files are pruned after a backup, and a warning should end soon
        # after its cause. So the pause begins at about 3 s, and grows fourfold up to ``longest``. It stays short
        # while a key is missing. It is always more than 20 times the survey's duration, which is long for a large
        # storage.
        longest = FAULT_INTERVAL_SECONDS if survey.faults else SURVEY_INTERVAL_SECONDS
        self._pause = max(3 + 20 * (monotonic() - began), 0 if survey.unopened else min(4 * self._pause, longest))
        self._survey_due = began + self._pause


class Drills:
    """The times at which a drill (a test restore of a backup) last passed, failed or was skipped. Loop thread."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._due = 0.0
        self._known: dict[str, float] = {}

    def own(self) -> dict[str, float]:
        """Map each outcome, such as "passed", to the time of this machine's last drill with that outcome."""
        if monotonic() >= self._due:
            due = monotonic() + READ_INTERVAL_SECONDS
            self._known = read_drills(self._folder)
            self._due = due
        return self._known

    def newest(self, reports: Iterable[Mapping[str, Any]]) -> dict[str, float]:
        """Map each outcome, such as "passed", to the time of the last such drill on this or any reporting member."""
        told = [self.own(), *(report.get("drills") or {} for report in reports)]
        return {outcome: max(each.get(outcome, 0.0) for each in told) for drills in told for outcome in drills}


def drill_note(folder: Path, outcome: str) -> Path:
    """Return the path of the file that stores the Unix time of the last restore drill with the given outcome."""
    return folder / f"drill-{outcome}"


def read_drills(folder: Path) -> dict[str, float]:
    """Map each outcome ("passed", "failed", "skipped") to the Unix time of this machine's last such restore drill."""
    found = {}
    for outcome in ("passed", "failed", "skipped"):
        with suppress(OSError, ValueError):
            found[outcome] = float(drill_note(folder, outcome).read_text())
    return found
