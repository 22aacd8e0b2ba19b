"""Point-in-time recovery: carries out the planner's plan, and asks for another if an object cannot be used."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from datetime import datetime
from math import inf
from pathlib import Path

import apsw

from ...core.common.encryption import NO_KEY, KeyFile, UnusableKey
from ...core.common.progress import SILENT, Progress
from ...core.node.api import NodeConfig
from ...core.node.log.archive_segments import LogEntry
from ...core.node.start.facts import sqlite_build
from ...core.sqlite.entry import decode_entry
from ...core.sqlite.errors import NodeFault
from ...core.sqlite.replay import indexes
from ...core.sqlite.replay.aborts import Abort
from ...core.sqlite.replay.machine import StateMachine
from ...core.sqlite.tables import State
from .archived_log import SegmentReader, Tail, UnusableObject
from .catalogue import Problem, Segment, read_catalogue
from .keeping import DamagedBackup, Fault, Found
from .manifest import Manifest
from .ownership import Left
from .places import Place, PlaceError
from .planner import History, Log, Piece, Plan, Target, UnreachableTarget, plan
from .restoring import fetch_backup
from .times import time_of

_FAULTS = {DamagedBackup: Fault.DAMAGED, UnusableKey: Fault.LOCKED, PlaceError: Fault.UNREADABLE}


@dataclass(frozen=True, slots=True)
class Reached:
    """The result: the state after ``index``.

    ``time`` is when the last applied entry was written, by its leader's clock, or None if no entry was applied to the
    backup. ``complete`` means that the archive continues after it, so no entry up to the target is missing.
    """

    base: Manifest
    index: int
    time: datetime | None
    complete: bool
    digest: str


@dataclass(frozen=True, slots=True)
class Kept:
    """The sources of a restore: one database's ``backups`` in ``place``, oldest first, and its log in ``archive``.

    ``without_aborts`` has log indexes in the current archive that are known to hold no abort. ``files`` is the
    content of ``place``, if the caller has listed it. ``key`` decrypts the files. The other fields are as for
    :class:`~.planner.History`.
    """

    place: Place
    backups: list[Manifest]
    archive: Place
    left: Mapping[str, Left] = field(default_factory=dict)
    current: str | None = None
    without_aborts: range = range(0)
    key: KeyFile = NO_KEY
    files: Sequence[Found] | None = None
    doubtful: Sequence[Found] = ()
    edits: Sequence[int] = ()
    database: str | None = None

    def tail(self, archive: str) -> Tail:
        """Return the newest segments of the log that begins in this archive."""
        return Tail(self.archive, archive, self.left, self.key)

    def history(self) -> History:
        """Read the catalogue, and return it with the database's records. Raises PlaceError."""
        catalogue = read_catalogue(self.place, self.archive, self.files)
        return History(catalogue, self.backups, self.left, self.current, self.database, self.edits, self.doubtful)


def replay(
    config: NodeConfig,
    kept: Kept,
    target: Target,
    path: Path,
    progress: Progress = SILENT,
    *,
    warn: Callable[[str], object] | None = None,
    on_damage: Callable[[str], object] | None = None,
    observe: Callable[[apsw.Connection], object] = lambda _: None,
) -> Reached:
    """Write the state at the recovery target to ``path``.

    Entries are applied as every node applies them. The result must have the digest that the cluster had, as far as
    segments and backups record it. With ``warn``, another digest is only reported there. A backup that cannot be
    used is reported to ``on_damage``, or else as progress, and the replay starts from an earlier one. ``observe`` may
    read each state on the way. Raises UnreachableTarget, NoSpace, PlaceError, OSError.
    """
    history = kept.history()
    reader = SegmentReader(kept.archive, kept.key)
    reader.problems.update(_locked_backups(kept))
    told: set[Manifest] = set()
    if target.time is not None:
        progress.say("reading the times of the log entries since the preceding backup")
    while True:  # a round is repeated only after it has added an unusable object to reader.problems
        chosen, aborts = _prepare(history, target, reader, kept.without_aborts)
        for each in chosen.log.backups:
            if each in reader.problems and each not in told and chosen.base.index <= each.index <= chosen.last:
                told.add(each)
                warning = f"Warning: {reader.problems[each].text}. Going on from {chosen.base.file} and the archive."
                (on_damage or progress.say)(warning)
        with suppress(UnusableObject):
            _fetch_base(kept, chosen.base, path, progress, reader)
            progress.say(f"applying the log entries from {chosen.base.index + 1} on")
            entries = read_entries(chosen.log, chosen.steps, reader)
            return _apply(config, chosen, entries, path, aborts=aborts, warn=warn, observe=observe)


def _locked_backups(kept: Kept) -> Iterator[tuple[Manifest, Problem]]:
    """Yield the backups whose key is missing. The manifests name the keys, so no data file is read."""
    for each in kept.backups:
        try:
            if each.key is not None:
                kept.key.require(each.key, f"{each.file} in {kept.place}")
        except UnusableKey as error:
            yield each, Problem(Fault.LOCKED, str(error))


Aborts = dict[int, dict[int, Abort]]
"""Aborts, keyed by the aborted entry and then by their own index."""


def _prepare(history: History, target: Target, reader: SegmentReader, without_aborts: range) -> tuple[Plan, Aborts]:
    """Return a plan that needs no object which is known to be unusable, and the aborts that may concern it.

    An abort comes after its entry, and may come after the target. So the log is searched up to the next backup.
    """
    while True:
        known = len(reader.problems)
        try:
            chosen = plan(
                replace(history, catalogue=history.catalogue.knowing(reader.problems)), target, reader.summary
            )
        except UnreachableTarget:
            if len(reader.problems) == known:
                raise
            continue
        log = chosen.log
        first = chosen.base.index + 1
        following = min((each.index for each in log.backups if each.index > chosen.last), default=inf)
        without = without_aborts if log.name == history.current else range(0)
        searched = log.between(first, following) if chosen.steps else []
        unknown = [each for each in searched if max(each.first, first) not in without or each.last not in without]
        aborts = read_aborts(unknown, reader)
        if len(reader.problems) == known:
            return chosen, aborts


def read_aborts(pieces: Iterable[Piece], reader: SegmentReader) -> Aborts:
    """Return the aborts in those of the pieces that can be read."""
    found: Aborts = {}
    for piece in pieces:
        summary = reader.summary(piece.segment)
        for index, abort in () if summary is None else summary.aborts.items():
            if index <= piece.last:
                found.setdefault(abort.entry, {})[index] = abort
    return found


def _fetch_base(kept: Kept, base: Manifest, path: Path, progress: Progress, reader: SegmentReader) -> None:
    """Write a backup's database to ``path``. Raises UnusableObject, NoSpace and OSError."""
    try:
        fetch_backup(kept.place, base, progress, path, kept.key)
    except (DamagedBackup, UnusableKey, PlaceError) as error:
        reader.problems[base] = Problem(_FAULTS[type(error)], str(error))
        raise UnusableObject(str(error)) from error


def read_entries(log: Log, steps: Iterable[Piece], reader: SegmentReader) -> Iterator[tuple[LogEntry, str]]:
    """Yield each entry of the steps, with a prefix of the cluster's digest after it, or "" if none is recorded.

    The digest is that of a backup at this index, or else the one that the leader wrote into the segment. Two leaders
    may have archived the same entries. If their segments differ, two databases have shared the archive, and
    UnreachableTarget is raised at the first difference. Raises UnusableObject.
    """
    of_backups = {each.index: each.digest for each in log.backups}
    overlaps = _overlaps(log.pieces)
    for step in steps:
        entries, digests = reader.read(step.segment)
        parted = _first_difference(entries, overlaps.get(step.segment, ()), reader)
        for entry in entries[: step.last - step.segment.name.first + 1]:
            if entry[0] == parted:
                raise UnreachableTarget(
                    "this database and a copy of it wrote to the same archive, and their entries cannot be told "
                    f"apart from log index {parted} on: restore an earlier state with --to-index"
                )
            if entry[0] >= step.first:
                yield entry, of_backups.get(entry[0], digests.get(entry[0], ""))


def _overlaps(pieces: Iterable[Piece]) -> dict[Segment, list[Piece]]:
    """Return the other pieces with which a segment shares entries. ``pieces`` are in order."""
    found: dict[Segment, list[Piece]] = {}
    reaching: list[Piece] = []
    for piece in pieces:
        reaching = [other for other in reaching if other.last >= piece.first]
        for other in reaching:
            found.setdefault(piece.segment, []).append(other)
            found.setdefault(other.segment, []).append(piece)
        reaching.append(piece)
    return found


def _first_difference(entries: Sequence[LogEntry], overlapping: Iterable[Piece], reader: SegmentReader) -> int | None:
    """Return the index of the first entry that differs in an overlapping piece."""
    found = []
    for other in overlapping:
        with suppress(UnusableObject):
            theirs = {entry[0]: entry for entry in reader.read(other.segment).entries if entry[0] <= other.last}
            found += [entry[0] for entry in entries if theirs.get(entry[0], entry) != entry]
    return min(found, default=None)


class _DigestCheck:
    """Compares the digests of a replay on the backup ``base`` with those that the cluster has recorded.

    A digest covers all earlier entries, so the last comparison decides. If it succeeds, an earlier difference was the
    fault of the node that recorded it, such as a leader that had diverged and was repaired.
    """

    def __init__(self, base: Manifest) -> None:
        self._base = base
        self._last_equal: int | None = None
        self._first_different: int | None = None
        self._advice = ""

    def compare(self, state: State, recorded: str) -> None:
        """Compare the digest after an entry with the beginning of the cluster's, if that is recorded."""
        if not recorded:
            return
        if state.digest.hex().startswith(recorded):
            self._last_equal = state.applied_index
            self._first_different = None
        elif self._first_different is None:
            self._advice = _other_sqlite(self._base, state)
            self._first_different = state.applied_index

    def conclude(self, warn: Callable[[str], object] | None) -> None:
        """Raise UnreachableTarget if the replay ends in another state than the cluster's, or only ``warn``."""
        if self._first_different is None:
            return
        problem = (
            f"replaying the archive on {self._base.file} gives a state that the cluster did not have: the digest "
            f"differs from log index {self._first_different} on. Use the functions, the time zone and the version of "
            f"SQLite that the cluster used{self._advice}"
        )
        if self._last_equal is None:
            problem += ". If the backup holds a write that `raft abort` dropped later, name an earlier backup"
        else:
            problem += f". The last state that matches is --to-index {self._last_equal}"
        if warn is None:
            raise UnreachableTarget(f"{problem}. `raft restore --into FILE` writes the state anyway")
        warn(problem)


def _other_sqlite(base: Manifest, state: State) -> str:
    """Return how to install the SQLite that the cluster used in this state, or nothing if that is installed."""
    version = state.reference.build.partition(" ")[0] or base.sqlite
    if version == apsw.sqlite_lib_version():
        return ""
    return f". That was SQLite {version}: run `pip install 'apsw=={version}.*'`, restore, and upgrade afterwards"


def _apply(
    config: NodeConfig,
    chosen: Plan,
    entries: Iterable[tuple[LogEntry, str]],
    path: Path,
    *,
    aborts: Aborts,
    warn: Callable[[str], object] | None,
    observe: Callable[[apsw.Connection], object],
) -> Reached:
    """Apply a plan's entries to its backup in ``path``."""
    base = chosen.base
    try:
        machine = StateMachine(path, config.registrars, mode=config.mode, durable=False)
    except apsw.Error as error:
        raise UnreachableTarget(f"{base.file} cannot be used: {error}") from error
    clock = 0
    check = _DigestCheck(base)
    try:
        if indexes.may_rebuild(machine.state, sqlite_build(config.registrars)):
            indexes.rebuild(machine.file.connection)  # the check of the result reports any that still does not fit
        observe(machine.file.connection)
        for (index, term, payload), recorded in entries:
            if payload:
                machine.apply(index, term, payload, aborts=aborts.get(index))
                observe(machine.file.connection)
                check.compare(machine.state, recorded)
                clock = decode_entry(payload).clock or clock
        check.conclude(warn)
        return Reached(base, chosen.last, time_of(clock) if clock else None, chosen.complete, machine.digest.hex())
    except NodeFault as error:
        problem = f"the log entry after {machine.applied_index} cannot be applied: {error}"
        raise UnreachableTarget(problem + _other_sqlite(base, machine.state)) from error
    finally:
        machine.close()
